# Before Rust 1.98, macOS 27 can refuse to load a stripped procedural macro. Cargo also strips by
# default, and in package overrides, so it builds empty crates with each manifest's profiles.
defmodule CargoProfilesTest do
  use ExUnit.Case

  import Support.ServiceProject, only: [write: 3]

  alias Support.{Scratch, UserShell}

  @moduletag :extended

  for {manifest, profiles} <- [
        {"Cargo.toml", ~w(dev release compact)},
        {"native/tiebeam_nif/Cargo.toml", ~w(release)},
        {"bench/Cargo.toml", ~w(release lto)},
        {"examples/service/native/engine/Cargo.toml", ~w(dev release)}
      ],
      profile <- profiles do
    test "the profile #{profile} of #{manifest} strips no procedural macro" do
      assert stripped_macros(File.read!(unquote(manifest)), unquote(profile)) == []
    end
  end

  test "a generated service strips no procedural macro" do
    cargo = %{tiebeam: "tiebeam", member?: false}
    files = Mix.Tiebeam.Templates.files(:shop, "billing", "Shop.Billing", cargo)
    {_path, manifest} = List.keyfind(files, "native/billing/Cargo.toml", 0)
    for profile <- ~w(dev release), do: assert(stripped_macros(manifest, profile) == [])
  end

  test "Cargo's default profile strips them" do
    assert stripped_macros("", "release") == ["dependency", "member"]
  end

  defp stripped_macros(manifest, profile) do
    dir = Scratch.dir()
    crate(dir, "dependency", "[lib]\nproc-macro = true\n")
    crate(dir, "app/member", "[lib]\nproc-macro = true\n")

    crate(dir, "app", """
    [workspace]
    [dependencies]
    dependency = { path = "../dependency" }
    member = { path = "member" }
    #{Regex.scan(~r/^\[profile\..*\n(?:[^\[\n].*\n)*/m, manifest)}
    """)

    command =
      "cargo check --offline --verbose --color never --target-dir target --profile #{profile}"

    output = UserShell.run!(command, Path.join(dir, "app"))
    macros = Regex.scan(~r/--crate-name (\w+) .*--crate-type proc-macro.*/, output)
    assert length(macros) == 2
    Enum.sort(for [line, name] <- macros, line =~ ~r/strip=(symbols|debuginfo)/, do: name)
  end

  defp crate(dir, path, tables) do
    package = ~s([package]\nname = "#{Path.basename(path)}"\nedition = "2024"\n)
    write(dir, "#{path}/Cargo.toml", package <> tables)
    write(dir, "#{path}/src/lib.rs", "")
  end
end
