# A busy application costs its node neither the lease nor its work. See `Support.Crowd`.
defmodule Integration.CrowdedNodeTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, Crowd, Holder}
  alias Support.CounterChild, as: Counter
  alias Tiebeam.{KV, Lock, Singleton, Table}

  @moduletag :extended

  @cluster BeamMember.cluster()

  # Modules load on first use, which needs dirty schedulers.
  defp start(switches) do
    [crowded, other] = BeamMember.start_voters(2)

    {:ok, _pid} =
      Beam.start_child(crowded, {Singleton, cluster: @cluster, name: "one", child: {Counter, 1}})

    {holder, {:ok, token}} =
      Beam.on(crowded, Holder, :start, [Lock, :acquire, [@cluster, "lock"]])

    assert up(other) == {:ok, 1}
    write(other)
    :ok = Beam.on(crowded, Crowd, :start, [switches])
    %{crowded: crowded, other: other, holder: holder, token: token}
  end

  defp up(node), do: Beam.on(node, Singleton, :call, [{@cluster, "one"}, :up, [timeout: 30_000]])

  # A value of this size is a long step, and soon causes a snapshot.
  defp write(node),
    do: {:ok, _revision} = Beam.on(node, KV, :put, [@cluster, "key", :binary.copy("x", 100_000)])

  defp lease(%{crowded: node, token: token}),
    do: Beam.on(node, Table.Raft, :covered_until, [@cluster, token])

  for switch <- [:dirty_io | Crowd.switches()] do
    test "the lease is renewed beside #{inspect(switch)}" do
      nodes = start([unquote(switch)])
      first = lease(nodes)
      # Until a lease is granted that begins after the first has ended.
      eventually(fn ->
        write(nodes.other)
        lease(nodes) > first + 2_250_000
      end)

      assert Beam.on(nodes.crowded, Holder, :events, [nodes.holder]) == []
      assert up(nodes.other) == {:ok, 2}
    end
  end

  test "bursts never grow a server's heap until it needs a dirty scheduler" do
    nodes = BeamMember.start_voters(2)
    monitors = for node <- nodes, do: Beam.on(node, Crowd, :monitor_heaps, [])

    # A node has at most 4,096 watches.
    for {call, count} <- [register: 8_000, read: 8_000, watch: 4_096] do
      burst = &Beam.on(&1, Crowd, :burst, [count, {Crowd, call, [@cluster]}])

      for {:ok, results} <- Task.async_stream(nodes, burst, timeout: :infinity),
          do: assert([{_result, ^count}] = Map.to_list(results))
    end

    for {node, monitor} <- Enum.zip(nodes, monitors) do
      server = Beam.on(node, Process, :whereis, [:tiebeam])
      {:messages, messages} = Beam.on(node, Process, :info, [monitor, :messages])
      assert for({:monitor, ^server, :large_heap, heap} <- messages, do: heap) == []
    end
  end

  @tag :full
  test "no work outlives its lease behind a long run queue, and idle work keeps its state" do
    [node] = BeamMember.start_voters(1)
    assert Beam.on(node, Support.Overload, :run, [@cluster]) == {[], true}
  end

  @tag :full
  test "a crowded node suspends all of a singleton's processes before a successor starts" do
    [crowded | others] = nodes = BeamMember.start_voters(3)

    start =
      {Supervisor, :start_link,
       [[{Support.Ticker, Support.Scratch.file("")}], [strategy: :one_for_one]]}

    child =
      {Singleton,
       cluster: @cluster, name: "one", child: %{id: 1, type: :supervisor, start: start}}

    [[{_ticker, file}], _options] = elem(start, 2)
    {:ok, _pid} = Beam.start_child(crowded, child)
    eventually(fn -> Support.Ticker.nodes(file) != [] end)
    for node <- tl(nodes), do: {:ok, _pid} = Beam.start_child(node, child)
    :ok = Beam.on(crowded, Crowd, :start, [Crowd.switches()])

    :ok = Beam.on(crowded, :sys, :suspend, [:tiebeam])
    eventually(fn -> Enum.count(Support.Ticker.nodes(file), &(&1 != crowded.node)) > 20 end)
    assert [first, successor] = Enum.dedup(Support.Ticker.nodes(file))
    assert first == crowded.node and successor in Enum.map(others, & &1.node)
  end
end
