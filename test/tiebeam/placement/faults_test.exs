# Singletons and rings on real nodes that stall or stop.
defmodule Tiebeam.Placement.FaultsTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Cluster, CounterChild, RingRecorder, RingStall, Scratch}
  alias Tiebeam.{DynamicSupervisor, Pool, Ring, Singleton}

  @cluster BeamMember.cluster()
  @moduletag :full

  setup context do
    members = BeamMember.start_voters(3, profile: Map.get(context, :profile, :fast))
    %{members: Enum.map(members, &Map.put(&1, :os_pid, Beam.os_pid(&1)))}
  end

  defp start(member, name, options \\ []) do
    options = Keyword.merge([cluster: @cluster, name: name, child: {CounterChild, 1}], options)
    {:ok, _standby} = Beam.start_child(member, {Singleton, options})
    eventually(fn -> child(member, name) end)
  end

  defp child(member, name),
    do: Beam.on(member, GenServer, :whereis, [{:via, Singleton, {@cluster, name}}])

  defp increment(member),
    do: Beam.on(member, Singleton, :call, [{@cluster, "counter"}, :up, [timeout: 60_000]])

  defp status(member, pid),
    do: member |> Beam.on(:sys, :get_status, [pid]) |> elem(3) |> Enum.at(1)

  defp alive?(member, pid), do: Beam.on(member, Process, :alive?, [pid])

  test "quorum loss suspends singletons where safe", %{members: [a | others]} do
    counter = start(a, "counter")
    stopped = start(a, "stopped")
    callback = start(a, "callback", on_passive: &Function.identity/1)
    port = %{id: :port, start: {Agent, :start_link, [Port, :open, [{:spawn, "cat"}, []]]}}
    program = start(a, "program", child: port)
    assert increment(a) == {:ok, 1}

    Enum.each(others, &Cluster.freeze/1)
    for pid <- [counter, stopped], do: eventually(fn -> status(a, pid) == :suspended end)
    for pid <- [callback, program], do: eventually(fn -> not alive?(a, pid) end)
    call = Task.async(fn -> increment(a) end)
    Beam.stop_child(a, {Singleton, @cluster, "stopped"})
    refute alive?(a, stopped)
    assert Task.yield(call, 0) == nil

    Enum.each(others, &Cluster.thaw/1)
    assert Task.await(call, 60_000) == {:ok, 2}
    eventually(fn -> child(a, "callback") not in [nil, callback] end)
    eventually(fn -> child(a, "program") not in [nil, program] end)
    eventually(fn -> Beam.on(a, Singleton, :owner, [{@cluster, "stopped"}]) == nil end)
  end

  test "a resumed singleton's calls go to its successor", %{members: [a, b, _c]} do
    former = start(a, "counter")
    start(b, "counter")
    assert increment(a) == {:ok, 1}
    Cluster.freeze(a)
    call = Task.async(fn -> increment(a) end)
    eventually(fn -> child(b, "counter") not in [nil, former] end)
    Cluster.thaw(a)
    assert Task.await(call, 60_000) == {:ok, 1}
    eventually(fn -> not alive?(a, former) end)
  end

  test "calls to a frozen owner end when its successor runs", %{members: [a, b, _c]} do
    handler = {RingRecorder, Path.join(Scratch.dir(), "events")}
    options = [cluster: @cluster, name: "n", settle: 50]

    specs = [
      {Singleton, [child: {CounterChild, 1}] ++ options},
      {Pool, [child: {CounterChild, 1}, replicas: 1] ++ options},
      {Ring, [partitions: 1, handler: handler] ++ options},
      {DynamicSupervisor, Keyword.put(options, :name, "s")}
    ]

    calls = [
      {Singleton, [{@cluster, "n"}, :get]},
      {Pool, [{@cluster, "n"}, :get]},
      {Ring, [{@cluster, "n"}, "key", :get]},
      {DynamicSupervisor, [{@cluster, "s"}, 1, :get]}
    ]

    call_all = fn ->
      calls
      |> Enum.map(fn {module, arguments} ->
        Task.async(fn -> Beam.on(b, module, :call, arguments ++ [[timeout: 50_000]]) end)
      end)
      |> Task.await_many(60_000)
    end

    for spec <- specs, do: {:ok, _pid} = Beam.start_child(a, spec)

    {:ok, _pid} =
      Beam.on(a, DynamicSupervisor, :start_child, [{@cluster, "s"}, CounterChild.spec(1)])

    assert [ok: 0, ok: 0, ok: nil, ok: 0] = call_all.()
    Cluster.freeze(a)
    waiting = Task.async(call_all)
    for spec <- specs, do: {:ok, _pid} = Beam.start_child(b, spec)
    assert Task.await(waiting, 60_000) == List.duplicate({:error, {:down, :replaced}}, 4)
    assert [ok: 0, ok: 0, ok: nil, ok: 0] = call_all.()
    Cluster.thaw(a)
  end

  test "no partition waits for a stalled node that holds none", %{members: [a, b, c]} do
    handler = {RingRecorder, Path.join(Scratch.dir(), "events")}
    options = [cluster: @cluster, name: "r", partitions: 8, handler: handler, settle: 50]
    spec = {Ring, [rebalance: [threshold: 8]] ++ options}
    call = &Beam.on(b, Ring, :call, [{@cluster, "r"}, &1, :get, [timeout: 30_000]])

    {:ok, _pid} = Beam.start_child(a, spec)

    for key <- 1..64,
        do: assert({:ok, _value} = Beam.on(a, Ring, :call, [{@cluster, "r"}, key, :get]))

    for node <- [b, c], do: {:ok, _pid} = Beam.start_child(node, spec)
    group = Tiebeam.Placement.Manager.group(:ring, "r")
    eventually(fn -> length(Beam.on(b, Tiebeam.Group, :members, [@cluster, group])) == 3 end)

    :ok = Beam.on(c, :sys, :suspend, [:tiebeam])
    Beam.stop_child(a, {Ring, @cluster, "r"})
    for key <- 1..64, do: assert({:ok, _value} = call.(key))
    :ok = Beam.on(c, :sys, :resume, [:tiebeam])
  end

  test "graceful stops of a ring fail no call", %{members: [a, b, _c]} do
    restart_ring_under_calls(a, b, 10, &Task.await(&1, 60_000))
  end

  # With `:fast`, such a stall can exceed the probe timeout, and the owner then counts as frozen.
  @tag profile: :lan
  test "graceful stops of a ring fail no call on a node that stalls", %{members: [a, b, _c]} do
    restart_ring_under_calls(a, b, 20, &stall_until_done(&1, b))
  end

  @tag profile: :lan
  test "a stopping ring refuses the calls behind a long stall", %{members: [a | _others]} do
    handler = {RingRecorder, Path.join(Scratch.dir(), "events")}
    spec = {Ring, cluster: @cluster, name: "r", partitions: 1, handler: handler, settle: 50}

    # Repeats if the ring exits before the stall begins.
    replies =
      eventually(fn ->
        {:ok, manager} = Beam.start_child(a, spec)
        {:ok, nil} = Beam.on(a, Ring, :call, [{@cluster, "r"}, "key", :get, 60_000])
        stop = Task.async(fn -> Beam.stop_child(a, {Ring, @cluster, "r"}) end)
        replies = Beam.on(a, RingStall, :call_behind_stall, [{@cluster, "r"}, manager])
        Task.await(stop, 60_000)
        replies
      end)

    assert replies == List.duplicate({:reply, {:error, {:not_owner, nil}}}, 3)
  end

  defp restart_ring_under_calls(a, b, rounds, await_stop) do
    handler = {RingRecorder, Path.join(Scratch.dir(), "events")}
    spec = {Ring, cluster: @cluster, name: "r", partitions: 8, handler: handler, settle: 50}
    {:ok, _manager} = Beam.start_child(a, spec)
    callers = for key <- 1..32, do: Task.async(fn -> call_until_stopped(a, key) end)

    for _round <- 1..rounds do
      {:ok, _manager} = Beam.start_child(b, spec)
      eventually(fn -> length(Beam.on(a, Ring, :partitions, [{@cluster, "r"}, b.node])) == 4 end)
      await_stop.(Task.async(fn -> Beam.stop_child(b, {Ring, @cluster, "r"}) end))
    end

    for caller <- callers, do: send(caller.pid, :stop)
    Task.await_many(callers, 60_000)
  end

  # Each stall is longer than a stopping ring waits for further calls.
  defp stall_until_done(task, member) do
    with nil <- Task.yield(task, 5) do
      Cluster.freeze(member)
      Process.sleep(80)
      Cluster.thaw(member)
      stall_until_done(task, member)
    end
  end

  defp call_until_stopped(member, key) do
    assert Beam.on(member, Ring, :call, [{@cluster, "r"}, key, :get, 60_000]) == {:ok, nil}

    receive do
      :stop -> :ok
    after
      5 -> call_until_stopped(member, key)
    end
  end
end
