# A ring and a pool on three real nodes.
defmodule Tiebeam.Ring.ClusterTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, RingCounter, RingRecorder}
  alias Tiebeam.{Pool, Ring}

  @cluster BeamMember.cluster()
  @ring {@cluster, "r"}
  @pool {@cluster, "p"}

  setup do
    %{nodes: BeamMember.start_voters(3, session_ttl: 3_000)}
  end

  defp ring(node, function, arguments \\ []),
    do: Beam.on(node, Ring, function, [@ring | arguments], 60_000)

  defp pool(node, function, arguments \\ []),
    do: Beam.on(node, Pool, function, [@pool | arguments], 60_000)

  # Waits until all of `nodes` agree on the owners, and nothing is left to move. Returns the
  # partitions of each node.
  defp settled(nodes) do
    names = Enum.sort(for node <- nodes, do: node.node)

    eventually(fn ->
      with true <-
             Enum.all?(nodes, &(ring(&1, :members) == names and not ring(&1, :rebalancing?))),
           [owners] <- nodes |> Enum.map(&owners(&1, names)) |> Enum.uniq(),
           do: owners,
           else: (_ -> nil)
    end)
  end

  defp owners(node, names),
    do: for(name <- names, into: %{}, do: {name, ring(node, :partitions, [name])})

  defp counts(owners), do: owners |> Map.values() |> Enum.map(&length/1) |> Enum.sort()

  test "partitions rebalance evenly with minimal moves",
       %{
         nodes: [one, two, three] = nodes
       } do
    file = Support.Scratch.file()
    start_ring(nodes, file)

    first = settled(nodes)
    assert counts(first) == [4, 4, 4]
    assert first |> Map.values() |> List.flatten() |> Enum.sort() == Enum.to_list(0..11)

    # Each key has one owner, and a call from any node goes there.
    for key <- 1..20 do
      [owner] = nodes |> Enum.map(&ring(&1, :node_for, [key])) |> Enum.uniq()
      partition = ring(one, :partition_for, [key])
      assert partition in first[owner]
      assert ring(two, :call, [key, {:put, "v#{key}"}]) == {:ok, {:put, partition, owner}}
      assert ring(three, :call, [key, :get]) == {:ok, "v#{key}"}
      assert for(node <- nodes, ring(node, :owns?, [key]), do: node.node) == [owner]
    end

    # One node leaves gracefully.
    Beam.stop_child(three, {Ring, @cluster, "r"})
    second = settled([one, two])
    assert counts(second) == [6, 6]
    for node <- [one, two], do: assert(first[node.node] -- second[node.node] == [])

    # The node rejoins, and gets no more than its share.
    start_ring([three], file)
    third = settled(nodes)
    assert counts(third) == [4, 4, 4]
    for node <- [one, two], do: assert(third[node.node] -- second[node.node] == [])

    # One node is killed.
    BeamMember.kill(two)
    key = Enum.find(1..200, &(ring(one, :partition_for, [&1]) in third[two.node]))
    assert {:ok, _} = ring(one, :call, [key, :get, 30_000])
    fourth = settled([one, three])
    assert counts(fourth) == [6, 6]
    for node <- [one, three], do: assert(third[node.node] -- fourth[node.node] == [])
    for key <- 1..20, do: assert({:ok, _} = ring(one, :call, [key, :get, 30_000]))

    # The killed node could not write its releases to the file.
    lines = never_two_owners(file, [two])
    assert Enum.any?(lines, &match?({_, :release, _, _, "rebalance", _}, &1))
    assert Enum.any?(lines, &match?({_, :release, _, _, "shutdown", _}, &1))
  end

  @tag :extended
  test "the casts of a lost partition reach no other owner", %{nodes: [one, two, three]} do
    file = Support.Scratch.file()
    spec = {Ring, cluster: @cluster, name: "r", partitions: 1, handler: {RingRecorder, file}}
    {:ok, former} = Beam.start_child(one, spec)
    assert ring(one, :call, [:key, :get, 30_000]) == {:ok, nil}
    Support.Netsplit.cut([one], [two, three])
    eventually(fn -> Beam.on(one, :sys, :get_state, [former]).slots == %{} end)
    send = &Beam.on(one, GenServer, :cast, [former, &1])

    await_lost =
      &eventually(fn -> Beam.on(one, Tiebeam.Loss, :total, [@cluster, :casts]) == &1 end)

    # A new owner's request is delayed too.
    send.({:ring_cast, 0, :key, :old})
    send.({:ring_fetch, 0, former})
    await_lost.(1)

    send.({:ring_cast, 0, :key, :old})
    {:ok, _next} = Beam.start_child(two, spec)
    assert {:ok, _put} = ring(two, :call, [:key, {:put, :new}, 50_000])
    Support.Netsplit.heal([one], [two, three])
    await_lost.(2)
    refute ring(two, :call, [:key, :get, 30_000]) == {:ok, :old}
  end

  @tag :full
  test "an isolated node releases partitions before their reassignment",
       %{
         nodes: [one | others] = nodes
       } do
    file = Support.Scratch.file()
    start_ring(nodes, file)
    first = settled(nodes)

    Support.Netsplit.cut([one], others)
    assert counts(settled(others)) == [6, 6]
    eventually(fn -> ring(one, :owned) == [] end)
    # The file records each release, unless it timed out and the process was killed.
    lost = for {_, :release, partition, _, "lost", _} <- RingRecorder.read(file), do: partition
    assert lost -- first[one.node] == []

    Support.Netsplit.heal([one], others)
    assert counts(settled(nodes)) == [4, 4, 4]
    never_two_owners(file, [one])
  end

  @tag :full
  test "partitions fail over after a disk failure", %{nodes: [_, _, three] = nodes} do
    start_ring(nodes, Support.Scratch.file())
    assert counts(settled(nodes)) == [4, 4, 4]
    server = Beam.on(three, Process, :whereis, [:tiebeam])

    Beam.on(three, Kernel, :send, [
      server,
      {:tiebeam_store, nil, {:unpersisted, "no space left on device"}}
    ])

    eventually(fn -> for(node <- nodes, do: length(ring(node, :owned))) == [6, 6, 0] end)

    # The operator has freed disk space, and restarts the node's cluster server.
    Beam.on(three, :erlang, :exit, [server, :kill])
    eventually(fn -> counts(settled(nodes)) == [4, 4, 4] end)
  end

  @tag :extended
  test "states follow their partitions, unless balance would cost one", %{
    nodes: [one, two, three]
  } do
    start = fn node, handler ->
      options = [cluster: @cluster, name: "r", partitions: 12, handler: handler, settle: 100]
      {:ok, _} = Beam.start_child(node, {Ring, options})
    end

    add = fn count ->
      for key <- 1..60, do: assert(ring(one, :call, [key, 1, 30_000]) == {:ok, count})
    end

    start.(one, RingCounter.Handoff)
    add.(1)
    start.(two, RingCounter.Handoff)
    assert counts(settled([one, two])) == [6, 6]
    add.(2)

    # A node without a handoff gets nothing for balance.
    start.(three, RingCounter.Plain)
    assert settled([one, two, three])[three.node] == []
    add.(3)

    # Nor does it when another node stops.
    Beam.stop_child(two, {Ring, @cluster, "r"})
    assert counts(settled([one, three])) == [0, 12]
    add.(4)

    # Nor in a drain, but when the last node with a handoff stops.
    drain = [{@cluster, {:ring, "r"}}, one.node, 1_000]
    assert Beam.on(one, Tiebeam.Placement, :drain, drain) == {:error, :timeout}
    add.(5)
    Beam.stop_child(one, {Ring, @cluster, "r"})
    assert counts(settled([three])) == [12]
  end

  @tag :full
  test "a join waits for slow replies", %{nodes: [one, two, _three]} do
    options = [cluster: @cluster, name: "r", partitions: 2, handler: RingCounter.Handoff]
    {:ok, _} = Beam.start_child(one, {Ring, [settle: 100] ++ options})
    assert counts(settled([one])) == [2]
    keys = Enum.uniq_by(1..100, &ring(one, :partition_for, [&1]))

    calls =
      for key <- keys, do: Task.async(fn -> ring(one, :call, [key, {:defer, 4_000}, 30_000]) end)

    for key <- keys, do: eventually(fn -> ring(one, :call, [key, 0]) == {:ok, 1} end)
    {:ok, _} = Beam.start_child(two, {Ring, [settle: 100] ++ options})
    assert Task.await_many(calls, 60_000) == [ok: :deferred, ok: :deferred]
    eventually(fn -> length(ring(two, :owned)) == 1 end)
    for key <- keys, do: assert(ring(one, :call, [key, 0, 30_000]) == {:ok, 1})
  end

  @tag :extended
  test "a cast for a dead owner is refused or handled", %{nodes: [one, two, _three]} do
    options = [cluster: @cluster, name: "r", partitions: 4, handler: RingCounter.Plain]

    for node <- [one, two],
        do: {:ok, _} = Beam.start_child(node, {Ring, [settle: 100] ++ options})

    assert counts(settled([one, two])) == [2, 2]
    BeamMember.kill(two)
    eventually(fn -> two.node not in Beam.on(one, Node, :list, []) end)
    accepted = for key <- 1..20, do: if(ring(one, :cast, [key, 1]) == :ok, do: 1, else: 0)
    assert for(key <- 1..20, do: elem(ring(one, :call, [key, 0, 30_000]), 1)) == accepted
  end

  @tag :extended
  test "a partition whose handoff fails stays until it succeeds", %{nodes: [one, two, _three]} do
    options = [cluster: @cluster, name: "r", partitions: 2, handler: RingCounter.Handoff]
    {:ok, _} = Beam.start_child(one, {Ring, [settle: 100] ++ options})
    assert counts(settled([one])) == [2]
    keys = Enum.uniq_by(1..100, &ring(one, :partition_for, [&1]))
    for key <- keys, do: assert(ring(one, :call, [key, :poison]) == {:ok, :ok})
    {:ok, _} = Beam.start_child(two, {Ring, [settle: 100] ++ options})
    assert settled([one, two])[two.node] == []
    for key <- keys, do: assert(ring(one, :call, [key, :cure]) == {:ok, :ok})
    eventually(fn -> length(ring(two, :owned)) == 1 end)
    for key <- keys, do: assert(ring(one, :call, [key, 0, 30_000]) == {:ok, 1})
  end

  defp start_ring(nodes, file) do
    options = [
      cluster: @cluster,
      name: "r",
      partitions: 12,
      handler: {RingRecorder, file},
      settle: 100
    ]

    for node <- nodes, do: {:ok, _} = Beam.start_child(node, {Ring, options})
  end

  # Checks that each partition was released before it was owned under the next token.
  defp never_two_owners(file, killed) do
    lines = RingRecorder.read(file)

    for partition <- 0..11 do
      owned = for {time, :own, ^partition, token, _, node} <- lines, do: {token, time, node}

      released =
        for {time, :release, ^partition, token, _, _} <- lines, into: %{}, do: {token, time}

      for [{token, _, node}, {_next, time, _}] <-
            owned |> Enum.sort() |> Enum.chunk_every(2, 1, :discard) do
        assert is_map_key(released, token) or node in Enum.map(killed, &"#{&1.node}")
        assert Map.get(released, token, 0) < time
      end
    end

    lines
  end

  @tag :full
  test "replica and spread pools survive a node crash",
       %{
         nodes: [one | _] = nodes
       } do
    for node <- nodes do
      start_pool(node, name: "p", replicas: 2, settle: 100)
      start_pool(node, name: "all", mode: :spread)
    end

    {:ok, workers} = two_workers(nodes, [])
    hosts = Enum.map(workers, &node/1)
    assert hosts == Enum.uniq(hosts)

    # The same key goes to the same worker, from every node.
    for key <- 1..5 do
      assert [{:ok, host}] =
               nodes |> Enum.map(&pool(&1, :call, [:node, [route: {:key, key}]])) |> Enum.uniq()

      assert host in hosts
    end

    assert Enum.sort(for {_, {:ok, host}} <- pool(one, :call, [:node, [route: :all]]), do: host) ==
             Enum.sort(hosts)

    on_all_nodes = fn nodes ->
      names = Enum.sort(for node <- nodes, do: node.node)

      eventually(fn ->
        Enum.all?(nodes, fn node ->
          all = Beam.on(node, Pool, :call, [{@cluster, "all"}, :node, [route: :all]])
          Enum.sort(for {_, {:ok, host}} <- all, do: host) == names
        end)
      end)
    end

    on_all_nodes.(nodes)
    {:ok, leader, _term} = BeamMember.leader(one)

    assert Beam.on(one, Pool, :call, [{@cluster, "all"}, :node, [route: :leader]]) ==
             {:ok, leader}

    for node <- nodes,
        do:
          assert(
            Beam.on(node, Pool, :call, [{@cluster, "all"}, :node, [route: :local_first]]) ==
              {:ok, node.node}
          )

    victim = Enum.find(nodes, &(&1.node == hd(hosts)))
    BeamMember.kill(victim)
    rest = List.delete(nodes, victim)
    {:ok, _} = two_workers(rest, [victim.node])
    on_all_nodes.(rest)

    # In a graceful stop, other nodes stop finding the worker before it exits.
    assert pool(hd(rest), :drain) == :ok

    eventually(fn ->
      for(w <- pool(hd(rest), :workers), do: node(w)) == [List.last(rest).node]
    end)

    last = List.last(rest)
    assert pool(hd(rest), :call, [:node, [timeout: 30_000]]) == {:ok, last.node}
  end

  defp start_pool(node, options) do
    options = [cluster: @cluster, child: {Support.NodeWorker, []}] ++ options
    {:ok, _} = Beam.start_child(node, {Pool, options})
  end

  # Waits until all nodes see the same two workers, neither of them on a node in `stopped`.
  defp two_workers(nodes, stopped) do
    eventually(fn ->
      with [[_, _] = workers] <- nodes |> Enum.map(&Enum.sort(pool(&1, :workers))) |> Enum.uniq(),
           false <- Enum.any?(workers, &(node(&1) in stopped)),
           do: {:ok, workers},
           else: (_ -> nil)
    end)
  end
end
