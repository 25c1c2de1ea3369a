defmodule Support.Reloading do
  @moduledoc "Reloads code, as code reloaders and upgrades do. Runs on the node under test."

  @doc "Reloads the package's loaded modules, and returns those that failed."
  def reload do
    modules = for module <- Application.spec(:tiebeam, :modules), module != __MODULE__, do: module

    for module <- modules,
        :code.is_loaded(module) != false,
        {:error, reason} <- [load(module)],
        do: {module, reason}
  end

  defp load(module) do
    :code.purge(module)
    :code.load_file(module)
  end

  @doc "Replaces the running package with a copy, like a new release does."
  def install_copy(directory) do
    application = Application.app_dir(:tiebeam)
    copy = Path.join(directory, "tiebeam-next")
    File.mkdir_p!(Path.join(copy, "priv/native"))
    File.cp_r!(Path.join(application, "ebin"), Path.join(copy, "ebin"))

    for library <- Path.wildcard(Path.join(application, "priv/native/*")),
        do: File.cp!(library, Path.join([copy, "priv/native", Path.basename(library)]))

    true = :code.replace_path(:tiebeam, to_charlist(Path.join(copy, "ebin")))
    copy
  end
end
