# Children on two real nodes, through deploys, an unhealthy node and a netsplit.
defmodule Tiebeam.DynamicSupervisor.MovesTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, Netsplit}
  alias Support.CounterChild, as: Counter
  alias Tiebeam.{DynamicSupervisor, Ring}

  @moduletag :extended

  @cluster BeamMember.cluster()
  @supervisor {@cluster, "s"}
  @ids Enum.to_list(1..40)

  setup do: %{nodes: BeamMember.start_voters(2)}

  defp start(node, options) do
    {:ok, _pid} =
      Beam.start_child(
        node,
        {DynamicSupervisor, [cluster: @cluster, name: "s", settle: 50] ++ options}
      )
  end

  defp on(node, function, arguments),
    do: Beam.on(node, DynamicSupervisor, function, [@supervisor | arguments])

  defp call(node, id, request), do: on(node, :call, [id, request, [timeout: 30_000]])

  defp start_children(node, ids, options \\ []),
    do: for(id <- ids, do: {:ok, _} = on(node, :start_child, [Counter.spec(id, options)]))

  defp await_share(node, share),
    do: eventually(fn -> length(Beam.on(node, Ring, :owned, [@supervisor])) in share end)

  @tag :full
  test "eventual: a deploy neither fails nor repeats calls", %{nodes: [one, two] = nodes} do
    for node <- nodes, do: start(node, consistency: :eventual)
    for node <- nodes, do: await_share(node, 128..128)
    start_children(one, @ids)
    callers = Beam.on(one, Counter, :start_load, [@supervisor, @ids])

    for node <- [two, one] do
      Beam.stop_child(node, {DynamicSupervisor, @cluster, "s"})
      start(node, consistency: :eventual)
      await_share(node, 128..128)
    end

    for {id, results} <-
          one |> Beam.on(Counter, :stop_load, [callers]) |> Enum.group_by(&elem(&1, 0)) do
      assert Enum.sort(results) == for(count <- 1..length(results), do: {id, {:ok, count}})
    end
  end

  for promise <- [:strong, :eventual] do
    @tag full: promise == :strong
    test "#{promise}: children move off a failing node with their state", %{
      nodes: [one, two]
    } do
      options = [consistency: unquote(promise), max_restarts: 0]
      start(one, options)
      start_children(one, @ids)
      for id <- @ids, do: {:ok, 1} = call(one, id, :up)
      Beam.on(two, Counter, :hook, [&Counter.fail/2])
      # The cordon ends by itself, so its event is recorded.
      topic = [@cluster, [name: {:tiebeam, :ring, "s"}]]
      {:ok, recorder} = Beam.on(one, Agent, :start, [Tiebeam.Registry, :subscribe, topic])
      Beam.on(one, :sys, :suspend, [recorder])
      start(two, options)

      eventually(fn ->
        {:messages, events} = Beam.on(one, Process, :info, [recorder, :messages])
        two.node in for({:tiebeam, _, {_, _, _, pid, %{cordoned: true}}} <- events, do: node(pid))
      end)

      for id <- @ids, do: assert(call(one, id, :get) == {:ok, 1})
    end
  end

  @tag :full
  test "named children keep the older state after a netsplit", %{
    nodes: [one, two] = nodes
  } do
    ids = for id <- @ids, do: {:named, @cluster, id}
    start(two, consistency: :eventual)
    await_share(two, 256..256)
    start_children(two, ids, restart: :transient)
    start(one, consistency: :eventual)
    for node <- nodes, do: await_share(node, 128..128)
    for id <- ids, do: {:ok, 1} = call(one, id, :up)

    Netsplit.cut([one], [two])
    for node <- nodes, do: await_share(node, 256..256)
    counts = for id <- ids, into: %{}, do: {id, Enum.map(nodes, &call(&1, id, :get))}
    assert Enum.all?(counts, fn {_id, both} -> Enum.sort(both) == [ok: 0, ok: 1] end)

    # This child's copy on the partition's first owner becomes the younger one.
    {flipped, _both} = Enum.find(counts, &match?({_id, [ok: 1, ok: 0]}, &1))
    {:ok, 1} = call(two, flipped, :up)
    {:ok, 2} = call(two, flipped, :up)
    Beam.on(one, Process, :exit, [on(one, :whereis, [flipped]), :kill])
    {:ok, 0} = call(one, flipped, :get)

    Netsplit.heal([one], [two])
    for node <- nodes, do: await_share(node, 128..128)
    expected = for id <- ids, do: {:ok, if(id == flipped, do: 2, else: 1)}
    for node <- nodes, do: eventually(fn -> Enum.map(ids, &call(node, &1, :get)) == expected end)
    assert on(one, :count_children, []).specs == length(ids)
  end
end
