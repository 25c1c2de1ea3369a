defmodule Mix.TiebeamNif.Fingerprint do
  @moduledoc false
  # Tells without Cargo whether the installed NIF was built from the current sources.
  #
  # It compares contents and relative paths, because copying a project, as between the stages of a
  # Dockerfile, changes its location and modification times. Mix compiles in the package's root.

  @record ".mix/compile.tiebeam_nif.fingerprint"

  # The NIF's crate and its path dependencies, which inherit settings from the root manifest.
  @crates ~w(native/tiebeam_nif native/tiebeam_core native/tiebeam_store)
  @settings ~w(Cargo.toml native/tiebeam_nif/.cargo/config.toml)
  @lock "native/tiebeam_nif/Cargo.lock"

  @doc """
  Returns the digest of each source file. Take them before a build, so that a file that is saved
  meanwhile does not count as built.
  """
  def sources do
    for crate <- @crates,
        file <- ["#{crate}/build.rs" | Path.wildcard("#{crate}/src/**/*.rs")],
        into: %{},
        do: {file, digest(file)}
  end

  @doc "Returns a digest of these sources, the manifests and the platform."
  def inputs(sources, target) do
    settings =
      for file <- @settings ++ Enum.map(@crates, &"#{&1}/Cargo.toml"), do: {file, digest(file)}

    files = for {file, digest} <- settings ++ Enum.sort(sources), do: [file, digest]
    :erlang.md5([inspect(target) | files])
  end

  @doc "Returns whether the library was built from these inputs."
  def current?(inputs, library), do: File.read(record()) == {:ok, fingerprint(inputs, library)}

  @doc "Records that the library was built from these inputs."
  def save(inputs, library) do
    fingerprint = fingerprint(inputs, library)

    if File.read(record()) != {:ok, fingerprint} do
      File.mkdir_p!(Path.dirname(record()))
      File.write!(record(), fingerprint)
    end
  end

  # Cargo may write the lock file during the build, so it is not among the inputs.
  defp fingerprint(inputs, library), do: Base.encode16(inputs <> digest(@lock) <> digest(library))

  defp digest(file) do
    case File.read(file) do
      {:ok, bytes} -> :erlang.md5(bytes)
      {:error, _reason} -> "missing"
    end
  end

  defp record, do: Path.join(Mix.Project.app_path(), @record)
end
