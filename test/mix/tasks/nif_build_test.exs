# When `mix compile` builds the NIF from source, with a mock of Cargo.
defmodule Mix.Tasks.NifBuildTest do
  use ExUnit.Case

  import Support.ServiceProject, only: [write: 3]

  alias Support.{Scratch, UserShell}

  @moduletag :extended

  @library "shop/_build/dev/lib/tiebeam/priv/native/tiebeam_nif.so"
  @announcement "building the NIF with cargo, which takes a few minutes\n"

  @sources ~w(Cargo.toml native/tiebeam_nif/Cargo.lock native/tiebeam_nif/build.rs
              native/tiebeam_nif/.cargo/config.toml native/tiebeam_nif/src/lib.rs
              native/tiebeam_core/Cargo.toml native/tiebeam_core/src/raft/log.rs
              native/tiebeam_store/src/lib.rs)

  # The package has only the NIF's compiler. The mock compiles only if its output is missing.
  setup do
    dir = Scratch.dir()

    for file <- ["native/tiebeam_nif/Cargo.toml" | Path.wildcard("native/mix/**/*.*")],
        do: write(dir, "tiebeam/#{file}", File.read!(file))

    write(dir, "tiebeam/mix.exs", """
    Code.require_file("native/mix/nif/compile.tiebeam_nif.exs", __DIR__)

    defmodule Tiebeam.MixProject do
      use Mix.Project
      def project, do: [app: :tiebeam, version: "0.1.0", compilers: [:tiebeam_nif, :elixir, :app]]
    end
    """)

    for file <- @sources, do: write(dir, "tiebeam/#{file}", "")

    UserShell.rust(Path.join(dir, "rust"), "1.999.0")

    UserShell.program(Path.join(dir, "rust"), "cargo", """
    [ "$1" = --version ] && echo cargo 1.999.0 && exit
    [ "$1" = build ] || exit
    [ -e '#{dir}/libtiebeam_nif.so' ] || echo '   Compiling tiebeam_core' >&2
    echo library >'#{dir}/libtiebeam_nif.so'
    echo '{"reason":"compiler-artifact","filenames":["#{dir}/libtiebeam_nif.so"]}'
    printf '\\033[1m\\033[32m    Finished\\033[0m release\\n' >&2
    """)

    %{dir: dir}
  end

  for source <- [:path, :git] do
    test "a #{source} dependency gets a lost NIF back, and announces only a real build", %{
      dir: dir
    } do
      project(dir, unquote(source), [])
      assert mix(dir, "do deps.get + compile") =~ @announcement <> "   Compiling tiebeam_core"

      File.rm!(Path.join(dir, @library))
      refute mix(dir, "compile") =~ ~r/minutes|Finished/
      assert File.read!(Path.join(dir, @library)) == "library\n"
    end
  end

  @tag :full
  test "a git dependency that has dropped its NIF is not compiled again", %{dir: dir} do
    project(dir, :git, [])
    mix(dir, "do deps.get + compile")
    project(dir, :git, tiebeam_nif: false)
    mix(dir, "do deps.compile tiebeam --force + compile")
    refute File.exists?(Path.join(dir, @library))
    assert mix(dir, "compile") == ""
  end

  test "a current NIF needs no usable cargo, even in a copy of the project", %{dir: dir} do
    project(dir, :path, deps: [tiebeam: [path: "../tiebeam"]])
    mix(dir, "compile")

    copy = Scratch.dir()
    for name <- ~w(shop tiebeam), do: File.cp_r!(Path.join(dir, name), Path.join(copy, name))
    for file <- @sources, do: File.touch!("#{copy}/tiebeam/#{file}", System.os_time(:second) + 60)
    assert {_output, 0} = without_cargo(copy, "do run + release")
    assert [_library] = Path.wildcard("#{copy}/shop/_build/dev/rel/**/tiebeam_nif.so")

    UserShell.program(Path.join(dir, "rust"), "cargo", "echo no default toolchain; exit 1")
    assert mix(dir, "run") == ""
    UserShell.rust(Path.join(dir, "rust"), "1.63.0")
    assert mix(dir, "run") == ""
  end

  @tag :full
  test "a NIF that differs from its sources or its platform needs cargo", %{dir: dir} do
    project(dir, :path, [])
    mix(dir, "compile")

    for file <- [@library | Enum.map(@sources, &"tiebeam/#{&1}")] do
      path = Path.join(dir, file)
      content = File.read!(path)
      File.write!(path, "changed")
      File.touch!(path, {{2000, 1, 1}, {0, 0, 0}})
      assert_needs_cargo(dir)
      File.write!(path, content)
    end

    assert_needs_cargo(dir, [{"CARGO_BUILD_TARGET", "riscv64gc-unknown-linux-gnu"}])
    assert {_output, 0} = without_cargo(dir, "compile")
  end

  @tag :full
  test "a new source needs cargo once, even if the NIF stays the same", %{dir: dir} do
    project(dir, :path, [])
    mix(dir, "compile")
    write(dir, "tiebeam/native/tiebeam_core/src/new.rs", "")
    assert_needs_cargo(dir)
    mix(dir, "compile")
    assert {_output, 0} = without_cargo(dir, "compile")
  end

  test "the sources above cover the NIF's own crates" do
    lock = File.read!("native/tiebeam_nif/Cargo.lock")

    for [_, crate] <- Regex.scan(~r/^name = "(tiebeam\w*)"/m, lock),
        do: assert(Enum.any?(@sources, &String.starts_with?(&1, "native/#{crate}/src/")), crate)
  end

  defp assert_needs_cargo(dir, env \\ []) do
    assert {output, 1} = without_cargo(dir, "compile", env)
    assert output =~ "cargo not found in PATH"
  end

  # Cargo may share its directory with programs that Mix needs, so those are linked.
  defp without_cargo(dir, task, env \\ []) do
    {with_cargo, others} =
      System.get_env("PATH")
      |> String.split(":")
      |> Enum.split_with(&File.exists?(Path.join(&1, "cargo")))

    links = Path.join(dir, "programs")

    if File.mkdir(links) == :ok do
      for directory <- with_cargo,
          name <- File.ls!(directory) -- ["cargo"],
          do: File.ln_s(Path.join(directory, name), Path.join(links, name))
    end

    path = {"PATH", Enum.join(others ++ [links], ":")}
    UserShell.run("mix #{task}", Path.join(dir, "shop"), env: [path | env])
  end

  defp project(dir, source, config) do
    package = Path.join(dir, "tiebeam")
    author = "-c user.name=tiebeam -c user.email=tiebeam@localhost -c commit.gpgsign=false"

    for command <- ["init", "add --all", "#{author} commit --allow-empty --message=all"],
        do: UserShell.run!("git #{command}", package)

    defaults = [app: :shop, version: "0.1.0", deps: [tiebeam: [{source, package}]]]
    config = Keyword.merge(defaults, config)

    write(dir, "shop/mix.exs", """
    defmodule Shop.MixProject do
      use Mix.Project
      def project, do: #{inspect(config)}
    end
    """)
  end

  defp mix(dir, task),
    do: UserShell.run!("mix #{task}", Path.join(dir, "shop"), programs: Path.join(dir, "rust"))
end
