# An application uses libraries that have services.
defmodule Mix.Tiebeam.LibraryTest do
  use ExUnit.Case

  import Support.ServiceProject

  alias Mix.Tiebeam.Target
  alias Support.{FileServer, ReadOnly, Scratch, UserShell}

  @moduletag :full
  @moduletag timeout: 600_000

  setup do
    dir = Scratch.dir()
    package(Path.join(dir, "one"))
    library(Path.join(dir, "geo"), :geo, "../one")
    %{folder: dir, geo: Path.join(dir, "geo"), site: Path.join(dir, "site")}
  end

  test "libraries with equal crate names stay unchanged and apart", context do
    %{folder: dir, geo: geo, site: site} = context
    library(maps = Path.join(dir, "maps"), :maps, "../one")

    for library <- [geo, maps] do
      replace(library, "native/lab/Cargo.toml", "[workspace]", """
      helper = { path = "helper" }
      [workspace]
      """)

      write(
        library,
        "native/lab/helper/Cargo.toml",
        ~s([package]\nname = "helper"\nedition = "2024")
      )

      name = Path.basename(library)
      write(library, "native/lab/helper/src/lib.rs", ~s(pub const NAME: &str = "#{name}";))
      set_version(library, ~s[helper::NAME.to_owned() + include_str!("../../../priv/data.txt")])
    end

    before = Enum.map([geo, maps], &files/1)
    application(site, [:geo, :maps])

    output =
      script!(site, """
      assert {Geo.version(), Maps.version()} == {"geodata", "mapsdata"}
      error = assert_raise Tiebeam.RustService.Error, fn -> Geo.sum([Maps.counter(1)]) end
      assert error.reason == {:bad_handle, :other_instance}
      """)

    assert length(:binary.matches(output, "Compiling helper")) == 2
    refute run!(site, "mix deps.compile geo maps") =~ ~r/Compiling helper|Rebuilding/
    assert File.dir?(Path.join(site, "_build/cargo/debug"))

    run!(site, "mix release")
    assert Enum.map([geo, maps], &files/1) == before
    priv = Path.join(site, "_build/dev/rel/site/lib/geo-0.1.0/priv")

    for file <- ~w(data.txt native/lab),
        do: assert(File.lstat!("#{priv}/#{file}").type == :regular)

    set_version(geo, "2")
    script!(site, ~s[assert {Geo.version(), Maps.version()} == {"2", "mapsdata"}])
  end

  test "libraries build their common dependencies once", %{folder: dir, site: site} do
    library(maps = Path.join(dir, "maps"), :maps, "../one")

    replace(maps, "native/lab/Cargo.toml", ~s(name = "lab"), ~s(name = "maps"))

    replace(
      maps,
      "native/lab/Cargo.toml",
      ~r/\z/,
      ~s([[bin]]\nname = "lab"\npath = "src/main.rs")
    )

    application(site, [:geo, :maps])
    output = script!(site, ~s[assert {Geo.version(), Maps.version()} == {"1", "1"}])
    assert length(:binary.matches(output, "Compiling tiebeam_node")) == 1
  end

  test "a backdated file rebuilds a library's service, whatever reads it", context do
    %{geo: geo, site: site} = context
    write(geo, "native/lab/schema/version.txt", "1")
    set_version(geo, ~s[concat!(env!("SCHEMA"), "a")])

    write(geo, "native/lab/build.rs", ~S"""
    fn main() {
        let schema = std::fs::read_to_string("schema/version.txt").unwrap();
        println!("cargo::rerun-if-changed=schema\ncargo::rustc-env=SCHEMA={schema}");
    }
    """)

    application(site, [:geo])
    script!(site, ~s[assert Geo.version() == "1a"])
    backdate(geo, "native/lab/schema/version.txt", "1", "2")
    script!(site, ~s[assert Geo.version() == "2a"])
    backdate(geo, "native/lab/src/version.rs", ~s("a"), ~s("b"))
    script!(site, ~s[assert Geo.version() == "2b"])
    refute run!(site, "mix compile") =~ "Compiling"
  end

  test "a backdated Tiebeam is noticed by a service's first build", context do
    %{folder: dir, geo: geo, site: site} = context
    set_version(geo, "tiebeam_node::NAME")
    application(site, [:geo])
    script!(site, ~s[assert Geo.version() == "one"])

    backdate(dir, "one/native/tiebeam_node/src/lib.rs", ~s("one"), ~s("two"))
    test = [env: [{"MIX_ENV", "test"}]]
    script!(site, ~s[assert Geo.version() == "two"], test)
    refute run!(site, "mix compile", test) =~ "Compiling"
  end

  @tag skip: ReadOnly.skip()
  test "a compiled library runs without writing, even beside a new file", context do
    %{geo: geo, site: site} = context
    application(site, [:geo])
    run!(site, "mix compile")
    write(geo, "notes.txt", "")
    command = "mix run -e Geo.start_link();5=Geo.add(2,3)"
    assert {_output, 0} = ReadOnly.run([geo, site], command, &run(site, &1))
  end

  test "a prebuilt or supplied executable needs no Cargo", context do
    %{folder: dir, geo: geo, site: site} = context
    {served, target} = {Path.join(dir, "served"), Target.system().target}
    File.mkdir_p!(served)
    prebuilt = [url: FileServer.start(served), targets: [target, "sparc-sun-solaris"]]

    replace(
      geo,
      "mix.exs",
      ~s(profile: "dev"),
      ~s(profile: "dev", prebuilt: #{inspect(prebuilt)})
    )

    run!(geo, "mix tiebeam.contract")
    program = Path.join(served, "geo-0.1.0-lab-#{target}")
    File.cp!(Path.join(geo, "_build/dev/lib/geo/tiebeam_services/lab/lab"), program)
    File.write!(Path.join(served, "geo-0.1.0-lab-sparc-sun-solaris.gz"), :zlib.gzip("foreign"))
    set_version(geo, "2")

    application(site, [:geo])
    UserShell.program(Path.join(dir, "bin"), "cargo", "echo no toolchain; exit 1")
    no_rust = &[programs: Path.join(dir, "bin"), env: &1]
    assert {output, 1} = run(site, "mix compile", no_rust.([]))
    assert output =~ "the package geo lacks its checksum file native/lab/prebuilt.config"

    run!(geo, "mix tiebeam.checksum")
    assert script!(site, ~s[assert Geo.version() == "1"], no_rust.([])) =~ prebuilt[:url]

    # The mirror is used only when the installed file is not the right one.
    mirror = {"TIEBEAM_NIF_FROM", Path.join(dir, "mirror")}
    write(dir, "mirror/geo-0.1.0-lab-sparc-sun-solaris", "damaged")
    run!(site, "mix compile", no_rust.([mirror]))
    cross = {"CARGO_BUILD_TARGET", "sparc-sun-solaris"}
    assert {output, 1} = run(site, "mix compile", no_rust.([mirror, cross]))
    assert output =~ "SHA-256 mismatch"

    run!(site, "mix compile", no_rust.([cross]))
    assert File.read!(Path.join(site, "_build/dev/lib/geo/priv/native/lab")) == "foreign"

    assert {output, 1} = run(site, "mix compile", no_rust.([{"CARGO_BUILD_TARGET", "other"}]))
    assert output =~ "no prebuilt service lab for other in this release"
    script!(site, ~s[assert Geo.version() == "2"], env: [{"TIEBEAM_BUILD", "1"}])

    File.rename!(program, Path.join(site, "supplied"))

    write(site, "config/config.exs", """
    import Config
    config :geo, :tiebeam_services, lab: [executable: "supplied"]
    """)

    replace(geo, "native/lab/contract.config", "name => divide", "name => subtract")

    script!(
      site,
      """
      Process.flag(:trap_exit, true)
      assert {:error, {:start_failed, message}} = Geo.start_link()
      assert message =~ "does not match its contract file in subtract/2"
      """,
      no_rust.([])
    )

    # The author's build corrects the file.
    run!(geo, "mix compile")
    script!(site, ~s[assert Geo.version() == "1"], no_rust.([]))
  end

  test "a library works at compile time and without its application", %{site: site} do
    application(site, [:geo])
    assert {output, 1} = run(site, "mix run --no-start -e Geo.fee()")
    assert output =~ ":init_arg is not set"

    write(site, "config/config.exs", "import Config\nconfig :geo, Geo, init_arg: [fee: 1]")
    write(site, "config/runtime.exs", "import Config\nconfig :geo, Geo, init_arg: [fee: 2]")

    write(site, "lib/site.ex", """
    defmodule Site do
      @fee Geo.fee()
      def fees, do: IO.inspect({@fee, Process.whereis(Geo), Geo.fee()})
    end
    """)

    assert run!(site, "mix run --no-start -e Site.fees()") =~ "{1, nil, 2}"
    run!(site, "mix release")
    assert run!(site, "#{site}/_build/dev/rel/site/bin/site eval Site.fees()") == "{1, nil, 2}\n"
  end

  defp application(site, libraries) do
    write(site, "mix.exs", """
    defmodule Site.MixProject do
      use Mix.Project

      def project do
        [
          app: :site,
          version: "0.1.0",
          consolidate_protocols: false,
          releases: [site: [include_erts: false, strip_beams: false]],
          deps: #{inspect(for app <- libraries, do: {app, path: "../#{app}"})}
        ]
      end
    end
    """)
  end

  defp backdate(directory, file, from, to) do
    replace(directory, file, from, to)
    File.touch!(Path.join(directory, file), 1_000_000_000)
  end

  defp files(directory) do
    for path <- Path.wildcard("#{directory}/**", match_dot: true), do: {path, File.read(path)}
  end
end
