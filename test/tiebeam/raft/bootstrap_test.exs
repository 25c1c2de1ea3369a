# A new node joins the running Raft group, however late it replies, and never bootstraps another.
defmodule Tiebeam.Raft.BootstrapTest do
  use ExUnit.Case

  import Tiebeam.Test,
    only: [start_node: 1, start_rust_node: 1, call: 4, pause_node: 1, resume_node: 1]

  alias Support.RustPeer
  alias Tiebeam.{Discovery, DynamicSupervisor, KV, Placement, Ring}
  alias Tiebeam.Plug.Health

  @moduletag :extended

  @cluster Test.Cluster

  # Shorter than the 30 seconds that a node waits for an unresponsive peer.
  defp eventually(fun), do: Tiebeam.Test.eventually(fun, within: 20_000)

  defp start(:beam, source, nodes) do
    contacts =
      if source == :join, do: [join: nodes], else: [discovery: [{Discovery.Static, nodes: nodes}]]

    start_node(children: [{Tiebeam, [name: @cluster, expect: 1] ++ contacts}])
  end

  defp start(:rust, :join, nodes),
    do: start_rust_node(program: RustPeer.program(), join: nodes, args: ["--expect", "1"])

  defp start(:rust, :discovery, nodes) do
    args = ["--expect", "1", "--discover", "static:" <> Enum.join(nodes, ",")]
    start_rust_node(program: RustPeer.program(), args: args)
  end

  defp call(via, node, request),
    do: call(via, GenServer, :call, [{:tiebeam, node.node}, request, 10_000])

  defp ready(node), do: call(node, Health, :answer, [Health.init(cluster: @cluster), ["ready"]])

  defp bootstrapped?(%{kind: :beam} = node), do: match?({200, _, _}, ready(node))

  defp bootstrapped?(%{kind: :rust} = node) do
    env = [{"ERL_EPMD_PORT", "#{Tiebeam.Test.Epmd.port()}"}, {"TIEBEAM_COOKIE", "#{node.cookie}"}]

    match?(
      {_, 0},
      System.cmd(RustPeer.program(), ["leader", "#{node.node}"], env: env, stderr_to_stdout: true)
    )
  end

  for {old, new} <- [rust: :beam, beam: :rust],
      {source, state} <- [join: :running, join: :starting, discovery: :running] do
    if source == :discovery, do: @tag(:full)

    @tag old: old, new: new, state: state
    test "a #{new} node waits for a frozen #{old} node (#{state}, #{source})", context do
      # Bootstrap does not wait for a node that is not running.
      old = start(context.old, unquote(source), [:"absent@127.0.0.1"])
      if context.state == :running, do: eventually(fn -> bootstrapped?(old) end)

      pause_node(old)
      new = start(context.new, unquote(source), [old.node])
      if context.new == :beam, do: assert({503, _, _} = ready(new))
      # Longer than a bootstrap takes.
      Process.sleep(300)
      resume_node(old)

      beam = Enum.find([old, new], &(&1.kind == :beam))
      eventually(fn -> old.node in call(beam, Node, :list, [[:this, :connected]]) end)
      eventually(fn -> match?({:ok, _}, call(beam, old, {:kv, :put, "key", "kept"})) end)
      eventually(fn -> match?({:ok, "kept", _}, call(beam, new, {:kv, :get, "key"})) end)
    end
  end

  @tag :full
  test "a Raft group without keys joins the one that it meets" do
    [first, second] = for _ <- 1..2, do: start(:beam, :join, [])
    eventually(fn -> bootstrapped?(first) end)
    {:ok, _revision} = call(second, KV, :put, [@cluster, "key", "kept"])
    true = call(first, Node, :connect, [second.node])

    eventually(fn -> match?({:ok, "kept", _}, call(first, KV, :get, [@cluster, "key"])) end)
    eventually(fn -> bootstrapped?(first) and bootstrapped?(second) end)
  end

  @tag :full
  test "children of the Raft group that prevails keep their state and their partitions" do
    games = {@cluster, "games"}
    supervisor = {DynamicSupervisor, cluster: @cluster, name: "games"}

    # The older group prevails, and has the lower tokens.
    [older, newer] =
      for _ <- 1..2 do
        node = start_node(children: [{Tiebeam, name: @cluster, expect: 1..3}, supervisor])

        for id <- 1..10 do
          child = %{id: id, start: {Agent, :start_link, [Map, :new, []]}}
          {:ok, _pid} = call(node, DynamicSupervisor, :start_child, [games, child, 20_000])
        end

        node
      end

    revision = &elem(call(&1, KV, :put, [@cluster, "key", 1]), 1)
    pids = fn -> for id <- 1..10, do: call(older, DynamicSupervisor, :whereis, [games, id]) end
    [_lower, higher, before] = [revision.(older), revision.(newer), pids.()]
    true = call(older, Node, :connect, [newer.node])

    eventually(fn -> revision.(older) > higher end)

    participants = fn ->
      call(older, Placement, :participants, [{@cluster, {:supervisor, "games"}}])
    end

    eventually(fn -> is_map_key(participants.(), newer.node) end)
    refute call(older, Ring, :rebalancing?, [games])
    assert pids.() == before
  end

  @tag :full
  test "a Raft group that yields keeps its keys for export" do
    nodes = for _ <- 1..2, do: start(:beam, :join, [])
    for node <- nodes, do: {:ok, _} = call(node, KV, :put, [@cluster, "key", node.node])
    true = call(hd(nodes), Node, :connect, [List.last(nodes).node])

    yielded? = &(inspect(ready(&1)) =~ "export")
    yielded = eventually(fn -> Enum.find(nodes, yielded?) end)
    [other] = nodes -- [yielded]
    eventually(fn -> bootstrapped?(other) end)
    assert {503, _, _} = ready(yielded)
    assert {:error, _reason} = call(yielded, KV, :put, [@cluster, "key", :new, [timeout: 500]])
    assert {:ok, backup} = call(yielded, KV, :export, [@cluster, [consistency: :local]])
    assert IO.iodata_to_binary(backup) =~ "#{yielded.node}"
  end
end
