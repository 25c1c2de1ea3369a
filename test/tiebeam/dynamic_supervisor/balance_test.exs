# The children that stay on their node when others join.
defmodule Tiebeam.DynamicSupervisor.BalanceTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, Netsplit}
  alias Support.CounterChild, as: Counter
  alias Tiebeam.{DynamicSupervisor, Placement, Ring}

  @moduletag :extended

  @cluster BeamMember.cluster()
  @supervisor {@cluster, "s"}

  setup context, do: %{nodes: BeamMember.start_voters(context[:nodes] || 2)}

  # Starts the supervisor on the last of these nodes, and waits for an even spread.
  defp join(nodes, options) do
    options = [cluster: @cluster, name: "s", settle: 50] ++ options
    {:ok, _pid} = Beam.start_child(List.last(nodes), {DynamicSupervisor, options})
    for node <- nodes, do: await_share(node, div(256, length(nodes)))
  end

  defp await_share(node, share) do
    eventually(fn ->
      length(Beam.on(node, Ring, :owned, [@supervisor])) in share..(share + 1) and
        not Beam.on(node, Ring, :rebalancing?, [@supervisor])
    end)
  end

  defp on(node, function, arguments),
    do: Beam.on(node, DynamicSupervisor, function, [@supervisor | arguments])

  defp call(node, id, request), do: on(node, :call, [id, request, [timeout: 30_000]])
  defp agent(id), do: %{id: id, start: {Agent, :start_link, [Map, :new, []]}}
  defp pids(node, ids), do: Map.new(ids, &{&1, on(node, :whereis, [&1])})

  defp start_all(node, ids, spec) do
    Map.new(ids, fn id ->
      {:ok, pid} = on(node, :start_child, [spec.(id)])
      {id, pid}
    end)
  end

  for consistency <- [:strong, :eventual] do
    @tag nodes: 3
    test "#{consistency}: joins cost no state, and new children spread", %{nodes: nodes} do
      [one, two, three] = nodes
      options = [consistency: unquote(consistency)]
      join([one], options)
      [linked, busy, failing, idle] = Enum.chunk_every(21..100, 20)
      agents = start_all(one, 1..20, &agent/1)
      counters = start_all(one, linked ++ busy ++ failing, &Counter.spec/1)
      start_all(one, idle, &Counter.spec/1)
      for id <- 21..100, do: {:ok, 1} = call(one, id, :up)
      for id <- linked, do: call(one, id, {:apply, Process, :link, [agents[id - 20]]})
      for id <- failing, do: call(one, id, {:run, &Counter.break_handoff/2})

      signal = fn message ->
        for id <- busy, do: Beam.on(one, Kernel, :send, [counters[id], message])
      end

      signal.({:run, &Counter.await_signal/1})

      join([one, two], options)
      second = start_all(one, 101..160, &agent/1)
      join(nodes, options)
      third = start_all(one, 201..260, &agent/1)
      assert Enum.count(second, fn {_id, pid} -> node(pid) == two.node end) >= 10
      assert Enum.count(third, fn {_id, pid} -> node(pid) == three.node end) >= 8

      # A cast is held while a move is tried, and then passed on.
      for id <- busy, do: assert(on(three, :cast, [id, :up, [timeout: 30_000]]) == :ok)
      signal.(:signal)
      for id <- busy, do: assert(call(three, id, :get) == {:ok, 2})
      for id <- linked ++ idle, do: assert(call(three, id, :get) == {:ok, 1})
      stayed = agents |> Map.merge(Map.drop(counters, busy)) |> Map.merge(second)
      assert pids(three, Map.keys(stayed)) == stayed
      for id <- failing, do: assert(call(one, id, {:apply, Kernel, :node, []}) == {:ok, one.node})
      eventually(fn -> Enum.any?(pids(one, idle), &(&1 |> elem(1) |> node() == two.node)) end)

      # Their owners pass requests on.
      for {id, pid} <- second do
        assert on(three, :start_child, [agent(id)]) == {:error, {:already_started, pid}}
        assert on(three, :terminate_child, [if(rem(id, 2) == 0, do: id, else: pid)]) == :ok
        assert {:ok, _pid} = on(three, :start_child, [agent(id)])
      end

      # A child that exits restarts on its owner, and a drain moves the rest.
      for {_id, pid} <- agents, do: Beam.on(one, Process, :exit, [pid, :kill])
      owners = Enum.map(1..20, &Beam.on(one, Ring, :node_for, [@supervisor, &1]))

      eventually(fn ->
        current = Enum.map(1..20, &on(one, :whereis, [&1]))
        Enum.map(current -- Map.values(agents), &(&1 && node(&1))) == owners
      end)

      # It waits for the children whose handoffs fail, until they are terminated.
      drain = &Beam.on(two, Placement, :drain, [{@cluster, {:supervisor, "s"}}, one.node | &1])
      assert drain.([1_000]) == {:error, :timeout}
      assert pids(two, failing) == Map.take(counters, failing)
      for id <- failing, do: assert(on(two, :terminate_child, [id]) == :ok)
      assert drain.([]) == :ok
      for id <- busy, do: assert(call(two, id, :get) == {:ok, 2})
      eventually(fn -> Enum.all?(on(two, :children, []), &on_other_node?(&1, one)) end)
    end
  end

  defp on_other_node?({_id, pid}, %{node: node}), do: is_pid(pid) and node(pid) != node

  test "an explicit rebalance: moves stateless children", %{nodes: [one, two] = nodes} do
    join([one], rebalance: true)
    start_all(one, 1..30, &agent/1)
    join(nodes, rebalance: true)
    eventually(fn -> Enum.any?(on(two, :children, []), &on_other_node?(&1, one)) end)
  end

  test "children leave a node that its labels exclude", %{nodes: [one, two] = nodes} do
    options = [placement: [avoid: [role: "old"]]]
    join([one], options)
    start_all(one, 1..30, &agent/1)
    join(nodes, options)
    :ok = Beam.on(one, Placement, :label, [@cluster, one.node, %{role: "old"}])
    eventually(fn -> Enum.all?(on(two, :children, []), &on_other_node?(&1, one)) end)
  end

  @tag :full
  test "a termination in a netsplit ends a child that stayed", %{nodes: [one, two] = nodes} do
    join([one], consistency: :eventual)
    originals = start_all(one, 1..30, &agent/1)
    join(nodes, consistency: :eventual)
    Netsplit.cut([one], [two])
    for node <- nodes, do: await_share(node, 256)
    for id <- 1..15, do: assert(on(two, :terminate_child, [id]) == :ok)
    Netsplit.heal([one], [two])

    eventually(fn -> not Enum.any?(1..15, &Beam.on(one, Process, :alive?, [originals[&1]])) end)
    eventually(fn -> match?(%{specs: 15, active: 15}, on(one, :count_children, [])) end)
  end
end
