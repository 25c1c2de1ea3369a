# Hot code reloading while a cluster is running.
defmodule Integration.CodeReloadTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Contenders, Net, Reloading}
  alias Tiebeam.{KV, Placement, Registry, Ring, Singleton}

  @moduletag :extended

  @cluster BeamMember.cluster()

  defp server(peer), do: Beam.on(peer, Process, :whereis, [:tiebeam])

  defp on(peer, module, function, arguments),
    do: Beam.on(peer, module, function, [@cluster | arguments])

  defp put(peer, value),
    do:
      eventually(fn ->
        match?({:ok, _revision}, on(peer, KV, :put, ["key", value, [timeout: 500]]))
      end)

  @tag :full
  test "a cluster survives repeated code reloads" do
    a = BeamMember.start(Net.name("a"), expect: 1, session_ttl: 60_000)
    b = BeamMember.start(Net.name("b"), join: [a.node])
    put(a, 0)
    [name] = on(a, Contenders, :start, [[{:plain, 1}]])
    workloads = on(a, Support.Workloads, :start, [])
    eventually(fn -> on(a, Support.Workloads, :running, [workloads]) end)
    before = {server(a), on(a, Support.Workloads, :running, [workloads])}
    Process.monitor({:leader_caller, a.node})

    # A process on a plain node, monitored by the member.
    remote_holder = spawn(fn -> Process.sleep(:infinity) end)

    assert GenServer.call({:tiebeam, a.node}, {:register, :default, "guest", remote_holder}) ==
             :ok

    for round <- 1..4 do
      assert Beam.on(a, Reloading, :reload, []) == []
      # Waiting processes need this time to enter the latest code.
      Process.sleep(1_500)
      assert {server(a), on(a, Support.Workloads, :running, [workloads])} == before
      put(a, round)
      assert on(a, Registry, :whereis, [{:plain, 1}]) == name
      assert on(b, Registry, :whereis, [{:plain, 1}]) == name
    end

    # It exits if the node's lease expires, but a code purge must not kill it.
    refute_received {:DOWN, _, :process, {:leader_caller, _}, :killed}
    assert on(b, Registry, :whereis, ["guest"]) == remote_holder
    Process.exit(remote_holder, :kill)
    eventually(fn -> on(b, Registry, :whereis, ["guest"]) == nil end)
  end

  test "a NIF reload preserves names, data and discovery" do
    directory = Support.Scratch.dir()
    late = Net.name("late")
    discovery = [{Tiebeam.Discovery.Static, nodes: [late], interval: 50}]
    data = Path.join(directory, "data")
    a = BeamMember.start(Net.name("a"), expect: 1, data_dir: data, discovery: discovery)
    put(a, :kept)
    [name] = on(a, Contenders, :start, [[{:plain, 1}]])

    for round <- 1..2 do
      Beam.on(a, Reloading, :install_copy, [Path.join(directory, "#{round}")])
      assert Beam.on(a, Reloading, :reload, []) == []

      eventually(fn ->
        match?({:ok, :kept, _revision}, on(a, KV, :get, ["key", [timeout: 500]]))
      end)

      eventually(fn -> on(a, Registry, :whereis, [{:plain, 1}]) == name end)
    end

    BeamMember.start_node(late)
    eventually(fn -> late in Beam.on(a, Node, :list, []) end, 60_000)
  end

  test "a reloaded NIF opens the store despite pending writes" do
    directory = Support.Scratch.dir()
    a = BeamMember.start(Net.name("a"), expect: 1, data_dir: Path.join(directory, "data"))
    put(a, :kept)
    store = Beam.on(a, Process, :whereis, [Tiebeam.Leadership.Store.process(@cluster)])
    :ok = Beam.on(a, :sys, :suspend, [store])
    assert {:error, _reason} = on(a, KV, :put, ["other", 1, [timeout: 100]])

    eventually(fn ->
      Beam.on(a, Process, :info, [store, :message_queue_len]) != {:message_queue_len, 0}
    end)

    Beam.on(a, Reloading, :install_copy, [Path.join(directory, "copy")])
    assert Beam.on(a, Reloading, :reload, []) == []
    :ok = Beam.on(a, :sys, :resume, [store])

    eventually(fn ->
      match?({:ok, :kept, _revision}, on(a, KV, :get, ["key", [timeout: 500]]))
    end)

    assert Beam.on(a, Process, :alive?, [store])
  end

  test "discovery restarts during a partial code reload" do
    # The host name is invalid, so every lookup fails.
    discovery = [{Tiebeam.Discovery.Epmd, hosts: [String.duplicate("a", 64)], interval: 50}]
    a = BeamMember.start(Net.name("a"), discovery: discovery)

    connector = fn ->
      children = Beam.on(a, Supervisor, :which_children, [@cluster])

      List.first(
        for {{Tiebeam.Discovery.Connector, 0}, pid, _, _} when is_pid(pid) <- children, do: pid
      )
    end

    {before, server} = {connector.(), server(a)}

    for {module, function} <- [
          {Tiebeam.Table.Readiness, :put_discovery_pending},
          {Tiebeam.Discovery.Epmd, :no_nodes?}
        ],
        do: :ok = Beam.on(a, Reloading, :load_without, [module, function])

    Beam.on(a, Process, :exit, [before, :kill])
    next = eventually(fn -> with ^before <- connector.(), do: nil end)
    eventually(fn -> Beam.on(a, :sys, :get_state, [next]).last_error != nil end)
    assert Beam.on(a, Reloading, :reload, []) == []
    eventually(fn -> Beam.on(a, :sys, :get_state, [next]).status == :complete end)
    assert {connector.(), server(a)} == {next, server}
  end

  @tag :full
  test "rings and singletons survive a NIF reload" do
    directory = Support.Scratch.dir()
    a = BeamMember.start(Net.name("a"), expect: 1, data_dir: Path.join(directory, "data"))
    put(a, 0)
    options = [cluster: @cluster, name: "r", partitions: 4, settle: 10]
    {:ok, _} = Beam.start_child(a, Support.FollowerHandler.ring(options))

    {:ok, _} =
      Beam.start_child(
        a,
        Support.Heartbeat.singleton(@cluster, "s", Path.join(directory, "beats"))
      )

    ring = fn -> Beam.on(a, Ring, :owner, [{@cluster, "r"}, 3]) end
    singleton = fn -> Beam.on(a, Singleton, :owner, [{@cluster, "s"}]) end
    before = for held <- [ring, singleton], do: eventually(held)
    # An operator's settings survive the reload.
    assert Beam.on(a, Placement, :weight, [@cluster, a.node, 200]) == :ok

    Beam.on(a, Reloading, :install_copy, [Path.join(directory, "next")])
    assert Beam.on(a, Reloading, :reload, []) == []

    for {held, {_node, token}} <- Enum.zip([ring, singleton], before) do
      eventually(fn -> match?({_node, next} when next > token, held.()) end)
    end

    participants = Beam.on(a, Placement, :participants, [{@cluster, {:ring, "r"}}])
    assert participants[a.node].weight == 200
  end
end
