# Rolling deploys of three real nodes under writes. Each node is stopped gracefully and replaced
# by one with a new name.
defmodule Integration.RollingDeployTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, OsProcess, RustMember, Target}
  alias Tiebeam.{KV, Leader}

  @moduletag :extended

  @cluster BeamMember.cluster()

  # The limit is generous; the usual time is printed.
  @deadline 60_000

  @mixes [[:beam, :beam, :beam]] ++
           if(:rust in Target.kinds(), do: [[:rust, :beam, :rust]], else: [])

  defp start_node(kind, join, options \\ [])

  defp start_node(:beam, join, options) do
    name = Net.name("b")
    node = BeamMember.start(name, [join: join, expect: 3, profile: :fast] ++ options)
    Map.put(node, :kind, :beam)
  end

  defp start_node(:rust, join, options) do
    port = Net.free_port()
    name = options[:name] || Net.name("r")
    args = ["--profile", "fast", "--expect", "3", "--http", "127.0.0.1:#{port}"]
    name |> RustMember.start(join: join, args: args) |> Map.put(:port, port)
  end

  # The readiness probe that an orchestrator waits for before it continues.
  defp ready?(%{kind: :beam} = node) do
    options = Tiebeam.Plug.Health.init(cluster: @cluster)
    match?({200, _type, _body}, Beam.on(node, Tiebeam.Plug.Health, :answer, [options, ["ready"]]))
  end

  defp ready?(%{kind: :rust, port: port}) do
    url = ~c"http://127.0.0.1:#{port}/ready"
    match?({:ok, {{_, 200, _}, _, _}}, :httpc.request(:get, {url, []}, [timeout: 5_000], []))
  end

  # Stops a node gracefully, as SIGTERM does for a release or the CLI.
  defp stop(%{kind: :beam} = node) do
    BeamMember.stop_cluster(node)
    BeamMember.kill(node)
  end

  defp stop(%{kind: :rust, process: process}) do
    OsProcess.signal(process, :TERM)
    {0, _output} = OsProcess.await_exit(process)
  end

  defp put(%{kind: :beam} = node, key),
    do: Beam.on(node, KV, :put, [@cluster, key, key, [timeout: 1_000]])

  defp put(%{kind: :rust} = node, key), do: RustMember.call(node, {:kv, :put, key, key})

  defp get(%{kind: :beam} = node, key), do: Beam.on(node, KV, :get, [@cluster, key])
  defp get(%{kind: :rust} = node, key), do: RustMember.call(node, {:kv, :get, key})

  # Writes until it is stopped, and then returns the acknowledged keys.
  defp write(node, keys, count) do
    receive do
      {:stop, from} -> send(from, {:written, keys})
    after
      5 ->
        key = "#{node.node} #{count}"
        acknowledged? = match?({:ok, _revision}, put(node, key))
        write(node, if(acknowledged?, do: [key | keys], else: keys), count + 1)
    end
  end

  defp writer(node), do: spawn_link(fn -> write(node, [], 0) end)

  defp written(writer) do
    send(writer, {:stop, self()})
    assert_receive {:written, keys}, @deadline
    keys
  end

  for mix <- @mixes do
    @mix mix
    if :rust not in mix, do: @tag(:full)

    test "a rolling deploy with new names loses nothing: #{inspect(mix)}" do
      {:ok, _} = Application.ensure_all_started(:inets)

      first =
        for kind <- @mix, reduce: [] do
          nodes -> nodes ++ [start_node(kind, for(node <- nodes, do: node.node))]
        end

      for node <- first, do: eventually(fn -> ready?(node) end, @deadline)

      {nodes, keys} =
        for old <- first, reduce: {first, []} do
          {nodes, keys} ->
            rest = List.delete(nodes, old)
            writer = writer(hd(rest))
            stop(old)
            new = start_node(old.kind, for(node <- rest, do: node.node))
            eventually(fn -> ready?(new) end, @deadline)
            {rest ++ [new], written(writer) ++ keys}
        end

      assert length(keys) > 10

      for node <- nodes,
          key <- Enum.take_random(keys, 100),
          do: eventually(fn -> match?({:ok, ^key, _revision}, get(node, key)) end, @deadline)

      voters = for node <- nodes, do: node.node

      assert Enum.sort(voters) ==
               nodes |> Enum.find(&(&1.kind == :beam)) |> voters() |> Enum.sort()
    end
  end

  defp voters(node) do
    {:ok, members} = Beam.on(node, Leader, :members, [@cluster])
    for member <- members, member.voter, do: member.node
  end

  @tag :full
  test "a two-node cluster recovers from restarts and crashes" do
    [a, b] = [Net.name("b"), Net.name("b")]
    options = [join: [a, b], expect: 2, profile: :fast]
    first = a |> BeamMember.start(options) |> Map.put(:kind, :beam)
    second = b |> BeamMember.start(options) |> Map.put(:kind, :beam)
    for node <- [first, second], do: eventually(fn -> ready?(node) end, @deadline)
    eventually(fn -> match?({:ok, _}, put(first, "k")) end, @deadline)

    stop(second)
    eventually(fn -> match?({:ok, _}, put(first, "alone")) end, @deadline)
    second = b |> BeamMember.start(options) |> Map.put(:kind, :beam)
    eventually(fn -> ready?(second) end, @deadline)

    BeamMember.kill(second)
    second = b |> BeamMember.start(options) |> Map.put(:kind, :beam)
    eventually(fn -> ready?(second) end, @deadline)
    eventually(fn -> match?({:ok, "alone", _}, get(second, "alone")) end, @deadline)
  end
end
