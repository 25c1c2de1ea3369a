# What `mix compile` reuses of earlier builds, with the real Cargo and crates of a few lines.
defmodule Mix.Tasks.NifCacheTest do
  use ExUnit.Case

  import Support.ServiceProject, only: [write: 3, replace: 4, run: 3, run!: 3, select_target: 2]

  alias Support.{CargoSettings, ReadOnly, Scratch, UserShell}
  alias Tiebeam.Native.Sources

  @moduletag :extended
  @moduletag timeout: 300_000

  @library "shop/_build/dev/lib/tiebeam/priv/native/tiebeam_nif.so"
  @crate "tiebeam/native/tiebeam_nif"

  setup do
    dir = Scratch.dir()

    for pattern <-
          ~w(native/mix/**/*.* native/tiebeam_nif/build.rs lib/tiebeam/native.ex lib/tiebeam/native/*.ex),
        file <- Path.wildcard(pattern),
        do: write(dir, "tiebeam/#{file}", File.read!(file))

    write(dir, "tiebeam/mix.exs", """
    Code.require_file("native/mix/nif/compile.tiebeam_nif.exs", __DIR__)

    defmodule Tiebeam.MixProject do
      use Mix.Project
      def project, do: [app: :tiebeam, version: "0.1.0", compilers: [:tiebeam_nif, :elixir, :app]]
    end
    """)

    write(dir, "tiebeam/lib/user.ex", """
    defmodule Tiebeam.User do
      @loader Tiebeam.Native.Loader.module_info(:module)
      def print, do: IO.puts("expects " <> @loader.digest())
    end
    """)

    for name <- ~w(core store nif) do
      write(dir, "tiebeam/native/tiebeam_#{name}/Cargo.toml", """
      [package]
      name = "tiebeam_#{name}"
      edition = "2024"
      rust-version = "1.91"
      """)

      write(dir, "tiebeam/native/tiebeam_#{name}/src/lib.rs", "pub mod version;\n")
      write(dir, source(name), ~s(pub const TEXT: &str = "#{name}=1";\n))
    end

    replace(dir, "#{@crate}/Cargo.toml", ~r/\z/, """
    [workspace]
    [lib]
    crate-type = ["cdylib"]
    [dependencies]
    tiebeam_core = { path = "../tiebeam_core" }
    tiebeam_store = { path = "../tiebeam_store" }
    """)

    write(dir, "#{@crate}/src/lib.rs", """
    mod version;
    #[unsafe(no_mangle)]
    static TEXTS: [&str; 4] = [
        env!("SOURCE_STAMP"),
        version::TEXT,
        tiebeam_core::version::TEXT,
        tiebeam_store::version::TEXT,
    ];
    """)

    write(dir, "shop/mix.exs", """
    defmodule Shop.MixProject do
      use Mix.Project

      def project do
        deps = [tiebeam: [path: "../tiebeam"]]
        [app: :shop, version: "0.1.0", consolidate_protocols: false, deps: deps]
      end
    end
    """)

    %{dir: dir}
  end

  test "a backdated source rebuilds its crate, and the Elixir code expects the result", %{
    dir: dir
  } do
    build(dir)
    backdate(dir, "store", 2)
    assert build(dir) == ~w(nif store)
    assert build(dir) == []
  end

  for way <- CargoSettings.compilers() do
    @tag full: true, skip: CargoSettings.skip(way)
    test "wrappers and flags apply as with Cargo (#{way})", %{dir: dir} do
      {env, names} = CargoSettings.compiler(unquote(way), dir)
      replace(dir, "#{@crate}/src/lib.rs", ~r/\z/, CargoSettings.require_cfg(names))
      build(dir, env)
      backdate(dir, "store", 2)
      assert build(dir, env) == ~w(nif store)
    end
  end

  # IEx unloads the modules that another process has compiled, and a NIF cannot be loaded again.
  @tag :full
  test "an edit of Rust code recompiles only the module with the digest", %{dir: dir} do
    build(dir)
    replace(dir, source("store"), "=1", "=2")
    output = run!(Path.join(dir, "shop"), "mix compile", [])
    assert Regex.scan(~r/Compiling \d+ file/, output) == [["Compiling 1 file"]]
    assert build(dir) == []
  end

  @tag :full
  test "an edit rebuilds only the crates that use it", %{dir: dir} do
    write(dir, "tiebeam/native/tiebeam_core/src/tests.rs", "")
    replace(dir, "tiebeam/native/tiebeam_core/src/lib.rs", ~r/\z/, "#[cfg(test)]\nmod tests;\n")
    build(dir)

    for {name, rebuilt} <- [{"core", ~w(core nif)}, {"nif", ~w(nif)}] do
      backdate(dir, name, 2)
      assert build(dir) == rebuilt
      replace(dir, source(name), "=2", "=3")
      assert build(dir) == rebuilt
    end

    for file <- ~w(tests.rs undeclared.rs),
        do: write(dir, "tiebeam/native/tiebeam_core/src/#{file}", "// edited")

    assert build(dir) == []
    File.rm_rf!(Path.join(dir, "shop/_build"))
    assert build(dir) == []
  end

  for setting <- CargoSettings.names() do
    @tag full: setting != :build_dir_variable
    test "a backdated source is noticed without _build (#{setting})", %{dir: dir} do
      env = CargoSettings.put(unquote(setting), dir)
      build(dir, env)
      File.rm_rf!(Path.join(dir, "shop/_build"))
      backdate(dir, "core", 2)
      refute "store" in build(dir, env)
      assert build(dir, env) == []
    end
  end

  @tag :full
  test "a build fails if its outdated artifacts stay", %{dir: dir} do
    build(dir)
    backdate(dir, "core", 2)

    for {programs, message} <- CargoSettings.broken_cleans(dir) do
      assert {output, 1} = run(Path.join(dir, "shop"), "mix compile", programs: programs)
      assert output =~ message
    end

    assert build(dir) == ~w(core nif)
  end

  for origin <- [:variable, :configuration] do
    @tag :full
    test "a backdated source is noticed with a target from a #{origin}", %{dir: dir} do
      env = select_target(dir, unquote(origin))
      assert build(dir, env) == ~w(core nif store)
      backdate(dir, "core", 2)
      assert build(dir, env) == ~w(core nif)

      Enum.each(
        Path.wildcard("#{dir}/#{@crate}/target/**/.*.tiebeam", match_dot: true),
        &File.rm!/1
      )

      backdate(dir, "core", 3)
      assert "core" in build(dir, env)
      assert build(dir, env) == []
    end
  end

  @tag :full
  test "a backdated source is noticed if only a build directory is left", %{dir: dir} do
    env = [{"CARGO_BUILD_BUILD_DIR", Path.join(dir, "build")}]
    build(dir, env)
    File.rm_rf!(Path.join(dir, "#{@crate}/target"))
    backdate(dir, "core", 2)
    assert "core" in build(dir, env)
  end

  @tag :full
  test "bin/release builds a backdated source", %{dir: dir} do
    package = Path.join(dir, "tiebeam")
    write(package, "bin/release", File.read!("bin/release"))
    write(package, "mix.exs", ~s(@version "0.1.0"))
    write(package, "LICENSE", "")
    write(package, "cli.rs", "fn main() {}")

    write(package, "Cargo.toml", """
    [package]
    name = "tiebeam"
    version = "0.1.0"
    edition = "2024"
    [[bin]]
    name = "tiebeam"
    path = "cli.rs"
    [profile.compact]
    inherits = "dev"
    """)

    for root <- [package, Path.join(dir, @crate)], do: run!(root, "cargo generate-lockfile", [])

    for version <- [2, 3] do
      backdate(dir, "core", version)
      run!(package, "sh bin/release build", [])
      [library] = Path.wildcard("#{package}/dist/*.so.gz")
      assert :zlib.gunzip(File.read!(library)) =~ "core=#{version}"
    end
  end

  @tag :full
  test "the artifacts of a failed build are not trusted", %{dir: dir} do
    build(dir)
    replace(dir, source("core"), "=1", "=2")
    replace(dir, source("nif"), "pub", "public")
    assert {_output, 1} = run(Path.join(dir, "shop"), "mix compile", [])

    replace(dir, source("nif"), "public", "pub")
    backdate(dir, "core", 1)
    assert build(dir) == ~w(core nif)
  end

  @tag :full
  test "the artifacts of a build without Mix are not trusted", %{dir: dir} do
    for version <- [2, 3] do
      replace(dir, source("core"), ~r/=\d/, "=#{version}")
      run!(Path.join(dir, @crate), "cargo build --release", [])
      backdate(dir, "core", 1)
      assert "core" in build(dir)
    end
  end

  @tag :full
  test "a build without Mix leaves the crates that it has reused", %{dir: dir} do
    build(dir)
    replace(dir, source("nif"), "=1", "=2")
    run!(Path.join(dir, @crate), "cargo build --release", [])
    assert build(dir) == ~w(nif)
  end

  @tag :full
  test "checkouts that share a target directory keep their own core", %{dir: dir} do
    other = Scratch.dir()
    for name <- ~w(shop tiebeam), do: File.cp_r!(Path.join(dir, name), Path.join(other, name))
    backdate(other, "core", 2)
    env = [{"CARGO_TARGET_DIR", Path.join(dir, "target")}]

    for checkout <- [dir, other, dir], do: build(checkout, env)
    for checkout <- [other, dir], do: assert(build(checkout, env) == ~w(nif))
  end

  @tag :full
  test "a patched NIF can stand for other sources, but Mix's own build does not", %{dir: dir} do
    env = [{"TIEBEAM_NIF_DIGEST", "0badcafe"}]
    build(dir, env)
    run!(Path.join(dir, @crate), "cargo build --release", env: env)
    [library] = Path.wildcard("#{dir}/#{@crate}/target/release/*.{so,dylib}")
    assert File.read!(library) =~ Sources.stamp("0badcafe")
  end

  @tag skip: ReadOnly.skip()
  test "a compiled project runs tasks without writing", %{dir: dir} do
    build(dir)
    assert read_only(dir, ~w(shop tiebeam)) == {"", 0}
  end

  @tag full: true, skip: ReadOnly.skip()
  test "any part of a project can be read-only, until a source changes", %{dir: dir} do
    build(dir)
    # Cargo would build another library, and Mix would install it.
    flags = [env: [{"RUSTFLAGS", "-C opt-level=1"}]]
    assert read_only(dir, ~w(shop), flags) == {"", 0}
    assert read_only(dir, ~w(tiebeam), flags) == {"", 0}

    UserShell.program(Path.join(dir, "bin"), "cargo", "echo no toolchain; exit 1")
    assert read_only(dir, ~w(shop tiebeam), programs: Path.join(dir, "bin")) == {"", 0}

    File.rename!(Path.join(dir, "#{@crate}/target"), Path.join(dir, "target"))
    assert read_only(dir, ~w(tiebeam)) == {"", 0}
    moved = [env: [{"CARGO_TARGET_DIR", Path.join(dir, "target")}]]
    assert read_only(dir, ~w(target), moved) == {"", 0}

    backdate(dir, "core", 2)
    assert {output, 1} = read_only(dir, ~w(target), moved)
    assert output =~ "failed to build the NIF"
  end

  @tag full: true, skip: ReadOnly.skip()
  test "a read-only home of Cargo keeps a current NIF only if Cargo cannot write", %{dir: dir} do
    File.mkdir!(Path.join(dir, "home"))
    home = {"CARGO_HOME", Path.join(dir, "home")}
    build(dir, [home])
    assert {output, 0} = read_only(dir, ~w(home), env: [home, {"RUSTFLAGS", "-C opt-level=1"}])
    assert output =~ "Compiling tiebeam_nif"
    assert {output, 1} = read_only(dir, ~w(home), env: [home, {"RUSTFLAGS", "-C invalid"}])
    assert output =~ "unknown codegen option"

    denied = [programs: ReadOnly.denied_cargo(Path.join(dir, "bin"))]
    assert run!(Path.join(dir, "shop"), "mix compile", denied) =~ "keeping the last build"
    backdate(dir, "core", 2)
    assert {output, 1} = run(Path.join(dir, "shop"), "mix compile", denied)
    assert output =~ "Read-only file system"
  end

  # A library that only the first linker has stands for a newer libc.
  for origin <- [:none, :variable, :configuration] do
    @tag full: true, skip: :os.type() != {:unix, :linux}
    test "a forced build replaces artifacts that need other libraries (target: #{origin})", %{
      dir: dir
    } do
      env = select_target(dir, unquote(origin))
      newer = Path.join(dir, "newer")
      cc = System.find_executable("cc")
      UserShell.program(newer, "cc", ~s(exec #{cc} "$@" -L#{newer} -Wl,--no-as-needed -lnewer))
      UserShell.run!("cc -shared -x c /dev/null -o libnewer.so", newer)
      shop = Path.join(dir, "shop")
      run!(shop, "mix compile", programs: newer, env: [{"LD_LIBRARY_PATH", newer} | env])
      assert File.read!(Path.join(dir, @library)) =~ "libnewer.so"

      output = run!(shop, "mix deps.compile tiebeam --force", env: env)
      assert output =~ "the cached NIF does not load on this system"
      refute File.read!(Path.join(dir, @library)) =~ "libnewer.so"
      refute run!(shop, "mix deps.compile tiebeam --force", env: env) =~ "Compiling tiebeam_"
    end
  end

  # Checks that the NIF and the Elixir code match the sources, and returns the rebuilt crates.
  defp build(dir, env \\ []) do
    output = run!(Path.join(dir, "shop"), "mix run -e Tiebeam.User.print()", env: env)
    library = File.read!(Path.join(dir, @library))
    digest = Sources.digest(Path.join(dir, "tiebeam"))
    assert output =~ "expects #{digest}"
    assert library =~ Sources.stamp(digest)

    for name <- ~w(core store nif),
        do: assert(library =~ hd(Regex.run(~r/\w+=\d/, File.read!(Path.join(dir, source(name))))))

    Enum.sort(
      for [_, name] <- Regex.scan(~r/Compiling tiebeam_(\w+)/, output), uniq: true, do: name
    )
  end

  defp read_only(dir, names, options \\ []) do
    paths = Enum.map(names, &Path.join(dir, &1))
    ReadOnly.run(paths, "mix run -e :ok", &run(Path.join(dir, "shop"), &1, options))
  end

  defp backdate(dir, name, version) do
    replace(dir, source(name), ~r/=\d/, "=#{version}")
    File.touch!(Path.join(dir, source(name)), 1_000_000_000)
  end

  defp source(name), do: "tiebeam/native/tiebeam_#{name}/src/version.rs"
end
