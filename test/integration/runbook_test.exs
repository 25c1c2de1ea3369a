# What the manual tells an operator to read and run, from an Elixir node beside Rust nodes.
defmodule Integration.RunbookTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, RustMember}
  alias Tiebeam.{KV, Leader}

  @moduletag :extended
  @cluster BeamMember.cluster()

  test "the status and the metrics show a zone with a majority of the voters" do
    elixir = start_elixir([], zone: "ams")
    eventually(fn -> status(elixir) =~ "1 of 1 alive" end)
    refute status(elixir) =~ "holds a majority"
    assert metrics(elixir) =~ "tiebeam_zone_majority 0"

    port = Net.free_port()
    start_rust([elixir], ~w(--no-vote --zone fra --http 127.0.0.1:#{port}))
    eventually(fn -> status(elixir) =~ "ams holds a majority of the voters" end)
    assert metrics(elixir) =~ "tiebeam_zone_majority 1"
    eventually(fn -> get(port, "/metrics") =~ "tiebeam_zone_majority 1" end)
    # The status has no quorum until the node has received the Raft log.
    eventually(fn -> get(port, "/status") =~ ~s("majority_zone":"ams") end)
  end

  for kind <- [:rust, :elixir] do
    test "the status gives the command that recovers the last copy from a peer in #{kind}" do
      voter = start_elixir([], [])
      survivor = start_learner(unquote(kind), voter)
      eventually(fn -> match?({:ok, _}, Beam.on(voter, KV, :put, [@cluster, "kept", 1])) end)
      read = [{:tiebeam, survivor.node}, {:kv, :get, "kept"}, :infinity]
      eventually(fn -> match?({:ok, 1, _}, Beam.on(voter, GenServer, :call, read)) end)
      refute status(voter) =~ "force_new_cluster"
      BeamMember.kill(voter)

      new = start_elixir([survivor], [])
      [command] = eventually(fn -> Regex.run(~r/^IO.inspect.*/m, status(new)) end)
      force = &Beam.on(new, Leader, :force_new_cluster, [@cluster, [i_know: true] ++ &1])
      assert {:error, {:refused, _reason}} = force.([])
      assert force.(node: voter.node) == {:error, :unknown}

      assert rpc(new, command) == ":ok\n"
      eventually(fn -> match?({:ok, 1, _}, Beam.on(new, KV, :get, [@cluster, "kept"])) end)

      eventually(fn ->
        {:ok, members} = Beam.on(new, Leader, :members, [@cluster])
        for(member <- members, member.voter, do: member.node) == [new.node]
      end)
    end
  end

  test "the documented change of the cookie includes Rust nodes" do
    old = start_elixir([], [])
    dialled = Net.name("dialled")
    rust = start_rust([old, %{node: dialled}], ["--no-vote"])
    eventually(fn -> rust.node in BeamMember.alive(old) end)
    connections = fn -> Beam.on(old, :erlang, :nodes, [:visible, %{connection_id: true}]) end
    before = connections.()

    [_, command] = Regex.run(~r/rpc '(.*set_cookie.*)'/, File.read!("docs/deploying.md"))
    assert rpc(old, command) == "[ok: true, ok: true]\n"
    assert connections.() == before
    refute :net_kernel.hidden_connect_node(rust.node)

    new = start_elixir([rust], [], cookie: "NEW_COOKIE")
    eventually(fn -> rust.node in BeamMember.alive(new) end)
    eventually(fn -> match?({:ok, _}, Beam.on(new, KV, :put, [@cluster, "key", 1])) end)

    passive = Beam.start_peer(dialled, cookie: "NEW_COOKIE")
    eventually(fn -> rust.node in Beam.on(passive, :erlang, :nodes, []) end)
  end

  defp start_learner(:rust, voter), do: start_rust([voter], ["--no-vote"])
  defp start_learner(:elixir, voter), do: start_elixir([voter], voter: false)

  defp start_elixir(peers, options, node_options \\ []) do
    node = BeamMember.start_node(Net.name("elixir"), node_options)
    common = [expect: 1..3, profile: :lan, join: Enum.map(peers, & &1.node)]
    {:ok, _pid} = BeamMember.start_tiebeam(node, common ++ options)
    node
  end

  defp start_rust(peers, args) do
    join = Enum.map(peers, & &1.node)
    RustMember.start(Net.name("rust"), join: join, args: ~w(--expect 1..3) ++ args)
  end

  defp status(node), do: rpc(node, "Tiebeam.Status.print(#{inspect(@cluster)})")
  defp metrics(node), do: Beam.on(node, Tiebeam.Metrics, :prometheus, [@cluster])

  # Returns what the code prints, like a release's `rpc` command.
  defp rpc(node, code) do
    script = """
    {:ok, output} = StringIO.open("")
    Process.group_leader(self(), output)
    #{code}
    StringIO.flush(output)
    """

    {output, _binding} = Beam.on(node, Code, :eval_string, [script])
    output
  end

  defp get(port, path) do
    {:ok, _started} = Application.ensure_all_started(:inets)
    {:ok, {_status, _headers, body}} = :httpc.request(~c"http://127.0.0.1:#{port}#{path}")
    to_string(body)
  end
end
