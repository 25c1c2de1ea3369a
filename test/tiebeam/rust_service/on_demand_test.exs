# The application of these services, `:on_demand`, is never started in this VM.
defmodule Tiebeam.RustService.OnDemandTest do
  use Support.NodeCase, async: true

  alias __MODULE__.{Bare, Gated, Service}
  alias Support.{Beam, Net, Scratch}
  alias Tiebeam.RustService
  alias Tiebeam.RustService.{Error, Server}

  options = [otp_app: :on_demand, timeout: 30_000]
  service = Support.RustService.define(Service, [init_arg: [fee: 1]] ++ options)
  Support.RustService.define(Bare, options)

  {:module, Gated, gated, _result} =
    defmodule Gated do
      def boot(app, test) do
        send(test, with(:ok <- Application.start(app), do: :started))
      end

      def reductions_of_check(processes) do
        for _ <- 1..processes, do: spawn(Process, :sleep, [:infinity])
        {:reductions, before} = Process.info(self(), :reductions)
        false = Tiebeam.RustService.Router.OnDemand.unstarted?(:on_demand, :infinity)
        elem(Process.info(self(), :reductions), 1) - before
      end

      def start(_type, test) do
        send(test, {:starting, self()})

        receive do: ({:start, children} ->
                       Supervisor.start_link(children, strategy: :one_for_one))
      end
    end

  @modules [{Service, service}, {Gated, gated}]

  setup do
    on_exit(fn ->
      Application.delete_env(:on_demand, Service)
      Server.stop_on_demand(Service)
    end)
  end

  test "the first calls share one service, which outlives them" do
    tasks = for _ <- 1..8, do: Task.async(fn -> Service.sleep(0, nil) end)
    assert [{:ok, os_pid}] = tasks |> Task.await_many(60_000) |> Enum.uniq()
    assert RustService.os_pid(Service) == os_pid
    assert Service.fee() == 1
    refute List.keymember?(Application.started_applications(), :on_demand, 0)
  end

  test "a stream starts the service, and counting handles does not" do
    stream = Service.words("a b")
    assert RustService.handle_count(Service) == 0
    assert Process.whereis(Service) == nil
    assert Enum.count(stream) == 2
  end

  test "a later configuration replaces the service" do
    assert Service.fee() == 1
    Application.put_env(:on_demand, Service, init_arg: [fee: 2])
    assert Service.fee() == 2
  end

  test "a supervisor replaces the service, and is not replaced itself" do
    assert Service.fee() == 1
    os_pid = RustService.os_pid(Service)
    server = start_supervised!({Service, init_arg: [fee: 3]})
    refute Support.RustService.running?(os_pid)

    Application.put_env(:on_demand, Service, init_arg: [fee: 2])
    assert Service.fee() == 3
    assert Service.start_link() == {:error, {:already_started, server}}
  end

  test "a failed start is the error of the call" do
    Application.put_env(:on_demand, Service, env: %{"TEST_SERVICE_DATA" => Scratch.path()})
    error = assert_raise Error, ~r/:on_demand is not started.*failed to load/, &Service.fee/0
    assert {error.reason, error.application} == {:unavailable, :on_demand}
  end

  test "a service does not guess its init argument" do
    message = ~r/:init_arg is not set; .*only from `use` and from `config :on_demand/
    refute Exception.message(assert_raise(Error, message, &Bare.fee/0)) =~ ~r/reference|unknown/
  end

  describe "on a booting node" do
    setup do
      peer = Beam.start_peer(Net.name("boot"))
      for {module, bytecode} <- @modules, do: Support.RustService.load(peer, module, bytecode)
      Beam.on(peer, Application, :ensure_all_started, [:tiebeam])
      %{peer: peer}
    end

    test "no call starts the service of an application that is starting", %{peer: peer} do
      application = boot(peer, :on_demand)
      assert %Error{reason: :unavailable, application: nil} = refusal(peer)
      assert_raise Error, ~r/retry if its application is starting/, fn -> call_locally(peer) end
      assert :erpc.call(peer.node, Process, :whereis, [Service]) == nil

      :ok = Beam.on(peer, Application, :put_env, [:on_demand, Service, [init_arg: [fee: 3]]])
      send(application, {:start, [Service]})
      assert_receive :started
      assert :erpc.call(peer.node, Service, :fee, []) == 3
    end

    for option <- [env: %{"CURRENCY" => "s3cret"}, init_arg: [fee: 3]] do
      @option option
      test "a list of children cannot hide #{elem(option, 0)} from a start on demand", %{
        peer: peer
      } do
        Beam.on(peer, :logger, :set_primary_config, [:level, :none])
        send(boot(peer, :on_demand), {:start, [{Service, [@option]}]})
        assert_receive {:error, {{:shutdown, {_, Service, {:start_failed, message}}}, _start}}
        assert message =~ "cannot take #{inspect(elem(@option, 0))} from a list of children"
        assert message =~ "config :on_demand, #{inspect(Service)}"
        refute message =~ "s3cret"
      end
    end

    test "a list of children may repeat the configuration, and set limits", %{peer: peer} do
      options = [env: %{"CURRENCY" => "EUR"}, init_arg: [fee: 3]]
      :ok = Beam.on(peer, Application, :put_env, [:on_demand, Service, options])
      send(boot(peer, :on_demand), {:start, [{Service, [threads: 1] ++ options}]})
      assert_receive :started
      assert :erpc.call(peer.node, Service, :fee, []) == 3
    end

    test "a peer's call starts none while a dependency is starting", %{peer: peer} do
      application = boot(peer, :dependency)
      assert %Error{reason: :unavailable} = refusal(peer)

      send(application, {:start, []})
      assert_receive :started
      assert :erpc.call(peer.node, Service, :fee, []) == 1
    end

    test "no caller scans the VM's processes itself", %{peer: peer} do
      boot(peer, :on_demand)
      assert Beam.on(peer, Gated, :reductions_of_check, [20_000]) < 20_000
    end

    test "a script's call does not depend on other applications", %{peer: peer} do
      boot(peer, :unrelated)
      assert call_locally(peer) == 1
    end
  end

  # Returns the process that runs the application's `start/2`, which waits for its children.
  defp boot(peer, app) do
    :ok = Beam.on(peer, :application, :load, [{:application, app, mod: {Gated, self()}}])
    Node.spawn(peer.node, Gated, :boot, [app, self()])
    assert_receive {:starting, application}
    application
  end

  defp refusal(peer) do
    assert {:exception, error, _stacktrace} =
             catch_error(:erpc.call(peer.node, Service, :fee, []))

    error
  end

  defp call_locally(peer), do: Beam.on(peer, Service, :fee, [])
end
