# Calls pass only under a valid lease, even before the owner is told that it ran out.
defmodule Tiebeam.Placement.LeaseTest do
  use Support.NodeCase

  import Support.Monitor

  alias Support.CounterChild, as: Counter
  alias Tiebeam.{Lock, Pool, Ring, Singleton, Table}
  alias Tiebeam.Placement.{Lease, Worker}
  alias Tiebeam.Placement.Manager.Partitions

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @name {@cluster, "n"}
  @moduletag :capture_log

  defmodule Handler do
    use Ring

    @impl true
    def handle_call(_partition, _key, {:run, function}, state), do: function.(nil, state)
  end

  setup do
    Support.SingleVoter.start(@cluster)
    {:ok, token} = Lock.acquire(@cluster, "lease")
    %{lease: Lease.new(@cluster, token), token: token}
  end

  defp expire(lease), do: Lease.put_token(lease, 0)

  defp expiring_request(lease) do
    {:run, fn _from, state -> with :ok <- expire(lease), do: {:reply, :late, state} end}
  end

  defp send_call(gate, request, timeout \\ 60_000) do
    tag = make_ref()
    call = {:"$tiebeam_call", {self(), {:receipt, tag}}, timeout, request}
    send(gate, {:"$gen_call", {self(), tag}, call})
    tag
  end

  describe "expired lease" do
    setup %{token: token} do
      Process.flag(:trap_exit, true)

      gate =
        Worker.start_link(%Worker{cluster: @cluster, kind: :pool, child: {Counter, 1}}, 0, token)

      assert_receive {:worker, ^gate, server, %{gate: ^gate}}
      lease = :sys.get_state(gate).gate.lease
      handled = send_call(gate, expiring_request(lease))
      eventually(fn -> :sys.get_state(gate).gate.held end)
      %{server: server, gate: gate, handled: handled, lease: lease}
    end

    test "a gate holds traffic until renewal", %{handled: handled} = context do
      [_expired, first, second] =
        for ms <- [0, 60_000, 60_000], do: send_call(context.gate, :up, ms)

      :sys.get_state(context.gate)
      assert GenServer.call(context.server, :get) == 0
      refute_received {^handled, _reply}
      Lease.put_token(context.lease, context.token)
      assert_receive {^handled, :late}
      assert_receive {^first, 1}
      assert_receive {^second, 2}
    end

    test "a closing gate retries only held requests",
         %{handled: handled} = context do
      held = send_call(context.gate, :up)
      Process.exit(context.server, :kill)
      assert_receive {:EXIT, _gate, {:shutdown, {:exited, :killed}}}
      assert_received {{:receipt, ^handled}, :received}
      refute_received {^handled, _reply}
      refute_received {{:receipt, ^held}, _receipt}
    end
  end

  test "a lost partition withholds replies and rejects calls", %{lease: lease} do
    Process.flag(:trap_exit, true)
    partition = Support.RingCounter.start_partition(Handler, nil, lease)
    assert_receive {Partitions, ^partition, :started}
    call = {:ring_call, 0, "key", expiring_request(lease)}
    for tag <- [:first, :second], do: send(partition, {:"$gen_call", {self(), tag}, call})
    send(partition, {:release, :lost})
    assert_receive {:second, {:error, {:not_owner, nil}}}
    # The manager checks the lease again.
    assert_received {{Partitions, ^lease, :first}, :late}
    refute_received {:first, _reply}
  end

  defp start_servers do
    options = [cluster: @cluster, name: "n", child: {Counter, 1}, settle: 0]
    start_supervised!({Singleton, [cooldown: 0] ++ options})
    start_supervised!({Pool, [replicas: 1] ++ options})

    for module <- [Singleton, Pool],
        do: assert(module.call(@name, :up, timeout: 30_000) == {:ok, 1})
  end

  test "no owner replies while the server is stalled", %{lease: lease} do
    start_servers()

    start_supervised!(
      {Ring, cluster: @cluster, name: "n", partitions: 1, handler: Handler, settle: 0}
    )

    request = {:run, fn _from, state -> {:reply, :ok, state} end}
    assert Ring.call(@name, "key", request, 30_000) == {:ok, :ok}
    assert [{_worker, {:ok, :ok}}] = Pool.call(@name, request, route: :all)

    :sys.suspend(Table.process(@cluster))
    eventually(fn -> not Lease.valid?(lease) end)
    assert {:error, _timeout} = Singleton.call(@name, request, timeout: 50)
    assert {:error, _timeout} = Pool.call(@name, request, timeout: 50)
    # The worker is about to be killed, so it may no longer be listed.
    results = Pool.call(@name, request, route: :all, timeout: 50)
    assert Enum.reject(results, &match?({_worker, {:error, _reason}}, &1)) == []
    assert {:error, _timeout} = Ring.call(@name, "key", request, 50)
    :sys.resume(Table.process(@cluster))
    assert Singleton.call(@name, :up, timeout: 30_000) == {:ok, 2}
  end

  test "a killed runner is replaced, and leaves no child behind" do
    start_servers()

    for module <- [Singleton, Pool] do
      {:ok, child} = module.call(@name, {:apply, :erlang, :self, []})
      {:parent, runner} = Process.info(child, :parent)
      monitor = monitor_alive(child)
      Process.exit(runner, :kill)
      assert_receive {:DOWN, ^monitor, :process, _child, :killed}
      assert module.call(@name, :up, timeout: 30_000) == {:ok, 1}
    end
  end

  test "the margin ends before another node can acquire a claim" do
    [{:session_lease, _session, until, _name, _server}] = :ets.lookup(@cluster, :session_lease)
    ttl = Table.Config.session_ttl(@cluster)
    assert div(until - Tiebeam.Native.now(), 1_000) <= ttl * 3 / 4

    assert Tiebeam.Table.Raft.suspension_deadline(@cluster) - System.monotonic_time(:millisecond) <
             ttl / 4
  end
end
