defmodule Mix.Tiebeam.LibrariesTest do
  use ExUnit.Case, async: true

  alias Mix.Tiebeam.Libraries
  alias Tiebeam.RustService.Executable

  test "select/3 keeps only needed libraries and plugins" do
    [beside, linked] = [Support.Scratch.dir(), Support.Scratch.dir()]
    for name <- ~w(liba.so libplugin.so libnif.so libnif.d), do: File.touch!("#{beside}/#{name}")
    for name <- ~w(libb.so libunused.so), do: File.touch!("#{linked}/#{name}")
    File.write!("#{beside}/liba.so.1", "\0libb.so\0")

    candidates = Enum.flat_map([beside, linked], &Executable.libraries/1)
    selected = Libraries.select("\0liba.so.1\0", candidates, [beside])
    assert Enum.map(selected, &Path.basename/1) == ~w(liba.so.1 libb.so libplugin.so)
  end
end
