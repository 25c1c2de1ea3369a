# Placement on one node: options, admin requests and participant metadata.
defmodule Tiebeam.PlacementTest do
  use Support.NodeCase

  alias Support.FollowerHandler
  alias Tiebeam.{DynamicSupervisor, Native, Placement, Pool, Ring}
  alias Tiebeam.Placement.{Participant, Policy, View}

  @cluster MyApp.Cluster
  @ring {@cluster, "placed"}
  @task {@cluster, {:ring, "placed"}}
  @vectors Path.expand("../../native/tiebeam_node/tests/vectors/placement.txt", __DIR__)

  setup_all do: Support.SingleVoter.start(@cluster)

  # Waits for the registry to remove the previous test's ring.
  setup do
    eventually(fn -> Ring.members(@ring) == [] end)
    :ok
  end

  defp options(options),
    do: Keyword.merge([cluster: @cluster, name: "placed", partitions: 4, settle: 50], options)

  defp start(options \\ []),
    do: start_supervised!({Ring, options([{:handler, {FollowerHandler, "placed"}} | options])})

  defp owned?(partitions),
    do: eventually(fn -> not Ring.rebalancing?(@ring) and Ring.owned(@ring) == partitions end)

  test "admin requests reach newly started rings and pools" do
    for n <- 1..20 do
      {:ok, _} = Ring.start_link(options(name: {"new", n}, handler: {FollowerHandler, "placed"}))
      assert Placement.cordon({@cluster, {:ring, {"new", n}}}, node()) == :ok
      {:ok, _} = Pool.start_link(cluster: @cluster, name: {"new", n}, child: {Agent, fn -> 1 end})
      assert Placement.weight({@cluster, {:pool, {"new", n}}}, node(), 200) == :ok
    end
  end

  test "participant metadata parses as on Rust nodes" do
    lines =
      @vectors
      |> File.read!()
      |> String.split("\n", trim: true)
      |> Enum.reject(&String.starts_with?(&1, "#"))

    assert length(lines) > 30

    for [hex, expected] <- Enum.chunk_every(lines, 2) do
      participant =
        hex
        |> Base.decode16!(case: :lower)
        |> :erlang.binary_to_term()
        |> Participant.from_metadata()

      labels =
        participant.labels
        |> Enum.sort()
        |> Enum.map_join(",", fn {key, value} -> "#{key}:#{value}" end)

      %{weight: weight, draining: draining, cordoned: cordoned, pinned: pinned} = participant

      assert expected ==
               "weight=#{weight} labels=#{labels} draining=#{draining} cordoned=#{cordoned} pinned=#{Enum.join(pinned, ",")}"

      # A participant round-trips through its metadata.
      assert Participant.from_metadata(Participant.metadata(participant)) == participant
    end
  end

  test "weights and policies reach the core" do
    [a, b, c] = nodes = [:a@h, :b@h, :c@h]

    settled? = fn counts, policy, metadata ->
      holders = for {node, count} <- Enum.zip(nodes, counts), _slot <- 1..count//1, do: node
      held = Map.new(Enum.with_index(holders, &{&2, &1}))
      participants = Map.new(nodes, &{&1, Participant.from_metadata(metadata[&1] || %{})})
      view = View.new({:ring, "r"}, 8, 8, Policy.new!(policy, []), held, participants)
      Native.unsettled(view) == 0
    end

    [x, y] = for zone <- ["x", "y"], do: %{labels: %{"zone" => zone}}
    assert settled?.([3, 3, 2], [], %{})

    for {counts, policy, metadata} <- [
          {[3, 4, 1], [], %{a => %{weight: 300}, b => %{weight: 400}}},
          {[4, 0, 4], [on: [a, c]], %{}},
          {[0, 8, 0], [label: [zone: "x"]], %{b => x}},
          {[0, 8, 0], [label: [zone: "x", zone: "y"]], %{b => y}},
          {[4, 0, 4], [avoid: %{"zone" => "x"}], %{b => x}},
          {[0, 8, 0], [], %{a => %{cordoned: true}, c => %{draining: true}}}
        ] do
      assert settled?.(counts, policy, metadata), inspect({policy, metadata})
      refute settled?.([3, 3, 2], policy, metadata), inspect({policy, metadata})
    end

    refute settled?.([3, 3, 2], [], %{c => %{pinned: [0]}})
  end

  test "a concurrent duplicate start returns :already_started" do
    options = options(handler: {FollowerHandler, "placed"})

    for start <- [
          fn -> Ring.start_link(options) end,
          fn ->
            Pool.start_link(cluster: @cluster, name: "placed", child: {Agent, fn -> 1 end})
          end
        ] do
      parent = self()

      pids =
        for _ <- 1..4 do
          spawn(fn ->
            Process.flag(:trap_exit, true)
            send(parent, {self(), start.()})
            # The ring is linked to this process.
            receive do: (:stop -> exit(:shutdown))
          end)
        end

      replies = for pid <- pids, do: receive(do: ({^pid, reply} -> reply))
      assert [{:ok, started}] = Enum.filter(replies, &match?({:ok, _}, &1))
      assert Enum.count(replies, &(&1 == {:error, {:already_started, started}})) == 3
      monitor = Process.monitor(started)
      for pid <- pids, do: send(pid, :stop)
      assert_receive {:DOWN, ^monitor, :process, _, _}, 60_000
    end

    # The name is free again.
    start()
    owned?([0, 1, 2, 3])
  end

  test "partitions follow label changes" do
    start(placement: [label: [zone: "a"]])
    eventually(fn -> Ring.members(@ring) == [node()] end)
    assert Placement.move(@task, 1, node()) == {:error, :not_eligible}
    assert Ring.owned(@ring) == []
    assert Placement.label(@task, node(), zone: "a") == :ok
    owned?([0, 1, 2, 3])
    assert Placement.participants(@task)[node()].labels == %{"zone" => "a"}
    assert Placement.label(@task, node(), %{"zone" => "b"}) == :ok
    eventually(fn -> Ring.owned(@ring) == [] end)
  end

  test "a cordoned node keeps its slots and gains none" do
    start()
    owned?([0, 1, 2, 3])
    assert Placement.cordon(@cluster, node()) == :ok
    assert Placement.move(@task, 1, node()) == {:error, :cordoned}
    assert Placement.participants(@task)[node()].cordoned
    assert Ring.owned(@ring) == [0, 1, 2, 3]
    assert Placement.uncordon(@cluster, node()) == :ok
    assert Placement.move(@task, 1, node()) == :ok
    assert Placement.move(@task, 4, node()) == {:error, :no_such_slot}
    assert Placement.participants(@task)[node()].pinned == [1]
    assert Placement.unpin(@task, 1) == :ok
    eventually(fn -> Placement.participants(@task)[node()].pinned == [] end)
    assert Placement.rebalance(@task) == :ok
    assert Ring.rebalance(@ring) == :ok
    assert Placement.drain(@cluster, node()) == :ok
    assert Ring.owned(@ring) == []
    assert Placement.move(@task, 1, node()) == {:error, :draining}
  end

  test "an operator's drain lasts until an uncordon or a deliberate restart" do
    draining? = fn -> Placement.participants(@task)[node()].draining end
    manager = start()
    owned?([0, 1, 2, 3])
    assert Placement.drain(@task, node()) == :ok
    Process.exit(manager, :kill)

    eventually(fn ->
      match?([{pid, _}] when pid != manager, Placement.Manager.all(@cluster, :ring, "placed"))
    end)

    assert draining?.()
    assert Placement.uncordon(@task, node()) == :ok
    refute draining?.()
    owned?([0, 1, 2, 3])

    assert Placement.drain(@task, node()) == :ok
    stop_supervised!({Ring, @cluster, "placed"})
    start()
    owned?([0, 1, 2, 3])

    assert Ring.drain(@ring) == :ok
    assert Placement.uncordon(@task, node()) == :ok
    assert draining?.()
  end

  test "an operator's settings outlast a crash, but not a deliberate restart" do
    published = fn -> Map.delete(Placement.participants(@task)[node()], :pid) end
    manager = start()
    owned?([0, 1, 2, 3])
    initial = published.()
    assert Placement.move(@task, 1, node()) == :ok
    assert Placement.weight(@task, node(), 5) == :ok
    assert Placement.label(@task, node(), %{"zone" => "a"}) == :ok
    assert Placement.cordon(@task, node()) == :ok
    assert Placement.move(@task, 2, node()) == {:error, :cordoned}
    assert %{weight: 5, cordoned: true, pinned: [1]} = changed = published.()
    Process.exit(manager, :kill)

    eventually(fn ->
      match?([{pid, _}] when pid != manager, Placement.Manager.all(@cluster, :ring, "placed"))
    end)

    # No other node takes the partitions, so the cordon lets this one reclaim them.
    owned?([0, 1, 2, 3])
    eventually(fn -> published.() == changed end)
    stop_supervised!({Ring, @cluster, "placed"})
    start()
    owned?([0, 1, 2, 3])
    assert published.() == initial
  end

  test "uncordon restarts drained workers and children" do
    child = {Support.PoolWorker, nil}
    options = &[cluster: @cluster, name: &1, settle: 0]

    for {name, mode} <- [spread: [], replicated: [replicas: 1]],
        do: start_supervised!({Pool, [child: child] ++ mode ++ options.(name)})

    for name <- [:strong, :eventual] do
      start_supervised!({DynamicSupervisor, [consistency: name] ++ options.(name)})
      {:ok, _pid} = DynamicSupervisor.start_child({@cluster, name}, child)
    end

    assert Placement.drain(@cluster, node()) == :ok
    assert Placement.uncordon(@cluster, node()) == :ok

    for name <- [:spread, :replicated],
        do: assert({:ok, _} = Pool.call({@cluster, name}, :hello, 30_000))

    for name <- [:strong, :eventual],
        do:
          assert(
            {:ok, _} =
              DynamicSupervisor.call({@cluster, name}, Support.PoolWorker, :hello, 30_000)
          )
  end

  test "invalid admin requests return their reason" do
    start_supervised!({Pool, cluster: @cluster, name: "placed", child: {Agent, fn -> 1 end}})
    pool = {@cluster, {:pool, "placed"}}
    eventually(fn -> Map.has_key?(Placement.participants(pool), node()) end)
    assert Placement.move(pool, 0, node()) == {:error, :no_such_slot}
    assert Placement.move(@task, 0, node()) == {:error, :not_started}
    assert Placement.weight(pool, node(), 1_001) == {:error, {:bad_request, {:weight, 1_001}}}

    assert Placement.weight(@cluster, node(), 0) ==
             {:error, [{{:pool, "placed"}, {:bad_request, {:weight, 0}}}]}

    assert Placement.weight(@cluster, node(), 5) == :ok
    assert_raise ArgumentError, ~r/labels/, fn -> Placement.label(pool, node(), [1]) end
    [{manager, _}] = Tiebeam.Placement.Manager.all(@cluster, :pool, "placed")

    assert GenServer.call(manager, {:of_a_later_release, 1}) ==
             {:error, {:bad_request, {:of_a_later_release, 1}}}
  end

  test "invalid options raise" do
    for {options, pattern} <- [
          {[weight: 0], ~r/:weight/},
          {[labels: [zone: 5]], ~r/:labels/},
          {[labels: for(i <- 1..17, do: {"#{i}", "v"})], ~r/at most 16/},
          {[placement: [on: []]], ~r/:placement/},
          {[placement: [near: :a@h]], ~r/:placement/},
          {[placement: [label: "a"]], ~r/:label/},
          {[placement: :a], ~r/:placement/},
          {[rebalance: [threshold: -1]], ~r/:rebalance/},
          {[rebalance: [max_concurrent: 0]], ~r/:rebalance/},
          {[rebalance: [cooldown: :never]], ~r/:rebalance/},
          {[followers: -1], ~r/:followers/}
        ] do
      assert_raise ArgumentError, pattern, fn ->
        Ring.start_link(options([{:handler, FollowerHandler} | options]))
      end
    end

    pool = [cluster: @cluster, name: "placed", child: {Agent, fn -> 1 end}]

    assert_raise ArgumentError, ~r/:replicas/, fn ->
      Pool.start_link([{:placement, [on: [node()]]} | pool])
    end

    twice = [replicas: 1, away_from: "a", placement: [away_from: "b"]]
    assert_raise ArgumentError, ~r/twice/, fn -> Pool.start_link(twice ++ pool) end
  end
end
