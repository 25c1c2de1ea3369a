defmodule Mix.Tasks.Compile.TiebeamNif.Cache do
  @moduledoc false
  # Makes Cargo forget crates whose sources have changed.
  #
  # Cargo compares modification times, which tar, `rsync -a` and Docker's `COPY` preserve. So a
  # record has the content that its artifacts were built from. It is in the target directory,
  # which outlives `_build`, and which several projects may share.

  alias Mix.Tasks.Compile.TiebeamNif.{Cargo, Target}

  @nif "tiebeam_nif"
  @crates [@nif, "tiebeam_core", "tiebeam_store"]

  @doc """
  Cleans the outdated crates in a target directory, and then runs `Cargo.build/2`. `sources` has
  the digest of each file. Without a directory, Cargo is left to report why.
  """
  def build(nil, _sources, announcement), do: Cargo.build(Target.cargo_env(), announcement)

  def build(directory, sources, announcement) do
    record = read(directory)
    sources = Map.reject(sources, fn {file, _digest} -> test?(file) end)

    target = Target.requested() || record[:target]

    if File.dir?(directory),
      do: clean(outdated(record, sources, directory), target),
      else: create(directory)

    # A build that fails or is interrupted also leaves artifacts.
    if record[:sources] != sources,
      do: write(directory, %{sources: sources, target: target, library: nil})

    output = Cargo.build(Target.cargo_env(), announcement)
    built_for = target(output.library, directory)

    # Only a build reveals which target Cargo's configuration selects.
    unknown = for {name, %{cached?: true}} <- output.crates, built_for != target, do: name
    output = rebuild(output, unknown, built_for)

    library = {Path.relative_to(output.library, directory), :erlang.md5(output.bytes)}
    write(directory, %{sources: sources, target: built_for, library: library})
    output
  end

  @doc "Returns the target that a library was built for, or `nil` if Cargo was given none."
  def target(library, directory) do
    case Path.split(Path.relative_to(library, directory)) do
      [configured, "release", _name] -> Target.requested() || configured
      _other -> Target.requested()
    end
  end

  defp rebuild(output, [], _target), do: output

  defp rebuild(_output, crates, target) do
    clean([@nif | crates], target)
    Cargo.build(Target.cargo_env())
  end

  defp clean(crates, target),
    do: Enum.each(crates, &Cargo.clean([&1], target, Target.cargo_env()))

  defp test?(file), do: file =~ ~r"/(tests|simulation|properties)(\.rs|/)"

  defp outdated(record, sources, directory) do
    if record == nil or replaced?(record.library, directory) do
      @crates
    else
      # A new file counts only once another one declares it, and Cargo notices a deleted one.
      changed =
        for {file, digest} <- sources,
            Map.get(record.sources, file, digest) != digest,
            do: Enum.at(Path.split(file), 1)

      # The NIF's build script reads the sources of all crates.
      if changed == [], do: [], else: Enum.uniq([@nif | changed])
    end
  end

  # Cargo was run by hand, or by a release of Tiebeam that keeps no record.
  defp replaced?(nil, _directory), do: false

  defp replaced?({file, digest}, directory) do
    case File.read(Path.expand(file, directory)) do
      {:ok, bytes} -> :erlang.md5(bytes) != digest
      {:error, _reason} -> false
    end
  end

  # Cargo excludes the directory from backups only if it creates it.
  defp create(directory) do
    File.mkdir_p!(directory)
    tag = "Signature: 8a477f597d28d172789f06886806bc55\n"
    File.write!(Path.join(directory, "CACHEDIR.TAG"), tag)
  end

  defp read(directory) do
    with {:ok, bytes} <- File.read(path(directory)),
         %{sources: _, target: _, library: _} = record <- :erlang.binary_to_term(bytes) do
      record
    else
      _other -> nil
    end
  rescue
    ArgumentError -> nil
  end

  # Another Mix process must not read half a record.
  defp write(directory, record) do
    if read(directory) != record do
      temporary = "#{path(directory)}.#{System.pid()}"
      File.write!(temporary, :erlang.term_to_binary(record))
      File.rename!(temporary, path(directory))
    end
  end

  defp path(directory), do: Path.join(directory, ".tiebeam_nif.#{Target.requested() || "host"}")
end
