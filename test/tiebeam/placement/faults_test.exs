# Singletons and rings on real nodes that stall or stop.
defmodule Tiebeam.Placement.FaultsTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Cluster, CounterChild, RingRecorder, Scratch}
  alias Tiebeam.{Ring, Singleton}

  @cluster BeamMember.cluster()
  @moduletag :full

  setup do
    %{members: Enum.map(BeamMember.start_voters(3), &Map.put(&1, :os_pid, Beam.os_pid(&1)))}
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
    do: with({:status, status} <- Beam.on(member, Process, :info, [pid, :status]), do: status)

  test "quorum loss suspends singletons where safe", %{members: [a | others]} do
    counter = start(a, "counter")
    stopped = start(a, "stopped")
    callback = start(a, "callback", on_passive: &Function.identity/1)
    port = %{id: :port, start: {Agent, :start_link, [Port, :open, [{:spawn, "cat"}, []]]}}
    program = start(a, "program", child: port)
    assert increment(a) == {:ok, 1}

    Enum.each(others, &Cluster.freeze/1)
    for pid <- [counter, stopped], do: eventually(fn -> status(a, pid) == :suspended end)
    for pid <- [callback, program], do: eventually(fn -> status(a, pid) == nil end)
    call = Task.async(fn -> increment(a) end)
    Beam.stop_child(a, {Singleton, @cluster, "stopped"})
    assert status(a, stopped) == nil
    assert Task.yield(call, 0) == nil

    Enum.each(others, &Cluster.thaw/1)
    assert Task.await(call, 60_000) == {:ok, 2}
    eventually(fn -> child(a, "callback") not in [nil, callback] end)
    eventually(fn -> child(a, "program") not in [nil, program] end)
    eventually(fn -> Beam.on(a, Singleton, :whereis, [@cluster, "stopped"]) == nil end)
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
    eventually(fn -> status(a, former) == nil end)
  end

  test "graceful stops of a ring fail no call", %{members: [a, b, _c]} do
    handler = {RingRecorder, Path.join(Scratch.dir(), "events")}
    spec = {Ring, cluster: @cluster, name: "r", partitions: 8, handler: handler, settle: 50}
    {:ok, _manager} = Beam.start_child(a, spec)
    callers = for key <- 1..32, do: Task.async(fn -> call_until_stopped(a, key) end)

    for _round <- 1..10 do
      {:ok, _manager} = Beam.start_child(b, spec)
      eventually(fn -> length(Beam.on(a, Ring, :partitions, [{@cluster, "r"}, b.node])) == 4 end)
      Beam.stop_child(b, {Ring, @cluster, "r"})
    end

    for caller <- callers, do: send(caller.pid, :stop)
    Task.await_many(callers, 60_000)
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
