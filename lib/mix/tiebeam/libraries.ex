defmodule Mix.Tiebeam.Libraries do
  @moduledoc false
  # Selects the shared libraries that are installed with an executable.

  @doc """
  Returns the candidates that the executable names, directly or through other libraries. Those in
  `directories` may be loaded under a computed name, so they are included too, except for aliases
  of a named library and for Cargo's other products, such as the workspace's NIFs.
  """
  @spec select(binary, [Path.t()], [Path.t()]) :: [Path.t()]
  def select(executable, candidates, directories) do
    candidates = Enum.uniq_by(candidates, &Path.basename/1)
    named = named(executable, candidates)
    stems = Enum.map(named, &stem/1)

    plugins =
      for path <- candidates,
          Path.dirname(path) in directories,
          stem(path) not in stems and not File.exists?(Path.rootname(path) <> ".d"),
          do: path

    named ++ with_dependencies(plugins, candidates -- (named ++ plugins))
  end

  defp named(bytes, candidates) do
    {found, rest} = Enum.split_with(candidates, &names?(bytes, Path.basename(&1)))
    with_dependencies(found, rest)
  end

  defp with_dependencies(libraries, candidates),
    do: Enum.reduce(libraries, libraries, &(&2 ++ named(File.read!(&1), candidates -- &2)))

  # `libz.so.1` does not name `libz.so`.
  defp names?(bytes, name) do
    versioned = for digit <- 0..9, do: "#{name}.#{digit}"
    List.keymember?(:binary.matches(bytes, [name | versioned]), byte_size(name), 1)
  end

  defp stem(path), do: String.replace(Path.basename(path), ~r/(\.(\d+|so|dylib))+\z/, "")
end
