defmodule Tiebeam.Native.Sources do
  @moduledoc false
  # Identifies the Rust sources of the NIF by a digest. The NIF's `build.rs` computes the same
  # one, and embeds it in the library as a stamp.
  #
  # Every copy of a release must have the same digest. So it ignores carriage returns and tests,
  # which the Hex package omits. It follows `mod` declarations instead of listing directories,
  # because an archive that is unpacked over a checkout leaves deleted files behind.

  @crates ~w(tiebeam_nif tiebeam_core tiebeam_store)
  @test_modules ~w(properties simulation tests)
  # Bytes of the library to read at a time.
  @chunk 65_536

  @doc "Returns the digest of the package in `root`."
  @spec digest(Path.t()) :: String.t()
  def digest(root) do
    crc = :erlang.crc32(for {_file, source} <- read(root), do: source)
    Base.encode16(<<crc::32>>, case: :lower)
  end

  @doc "Returns the files that the digest covers, in order, with their content."
  @spec read(Path.t()) :: [{Path.t(), binary}]
  def read(root) do
    Enum.flat_map(@crates, fn crate ->
      directory = Path.join([root, "native", crate, "src"])
      read_module(Path.join(directory, "lib.rs"), directory)
    end)
  end

  defp read_module(file, directory) do
    case File.read(file) do
      {:ok, source} ->
        source = String.replace(source, "\r", "")
        paths = for name <- submodules(source), do: Path.join(directory, name)
        [{file, source} | Enum.flat_map(paths, &read_module(&1 <> ".rs", &1))]

      {:error, _reason} ->
        []
    end
  end

  defp submodules(source) do
    for [_, name] <- Regex.scan(~r/^(?:\S+ )?mod (\w+);$/m, source),
        name not in @test_modules,
        do: name
  end

  @doc "Returns the text that a library contains if its sources have this digest."
  @spec stamp(String.t()) :: String.t()
  def stamp(digest), do: "tiebeam_nif sources #{digest};"

  @doc """
  Checks that the library at a path for `:erlang.load_nif/2` has this stamp. It reads the file,
  because a NIF cannot be unloaded, and an old one checks nothing itself.
  """
  @spec check(charlist, String.t()) :: :ok | {:other_sources, file :: charlist}
  def check(path, stamp) do
    file = path ++ if(match?({:win32, _name}, :os.type()), do: ~c".dll", else: ~c".so")

    case :file.open(file, [:read, :raw, :binary]) do
      {:ok, device} ->
        found? = contains?(device, 0, stamp)
        :file.close(device)
        if found?, do: :ok, else: {:other_sources, file}

      # The VM reports why.
      {:error, _reason} ->
        :ok
    end
  end

  # The chunks overlap, so that one of them has the whole stamp.
  defp contains?(device, offset, stamp) do
    case :file.pread(device, offset, @chunk + byte_size(stamp)) do
      {:ok, bytes} -> String.contains?(bytes, stamp) or contains?(device, offset + @chunk, stamp)
      _end -> false
    end
  end
end
