# Placement admin requests for a ring on three real nodes.
defmodule Tiebeam.Placement.ClusterTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, FollowerHandler}
  alias Tiebeam.{Placement, Ring}

  @cluster BeamMember.cluster()

  setup do
    nodes = BeamMember.start_voters(3)
    %{nodes: nodes, names: for(node <- nodes, do: node.node)}
  end

  defp start_ring(node, options),
    do: {:ok, _} = Beam.start_child(node, FollowerHandler.ring(options))

  defp ring(node, name, function, arguments \\ []),
    do: Beam.on(node, Ring, function, [{@cluster, name} | arguments], 60_000)

  defp admin(node, name, function, arguments),
    do: Beam.on(node, Placement, function, [{@cluster, {:ring, name}} | arguments], 60_000)

  # Waits until nothing is left to move, and each node has this many partitions. Returns the
  # partitions of each node.
  defp shares(nodes, name, counts) do
    eventually(fn ->
      with true <- Enum.all?(nodes, &(not ring(&1, name, :rebalancing?))),
           [owned] <- nodes |> Enum.map(&owned(&1, nodes, name)) |> Enum.uniq(),
           true <- Enum.map(owned, &length/1) == counts,
           do: owned,
           else: (_ -> nil)
    end)
  end

  defp owned(at, nodes, name),
    do: for(node <- nodes, do: ring(at, name, :partitions, [node.node]))

  test "admin requests work from any node",
       %{nodes: [one, _two, three] = nodes, names: [_, second, third]} do
    options = [cluster: @cluster, name: "r", partitions: 12, settle: 100, followers: 1]
    for node <- nodes, do: start_ring(node, options)
    first = shares(nodes, "r", [4, 4, 4])

    # Each partition has one follower, distinct from its owner. All nodes agree on the follower,
    # and it was notified.
    followers = for partition <- 0..11, do: ring(one, "r", :followers, [partition])

    for node <- nodes,
        do:
          assert(
            for(partition <- 0..11, do: ring(node, "r", :followers, [partition])) == followers
          )

    for {node, owned} <- Enum.zip(nodes, first) do
      followed =
        for {[follower], partition} <- Enum.with_index(followers),
            follower == node.node,
            do: partition

      assert followed -- owned == followed
      eventually(fn -> Beam.on(node, FollowerHandler, :followed, ["r"]) == followed end)
    end

    # A node with twice the weight gets twice the share, and the others only release partitions.
    assert admin(one, "r", :weight, [third, 200]) == :ok
    [_, _, more] = second_shares = shares(nodes, "r", [3, 3, 6])

    for {previous, current} <- Enum.zip(Enum.take(first, 2), second_shares),
        do: assert(current -- previous == [])

    assert List.last(first) -- more == []

    # A manually moved partition stays pinned.
    moved = hd(more)
    assert admin(one, "r", :move, [moved, second]) == :ok
    eventually(fn -> match?({^second, _}, ring(one, "r", :owner, [moved])) end)
    assert admin(three, "r", :weight, [third, 100]) == :ok
    [_, with_moved, _] = shares(nodes, "r", [4, 4, 4])
    assert moved in with_moved

    # A cordoned node keeps its partitions when another node drains.
    assert admin(three, "r", :cordon, [second]) == :ok
    assert Beam.on(one, Placement, :drain, [@cluster, third], 60_000) == :ok
    [_, kept, _] = shares(nodes, "r", [8, 4, 0])
    assert kept == with_moved
    assert admin(one, "r", :uncordon, [second]) == :ok
    shares(nodes, "r", [6, 6, 0])
    # A draining node follows no partitions.
    eventually(fn -> Beam.on(three, FollowerHandler, :followed, ["r"]) == [] end)
  end

  @tag :full
  test "labels restrict placement, and thresholds limit moves",
       %{nodes: [one, two, _three] = nodes, names: [_, second, third]} do
    label = [
      cluster: @cluster,
      name: "z",
      partitions: 8,
      settle: 100,
      placement: [label: [zone: "b"]]
    ]

    for {node, zone} <- Enum.zip(nodes, ~w(a b c)),
        do: start_ring(node, [labels: [zone: zone]] ++ label)

    shares(nodes, "z", [0, 8, 0])
    assert admin(one, "z", :label, [third, [zone: "b"]]) == :ok
    shares(nodes, "z", [0, 4, 4])
    assert admin(one, "z", :label, [second, [zone: "a"]]) == :ok
    shares(nodes, "z", [0, 0, 8])

    # Within the threshold, nothing moves without an admin request.
    options = [
      cluster: @cluster,
      name: "t",
      partitions: 8,
      settle: 100,
      rebalance: [threshold: 8, max_concurrent: 3]
    ]

    start_ring(one, options)
    eventually(fn -> ring(one, "t", :owned) == Enum.to_list(0..7) end)
    start_ring(two, options)
    eventually(fn -> length(ring(one, "t", :members)) == 2 end)
    assert ring(one, "t", :owned) == Enum.to_list(0..7)
    refute ring(one, "t", :rebalancing?)
    eventually(fn -> length(ring(two, "t", :members)) == 2 end)
    assert admin(two, "t", :rebalance, []) == :ok
    shares(Enum.take(nodes, 2), "t", [4, 4])
  end
end
