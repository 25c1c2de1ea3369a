# `Tiebeam.DynamicSupervisor` on three real nodes.
defmodule Tiebeam.DynamicSupervisor.ClusterTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, ExclusiveChild, Net}
  alias Tiebeam.{DynamicSupervisor, Placement, Ring}

  @moduletag skip: Net.skip_without_loopback_range()

  @cluster BeamMember.cluster()
  @supervisor {@cluster, "s"}
  @ids Enum.to_list(1..60)

  setup do
    nodes = BeamMember.start_voters(3, session_ttl: 3_000)
    for node <- nodes, do: start(node)

    # Until each node has its whole share, a child may move as soon as it has started.
    for observer <- nodes do
      eventually(fn ->
        shares =
          for node <- nodes,
              do: length(Beam.on(observer, Ring, :partitions, [@supervisor, node.node]))

        Enum.sort(shares) == [85, 85, 86]
      end)
    end

    # The children write to this file if one of them runs twice.
    file = Support.Scratch.file()
    on_exit(fn -> assert File.read!(file) == "" end)

    %{nodes: nodes, args: [Net.free_port(), file]}
  end

  defp start(node),
    do:
      {:ok, _} =
        Beam.start_child(node, {DynamicSupervisor, cluster: @cluster, name: "s", settle: 100})

  defp stop(node), do: Beam.stop_child(node, {DynamicSupervisor, @cluster, "s"})

  defp start_children(node, ids, args) do
    replies = Beam.on(node, ExclusiveChild, :start_all, [@supervisor, ids | args], 60_000)
    assert Enum.all?(replies, &match?({:ok, _pid}, &1))
  end

  # Waits until each of `nodes` finds all children, only on these nodes, with the given scores.
  defp running(nodes, ids, scores) do
    eventually(fn ->
      Enum.all?(nodes, fn node ->
        hosts =
          for {_id, pid} when is_pid(pid) <-
                Beam.on(node, DynamicSupervisor, :children, [@supervisor]),
              do: node(pid)

        length(hosts) == length(ids) and
          Enum.sort(Enum.uniq(hosts)) == Enum.sort(for node <- nodes, do: node.node) and
          Beam.on(node, ExclusiveChild, :scores, [@supervisor, ids]) == scores
      end)
    end)
  end

  test "a rolling deploy preserves every child and state", %{
    nodes: [one, two, three] = nodes,
    args: args
  } do
    assert Enum.uniq(
             Beam.on(
               one,
               ExclusiveChild,
               :start_and_terminate,
               [@supervisor, @ids | args],
               60_000
             )
           ) ==
             [:ok]

    start_children(one, @ids, args)
    Beam.on(two, ExclusiveChild, :score_all, [@supervisor, @ids])
    running(nodes, @ids, Map.new(@ids, &{&1, 1}))

    # Children are also started while the others move.
    later =
      for {node, index} <- Enum.with_index(nodes), reduce: [] do
        later ->
          [other | _] = nodes -- [node]
          new = Enum.to_list((100 + 10 * index)..(109 + 10 * index))
          starting = Task.async(fn -> start_children(other, new, args) end)
          stop(node)
          Task.await(starting, 60_000)
          start(node)
          later ++ new
      end

    scores = Map.new(Enum.map(@ids, &{&1, 1}) ++ Enum.map(later, &{&1, 0}))
    running(nodes, @ids ++ later, scores)

    # All children move to one node, which also accepts new ones.
    for node <- [one, two],
        do: :ok = Beam.on(three, Placement, :drain, [{@cluster, {:ring, "s"}}, node.node])

    eventually(fn ->
      length(Beam.on(three, Ring, :partitions, [@supervisor, three.node])) == 256
    end)

    start_children(one, [200], args)
    running([three], @ids ++ later ++ [200], Map.put(scores, 200, 0))
  end

  @tag :full
  test "children of a lost node fail over without duplicates",
       %{
         nodes: [one, two, three] = nodes,
         args: args
       } do
    start_children(one, @ids, args)
    zeros = Map.new(@ids, &{&1, 0})
    running(nodes, @ids, zeros)

    Support.Netsplit.cut([one], [two, three])
    running([two, three], @ids, zeros)
    Support.Netsplit.heal([one], [two, three])
    running(nodes, @ids, zeros)

    BeamMember.kill(three)
    running([one, two], @ids, zeros)
  end
end
