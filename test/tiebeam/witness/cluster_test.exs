# Failover of two real nodes. The platform simulator covers the rules and their timing.
defmodule Tiebeam.Witness.ClusterTest do
  use Support.NodeCase

  import Support.Witnessed
  import Tiebeam.Test, except: [eventually: 1, eventually: 2]

  alias Support.{RustPeer, Scratch, Witness}
  alias Tiebeam.{DynamicSupervisor, KV, Leader}

  @cluster Test.Cluster

  setup do
    witness = Witness.start()
    %{witness: witness, options: [witness: witness.option, session_ttl: 1_000]}
  end

  defp put(node, key),
    do: eventually(fn -> match?({:ok, _}, call(node, KV, :put, [@cluster, key, 1])) end)

  defp has_key?(node, key), do: match?({:ok, 1, _}, call(node, KV, :get, [@cluster, key]))

  defp status(node) do
    checks = Tiebeam.Plug.Health.init(cluster: @cluster)
    call(node, Tiebeam.Status, :read, [@cluster, checks]).cluster
  end

  test "the survivor of two nodes takes over, with every write and a higher token", context do
    [a, b] = start_pair(context.options)
    assert %{witness: %{state: :ok, error: nil}, quorum: %{tolerates: 1}} = status(b)
    assert call(b, Tiebeam.Metrics, :prometheus, [@cluster]) =~ "\ntiebeam_witness_available 1\n"
    put(a, "before")
    before = await_owner(a)

    kill_node(a)
    assert await_owner(b) > before
    assert has_key?(b, "before")
  end

  for killed <- [:beam, :rust] do
    if killed == :rust, do: @tag(:full)

    @tag killed: killed
    @tag :extended
    test "a BEAM node and a Rust node share a witness, and the #{killed} node is killed",
         context do
      beam = start(context.options)
      put(beam, "key")

      rust =
        start_rust_node(
          program: Path.join(Path.dirname(RustPeer.program()), "examples/test_witness"),
          args: &["#{&1.node}", "#{context.witness.port}", "#{beam.node}"]
        )

      await_pair([beam])
      # This node outlives both, and is no voter.
      client = start_node()
      ask = &call(client, GenServer, :call, [{:tiebeam, &1.node}, &2, 10_000])
      eventually(fn -> ask.(rust, :health).witness.can_take_over end)
      assert Map.keys(ask.(rust, :health).witness) == Map.keys(health(beam).witness)

      {victim, survivor} = if context.killed == :beam, do: {beam, rust}, else: {rust, beam}
      kill_node(victim)
      assert eventually(fn -> match?({:ok, 1, _}, ask.(survivor, {:kv, :get, "key"})) end)
    end
  end

  @tag :extended
  test "the only node is replaced gracefully without a wait for the record", context do
    options = [witness_timeout: 3_600_000] ++ context.options
    old = start(options)
    before = await_owner(old)
    stop_node(old)
    assert await_owner(start(options)) > before
  end

  @tag :extended
  test "a node that has not found the running one does not bootstrap", context do
    first = start(context.options)
    await_owner(first)
    second = start(context.options)

    eventually(fn ->
      (health(second)[:reason] || "") =~ "belongs to the group of #{first.node}"
    end)

    assert call(second, Leader, :leader, [@cluster]) == :none

    true = call(second, Node, :connect, [first.node])
    await_pair([first, second])
  end

  @tag :full
  test "a frozen node loses its work, and rejoins", context do
    supervisor = {DynamicSupervisor, cluster: @cluster, name: "agents"}
    [a, b] = start_pair([node: [children: [supervisor]]] ++ context.options)
    agents = {@cluster, "agents"}

    for id <- 1..8 do
      child = %{id: id, start: {Agent, :start_link, [Kernel, :node, []]}}
      assert {:ok, _} = call(a, DynamicSupervisor, :start_child, [agents, child])
    end

    before = await_owner(a)
    pause_node(a)
    assert await_owner(b) > before

    for id <- 1..8 do
      request = [agents, id, {:get, &Function.identity/1}, [timeout: 500]]
      eventually(fn -> call(b, DynamicSupervisor, :call, request) == {:ok, b.node} end)
    end

    resume_node(a)
    assert token(a) == nil
    await_pair([a, b])
  end

  @tag :full
  test "one side of a netsplit wins, and the other waits even if the winner dies", context do
    pair = [a, b] = start_pair(context.options)
    partition(a, b)
    deposed? = &((health(&1)[:reason] || "") =~ "has taken over")
    loser = eventually(fn -> Enum.find(pair, deposed?) end)
    [winner] = pair -- [loser]
    before = await_owner(winner)
    put(winner, "after")

    kill_node(winner)
    assert {:error, :no_quorum} = call(loser, KV, :get, [@cluster, "after", [timeout: 3_000]])
    assert token(loser) == nil

    assert :ok = call(loser, Leader, :force_new_cluster, [@cluster, [i_know: true]])
    put(loser, "forced")
    assert {:ok, token} = call(loser, Tiebeam.Lock, :acquire, [@cluster, "lock"])
    assert token > before
  end

  @tag :full
  test "a group forced on the loser of a takeover restarts its work", context do
    [a, b] = start_pair(context.options)
    pause_node(a)
    before = await_owner(b)
    kill_node(b)
    resume_node(a)

    new = start([join: [a.node]] ++ context.options)
    eventually(fn -> (health(new)[:reason] || "") =~ "force a new group on the node" end)
    assert :ok = call(a, Leader, :force_new_cluster, [@cluster, [i_know: true]])
    assert eventually(fn -> token(a) || token(new) end) > before
  end

  @tag :full
  test "a node that cannot find the group of the witness is never ready", context do
    await_owner(start(context.options))
    second = start([ready_when_alone: true] ++ context.options)
    # A node without a witness counts as alone, and so as ready, after ten seconds.
    control = start_node(children: [{Tiebeam, name: @cluster, expect: 3, ready_when_alone: true}])
    options = Tiebeam.Plug.Health.init(cluster: @cluster)
    ready? = &(elem(call(&1, Tiebeam.Plug.Health, :answer, [options, ["ready"]]), 0) == 200)
    eventually(fn -> ready?.(control) end)
    refute ready?.(second)
  end

  @tag :full
  test "named voters with disks fail over in turn", context do
    names = for _ <- 1..2, do: Support.Net.name("w")
    dirs = Map.new(names, &{&1, Scratch.dir()})
    options = [voters: names, join: names] ++ context.options
    start_voter = &start([node: [name: &1], data_dir: dirs[&1]] ++ options)

    for round <- 1..2, reduce: Enum.map(names, start_voter) do
      [victim, survivor] ->
        await_pair([victim, survivor])
        kill_node(victim)
        put(survivor, "#{round}")
        assert has_key?(survivor, "1")
        [survivor, start_voter.(victim.node)]
    end
  end

  @tag :full
  test "two of three nodes can fail over once the third has lost its vote", context do
    [a, b] = start_pair([replace_after: 1_000] ++ context.options)
    c = start([join: [a.node], replace_after: 1_000] ++ context.options)
    eventually(fn -> match?(%{quorum: %{voters: [_, _, _]}}, status(c)) end)
    kill_node(a)
    await_pair([b, c])
    kill_node(b)
    await_owner(c)
  end

  @tag :full
  test "an outage allows a deploy, then suspends the work until it ends", context do
    options = [witness_timeout: 15_000] ++ context.options
    [a, b] = start_pair(options)
    eventually(fn -> health(b).witness.lease > 10_000 end)
    Witness.set_available(context.witness, false)

    stop_node(a)
    c = start([join: [b.node]] ++ options)
    put(c, "deployed")
    await_owner(b)
    eventually(fn -> health(c).witness.error == "the test witness is down" end)

    eventually(fn ->
      token(b) == nil and (health(b)[:reason] || "") =~ "waits for the witness"
    end)

    Witness.set_available(context.witness, true)
    await_owner(b)
    assert has_key?(c, "deployed")
  end

  @tag :full
  test "a new group starts beside a frozen node, which holds no lease when it resumes", context do
    options = [witness_timeout: 6_000] ++ context.options
    old = start(options)
    before = await_owner(old)
    pause_node(old)
    new = start([join: [old.node]] ++ options)
    assert await_owner(new) > before

    resume_node(old)
    assert token(old) == nil
    await_pair([old, new])
  end

  @tag :full
  test "a running cluster adopts a witness in a rolling deploy", context do
    old = start(session_ttl: 1_000)
    put(old, "old")
    refute Map.has_key?(health(old), :witness)
    a = start([join: [old.node]] ++ context.options)
    eventually(fn -> match?(%{quorum: %{voters: [_, _]}}, status(a)) end)
    eventually(fn -> match?(%{state: :waiting, lease: nil}, health(a).witness) end)

    stop_node(old)
    b = start([join: [a.node]] ++ context.options)
    await_pair([a, b])
    kill_node(a)
    await_owner(b)
    assert has_key?(b, "old")
  end
end
