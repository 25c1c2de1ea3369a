# Assembles the Hex package in a directory, with a manifest of its precompiled NIFs:
#
#   mix run --no-compile --no-start bin/release.d/package.exs FOLDER ADDRESS [LIBRARY...]
#
# ADDRESS is the download URL for the NIFs. The result is an ordinary mix package: use it as a
# `path:` dependency, or publish it with `mix hex.publish package`.
unless Code.ensure_loaded?(Tiebeam.Native.Sources),
  do: Code.require_file("lib/tiebeam/native/sources.ex")

defmodule Tiebeam.Package do
  @moduledoc false

  alias Mix.TiebeamNif.Prebuilt
  alias Tiebeam.Native.Sources

  @list "native/tiebeam_nif/prebuilt.config"

  def build_package(dir, address, libraries) do
    package = Mix.Project.config()[:package]
    File.rm_rf!(dir)

    for pattern <- package[:files],
        path <- Path.wildcard(pattern),
        file <- files(path, package[:exclude_patterns]),
        file != @list do
      copy = Path.join(dir, file)
      File.mkdir_p!(Path.dirname(copy))
      File.cp!(file, copy)
    end

    Enum.each(libraries, &check_sources(&1, Sources.digest(dir)))
    list = [{:address, address} | Enum.flat_map(libraries, &entries/1)]
    text = Enum.map(list, &:io_lib.format("~p.~n", [&1]))
    File.write!(Path.join(dir, @list), ["%% The native libraries of this release.\n" | text])
  end

  # The package would refuse to load it.
  defp check_sources(library, digest) do
    bytes = File.read!(library)
    bytes = if Path.extname(library) == ".gz", do: :zlib.gunzip(bytes), else: bytes

    unless String.contains?(bytes, Sources.stamp(digest)) do
      Mix.raise(
        "#{library} was built from other sources; run `cargo clean` in native/tiebeam_nif, " <>
          "and then bin/release build"
      )
    end
  end

  defp entries(library) do
    {name, sha256, entries} = Prebuilt.entries(Path.basename(library), File.read!(library))
    version = Mix.Project.config()[:version]

    case Regex.named_captures(
           ~r/^tiebeam_nif-(?<version>.+)-nif-(?<nif>\d+\.\d+)-(?<target>.+)\.so$/,
           name
         ) do
      %{"version" => ^version, "nif" => nif, "target" => target} ->
        [{:library, target, nif, name, sha256} | entries]

      _ ->
        Mix.raise("#{name} is not a NIF for version #{version}")
    end
  end

  # Follows symbolic links, such as the one from `tiebeam_node` to the guides.
  defp files(path, excluded) do
    cond do
      Enum.any?(excluded, &(path =~ &1)) -> []
      File.dir?(path) -> Enum.flat_map(File.ls!(path), &files(Path.join(path, &1), excluded))
      true -> [path]
    end
  end
end

[dir, address | libraries] = System.argv()
Tiebeam.Package.build_package(dir, address, libraries)
