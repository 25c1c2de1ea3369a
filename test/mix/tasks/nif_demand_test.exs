# Which projects get the NIF, and what works without it.
defmodule Mix.Tasks.NifDemandTest do
  use ExUnit.Case

  import Support.ServiceProject, only: [write: 3]

  alias Support.{RustService, Scratch, UserShell}

  @moduletag :extended

  # The package has only the NIF's compiler and a generator that does nothing. Rust is too old, so
  # a build fails at once.
  setup do
    dir = Scratch.dir()

    write(dir, "tiebeam/mix.exs", """
    Code.require_file(#{inspect(Path.expand("native/mix/nif/compile.tiebeam_nif.exs"))})

    defmodule Tiebeam.MixProject do
      use Mix.Project
      def project, do: [app: :tiebeam, version: "0.1.0", compilers: [:tiebeam_nif, :elixir, :app]]
    end
    """)

    write(dir, "tiebeam/lib/generator.ex", """
    defmodule Mix.Tasks.Tiebeam.Gen.Service do
      def run(_arguments), do: :ok
    end
    """)

    %{dir: dir}
  end

  test "the user of a library without the NIF needs no Rust", %{dir: dir} do
    project(dir, :geo, [:tiebeam], tiebeam_nif: false)
    project(dir, :shop, [:geo])
    refute builds_nif?(dir)
  end

  @tag :full
  test "any dependent without the setting gets the NIF", %{dir: dir} do
    project(dir, :geo, [:tiebeam], tiebeam_nif: false)
    project(dir, :jobs, [:tiebeam])

    for deps <- [[:tiebeam], [:geo, :tiebeam], [:geo, :jobs]] do
      project(dir, :shop, deps)
      assert builds_nif?(dir), inspect(deps)
    end
  end

  @tag :full
  test "the root project overrides its libraries", %{dir: dir} do
    project(dir, :geo, [:tiebeam], tiebeam_nif: false)
    project(dir, :shop, [:geo], tiebeam_nif: true)
    assert builds_nif?(dir)

    project(dir, :geo, [:tiebeam])
    project(dir, :shop, [:geo], tiebeam_nif: false)
    leftover = "shop/_build/dev/lib/tiebeam/priv/native/tiebeam_nif.so"
    write(dir, leftover, "")
    refute builds_nif?(dir)
    refute File.exists?(Path.join(dir, leftover))
  end

  @tag :full
  test "a script gets the NIF like a project with its dependencies", %{dir: dir} do
    project(dir, :geo, [:tiebeam], tiebeam_nif: false)
    project(dir, :jobs, [:tiebeam])

    for deps <- [[:geo], [:tiebeam], [:geo, :tiebeam], [:tiebeam, :geo], [:geo, :jobs]] do
      write(dir, "shop/script.exs", """
      System.put_env("MIX_INSTALL_DIR", #{inspect(Path.join(dir, "installs"))})
      Mix.install(#{inspect(for dep <- deps, do: {dep, path: "../#{dep}"})})
      """)

      assert builds_nif?(dir, "elixir script.exs") == (deps != [:geo]), inspect(deps)
    end
  end

  @tag :full
  test "the generator's option applies before it has written the setting", %{dir: dir} do
    project(dir, :shop, [:tiebeam])
    assert builds_nif?(dir, "mix tiebeam.gen.service billing")
    refute builds_nif?(dir, "mix tiebeam.gen.service billing --no-nif")
  end

  @tag :full
  test "an invalid setting is refused", %{dir: dir} do
    project(dir, :shop, [:tiebeam], tiebeam_nif: :no)
    assert {output, 1} = run(dir, "mix compile")
    assert output =~ "invalid :tiebeam_nif in mix.exs: expected a boolean, got: :no"
  end

  test "without the NIF, a service works and all else names the setting", %{dir: dir} do
    File.mkdir_p!(Path.join(dir, "lib/tiebeam"))
    File.cp_r!(Application.app_dir(:tiebeam, "ebin"), Path.join(dir, "lib/tiebeam/ebin"))

    write(dir, "script.exs", """
    import ExUnit.Assertions
    {:ok, _} = Application.ensure_all_started(:tiebeam)
    # A release loads every module.
    assert Code.ensure_loaded?(Tiebeam.Native)

    Support.RustService.define(Service, executable: #{inspect(RustService.executable())})
    {:ok, _} = Service.start_link()
    assert Service.add(2, 3) == 5

    remedy = ~r/set `tiebeam_nif: true`/
    assert_raise RuntimeError, remedy, fn -> Service.collected(1) end
    assert_raise RuntimeError, remedy, fn -> Tiebeam.start_link(name: Cluster) end

    for {name, arity} <- Tiebeam.Native.__info__(:functions), name != :load do
      call = fn -> apply(Tiebeam.Native, name, List.duplicate(nil, arity)) end
      assert_raise RuntimeError, remedy, call
    end
    """)

    assert UserShell.run("elixir -pa lib/tiebeam/ebin script.exs", dir) == {"", 0}
  end

  defp project(dir, app, deps, config \\ []) do
    deps = for dep <- deps, do: {dep, path: "../#{dep}"}

    write(dir, "#{app}/mix.exs", """
    defmodule #{Macro.camelize("#{app}")}.MixProject do
      use Mix.Project
      def project, do: #{inspect([app: app, version: "0.1.0", deps: deps] ++ config)}
    end
    """)
  end

  defp builds_nif?(dir, command \\ "mix compile") do
    {output, status} = run(dir, command)
    assert status == 0 or output =~ "Rust is too old", output
    status != 0
  end

  defp run(dir, command) do
    rust = UserShell.rust(Path.join(dir, "rust"), "1.63.0")
    UserShell.run(command, Path.join(dir, "shop"), programs: rust)
  end
end
