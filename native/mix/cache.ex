defmodule Mix.Tiebeam.Cache do
  @moduledoc false
  # Tells whether an artifact that Cargo reuses was built from the current sources.
  #
  # Cargo compares modification times, so it misses a file that tar, `rsync -a` or Docker's `COPY`
  # has replaced by an older one. So each artifact of a path package gets a record of its sources.
  # The record lies beside it, and names its digest, so it holds wherever Cargo's settings put the
  # artifact, and whichever builds share it.

  alias Mix.Tiebeam.{Files, Snapshot}

  # Builds with other features or flags take turns at the path of an executable.
  @variants 8

  @doc """
  Checks an artifact when Cargo reports it, and records it, because a build that fails or is
  interrupted also leaves artifacts. Until `save/4`, all files beside its root module are sources.
  """
  @spec check(map, [Path.t()]) :: :ok | {:stale, reason :: String.t()}
  def check(artifact, outputs) do
    record = read(artifact)

    cond do
      not artifact.fresh? ->
        files = Snapshot.tree(Path.dirname(artifact.root_module), outputs)
        write(record, take(record, files ++ Map.keys(record.sources)), true)

      not record.known? ->
        {:stale, "its last build is from unknown sources"}

      true ->
        sources = Snapshot.retake(record.sources, artifact.directory)

        if Enum.any?(Snapshot.changed(record.sources, sources), &backdated?(record, &1)),
          do: {:stale, "a changed source is no newer than its last build"},
          else: write(record, sources, false)
    end
  end

  @doc "Records the sources of a successful build's artifacts, given those of its product."
  @spec save([map], map, [Path.t()], [Path.t()]) :: :ok
  def save(artifacts, product, files, outputs) do
    built? = not Enum.all?(artifacts, & &1.fresh?)
    packages = Enum.map(artifacts, &(&1.directory <> "/"))

    Enum.each(artifacts, fn artifact ->
      own =
        Enum.filter(
          files,
          &(artifact.package == product.package or owns?(artifact, &1, packages))
        )

      # A build script may read any file of its package.
      readable = if artifact.script?, do: Snapshot.tree(artifact.directory, outputs), else: []
      record = read(artifact)
      write(record, take(record, own ++ readable), built?)
    end)
  end

  # Any of the project's own packages may include a file that is outside all of them.
  defp owns?(artifact, file, packages) do
    String.starts_with?(file, artifact.directory <> "/") or
      not (String.starts_with?(file, packages) or String.starts_with?(artifact.name, "tiebeam_"))
  end

  # Cargo notices a deleted file, and a newer one. A copied cache has the time of the copy.
  defp backdated?(%{artifact: artifact} = record, key) do
    file = Path.expand(key, artifact.directory)
    built_at = max(Files.mtime(record.path), Files.mtime(artifact.file))
    File.exists?(file) and Files.mtime(file) <= built_at
  end

  # The paths are relative to the package, because two checkouts may share its artifacts.
  defp take(%{artifact: %{directory: directory}} = record, files) do
    keys = Enum.map(files, &Files.relative(Path.expand(&1, directory), directory))
    Snapshot.take(keys, directory, record.sources)
  end

  defp read(artifact) do
    {directory, name} = {Path.dirname(artifact.file), Path.basename(artifact.file)}
    path = Path.join(directory, ".#{name}.tiebeam")
    stored = Files.read_cache(path) || %{file: %{}, variants: [], built_at: nil}
    %{^name => {digest, _stat}} = file = Snapshot.take([name], directory, stored.file)
    variant = List.keyfind(stored.variants, digest, 0)
    {_digest, sources} = variant || List.first(stored.variants, {nil, %{}})

    %{
      artifact: artifact,
      path: path,
      stored: %{stored | file: file},
      digest: digest,
      known?: variant != nil,
      sources: sources
    }
  end

  # Another Mix process has cleaned the artifact.
  defp write(%{digest: :missing}, _sources, _built?), do: :ok

  defp write(%{stored: stored} = record, sources, built?) do
    others = List.keydelete(stored.variants, record.digest, 0)
    variants = Enum.take([{record.digest, sources} | others], @variants)
    built_at = if built?, do: System.os_time(), else: stored.built_at
    Files.write_cache(record.path, %{stored | variants: variants, built_at: built_at})
  end
end
