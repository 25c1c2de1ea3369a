defmodule Mix.Tiebeam.Files do
  @moduledoc false
  # File operations that are safe while a service runs and other Mix processes compile.

  # The format of the build caches. A cache in another format is ignored.
  @version 1

  @doc "Replaces an executable or a library atomically, unless it has this content already."
  @spec install(Path.t(), binary) :: :ok
  def install(path, bytes) do
    if File.read(path) != {:ok, bytes} do
      # Times have a resolution of one second, and `Executable.fingerprint/1` must change.
      time = max(System.os_time(:second), mtime(path) + 1)

      replace(path, bytes, fn temporary ->
        File.chmod!(temporary, 0o755)
        File.touch!(temporary, time)
      end)
    end

    :ok
  end

  @doc "Replaces a file atomically, unless it has this content already."
  @spec write(Path.t(), binary) :: :ok
  def write(path, bytes),
    do: if(File.read(path) == {:ok, bytes}, do: :ok, else: replace(path, bytes, & &1))

  @doc "Removes the entries of a directory other than `names`."
  @spec prune(Path.t(), [String.t()]) :: :ok
  def prune(directory, names) do
    # Hidden files include the temporary files of other Mix processes.
    for {:ok, found} <- [File.ls(directory)],
        name <- found -- names,
        not String.starts_with?(name, "."),
        do: File.rm_rf!(Path.join(directory, name))

    :ok
  end

  @spec read_cache(Path.t()) :: map | nil
  def read_cache(path) do
    with {:ok, bytes} <- File.read(path),
         {@version, cache} <- :erlang.binary_to_term(bytes) do
      cache
    else
      _other -> nil
    end
  rescue
    ArgumentError -> nil
  end

  @spec write_cache(Path.t(), map) :: :ok
  def write_cache(path, cache) do
    if read_cache(path) == cache,
      do: :ok,
      else: replace(path, :erlang.term_to_binary({@version, cache}), & &1)
  end

  @doc "Returns the modification time in seconds, or 0 for a missing file."
  @spec mtime(Path.t()) :: integer
  def mtime(path) do
    case File.stat(path, time: :posix) do
      {:ok, stat} -> stat.mtime
      {:error, _reason} -> 0
    end
  end

  @spec inside?(Path.t(), Path.t()) :: boolean
  def inside?(path, directory), do: List.starts_with?(Path.split(path), Path.split(directory))

  @doc "Returns an absolute directory and its ancestors, nearest first."
  @spec ancestors(Path.t()) :: [Path.t()]
  def ancestors(directory) do
    case Path.dirname(directory) do
      ^directory -> [directory]
      parent -> [directory | ancestors(parent)]
    end
  end

  @doc "Returns one absolute path relative to another, with `..` where needed."
  @spec relative(Path.t(), Path.t()) :: Path.t()
  def relative(path, from), do: relative_parts(Path.split(path), Path.split(from))

  defp relative_parts([part | path], [part | from]), do: relative_parts(path, from)
  defp relative_parts([], []), do: "."
  defp relative_parts(path, from), do: Path.join(Enum.map(from, fn _ -> ".." end) ++ path)

  defp replace(path, bytes, prepare) do
    temporary = Path.join(Path.dirname(path), ".#{Path.basename(path)}.#{System.pid()}.tmp")
    File.mkdir_p!(Path.dirname(path))
    File.write!(temporary, bytes)
    prepare.(temporary)
    File.rename!(temporary, path)
  end
end
