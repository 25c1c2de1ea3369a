# Builds one project from all the code in the guide "Rust services".
defmodule ServiceGuideTest do
  use Support.NodeCase

  import Support.ServiceGuide
  import Support.ServiceProject, only: [write: 3, replace: 4]

  alias Support.{Net, OsProcess, RustService, Scratch, UserShell}
  alias Tiebeam.RustService.Error

  @moduletag :full
  @moduletag timeout: 900_000

  # A text from each block that is not a file.
  @fragments [
    session: "iex> ",
    edit: "enum Edit",
    cart: "cart = ",
    library: "prebuilt:",
    supplied: "config :geo",
    children: "children = ",
    remote: "TIEBEAM_JOIN=",
    rpc: "rpc:call"
  ]

  setup_all do
    dir = Scratch.dir()

    env = [
      {"CARGO_TARGET_DIR", UserShell.projects_target_dir()},
      {"TIEBEAM_NIF", Application.app_dir(:tiebeam, "priv/native/tiebeam_nif.so")}
    ]

    project = UserShell.new_project(dir, File.cwd!())
    run = &UserShell.run!(&1, project, env: env)

    for "native/" <> path <- Map.keys(files()), [crate | _] = Path.split(path) do
      run.("mix tiebeam.gen.service #{crate}")
      # All test projects share the builds of these versions.
      File.cp!("Cargo.lock", Path.join(project, "native/#{crate}/Cargo.lock"))
    end

    add_examples(project)
    add_library(project, Path.join(dir, "geo"))
    refute run.("mix compile --warnings-as-errors") =~ "warning"
    %{project: project, run: run, env: env}
  end

  test "every block is in the project" do
    fragments = for {name, _text} <- @fragments, do: fragment(name)
    assert blocks() -- (Map.values(files()) ++ fragments) == []
  end

  test "a generated crate has overflow checks", context do
    manifest = File.read!(Path.join(context.project, "native/billing/Cargo.toml"))
    assert manifest =~ ~r/^\[profile\.release\][^\[]*^overflow-checks = true/m
    refute manifest =~ "overflow-checks = false"
  end

  test "the calls return what the guide shows", context do
    session =
      for part <- String.split(fragment(:session), ~r/^iex> /m, trim: true) do
        [call, result] = String.split(part, "\n", parts: 2)
        "#{String.trim(result)} = #{call}\n"
      end

    write(context.project, "calls.exs", """
    #{session}
    #{fragment(:cart)}
    {490, 0.19} = {MyApp.Prices.shipping(), MyApp.Rates.rate("DE")}
    {0.19, 7} = MyApp.Early.values()
    5 = MyApp.Shop.add(MyApp.Catalog.get(), 5)
    {:ok, _server} = Geo.start_link()
    5 = Geo.add(2, 3)

    2 = MyApp.Shop.area({:resize, width: 1, height: 2})
    error = try do: MyApp.Shop.area({:resize, width: 1, hieght: 2}), rescue: (error -> error)
    %ArgumentError{message: "invalid argument `edit`" <> _} = error
    IO.puts("passed")
    """)

    assert context.run.("mix run calls.exs") =~ ~r/^passed$/m
  end

  test "a peer starts no service while Mix boots the project", context do
    node = Net.name("app")
    mix = ~w(--name #{node} --cookie #{Net.cookie()} -S mix run --no-halt)
    shell = ["-c", ~s(cd "$0" && exec elixir "$@"), context.project | mix]
    boot(node, "sh", shell, UserShell.clean_env() ++ [{"MIX_ENV", "dev"} | context.env])
  end

  test "a release runs the services in eval, supervised and remotely", context do
    context.run.("mix release")
    release = Path.join(context.project, "_build/dev/rel/my_app/bin/my_app")
    assert context.run.(~s[#{release} eval IO.inspect(MyApp.Rates.rate("DE"))]) =~ ~r/^0.19$/m

    node = Net.name("app")
    env = [{"RELEASE_DISTRIBUTION", "name"}, {"RELEASE_NODE", "#{node}"}]

    boot(
      node,
      release,
      ["start"],
      [{"RELEASE_COOKIE", Net.cookie()} | env] ++ UserShell.release_env()
    )

    billing = Net.name("billing")

    local =
      &(&1
        |> String.replace("billing@10.0.0.7", "#{billing}")
        |> String.replace("app@10.0.0.5", "#{node}")
        |> String.replace("=secret", "=#{Net.cookie()}"))

    {variables, ["./billing"]} =
      :remote |> fragment() |> local.() |> String.split() |> Enum.split(-1)

    env = Map.new(variables, &List.to_tuple(String.split(&1, "=")))
    [executable] = Path.wildcard("#{context.project}/_build/dev/rel/my_app/**/native/billing")
    remote = start_supervised!({OsProcess, {executable, [], env: env}})
    assert {:ok, _} = OsProcess.await_line(remote, ~r/^ready /)

    {:ok, tokens, _end} = :rpc |> fragment() |> local.() |> to_charlist() |> :erl_scan.string()
    {:ok, expressions} = :erl_parse.parse_exprs(tokens)
    assert {:value, 5, _bindings} = :erpc.call(node, :erl_eval, :exprs, [expressions, []])

    :ok = :erpc.call(node, Supervisor, :terminate_child, [MyApp.Supervisor, MyApp.Billing])
    eventually(fn -> match?(5, :rpc.call(node, MyApp.Billing, :add, [2, 3])) end)
  end

  # `runtime.exs` holds up the boot. It may start a service, but a peer may not.
  defp boot(node, command, arguments, env) do
    gate = Scratch.path()

    app =
      start_supervised!({OsProcess, {command, arguments, env: Map.new([{"GATE", gate} | env])}})

    assert {:ok, _} = OsProcess.await_line(app, ~r/^configuring with 0.19$/)

    assert {:exception, %Error{reason: :unavailable}, _stacktrace} =
             catch_error(:erpc.call(node, MyApp.Shop, :open, []))

    File.touch!(gate)

    eventually(fn ->
      List.keymember?(:erpc.call(node, Application, :started_applications, []), :my_app, 0)
    end)

    assert :erpc.call(node, MyApp.Billing, :add, [2, 3]) == 5
  end

  defp fragment(name), do: block(Keyword.fetch!(@fragments, name))

  defp add_examples(project) do
    for {path, code} <- files(), do: write(project, path, code)
    write(project, "priv/rates.csv", "FR,0.2\nDE,0.19\n")

    replace(project, "lib/my_app/application.ex", ~r/children = \[.*?\n    \]\n/s, """
    #{fragment(:children)}
    children = children ++ [MyApp.Rates, MyApp.Shop, MyApp.Catalog]
    """)

    replace(project, "native/shop/src/main.rs", "#[tiebeam_node::service]\nimpl Shop {", """
    #{fragment(:edit)}
    #[tiebeam_node::service]
    impl Shop {
        fn area(&self, edit: Edit) -> u32 {
            let Edit::Resize { width, height } = edit;
            width * height.unwrap_or(width)
        }
    """)

    # `MyApp.Late` compiles only once the call that needs it is about to be made.
    write(project, "lib/my_app/early.ex", """
    defmodule MyApp.Fees do
      use Tiebeam.RustService, otp_app: :my_app, executable: #{inspect(RustService.executable())},
        crate: :test_service, init_arg: &MyApp.Settings.get/0, env: &MyApp.Settings.env/0
    end

    defmodule MyApp.Settings do
      def get, do: [fee: MyApp.Late.fee()]
      def env, do: %{}
    end

    defmodule MyApp.Early do
      @rate MyApp.Rates.rate("DE")
      defmodule Calling, do: nil
      @fee MyApp.Fees.fee()
      def values, do: {@rate, @fee}
    end
    """)

    write(project, "lib/my_app/late.ex", """
    defmodule MyApp.Late do
      Code.ensure_compiled!(MyApp.Early.Calling)
      def fee, do: 7
    end
    """)

    write(project, "config/runtime.exs", """
    import Config
    #{files()["config/runtime.exs"]}
    if gate = System.get_env("GATE") do
      IO.puts("configuring with \#{MyApp.Rates.rate("DE")}")
      Enum.find(Stream.interval(10), fn _tick -> File.exists?(gate) end)
    end
    """)
  end

  defp add_library(project, library) do
    write(library, "mix.exs", """
    defmodule Geo.MixProject do
      use Mix.Project

      @version "1.0.0"

      def project do
        settings = #{fragment(:library)}
        deps = [{:tiebeam, path: #{inspect(File.cwd!())}}]
        [app: :geo, version: @version, compilers: [:tiebeam] ++ Mix.compilers(), deps: deps] ++ settings
      end
    end
    """)

    write(library, "lib/geo.ex", """
    defmodule Geo do
      use Tiebeam.RustService, otp_app: :geo, crate: :engine
    end
    """)

    supplied =
      String.replace(fragment(:supplied), "/opt/geo/bin/engine", RustService.executable())

    write(project, "config/config.exs", "import Config\n" <> supplied)
    replace(project, "mix.exs", "{:tiebeam, path:", ~s({:geo, path: "../geo"}, {:tiebeam, path:))
  end
end
