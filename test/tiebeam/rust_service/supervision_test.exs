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

  test "is hidden, and gets its secrets privately" do
    spec = Service.child_spec(env: %{"TOKEN" => "s3cret"})
    refute inspect(spec) =~ "s3cret"
    start_supervised!(spec)

    assert Service.node() in Node.list(:hidden)
    assert %{"TOKEN" => "s3cret"} = Service.environment()
    refute inspect(:sys.get_state(Service), limit: :infinity) =~ "s3cret"
    {command_line, 0} = System.cmd("ps", ["-o", "args=", "-p", "#{RustService.os_pid(Service)}"])
    assert String.trim(command_line) == Support.RustService.executable()
  end

  test "a crash fails the running calls, and the service is restarted" do
    start_supervised!(Service)
    {os_pid, node, finish} = {RustService.os_pid(Service), Service.node(), running_call(:wait)}
    server = Process.monitor(Service)
    OsProcess.send_signal(os_pid, :KILL)

    assert_receive {:DOWN, ^server, :process, _, _reason}
    assert {:down, _reason} = finish.()
    eventually(fn -> Process.whereis(Service) end)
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

  test "a restart loses no call" do
    start_supervised!(Service)
    os_pid = RustService.os_pid(Service)
    restart = Task.async(fn -> RustService.restart(Service) end)

    eventually(fn ->
      Enum.all?(1..100, &(Service.add(&1, 0) == &1)) and Task.yield(restart, 0)
    end)

    assert RustService.os_pid(Service) != os_pid
  end

  test "a failed start says why" do
    Process.flag(:trap_exit, true)

    assert {:error, {:start_failed, "failed to load the data: No such file" <> _}} =
             Service.start_link(env: %{"TEST_SERVICE_DATA" => Scratch.path()})

    assert_raise ArgumentError, ~r/:threads must be/, fn -> Service.start_link(threads: 0) end
  end

  test "starts distribution on request, can be visible, and does not outlive the VM" do
    peer = BeamMember.start_node(nil)
    Support.RustService.load(peer, Service, @bytecode)

    assert {:error, {{:start_failed, "this node is not distributed" <> _}, _}} =
             Beam.start_child(peer, Service)

    assert {:ok, _} = Beam.start_child(peer, {Service, start_distribution: true, hidden: false})
    assert Beam.on(peer, Node, :list, []) == [Beam.on(peer, Service, :node, [])]
    assert "#{Beam.on(peer, Node, :get_cookie, [])}" != Net.cookie()

    addresses = """
    sockets = Enum.filter(Port.list(), &(Port.info(&1, :name) == {:name, ~c"tcp_inet"}))
    for socket <- sockets, {:ok, {ip, _port}} <- [:inet.sockname(socket)], uniq: true, do: ip
    """

    assert {[{127, 0, 0, 1}], _} = Beam.on(peer, Code, :eval_string, [addresses])

    os_pid = Beam.on(peer, RustService, :os_pid, [Service])
    Beam.signal(Beam.os_pid(peer), :KILL)
    eventually(fn -> not running?(os_pid) end)
  end

  @tag :full
  test "works with short names, and without epmd" do
    port = "#{Net.free_port()}"

    for {node, args} <- [
          {Net.name("b", "localhost"), []},
          {Net.name("b"), ~w(-start_epmd false -erl_epmd_port #{port})}
        ] do
      env = if args == [], do: %{}, else: %{"ERL_EPMD_PORT" => "#{Net.free_port()}"}
      peer = BeamMember.start_node(node, args: args, env: env)
      Support.RustService.load(peer, Service, @bytecode)
      assert {:ok, _} = Beam.start_child(peer, Service)
      assert Beam.on(peer, Service, :add, [2, 3]) == 5
    end
  end
end
