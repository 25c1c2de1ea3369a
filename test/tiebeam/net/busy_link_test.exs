# Connections to a node that is down, or has stopped reading, as with a cut cable. A blocking send
# to the latter waits until net ticks close the connection.
defmodule Tiebeam.Net.BusyLinkTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, InboxReceiver, Net}
  alias Tiebeam.{DynamicSupervisor, Group, Outbox, Pool, Ring, Singleton}
  alias Tiebeam.DynamicSupervisor.Replica
  alias Tiebeam.Net.{Connection, Forwarder}
  alias Tiebeam.Placement.{Manager, Worker}
  alias Tiebeam.Server.{KernelProbes, Reporter, SendQueue}
  alias Tiebeam.Test.Pause

  @moduletag :extended

  @cluster BeamMember.cluster()

  # The OS buffers accept more data at first.
  defp fill(node) do
    for _ <- 1..40 do
      send_all(node)
      Process.sleep(25)
    end
  end

  defp send_all(node) do
    message = String.duplicate("x", 100_000)
    if :erlang.send({:nobody, node}, message, [:noconnect, :nosuspend]) == :ok, do: send_all(node)
  end

  # Returns the result of a call that must not block on the connection.
  defp yield_call(call), do: call |> Task.async() |> Task.yield(10_000)

  test "a frozen node does not block other traffic" do
    start_supervised!({Tiebeam, name: @cluster})
    start_supervised!({Outbox, cluster: @cluster})
    peer = BeamMember.start(Net.name("b"), join: [node()])
    :ok = Beam.on(peer, InboxReceiver, :start, [@cluster, "there", "all"])
    local = start_supervised!({Agent, fn -> 1 end})
    :ok = Group.join(@cluster, "all", local)
    eventually(fn -> length(Group.members(@cluster, "all")) == 2 end)
    remote = Beam.on(peer, :erlang, :whereis, [:init])
    os_pid = Beam.os_pid(peer)
    start_supervised!({Pause, os_pid})
    fill(peer.node)

    assert {local, {:ok, 1}} in Group.call(@cluster, "all", {:get, & &1}, timeout: 3_000)
    assert yield_call(fn -> Outbox.send(@cluster, "there", :first) end) == {:ok, :ok}
    assert yield_call(fn -> Outbox.send(@cluster, "there", :second) end) == {:ok, :ok}

    # Requests that were in flight when the node froze.
    for request <- [
          :members,
          {:subscribe, remote},
          {:unsubscribe, remote},
          {:join, "all", remote}
        ],
        do: send(:tiebeam, {:"$gen_call", {remote, make_ref()}, request})

    assert yield_call(fn -> Tiebeam.broadcast(@cluster, "news") end) == {:ok, :ok}

    stop_supervised!({Pause, os_pid})
    eventually(fn -> Outbox.count(@cluster) == 0 end)
    assert Beam.on(peer, InboxReceiver, :handled, []) == [:first, :second]
  end

  @tag :full
  test "a frozen node does not block placement calls" do
    {supervisor, pool} = {{@cluster, "s"}, {@cluster, "p"}}
    start_supervised!({Tiebeam, name: @cluster})
    peer = BeamMember.start(Net.name("b"), join: [node()])
    list = %{id: :list, start: {Agent, :start_link, [List, :wrap, [nil]]}}

    for child <- [
          {DynamicSupervisor, cluster: @cluster, name: "s", consistency: :eventual, settle: 100},
          {Pool, cluster: @cluster, name: "p", child: list}
        ] do
      start_supervised!(child)
      {:ok, _} = Beam.start_child(peer, child)
    end

    singleton =
      start_supervised!(
        {Singleton, cluster: @cluster, name: "one", consistency: :eventual, settle: 100}
      )

    eventually(fn ->
      GenServer.call(singleton, :status) == {:active, nil} and
        length(Group.members(@cluster, {:tiebeam, :replica, "s"})) == 2 and
        Enum.all?([node(), peer.node], &(length(Ring.partitions(supervisor, &1)) == 128)) and
        length(Pool.workers(pool)) == 2
    end)

    {[local | _], [remote | _]} = Enum.split_with(1..999, &Ring.owns?(supervisor, &1))
    [worker] = for worker <- Pool.workers(pool), node(worker) == node(), do: worker
    get = {:get, {Function, :identity, []}}
    init = Beam.on(peer, :erlang, :whereis, [:init])
    add = &Pool.cast(pool, {:cast, {List, :insert_at, [-1, &1]}}, route: :all)
    assert add.(1) == :ok
    os_pid = Beam.os_pid(peer)
    start_supervised!({Pause, os_pid})
    fill(peer.node)

    assert {:ok, {:error, _reason}} =
             yield_call(fn -> Ring.call(supervisor, remote, :question, 500) end)

    # Requests that were in flight when the node froze.
    [replica] = Group.local_members(@cluster, {:tiebeam, :replica, "s"})
    request = {:ring_call, Ring.partition_for(supervisor, local), local, :nothing}

    ring = Manager.whereis(@cluster, :ring, "s")

    for {process, request} <- [
          {replica, :all},
          {ring, request},
          {ring, {:weight, 100}},
          {ring, :unknown},
          {singleton, :status},
          {singleton, {:step_down, 0}}
        ],
        do: send(process, {:"$gen_call", {init, make_ref()}, request})

    assert {:ok, _status} = yield_call(fn -> GenServer.call(singleton, :status) end)

    child = %{id: local, start: {Agent, :start_link, [:erlang, :node, []]}}

    assert {:ok, {:ok, _pid}} =
             yield_call(fn -> DynamicSupervisor.start_child(supervisor, child) end)

    # A handoff stops waiting for the frozen node.
    partition_id = {@cluster, "s", Ring.partition_for(supervisor, local)}

    batch = {"", [{Tiebeam.Codec.encode(local), Tiebeam.Codec.encode([:late]), 0}]}
    assert yield_call(fn -> Replica.request(partition_id, {:save, batch}) end) == {:ok, :done}

    assert yield_call(fn -> Enum.map(2..9, add) end) == {:ok, List.duplicate(:ok, 8)}
    assert {:ok, replies} = yield_call(fn -> Pool.call(pool, get, route: :all, timeout: 500) end)
    assert {worker, {:ok, Enum.to_list(1..9)}} in replies

    # Once any worker has a request, its error is not `:busy`, which callers would retry.
    [frozen] = Pool.workers(pool) -- [worker]
    large = {:cast, {List, :delete, [String.duplicate("x", 1024 * 1024)]}}

    fill_up = fn ->
      Enum.find(Stream.repeatedly(fn -> Forwarder.cast(frozen, large) end), &(&1 != :ok))
    end

    assert {:ok, {:error, {:busy, _bytes}} = busy} = yield_call(fill_up)
    none = {:cast, {List, :delete, [:none]}}
    assert yield_call(fn -> Forwarder.cast(frozen, none) end) == {:ok, busy}
    partial = {:error, {:partial, [frozen]}}
    assert yield_call(fn -> Pool.cast(pool, none, route: :all) end) == {:ok, partial}

    # The casts arrive in order when the node resumes.
    stop_supervised!({Pause, os_pid})

    eventually(fn ->
      for({_worker, {:ok, list}} <- Pool.call(pool, get, route: :all), do: list) ==
        List.duplicate(Enum.to_list(1..9), 2)
    end)

    eventually(fn -> length(Beam.on(peer, DynamicSupervisor, :children, [supervisor])) == 1 end)
  end

  test "a pool call waits for a reachable worker" do
    pool = {@cluster, "p"}
    child = {Pool, cluster: @cluster, name: "p", child: Support.PoolWorker}
    start_supervised!({Tiebeam, name: @cluster})
    peer = BeamMember.start(Net.name("b"), join: [node()])
    {:ok, _} = Beam.start_child(peer, child)
    eventually(fn -> match?([_], Pool.workers(pool)) end)
    # The cluster does not know yet that the node is cut off.
    Node.set_cookie(peer.node, :cut_off)
    true = Node.disconnect(peer.node)

    call = Task.async(fn -> Pool.call(pool, :who, timeout: 60_000) end)
    assert Task.yield(call, 500) == nil
    start_supervised!(child)
    assert Task.await(call, 60_000) == {:ok, {node(), :who}}
  end

  test "a busy link does not block its callers" do
    %{node: node} = peer = Beam.start_peer(Net.name("p"))
    true = Node.connect(node)
    remote = Beam.on(peer, :erlang, :spawn, [:timer, :sleep, [:infinity]])
    start_supervised!({Pause, Beam.os_pid(peer)})
    fill(node)

    # Casts are queued while the connection is busy, up to a limit.
    casts = Stream.repeatedly(fn -> Forwarder.cast(remote, :unheard) end)

    assert yield_call(fn -> Enum.find(casts, &(&1 != :ok)) end) ==
             {:ok, {:error, {:busy, 100_000}}}
  end

  test "casts to a frozen node use bounded memory" do
    %{node: node} = peer = Beam.start_peer(Net.name("p"))
    true = Node.connect(node)
    remote = Beam.on(peer, :erlang, :spawn, [:timer, :sleep, [:infinity]])
    os_pid = Beam.os_pid(peer)
    start_supervised!({Pause, os_pid})
    fill(node)

    # The binary is shared, but each message counts in full.
    request = String.duplicate("x", 1024 * 1024)
    casts = for _ <- 1..300, do: Task.await(Task.async(fn -> Forwarder.cast(remote, request) end))
    {sent, refused} = Enum.split_while(casts, &(&1 == :ok))
    assert length(sent) in 100..200
    assert Enum.uniq(refused) == [{:error, {:busy, 128 * 1024 * 1024}}]

    # The queue drains when the node resumes.
    stop_supervised!({Pause, os_pid})
    eventually(fn -> Forwarder.cast(remote, request) == :ok end)
  end

  test "cluster messages wait on a busy connection, in order and up to a limit" do
    %{node: node} = peer = Beam.start_peer(Net.name("p"))
    true = Node.connect(node)
    inbox = Beam.on(peer, :erlang, :spawn, [:timer, :sleep, [:infinity]])
    true = Beam.on(peer, :erlang, :register, [:inbox, inbox])
    os_pid = Beam.os_pid(peer)
    start_supervised!({Pause, os_pid})
    fill(node)

    send_all = fn queues, numbers ->
      Enum.reduce(numbers, queues, fn number, queues ->
        bytes = :binary.copy("x", if(rem(number, 500) == 0, do: 200_000, else: 4_000))
        reporter = Reporter.new(@cluster)

        {:ok, queues} =
          SendQueue.send(queues, {:inbox, node}, {number, bytes}, byte_size(bytes), reporter)

        queues
      end)
    end

    {queues, log} = ExUnit.CaptureLog.with_log(fn -> send_all.(%{}, 1..5_000) end)
    assert [_before, _after] = String.split(log, "dropping cluster messages for #{node}")
    {_queue, counters} = queues[node]

    stop_supervised!({Pause, os_pid})
    eventually(fn -> :atomics.get(counters, 1) == 0 end)
    send_all.(queues, [0])

    numbers = fn ->
      Enum.map(
        elem(:erpc.call(node, :erlang, :process_info, [inbox, :messages]), 1),
        &elem(&1, 0)
      )
    end

    eventually(fn -> List.last(numbers.()) == 0 end)
    received = Enum.drop(numbers.(), -1)
    assert length(received) in 1_500..2_500
    assert for([a, b] <- Enum.chunk_every(received, 2, 1, :discard), b != a + 1, do: {a, b}) == []
  end

  test "a reply to a frozen node does not delay a suspension" do
    %{node: node} = peer = Beam.start_peer(Net.name("p"))
    true = Node.connect(node)
    caller = Beam.on(peer, :erlang, :spawn, [:timer, :sleep, [:infinity]])
    Process.flag(:trap_exit, true)
    worker = %Worker{cluster: nil, kind: :pool, child: {Support.CounterChild, 1}}
    runner = Worker.start_link(worker, 0, nil)
    assert_receive {:worker, ^runner, child, _metadata}
    os_pid = Beam.os_pid(peer)
    start_supervised!({Pause, os_pid})
    fill(node)

    call = {:"$tiebeam_call", {caller, :receipt}, 60_000, :up}
    send(runner, {:"$gen_call", {caller, :tag}, call})
    eventually(fn -> GenServer.call(child, :get) == 1 end)
    Support.Runner.suspend(runner, 60_000)
    Support.Runner.await_settled(runner)
    assert Support.Runner.status(child) == :suspended

    stop_supervised!({Pause, os_pid})

    eventually(fn ->
      Beam.on(peer, :erlang, :process_info, [caller, :messages]) == {:messages, [tag: 1]}
    end)
  end

  test "a kernel probe detects a missing cluster server" do
    %{node: node} = Beam.start_peer(Net.name("p"))
    true = Node.connect(node)

    for probe <- 1..100 do
      {ref, ping} = Connection.ping()
      send({:net_kernel, node}, ping)
      observations = KernelProbes.add(%{}, ref, {:nobody, node}, probe)
      assert_receive {^ref, _reply}, 30_000
      KernelProbes.complete(ref, observations)
      assert_receive {:DOWN, _monitor, :process, {:nobody, ^node}, :noproc}, 30_000
    end
  end
end
