defmodule Mix.Tiebeam.Snapshot do
  @moduledoc false
  # Content digests of files. Paths are relative to a root if they are inside it, so a snapshot
  # survives copying the project, as between the stages of a Dockerfile.

  @typedoc "Each file's digest, and the metadata under which it need not be computed again."
  @type t :: %{Path.t() => {binary | :missing | :unknown, tuple | nil}}

  @spec take([Path.t()], Path.t(), t) :: t
  def take(paths, root, previous) do
    Map.new(paths, fn path ->
      key = Path.relative_to(path, root)
      {key, entry(Path.expand(key, root), previous[key])}
    end)
  end

  @spec retake(t, Path.t()) :: t
  def retake(snapshot, root), do: take(Map.keys(snapshot), root, snapshot)

  @doc "Returns the paths whose content differs."
  @spec changed(t, t) :: [Path.t()]
  def changed(old, new) do
    for {path, {digest, _stat}} <- Map.merge(old, new),
        not match?({{^digest, _}, {^digest, _}}, {old[path], new[path]}),
        do: path
  end

  @doc "Returns the digest of a file."
  @spec digest(Path.t()) :: binary | :missing
  def digest(path), do: elem(entry(path, nil), 0)

  @doc """
  Returns a path and everything below it, except for hidden files and build output, which includes
  the `excluded` directories. It follows only the links of the `Overlay`, which cannot form a cycle.
  """
  @spec tree(Path.t(), [Path.t()]) :: [Path.t()]
  def tree(path, excluded) do
    cond do
      Enum.any?(excluded, &String.starts_with?(path <> "/", &1 <> "/")) -> []
      directory?(path) -> [path | Enum.flat_map(list(path), &tree(Path.join(path, &1), excluded))]
      true -> [path]
    end
  end

  defp directory?(path) do
    case File.lstat(path) do
      {:ok, %{type: :symlink}} -> overlay_directory?(path)
      {:ok, %{type: type}} -> type == :directory
      {:error, _reason} -> false
    end
  end

  # Returns whether a path is a link to the directory that it is the counterpart of.
  defp overlay_directory?(path) do
    case File.read_link(path) do
      {:ok, original} -> String.ends_with?(path, "/.overlay" <> original) and File.dir?(path)
      {:error, _reason} -> false
    end
  end

  defp entry(path, previous) do
    now = System.os_time(:second)

    case File.stat(path, time: :posix) do
      {:ok, stat} ->
        metadata = {stat.inode, stat.size, stat.mtime, stat.ctime}

        case previous do
          {_digest, ^metadata} -> previous
          # Another write in the same second could leave the metadata unchanged.
          _other -> {digest(path, stat.type), if(stat.ctime < now - 1, do: metadata)}
        end

      {:error, _reason} ->
        {:missing, nil}
    end
  end

  defp digest(path, :directory), do: path |> list() |> Enum.join("/") |> :erlang.md5()

  defp digest(path, type) do
    case type == :regular && File.read(path) do
      {:ok, bytes} -> :erlang.md5(bytes)
      _unreadable -> :missing
    end
  end

  defp list(directory) do
    for {:ok, names} <- [File.ls(directory)],
        name <- Enum.sort(names),
        name not in ~w(target _build) and not String.starts_with?(name, "."),
        do: name
  end
end
