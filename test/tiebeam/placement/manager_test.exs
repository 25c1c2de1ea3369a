# The protocol between a manager and its runners, which the test process plays.
defmodule Tiebeam.Placement.ManagerTest do
  use Support.NodeCase

  alias Tiebeam.{KV, Placement, Ring}

  @cluster __MODULE__.Cluster
  @moduletag :capture_log

  setup_all do: Support.SingleVoter.start(@cluster)

  setup context do
    {test, name} = {self(), "ring #{context.line}"}
    report = &send(test, {:report, &1, &2, &3})

    manager = %Placement.Manager{
      cluster: @cluster,
      kind: :ring,
      name: name,
      slots: 1,
      start: fn _slot, _token -> spawn_link(fn -> relay(test, :started) end) end,
      settle: 0,
      release_timeout: 5_000,
      lost_timeout: 50,
      max_restarts: 3,
      metadata: %{partitions: 1},
      retain: Map.get(context, :retain, true),
      report: report
    }

    spec = %{id: Ring, start: {Placement.Manager, :start_link, [manager]}}
    manager = start_supervised!(spec, restart: :temporary, shutdown: :brutal_kill)
    assert_receive {runner, :started}
    %{ring: {@cluster, name}, manager: manager, runner: runner}
  end

  defp relay(test, message) do
    send(test, {self(), message})
    receive do: (message -> relay(test, message))
  end

  defp call(ring, request) do
    task = Task.async(fn -> Ring.call(ring, "key", request, 60_000) end)
    {task, await_call(request)}
  end

  defp await_call(request) do
    assert_receive {_runner, {:"$gen_call", from, {:ring_call, 0, "key", ^request}}}
    from
  end

  test "a killed runner's calls all get a reply", %{ring: ring, runner: runner} do
    calls = for request <- 1..3, do: call(ring, request)
    Process.exit(runner, :kill)
    for {task, _from} <- calls, do: assert({:error, {:failed, _text}} = Task.await(task, 30_000))
  end

  @tag retain: false
  test "a killed serial runner's queued calls are retried", %{ring: ring, runner: runner} do
    [{first, _}, {second, _}] = for request <- 1..2, do: call(ring, request)
    Process.exit(runner, :kill)
    GenServer.reply(await_call(2), :done)
    assert [{:error, {:failed, _text}}, {:ok, :done}] = Task.await_many([first, second], 30_000)
  end

  test "a drain and a stop wait for a detached runner", %{
    ring: ring,
    runner: runner,
    manager: manager
  } do
    {call, from} = call(ring, 1)
    drain = Task.async(fn -> Ring.drain(ring) end)
    assert_receive {^runner, {:release, :drain, :drain}}
    send(manager, {:detach, runner})
    eventually(fn -> Ring.owner(ring, 0) == nil end)
    stop = Task.async(fn -> GenServer.stop(manager) end)
    assert_receive {^runner, {:release, :shutdown, {:stop, _plan}}}
    GenServer.reply(from, :done)
    assert Task.await(call, 30_000) == {:ok, :done}
    assert {Task.yield(drain, 0), Task.yield(stop, 0)} == {nil, nil}

    send(manager, {:notice, :dropped, 1})
    Process.exit(runner, :shutdown)
    assert Task.await_many([drain, stop], 30_000) == [:ok, :ok]
    assert_received {:report, :dropped, 1, [1]}
  end

  test "notices are reported once per key", %{manager: manager} do
    :sys.suspend(manager)
    for item <- 1..100, key <- [:a, :b], do: send(manager, {:notice, key, item})
    :sys.resume(manager)
    for key <- [:a, :b], do: assert_receive({:report, ^key, 100, [1, 2, 3, 4, 5]})
  end

  test "the import signal reaches the runners", %{runner: runner} do
    refute_received {^runner, :imported}
    {:ok, _revision} = KV.put(@cluster, "tiebeam/imported", true)
    assert_receive {^runner, :imported}
  end
end
