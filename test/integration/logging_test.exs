defmodule Integration.LoggingTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, ClusterLog, Net, OsProcess, PoolWorker, RustMember}

  @cluster BeamMember.cluster()

  defp start_beam(node, options),
    do: node |> BeamMember.start_node() |> ClusterLog.start() |> BeamMember.start_cluster(options)

  defp await(peer, event, filter \\ fn _line -> true end),
    do: eventually(fn -> peer |> ClusterLog.lines(event) |> Enum.find(filter) end)

  defp singleton(options),
    do:
      {Tiebeam.Singleton,
       [cluster: @cluster, name: {:job, "mail"}, child: {PoolWorker, nil}] ++ options}

  if :rust in Support.Target.kinds() do
    test "BEAM and Rust nodes log cluster changes" do
      voters = [beam_node, rust_node] = [Net.name("b"), Net.name("r")]
      beam = start_beam(beam_node, voters: voters)
      args = ["--voters", Enum.join(voters, ",")]
      options = [join: [beam_node], args: args, wrapper: ["env", "RUST_LOG=info"]]
      rust = RustMember.start(rust_node, options)

      assert %{level: :info, node: ^rust_node, cluster: @cluster, text: text} =
               await(beam, :member_up)

      assert text == "Test.Cluster: #{rust_node} joined the cluster"
      assert %{level: :info, node: leader, term: term} = await(beam, :leader_elected)
      assert leader in voters and term > 0

      {:ok, _} = Beam.start_child(beam, singleton(settle: 0))

      assert %{singleton: {:job, "mail"}, node: ^beam_node, text: text} =
               await(beam, :singleton_active)

      active = ~s(singleton {:job, "mail"} is active on #{beam_node})
      assert text == "Test.Cluster: " <> active

      for line <- ["#{beam_node} joined the cluster event=", "is the leader in term", active],
          do: eventually(fn -> OsProcess.output(rust.process) =~ line end)

      OsProcess.kill(rust.process)
      assert %{level: :warning, node: ^rust_node} = await(beam, :member_down)
      assert %{level: :warning} = await(beam, :quorum_lost)
      RustMember.start(rust_node, options)
      assert %{level: :info} = await(beam, :quorum_restored)
    end
  end

  @tag :full
  test "an eventual singleton's move is logged" do
    first = start_beam(Net.name("b"), [])
    second = start_beam(Net.name("b"), join: [first.node])
    {:ok, _} = Beam.start_child(first, singleton(consistency: :eventual, settle: 0))
    await(second, :singleton_active, &(&1.node == first.node))
    {:ok, _} = Beam.start_child(second, singleton(consistency: :eventual, settle: 0))
    BeamMember.kill(first)
    moved = ~s(singleton {:job, "mail"} moved from #{first.node} to #{second.node})
    await(second, :singleton_active, &(&1.text =~ moved))
  end

  @tag :full
  test "a duplicate node name is logged" do
    assert_duplicate_logged([7, 9])
  end

  # epmd takes the creation from the clock, so this is the usual case when both start together.
  @tag :full
  test "a duplicate node name with the same creation is logged" do
    assert_duplicate_logged([7, 7])
  end

  defp assert_duplicate_logged(creations) do
    observer = start_beam(Net.name("b"), [])
    name = Net.name("twin")
    relayed = ["-relayed", Net.alive(observer.node), "#{Net.port_of(observer.node)}"]

    # Each has its own epmd, as on two hosts.
    for creation <- creations do
      port = Net.free_port()
      Net.start_epmd(port)
      args = ~w(-start_epmd false -epmd_module relayed_epmd -creation #{creation}) ++ relayed
      duplicate = BeamMember.start_node(nil, args: args, env: %{"ERL_EPMD_PORT" => "#{port}"})
      {:ok, _} = Beam.on(duplicate, Node, :start, [name, :longnames])
      assert Beam.on(duplicate, :erlang, :system_info, [:creation]) == creation
      BeamMember.start_cluster(duplicate, join: [observer.node])
    end

    assert %{level: :warning, node: ^name} = await(observer, :duplicate_name)
  end
end
