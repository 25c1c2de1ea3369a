defmodule Mix.Tiebeam.Release do
  @moduledoc false
  # Copies executables and their libraries to `priv`, where `mix release` finds them.

  alias Mix.Tiebeam.{Build, Files, Libraries, Overlay, Permissions, Project}
  alias Tiebeam.RustService.{Definition, Executable}

  @doc "Copies the builds of these services, and removes the copies of any others."
  @spec stage([Build.service()]) :: :ok
  def stage(services) do
    detach()
    old = Files.read_cache(path(".tiebeam")) || %{env: Mix.env(), files: %{}}

    if replaces?(old.env) or :erlang.module_loaded(Mix.Tasks.Release) do
      sources = Enum.flat_map(services, &Build.files/1)
      files = Enum.reduce(sources, %{}, &put_file!/2)

      for {source, digest} <- sources,
          name = Path.basename(source),
          old.files[name] != digest or not File.exists?(path(name)),
          do: Files.install(path(name), File.read!(source))

      Enum.each(Map.keys(old.files) -- Map.keys(files), &File.rm(path(&1)))

      if files == %{},
        do: File.rm(path(".tiebeam")),
        else: Files.write_cache(path(".tiebeam"), %{env: Mix.env(), files: files})
    end

    :ok
  end

  @doc "Removes the copies of all builds."
  @spec clean() :: :ok
  def clean do
    detach()
    files = Files.read_cache(path(".tiebeam"))[:files] || %{}
    Enum.each([".tiebeam" | Map.keys(files)], &File.rm(path(&1)))
  end

  @doc """
  Returns the path of the option `:executable` within a released application, or `nil` if it names
  a file of the target system.
  """
  @spec prebuilt_path(module, Path.t()) :: Path.t() | nil
  def prebuilt_path(module, executable) do
    absolute = Path.expand(executable)
    roots = [File.cwd!(), Mix.Project.app_path()]

    cond do
      root = Enum.find(roots, &Files.inside?(absolute, Path.join(&1, "priv"))) ->
        Path.relative_to(absolute, root)

      Path.type(executable) == :relative and not String.starts_with?(executable, "~") ->
        Path.join(prebuilt_dir(module), Path.basename(executable))

      true ->
        nil
    end
  end

  @doc "Copies a prebuilt executable from outside `priv`."
  @spec stage_prebuilt(Definition.t()) :: :ok
  def stage_prebuilt(%{executable: executable, release_path: release_path, module: module}) do
    with true <- release_path != nil and Path.dirname(release_path) == prebuilt_dir(module),
         {:ok, bytes} <- File.read(executable) do
      detach()
      from = Path.dirname(executable)
      to = Path.join(Mix.Project.app_path(), prebuilt_dir(module))
      files = [executable | Libraries.select(bytes, Executable.libraries(from), [from])]
      Enum.each(files, &Files.install(Path.join(to, Path.basename(&1)), File.read!(&1)))
      Files.prune(to, Enum.map(files, &Path.basename/1))
    end

    :ok
  end

  defp detach, do: if(Project.dependency?(), do: Overlay.detach_priv())

  defp put_file!({source, digest}, files) do
    name = Path.basename(source)

    if Map.get(files, name, digest) != digest do
      Mix.raise(
        "two services need different versions of #{name}; use one version, " <>
          "or move one service to another application"
      )
    end

    Map.put(files, name, digest)
  end

  # All environments may share `priv`. An editor or a test run must not replace a production build
  # between its compilation and its release. A read-only `priv` keeps another environment's.
  defp replaces?(env) do
    env == Mix.env() or
      (priority(Mix.env()) >= priority(env) and Permissions.writable?(path("")))
  end

  defp priority(:test), do: 0
  defp priority(:dev), do: 1
  defp priority(_env), do: 2

  defp prebuilt_dir(module), do: Path.join(Executable.release_dir(), "#{module}")
  defp path(name), do: Path.join([Mix.Project.app_path(), Executable.release_dir(), name])
end
