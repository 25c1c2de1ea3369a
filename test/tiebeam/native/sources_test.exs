defmodule Tiebeam.Native.SourcesTest do
  use ExUnit.Case, async: true

  import Support.ServiceProject, only: [write: 3, replace: 4]

  alias Support.Scratch
  alias Tiebeam.Native.{Digest, Sources}

  test "the digest covers exactly the sources that the Hex package has of the NIF's crates" do
    excluded = Mix.Project.config()[:package][:exclude_patterns]
    lock = File.read!("native/tiebeam_nif/Cargo.lock")

    packaged =
      for [_, crate] <- Regex.scan(~r/^name = "(tiebeam\w*)"/m, lock),
          file <- Path.wildcard("native/#{crate}/src/**/*.rs"),
          not Enum.any?(excluded, &(file =~ &1)),
          do: "./" <> file

    covered = for {file, _source} <- Sources.read("."), do: file
    assert {packaged -- covered, covered -- packaged} == {[], []}
  end

  test "a copy has the same digest, with CRLF, without tests and with leftovers" do
    copy = Scratch.dir()

    for {file, source} <- Sources.read("."),
        do: write(copy, file, String.replace(source, "\n", "\r\n"))

    write(copy, "native/tiebeam_core/src/deleted.rs", "pub struct Old;")
    assert Sources.digest(copy) == Digest.value()

    for crate <- ~w(core store nif), reduce: Digest.value() do
      previous ->
        replace(copy, "native/tiebeam_#{crate}/src/lib.rs", ~r/\z/, "struct New;")
        assert Sources.digest(copy) != previous
        Sources.digest(copy)
    end
  end

  test "a stamp is found at any offset, and only if it is whole" do
    dir = Scratch.dir()
    path = to_charlist(Path.join(dir, "nif"))
    stamp = Sources.stamp("0badcafe")

    for offset <- [0, 200_000 | Enum.to_list((65_536 - byte_size(stamp))..65_537)] do
      write(dir, "nif.so", :binary.copy(<<0>>, offset) <> stamp)
      assert Sources.check(path, stamp) == :ok
      assert {:other_sources, _file} = Sources.check(path, Sources.stamp("0badcaf"))
    end
  end
end
