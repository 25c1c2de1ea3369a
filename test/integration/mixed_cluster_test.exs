# BEAM nodes and Rust nodes in one cluster.
if :rust in Support.Target.kinds() do
  defmodule Integration.MixedClusterTest do
    use Support.NodeCase, async: true

    alias Support.{Beam, BeamMember, Net, OsProcess, PoolWorker, RustMember}
    alias Tiebeam.{Member, Pool}

    defp view(%{kind: :rust}), do: RustMember
    defp view(_peer), do: BeamMember

    defp all_alive(peers) do
      nodes = peers |> Enum.map(& &1.node) |> Enum.sort()
      for peer <- peers, do: eventually(fn -> view(peer).alive(peer) == nodes end)
    end

    # Starts one BEAM node and two Rust nodes. The Rust nodes know only the BEAM node, and learn
    # of each other.
    defp start_three do
      beam = BeamMember.start(Net.name("b"))
      rusts = for prefix <- ~w(r s), do: RustMember.start(Net.name(prefix), join: [beam.node])
      all_alive([beam | rusts])
      [beam | rusts]
    end

    test "every member lists all members and their kinds" do
      [beam, rust, other] = start_three()

      for peer <- [beam, rust, other] do
        kinds = for %Member{node: node, kind: kind} <- view(peer).members(peer), do: {node, kind}
        assert kinds == Enum.sort([{beam.node, :beam}, {rust.node, :rust}, {other.node, :rust}])
      end
    end

    test "metadata, broadcasts, health and metrics cross node kinds" do
      [beam, rust, other] = start_three()
      :ok = Beam.on(beam, Tiebeam, :set_metadata, [BeamMember.cluster(), "zone=1"])

      for peer <- [rust, other] do
        eventually(fn ->
          Enum.find(RustMember.members(peer), &(&1.node == beam.node)).metadata == "zone=1"
        end)

        assert %{multiplier: _, stalls: _, minority: false} = RustMember.call(peer, :health)
        metrics = RustMember.call(peer, :metrics)

        assert Map.keys(metrics) ==
                 Map.keys(Beam.on(beam, Tiebeam, :metrics, [BeamMember.cluster()]))

        :ok = RustMember.call(peer, {:subscribe, self()})
      end

      :ok = Beam.on(beam, Tiebeam, :broadcast, [BeamMember.cluster(), "hello"])

      for _ <- 1..2,
          do:
            assert_receive(
              {:tiebeam, "default", {:broadcast, node, "hello"}}
              when node == beam.node
            )
    end

    test "BEAM and Rust route a key to the same worker" do
      beam = BeamMember.start(Net.name("b"))
      rust = RustMember.start(Net.name("r"), join: [beam.node], args: ["--fixture"])
      all_alive([beam, rust])
      nodes = Enum.sort([beam.node, rust.node])
      pool = {BeamMember.cluster(), "p"}
      on = fn function, arguments -> Beam.on(beam, Pool, function, [pool | arguments], 60_000) end

      # All nodes must see the Rust node's worker before a second one starts.
      true = :net_kernel.hidden_connect_node(rust.node)
      manager = :erpc.call(rust.node, :fixture, :work, ["p"], 60_000)
      eventually(fn -> on.(:members, []) == [rust.node] end)
      assert on.(:call, [:hello, [timeout: 30_000]]) == {:ok, {rust.node, :hello}}

      {:ok, _} =
        Beam.start_child(
          beam,
          {Pool, cluster: BeamMember.cluster(), name: "p", child: {PoolWorker, nil}}
        )

      eventually(fn -> Enum.sort(for worker <- on.(:workers, []), do: node(worker)) == nodes end)
      eventually(fn -> on.(:members, []) == nodes end)
      replies = on.(:call, [:all, [route: :all, timeout: 30_000]])
      assert Enum.sort(for {_worker, {:ok, {node, :all}}} <- replies, do: node) == nodes

      assert on.(:call, [:near, [route: :local_first, timeout: 30_000]]) ==
               {:ok, {beam.node, :near}}

      # The Rust node learns of the BEAM node's worker a moment later.
      by_key = for key <- 1..20, do: on.(:call, [:from, [route: {:key, key}, timeout: 30_000]])
      assert Enum.sort(Enum.uniq(by_key)) == for(node <- nodes, do: {:ok, {node, :from}})

      call = fn key ->
        {:ok, :erpc.call(rust.node, :fixture, :call_pool, ["p", key, :from], 60_000)}
      end

      eventually(fn -> Enum.map(1..20, call) == by_key end)

      # The pool continues with the remaining worker.
      Beam.stop_child(beam, {Pool, BeamMember.cluster(), "p"})
      eventually(fn -> Enum.map(on.(:workers, []), &node/1) == [rust.node] end)
      assert on.(:call, [:left, [timeout: 30_000]]) == {:ok, {rust.node, :left}}
      true = Process.exit(manager, :shutdown)
      eventually(fn -> on.(:workers, []) == [] end)
      assert on.(:call, [:nobody, [timeout: 100]]) == {:error, :no_worker}
    end

    test "a killed Rust node is down, then up once" do
      [beam, rust, other] = start_three()
      OsProcess.kill(rust.process)
      eventually(fn -> BeamMember.status(beam, rust) == :dead end)
      eventually(fn -> RustMember.status(other, rust) == :dead end)
      eventually(fn -> BeamMember.alive(beam) == Enum.sort([beam.node, other.node]) end)

      rust = RustMember.start(rust.node, join: [other.node])
      all_alive([beam, rust, other])
      assert BeamMember.changes(beam, rust) == [:up, :down, :up]
    end

    test "a terminated Rust node leaves gracefully" do
      [beam, rust, other] = start_three()
      OsProcess.signal(rust.process, :TERM)
      eventually(fn -> BeamMember.status(beam, rust) == :left end)
      eventually(fn -> RustMember.status(other, rust) == :left end)
      assert {0, _output} = OsProcess.await_exit(rust.process)
      assert BeamMember.changes(beam, rust) == [:up, :left]
    end

    test "Rust nodes distinguish BEAM crashes from leaves" do
      [beam, rust, other] = start_three()
      second = BeamMember.start(Net.name("c"), join: [rust.node])
      all_alive([beam, rust, other, second])

      BeamMember.kill(second)

      for peer <- [rust, other],
          do: eventually(fn -> RustMember.status(peer, second) == :dead end)

      BeamMember.stop_cluster(beam)
      for peer <- [rust, other], do: eventually(fn -> RustMember.status(peer, beam) == :left end)
    end

    test "a Rust node from another cluster is rejected" do
      beam = BeamMember.start(Net.name("b"))
      rust = RustMember.start(Net.name("r"), join: [beam.node], cluster_id: "blue")
      eventually(fn -> {:refused, rust.node, "blue"} in BeamMember.events(beam) end)
      assert BeamMember.alive(beam) == [beam.node]
      assert RustMember.alive(rust) == [rust.node]
    end

    test "a --no-cluster Rust node is a plain member" do
      rust = RustMember.start(Net.name("r"), args: ["--no-cluster"])
      beam = BeamMember.start(Net.name("b"), join: [rust.node])
      eventually(fn -> BeamMember.alive(beam) == Enum.sort([beam.node, rust.node]) end)
      assert BeamMember.member(beam, rust).kind == :plain
      assert catch_exit(RustMember.members(rust)) |> elem(0) == :noproc
    end
  end
end
