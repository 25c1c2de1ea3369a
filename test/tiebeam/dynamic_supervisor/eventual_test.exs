# `Tiebeam.DynamicSupervisor` with `consistency: :eventual`, on three real nodes.
defmodule Tiebeam.DynamicSupervisor.EventualTest do
  use Support.NodeCase

  import Support.Netsplit

  alias Support.{Beam, BeamMember, Game, Net}
  alias Tiebeam.{DynamicSupervisor, Placement}

  @moduletag :extended

  @cluster BeamMember.cluster()
  @supervisor {@cluster, "s"}
  @ids Enum.to_list(1..40)

  @moduletag options: [settle: 200]

  setup %{options: options} do
    names = for _ <- 1..3, do: Net.name("b")
    nodes = for name <- names, do: BeamMember.start(name, join: names)
    await_joined(nodes)
    for node <- nodes, do: start(node, options)
    %{nodes: nodes}
  end

  defp start(node, options) do
    options = [cluster: @cluster, name: "s", consistency: :eventual] ++ options
    {:ok, _} = Beam.start_child(node, {DynamicSupervisor, options})
  end

  defp stop(node), do: Beam.stop_child(node, {DynamicSupervisor, @cluster, "s"})

  defp on(node, function, arguments \\ []),
    do: Beam.on(node, DynamicSupervisor, function, [@supervisor | arguments], 60_000)

  # Without a `:sink`, the children's start notifications are discarded.
  defp start_children(node, ids, options \\ []) do
    {sink, options} = Keyword.pop(options, :sink, Beam.on(node, Process, :whereis, [:init]))

    for id <- ids do
      child = Supervisor.child_spec({Game, {id, sink}}, [id: id] ++ options)
      assert {:ok, _pid} = on(node, :start_child, [child])
    end
  end

  # The score of a child is its id, to see whether its state moves with it.
  defp add_scores(node, ids), do: for(id <- ids, do: assert(call(node, id, {:add, id}) == id))

  defp call(node, id, request),
    do: Beam.on(node, GenServer, :call, [on(node, :via, [id]), request])

  # Waits until these nodes, and no others, run the children, and agree on where each is. Returns
  # the processes by id.
  defp running(nodes, ids) do
    eventually(fn ->
      with [children] <- nodes |> Enum.map(&Enum.sort(on(&1, :children))) |> Enum.uniq(),
           ^ids <- Enum.map(children, &elem(&1, 0)),
           true <- Enum.all?(children, &is_pid(elem(&1, 1))),
           hosts = children |> Enum.map(&node(elem(&1, 1))) |> Enum.uniq() |> Enum.sort(),
           true <- hosts == Enum.sort(for node <- nodes, do: node.node),
           true <- processes(nodes) == length(ids),
           # Otherwise children may be about to move.
           false <- Enum.any?(nodes, &Beam.on(&1, Tiebeam.Ring, :rebalancing?, [@supervisor])),
           do: Map.new(children),
           else: (_ -> nil)
    end)
  end

  # Counts the running child processes, including unregistered ones.
  defp processes(nodes) do
    nodes |> Enum.map(&length(Beam.on(&1, Game, :local, []))) |> Enum.sum()
  end

  test "a new replica receives the children, and then the tombstones", %{
    nodes: [one, two, three] = nodes,
    options: options
  } do
    start_children(one, @ids)
    stop(three)

    for node <- [one, two],
        {partition, ids} <- Enum.group_by(1..10_000, &rem(&1, 256)) do
      {replica, _policy} = Beam.on(node, Tiebeam.Table.Managers, :get, [@cluster, :replica, "s"])
      tombstones = for id <- ids, do: {"ended#{id}", {1, :ended, :old@host}, nil}
      Beam.on(node, :erlang, :send, [replica, {:merge, partition, tombstones, {self(), :tag}}])
    end

    count = fn node ->
      mirror = Beam.on(node, DynamicSupervisor.Replica.Mirror, :fetch!, [@cluster, "s"])
      length(Beam.on(node, DynamicSupervisor.Replica.Mirror, :entries, [mirror, :_]))
    end

    eventually(fn -> Enum.all?([one, two], &(count.(&1) == 10_040)) end)
    start(three, options)
    running(nodes, @ids)
    eventually(fn -> count.(three) == 10_040 end)
  end

  test "child state survives a deploy and a scale-down", %{
    nodes: [one, two, three] = nodes,
    options: options
  } do
    start_children(one, @ids)
    running(nodes, @ids)
    add_scores(two, @ids)

    for node <- nodes do
      stop(node)
      running(nodes -- [node], @ids)
      start(node, options)
      running(nodes, @ids)
    end

    for id <- @ids, do: assert(call(one, id, {:add, 0}) == id)

    :ok = Beam.on(three, Tiebeam.Placement, :drain, [{@cluster, {:ring, "s"}}, one.node])

    for {node, left} <- [{one, [two, three]}, {two, [three]}] do
      stop(node)
      BeamMember.stop_cluster(node)
      running(left, @ids)
    end

    for id <- @ids, do: assert(call(three, id, {:add, 0}) == id)
    assert on(three, :count_children) == %{specs: 40, active: 40, supervisors: 0, workers: 40}
  end

  @tag :full
  test "failover restarts only live children",
       %{
         nodes: [one, two, three] = nodes
       } do
    start_children(one, @ids)
    children = running(nodes, @ids)
    lost = for {id, pid} <- children, node(pid) == three.node, do: id
    [terminated | lost] = lost
    assert on(one, :terminate_child, [terminated]) == :ok
    assert on(one, :terminate_child, [terminated]) == {:error, :not_found}

    since = System.monotonic_time(:millisecond)
    Beam.signal(Beam.os_pid(three), :KILL)
    eventually(fn -> Enum.all?(lost, &(on(one, :whereis, [&1]) not in [nil, children[&1]])) end)

    Support.FailureLog.note(
      "The children of a killed node ran elsewhere after #{System.monotonic_time(:millisecond) - since} ms; promised: 2100"
    )

    running([one, two], @ids -- [terminated])

    # This child exits on every start, on any node.
    crashing = %{id: "endless", start: {Task, :start_link, [:erlang, :exit, [:at_once]]}}
    assert {:ok, _pid} = on(one, :start_child, [crashing])
    eventually(fn -> match?([%{id: "endless"}], on(one, :failing_children)) end)
    assert on(one, :terminate_child, ["endless"]) == :ok
    left = running([one, two], @ids -- [terminated])

    # The restarted cluster server recovers the claims and names. No child is affected.
    server = Beam.on(two, Process, :whereis, [:tiebeam])
    Beam.on(two, :erlang, :exit, [server, :kill])
    eventually(fn -> Beam.on(two, Process, :whereis, [:tiebeam]) not in [nil, server] end)
    await_joined([one, two])
    assert running([one, two], @ids -- [terminated]) == left
  end

  @tag :full
  test "changes during a netsplit survive a graceful stop", %{nodes: [one | others] = nodes} do
    start_children(one, @ids)

    [started, terminated | _] =
      for {id, pid} <- running(nodes, @ids), node(pid) == one.node, do: id

    :ok = on(one, :terminate_child, [started])

    for other <- others do
      Beam.on(one, :erlang, :set_cookie, [other.node, :cut])
      Beam.on(one, :erlang, :disconnect_node, [other.node])
    end

    start_children(one, [started])
    :ok = on(one, :terminate_child, [terminated])
    heal([one], others)
    stop(one)
    running(others, @ids -- [terminated])
  end

  @tag :full
  test "a late joiner's duplicate children reset no state", %{
    nodes: [one | _] = nodes,
    options: options
  } do
    start_children(one, @ids)
    running(nodes, @ids)
    add_scores(one, @ids)
    late = BeamMember.start(Net.name("b"), join: [])
    start(late, options)
    start_children(late, @ids)
    assert Beam.on(late, Node, :connect, [one.node])
    running([late | nodes], @ids)
    eventually(fn -> Enum.all?(@ids, &(call(one, &1, {:add, 0}) == &1)) end)
  end

  for order <- [:before, :after] do
    @tag :full
    test "a slow link duplicates no child (supervisor starts #{order} the join)", %{
      nodes: [one, two, three] = nodes,
      options: options
    } do
      sink = Beam.on(one, :erlang, :spawn, [Process, :sleep, [:infinity]])
      start_children(one, @ids, sink: sink)
      running(nodes, @ids)
      add_scores(one, @ids)
      earlier = fresh_starts(one, sink)

      late = BeamMember.start(Net.name("b"), join: [])
      Beam.on(late, :erlang, :set_cookie, [three.node, :cut])
      join(unquote(order), late, [one, two], options)
      # The duration of the fault.
      Process.sleep(3_000)
      heal([late], nodes)
      assert Beam.on(late, Node, :connect, [three.node])

      running([late | nodes], @ids)
      assert fresh_starts(one, sink) -- earlier == []
      for id <- @ids, do: assert(on(one, :call, [id, {:add, 0}]) == {:ok, id})
    end
  end

  defp join(:before, node, peers, options) do
    start(node, options)

    eventually(fn ->
      length(Beam.on(node, Tiebeam.Ring, :partitions, [@supervisor, node.node])) == 256
    end)

    for peer <- peers, do: assert(Beam.on(node, Node, :connect, [peer.node]))
  end

  defp join(:after, node, peers, options) do
    for peer <- peers, do: assert(Beam.on(node, Node, :connect, [peer.node]))
    start(node, options)
  end

  defp fresh_starts(node, sink) do
    {:messages, messages} = Beam.on(node, Process, :info, [sink, :messages])
    for {:started, id, 0} <- messages, do: id
  end

  test "a leaving node's children move to its peers", %{
    nodes: [one, two, three] = nodes
  } do
    start_children(one, @ids)
    running(nodes, @ids)
    :ok = Beam.on(three, Tiebeam, :leave, [@cluster])
    running([one, two], @ids)
    eventually(fn -> processes([three]) == 0 end)
  end

  @tag :full
  test "a leaving node keeps children without an eligible peer", %{
    nodes: [one, two, three] = nodes
  } do
    # A second supervisor's children are restricted to the first node.
    for node <- nodes do
      options = [
        cluster: @cluster,
        name: "only",
        consistency: :eventual,
        settle: 200,
        placement: [on: [one.node]]
      ]

      {:ok, _} = Beam.start_child(node, {DynamicSupervisor, options})
    end

    only = {@cluster, "only"}
    child = %{id: "only", start: {Agent, :start_link, [:erlang, :node, []]}}
    {:ok, kept} = Beam.on(one, DynamicSupervisor, :start_child, [only, child])

    start_children(one, @ids)
    running(nodes, @ids)
    ring = {@cluster, {:ring, "s"}}
    :ok = Beam.on(one, Placement, :cordon, [ring, three.node])
    :ok = Beam.on(one, Placement, :drain, [ring, two.node])
    children = running([one, three], @ids)
    eventually(fn -> Beam.on(one, Placement, :participants, [ring])[three.node].cordoned end)

    owned = fn -> for it <- [@supervisor, only], do: Beam.on(one, Tiebeam.Ring, :owned, [it]) end
    before = owned.()
    :ok = Beam.on(one, Tiebeam, :leave, [@cluster])

    # The server revokes claims in the step in which it forgets its peers' names.
    eventually(fn -> Beam.on(one, Tiebeam.Ring, :partitions, [@supervisor, three.node]) == [] end)
    Beam.on(one, :sys, :statistics, [:tiebeam, :get])
    assert owned.() == before

    # A partition that is being released would refuse this.
    assert Beam.on(one, DynamicSupervisor, :start_child, [only, child]) ==
             {:error, {:already_started, kept}}

    lost =
      for {id, pid} <- children,
          node(pid) == one.node,
          not Beam.on(one, Process, :alive?, [pid]),
          do: id

    assert lost == []
    assert Beam.on(one, Process, :alive?, [kept])
  end

  # With the default `:settle`: children move if the links heal further apart than that.
  @tag :full
  @tag options: []
  test "a healed netsplit removes duplicates and terminated children", %{
    nodes: [one, two, three] = nodes
  } do
    start_children(one, @ids)

    # During the netsplit, a temporary child runs only on its original side.
    running(nodes, @ids)
    start_children(one, [100], restart: :temporary)
    before = running(nodes, @ids ++ [100])
    add_scores(two, @ids)

    cut([one], [two, three])
    alone? = node(before[100]) == one.node
    running([one], if(alone?, do: @ids ++ [100], else: @ids))
    running([two, three], if(alone?, do: @ids, else: @ids ++ [100]))

    # Each side terminates a child that the other side also runs, and starts a new one.
    assert on(one, :terminate_child, [1]) == :ok
    assert on(two, :terminate_child, [2]) == :ok
    start_children(one, [101])
    start_children(two, [102])

    heal([one], [two, three])
    kept = running(nodes, (@ids -- [1, 2]) ++ [100, 101, 102])

    # The processes from before the netsplit survive, with their state.
    for id <- (@ids -- [1, 2]) ++ [100], do: assert({id, kept[id]} == {id, before[id]})
    for id <- @ids -- [1, 2], do: assert(call(three, id, {:add, 0}) == id)
  end
end
