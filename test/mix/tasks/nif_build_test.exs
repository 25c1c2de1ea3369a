# When `mix compile` builds the NIF from source, with a mock of Cargo.
defmodule Mix.Tasks.NifBuildTest do
  use ExUnit.Case

  import Support.ServiceProject, only: [write: 3]

  alias Support.{Scratch, UserShell}

  @moduletag :extended

  @library "shop/_build/dev/lib/tiebeam/priv/native/tiebeam_nif.so"
  @announcement "building the NIF with cargo, which takes a few minutes\n"

  # The package has only the NIF's compiler. The mock compiles only if its output is missing.
  setup do
    dir = Scratch.dir()

    for file <- Path.wildcard("native/tiebeam_nif/*.{ex,sh,toml}"),
        do: write(dir, "tiebeam/#{file}", File.read!(file))

    write(dir, "tiebeam/mix.exs", """
    for part <- ~w(cargo demand prebuilt target compile.tiebeam_nif),
        do: Code.require_file("native/tiebeam_nif/\#{part}.ex", __DIR__)

    defmodule Tiebeam.MixProject do
      use Mix.Project
      def project, do: [app: :tiebeam, version: "0.1.0", compilers: [:tiebeam_nif, :elixir, :app]]
    end
    """)

    UserShell.rust(Path.join(dir, "rust"), "1.999.0")

    UserShell.program(Path.join(dir, "rust"), "cargo", """
    [ "$1" = --version ] && echo cargo 1.999.0 && exit
    [ -e '#{dir}/nif' ] || echo '   Compiling tiebeam_core' >&2
    echo library >'#{dir}/nif'
    echo '{"reason":"compiler-artifact","crate_types":["cdylib"],"filenames":["#{dir}/nif"]}'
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

  defp project(dir, source, config) do
    package = Path.join(dir, "tiebeam")
    author = "-c user.name=tiebeam -c user.email=tiebeam@localhost -c commit.gpgsign=false"

    for command <- ["init", "add --all", "#{author} commit --allow-empty --message=all"],
        do: UserShell.run!("git #{command}", package)

    config = [app: :shop, version: "0.1.0", deps: [tiebeam: [{source, package}]]] ++ config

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
