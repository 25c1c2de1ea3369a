defmodule Tiebeam.RustService.SupervisionTest do
  use ExUnit.Case, async: true

  import Support.Eventually
  import Support.RustService, only: [running?: 1]

  alias __MODULE__.Service
  alias Support.{Beam, BeamMember, Net, OsProcess, Scratch}
  alias Tiebeam.RustService
  alias Tiebeam.RustService.Error

  @bytecode Support.RustService.define(Service, timeout: 30_000)

  # Starts a call that runs until the returned function is called, which returns the call's
  # result.
  defp running_call(function) do
    {test, file} = {self(), Scratch.path()}

    task =
      Task.async(fn ->
        try do
          apply(Service, function, [test, file])
        rescue
          error in Error -> error.reason
        end
      end)

    assert_receive :started

    fn ->
      File.touch!(file)
      Task.await(task, 30_000)
    end
  end

  test "a service is hidden and receives secrets privately" do
    spec = Service.child_spec(env: %{"TOKEN" => "s3cret"})
    refute inspect(spec) =~ "s3cret"
    start_supervised!(spec)

    assert Service.node() in Node.list(:hidden)
    assert %{"TOKEN" => "s3cret"} = Service.environment()
    refute inspect(:sys.get_state(Service), limit: :infinity) =~ "s3cret"
    {command_line, 0} = System.cmd("ps", ["-o", "args=", "-p", "#{RustService.os_pid(Service)}"])
    assert String.trim(command_line) == Support.RustService.executable()
  end

  test "a crash fails running calls and restarts the service" do
    start_supervised!(Service)
    {os_pid, node, finish} = {RustService.os_pid(Service), Service.node(), running_call(:wait)}
    server = Process.whereis(Service)
    OsProcess.send_signal(os_pid, :KILL)

    eventually(fn -> not running?(os_pid) end)
    assert finish.() == {:down, {:exited, 137}}
    assert Process.whereis(Service) == server
    assert Service.node() == node
    assert RustService.os_pid(Service) != os_pid
  end

  test "a stop drains running calls, and refuses new ones" do
    server = start_supervised!(Service, restart: :temporary)
    os_pid = RustService.os_pid(Service)
    calls = [running_call(:wait), running_call(:block)]
    stop = Task.async(fn -> GenServer.stop(server) end)

    eventually(fn -> RustService.Server.instance(Service) == nil end)
    assert %{reason: :unavailable} = assert_raise(Error, fn -> Service.add(1, 2) end)
    assert Enum.map(calls, & &1.()) == [:ok, :ok]
    Task.await(stop, 30_000)
    refute running?(os_pid)
  end

  test "a stop aborts calls after the drain timeout" do
    start_supervised!({Service, drain_timeout: 50})
    finish = running_call(:block)
    stop_supervised!(Service)
    assert {:down, _reason} = finish.()
  end

  test "an abandoned call does not delay a stop" do
    start_supervised!({Service, drain_timeout: 20_000})
    file = Scratch.path()
    caller = spawn(fn -> Service.sleep(600_000, file) end)
    eventually(fn -> File.exists?(file) end)
    Process.exit(caller, :kill)
    Support.ServiceLog.subscribe(Service)
    stop_supervised!(Service)
    assert_received {:logged, :warning, "aborting abandoned calls", _metadata}
  end

  test "the init argument stays private and survives restarts" do
    spec = Service.child_spec(init_arg: %{fee: 7, token: String.duplicate("s3cret", 100_000)})
    start_supervised!(spec)

    refute inspect({spec, :sys.get_state(Service), Service.environment()}, limit: :infinity) =~
             "s3cret"

    assert RustService.restart(Service) == :ok
    assert Service.fee() == 7
    stop_supervised!(Service)

    for {init_arg, error} <- [
          {[fee: "s3cret"], "fee: expected u32"},
          {"s3cret", "expected"},
          {[fees: "s3cret"], "unknown key :fees"}
        ] do
      assert {:error, {{:start_failed, message}, _child}} =
               start_supervised({Service, init_arg: init_arg})

      assert message =~ "invalid value for the option :init_arg: " <> error
      refute message =~ "s3cret"
    end
  end

  test "a subprocess inherits no cookie" do
    cookie = Atom.to_string(Node.get_cookie())
    env = %{"RELEASE_COOKIE" => cookie, "ERL_FLAGS" => "-setcookie #{cookie}", "KEPT" => "1"}
    start_supervised!({Service, env: env})
    file = Scratch.path()
    assert Service.shell("env > '#{file}'") == {:ok, 0}
    assert File.read!(file) =~ "KEPT=1"
    refute File.read!(file) =~ cookie
    assert Node.ping(Service.node()) == :pong
  end

  test "blocked iterators are bounded, and delay no other method" do
    start_supervised!({Service, threads: 2})
    stream = Service.blocked(self(), gate = Scratch.path())
    tasks = for _ <- 1..80, do: Task.async(fn -> Enum.count(stream) end)
    for _ <- 1..64, do: assert_receive(:started)
    assert Service.add(2, 3) == 5
    refute_received :started
    File.touch!(gate)
    assert Enum.sum(Task.await_many(tasks, 30_000)) == 80
  end

  test "a restart loses no call" do
    start_supervised!(Service)
    os_pid = RustService.os_pid(Service)
    restart = Task.async(fn -> RustService.restart(Service) end)

    eventually(fn ->
      Enum.all?(1..100, &(Service.add(&1, 0) == &1)) and Task.yield(restart, 0)
    end)

    assert RustService.os_pid(Service) != os_pid
  end

  test "a restart interrupts open streams" do
    start_supervised!({Service, drain_timeout: 600_000})
    stream = Service.count(self(), max_demand: 1)
    restart = &(&1 == 1 and RustService.restart(Service))

    assert %{reason: {:down, :restart}} =
             assert_raise(Error, fn -> Enum.each(stream, restart) end)

    assert Service.add(1, 2) == 3
  end

  test "SIGTERM is left to the supervisor" do
    start_supervised!(Service)
    os_pid = RustService.os_pid(Service)
    OsProcess.send_signal(os_pid, :TERM)
    for time <- [300, 0], do: assert(Service.sleep(time, nil) == {:ok, os_pid})
  end

  test "the channel is private, and the node starts on first use" do
    {:ok, listener} = RustService.Channel.Listener.open()
    assert Bitwise.band(File.stat!(Path.dirname(listener.path)).mode, 0o777) == 0o700
    RustService.Channel.Listener.close(listener)

    start_supervised!(Service)
    %{"TIEBEAM_CHANNEL" => path, "TIEBEAM_NAME" => name} = Service.environment()
    refute File.exists?(Path.dirname(path))
    refute :"#{name}" in Node.list(:connected)
    assert Service.node() == :"#{name}"
  end

  test "a service runs without distribution" do
    peer = BeamMember.start_node(nil, args: ~w(-proto_dist inet6_tcp))
    Support.RustService.load(peer, Service, @bytecode)
    assert {:ok, _} = Beam.start_child(peer, Service)
    assert Beam.on(peer, Service, :add, [2, 3]) == 5
    assert {:error, message} = Beam.on(peer, Service, :notify, [self(), :hello])
    assert message =~ "start_distribution: true"
    refute Beam.on(peer, Node, :alive?, [])
  end

  test "a service may install its own logger" do
    start_supervised!({Service, env: %{"TEST_SERVICE_LOGGER" => "1"}})
    assert Service.add(1, 2) == 3
  end

  test "a failed start reports its cause" do
    Process.flag(:trap_exit, true)

    assert {:error, {:start_failed, "failed to load the data: No such file" <> _}} =
             Service.start_link(env: %{"TEST_SERVICE_DATA" => Scratch.path()})

    assert_raise ArgumentError, ~r/:threads must be/, fn -> Service.start_link(threads: 0) end
  end

  test "a service can start distribution and exits with the VM" do
    peer = BeamMember.start_node(nil)
    Support.RustService.load(peer, Service, @bytecode)

    assert {:error, {{:start_failed, "this node is not distributed" <> _}, _}} =
             Beam.start_child(peer, {Service, hidden: false})

    assert {:ok, _} = Beam.start_child(peer, {Service, start_distribution: true, hidden: false})
    assert Beam.on(peer, Node, :list, []) == [Beam.on(peer, Service, :node, [])]
    assert "#{Beam.on(peer, Node, :get_cookie, [])}" != Net.cookie()

    addresses = """
    sockets = Enum.filter(Port.list(), &(Port.info(&1, :name) == {:name, ~c"tcp_inet"}))
    for socket <- sockets, {:ok, {ip, _port}} <- [:inet.sockname(socket)], uniq: true, do: ip
    """

    {addresses, _binding} = Beam.on(peer, Code, :eval_string, [addresses])
    assert Enum.sort(addresses) == [:local, {127, 0, 0, 1}]

    os_pid = Beam.on(peer, RustService, :os_pid, [Service])
    Beam.signal(Beam.os_pid(peer), :KILL)
    eventually(fn -> not running?(os_pid) end)
  end

  @tag :full
  test "a service supports short names and no epmd" do
    port = "#{Net.free_port()}"

    for {node, args} <- [
          {Net.name("b", "localhost"), []},
          {Net.name("b"), ~w(-start_epmd false -erl_epmd_port #{port})}
        ] do
      env = if args == [], do: %{}, else: %{"ERL_EPMD_PORT" => "#{Net.free_port()}"}
      peer = BeamMember.start_node(node, args: args, env: env)
      Support.RustService.load(peer, Service, @bytecode)
      assert {:ok, _} = Beam.start_child(peer, Service)
      assert Beam.on(peer, Service, :node, []) in Beam.on(peer, Node, :list, [:hidden])
    end
  end
end
