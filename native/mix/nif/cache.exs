defmodule Mix.TiebeamNif.Cache do
  @moduledoc false
  # Makes Cargo forget crates whose sources have changed.
  #
  # Cargo compares modification times, which tar, `rsync -a` and Docker's `COPY` preserve. So a
  # record has the content that its artifacts were built from. It is in the target directory,
  # which outlives `_build`, and which several projects may share.

  alias Mix.TiebeamNif.{Cargo, Target}

  @nif "tiebeam_nif"
  @crates [@nif, "tiebeam_core", "tiebeam_store"]

  @doc """
  Cleans the outdated crates in a target directory, and then runs `Cargo.build/2`. `sources` has
  the digest of each file. Without a directory, Cargo is left to report why.
  """
  def build(nil, _sources, announcement), do: Cargo.build(Target.cargo_env(), announcement)

  def build(directory, sources, announcement) do
    sources = Map.reject(sources, fn {file, _digest} -> test?(file) end)
    last = read(directory)
    replaced? = replaced?(last[:library], directory)
    outdated = outdated(last, sources, replaced?)
    target = Target.requested() || last[:target]

    # Without a target directory, a separate build directory may still have artifacts.
    unless File.dir?(directory), do: create(directory)
    clean(outdated, target)

    # A build that fails or is interrupted also leaves artifacts.
    record = %{
      sources: sources,
      target: target,
      library: if(replaced?, do: :replaced, else: if(outdated == [], do: last.library)),
      crates: Map.drop(last[:crates] || %{}, outdated)
    }

    write(directory, record)
    output = Cargo.build(Target.cargo_env(), announcement)
    target = target(output.library, directory)
    output = rebuild(output, unknown(output, record, target), target)

    library = {Path.relative_to(output.library, directory), :erlang.md5(output.bytes)}

    if library != record.library do
      crates = Map.new(output.crates, fn {name, crate} -> {name, digest(crate.file)} end)
      write(directory, %{record | target: target, library: library, crates: crates})
    end

    output
  end

  @doc "Returns the target that a library was built for, or `nil` if Cargo was given none."
  def target(library, directory) do
    case Path.split(Path.relative_to(library, directory)) do
      [configured, "release", _name] -> Target.requested() || configured
      _other -> Target.requested()
    end
  end

  # Returns the reused crates that may come from a build without a record. Only a build reveals
  # which artifacts Cargo's configuration selects.
  defp unknown(output, record, target) do
    for {name, %{cached?: true, file: file}} <- output.crates,
        target != record.target or
          (record.library == :replaced and is_map_key(record.crates, name) and
             record.crates[name] != digest(file)),
        do: name
  end

  defp rebuild(output, [], _target), do: output

  defp rebuild(_output, crates, target) do
    clean([@nif | crates], target)
    Cargo.build(Target.cargo_env())
  end

  defp clean(crates, target),
    do: Enum.each(crates, &Cargo.clean([&1], target, Target.cargo_env()))

  defp test?(file), do: file =~ ~r"/(tests|simulation|properties)(\.rs|/)"

  defp outdated(nil, _sources, _replaced?), do: @crates

  defp outdated(record, sources, replaced?) do
    # A new file counts only once another one declares it, and Cargo notices a deleted one.
    changed =
      for {file, digest} <- sources,
          Map.get(record.sources, file, digest) != digest,
          do: Enum.at(Path.split(file), 1)

    # The NIF's build script reads the sources of all crates.
    if changed != [] or replaced?, do: Enum.uniq([@nif | changed]), else: []
  end

  # Cargo was run by hand, for another checkout, or by a release of Tiebeam that keeps no record.
  defp replaced?(nil, _directory), do: false
  defp replaced?(:replaced, _directory), do: true

  defp replaced?({file, digest}, directory),
    do: digest(Path.expand(file, directory)) not in [nil, digest]

  defp digest(file) do
    case File.read(file) do
      {:ok, bytes} -> :erlang.md5(bytes)
      {:error, _reason} -> nil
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
         %{sources: _, target: _, library: _, crates: _} = record <- :erlang.binary_to_term(bytes) do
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

  # Cargo keeps the core and the store of each checkout apart. Mix compiles in the package's root.
  defp path(directory) do
    key = :erlang.md5([File.cwd!(), 0, Target.requested() || ""])
    Path.join(directory, ".tiebeam_nif.#{Base.encode16(key, case: :lower)}")
  end
end
