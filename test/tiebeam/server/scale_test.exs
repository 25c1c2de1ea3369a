# The server's work for each process is constant, and calls ignore their caller's backlog. Work is
# counted in reductions, which include each message that a `receive` skips.
defmodule Tiebeam.Server.ScaleTest do
  use Support.NodeCase

  alias Support.{Beam, Net}
  alias Support.CounterChild, as: Counter
  alias Tiebeam.{DynamicSupervisor, Group, KV, Leader, Lock, Pool, Registry, Services, Singleton}
  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Registry.Writes.Backpressure

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @name {@cluster, "n"}
  @crowd 4_000
  @backlog 20_000

  setup do
    Support.SingleVoter.start(@cluster)
  end

  defp reductions(pid), do: elem(Process.info(pid, :reductions), 1)

  # Starts processes that run `fun`, and then wait.
  defp crowd(fun) do
    test = self()
    run = fn n -> fun.(n) && send(test, :ready) && receive(do: (:exit -> :ok)) end
    pids = for n <- 1..@crowd, do: spawn(fn -> run.(n) end)
    for _ <- pids, do: assert_receive(:ready)
    pids
  end

  for {kind, call} <- [
        subscribers: {Tiebeam, :subscribe, []},
        leader_subscribers: {Leader, :subscribe, []},
        name_subscribers: {Registry, :subscribe, [[name: "game"]]},
        key_watchers: {KV, :watch, ["key"]},
        service_watchers: {Services, :watch, []},
        waiters: {__MODULE__, :await_in_background, []}
      ] do
    test "#{kind} that exit together cost the server little each" do
      {module, function, arguments} = unquote(Macro.escape(call))
      pids = crowd(fn _n -> apply(module, function, [@cluster | arguments]) end)
      server = Process.whereis(:tiebeam)
      :sys.suspend(server)
      monitors = for pid <- pids, do: Process.monitor(pid)
      Enum.each(pids, &Process.exit(&1, :kill))
      for _ <- monitors, do: assert_receive({:DOWN, _monitor, :process, _pid, _reason})
      before = reductions(server)
      :sys.resume(server)
      :sys.statistics(server, :get, 30_000)
      assert (reductions(server) - before) / @crowd < 1_000
    end
  end

  def await_in_background(cluster) do
    :gen_server.send_request(:tiebeam, {:await, {:default, "game"}, :infinity})
    Backpressure.call(cluster, :settle)
  end

  test "an event for many subscribers is delivered in order, and not by the server" do
    pids = crowd(fn _n -> Registry.subscribe(@cluster, prefix: "game") end)
    :ok = Registry.subscribe(@cluster)
    before = reductions(Process.whereis(:tiebeam))
    names = ["game:1", "other", "game:2", "last"]
    for name <- names, do: :ok = Group.join(@cluster, name, self())
    received = for _ <- names, do: elem(elem(assert_receive({:tiebeam, @cluster, _event}), 2), 2)
    assert received == names
    assert reductions(Process.whereis(:tiebeam)) - before < 4 * @crowd

    for pid <- pids do
      assert {:messages, [{_, _, first}, {_, _, second}]} = Process.info(pid, :messages)
      assert {elem(first, 2), elem(second, 2)} == {"game:1", "game:2"}
      send(pid, :exit)
    end
  end

  test "a burst of reads is served" do
    {:ok, revision} = KV.put(@cluster, "key", 1)
    :sys.suspend(:tiebeam)
    reads = for _ <- 1..10_000, do: Task.async(KV, :get, [@cluster, "key", [timeout: 30_000]])
    :sys.resume(:tiebeam)
    assert Enum.uniq(Enum.map(reads, &Task.await(&1, 60_000))) == [{:ok, 1, revision}]
  end

  test "no call scans its caller's mailbox" do
    options = [cluster: @cluster, name: "n", child: {Counter, 1}, settle: 0]
    start_supervised!({Singleton, options})
    start_supervised!({Pool, [replicas: 1] ++ options})
    start_supervised!({DynamicSupervisor, cluster: @cluster, name: "s", settle: 0})
    {:ok, child} = DynamicSupervisor.start_child({@cluster, "s"}, Counter.spec(1), 30_000)
    :ok = Group.join(@cluster, "group", child)
    %{node: node} = Beam.start_peer(Net.name("p"))
    {:ok, remote} = :erpc.call(node, GenServer, :start, [Counter, {1, 0}])
    timeout = [timeout: 30_000]
    {:process, _name, counters} = hd(:ets.lookup(@cluster, :process))

    calls = [
      remote: fn -> {:ok, _} = Forwarder.call_one(remote, :up, 30_000, fn -> false end) end,
      child: fn -> {:ok, _} = DynamicSupervisor.call({@cluster, "s"}, 1, :up, timeout) end,
      start_child: fn ->
        {:ok, _} =
          DynamicSupervisor.start_child({@cluster, "s"}, Counter.spec(System.unique_integer()))
      end,
      singleton: fn -> {:ok, _} = Singleton.call(@name, :up, timeout) end,
      pool: fn -> {:ok, _} = Pool.call(@name, :up, timeout) end,
      all_workers: fn -> [{_, {:ok, _}}] = Pool.call(@name, :up, route: :all) end,
      group: fn -> [{_, {:ok, _}}] = Group.call(@cluster, "group", :up) end,
      key: fn -> {:ok, _} = KV.put(@cluster, "key", 1) end,
      lock: fn -> {:ok, :ok} = Lock.with(@cluster, "lock", fn _token -> :ok end) end,
      transaction: fn -> :ok = Lock.trans(@cluster, "lock", fn -> :ok end) end,
      leadership: fn -> {:ok, :ok} = Leader.with_leadership(@cluster, fn _token -> :ok end) end,
      strong_name: fn ->
        :ok =
          Registry.register(@cluster, System.unique_integer(), self(), nil,
            scope: :strong,
            on_conflict: :exit
          )
      end,
      queued: fn ->
        :atomics.put(counters, 2, 1_000_000)
        :ok = Group.join(@cluster, "joined", self())
      end
    ]

    scanning =
      for {name, call} <- calls, cost_beside_backlog(call) > @backlog / 2, do: name

    assert scanning == []
  end

  # The least of several calls, because a garbage collection also counts.
  defp cost_beside_backlog(call) do
    measure = fn ->
      Process.flag(:message_queue_data, :off_heap)
      for n <- 1..@backlog, do: send(self(), {:event, n})

      Enum.min(
        for _ <- 1..3, before = reductions(self()), call.(), do: reductions(self()) - before
      )
    end

    Task.await(Task.async(measure), 60_000)
  end
end
