# Netsplits between five real nodes in network namespaces. Each member's events are recorded and
# checked afterwards. Run with `bin/test partitions`.
defmodule Integration.PartitionsTest do
  use Support.NodeCase

  alias Support.{Cluster, Namespaces}

  @moduletag :partitions

  setup do
    hosts = Namespaces.start(5)
    Enum.each(hosts, &Namespaces.start_epmd/1)
    locations = for host <- hosts, do: Cluster.location(host.host, host.wrapper)
    nodes = Cluster.start([:beam, :beam, :plain, :rust, :rust], locations: locations)
    %{hosts: hosts, nodes: Enum.zip_with(nodes, hosts, &Map.put(&1, :location, &2))}
  end

  defp locations(nodes), do: Enum.map(nodes, & &1.location)

  # The time limit in milliseconds. OTP's net ticks take at least 45 s, so they cannot be the
  # cause.
  @before_ticks 40_000

  # How long to watch for false positives, in milliseconds: several times the detection time for a
  # frozen node.
  @watched 12_000

  # Returns which of `nodes` the members among `observers` declared dead since then:
  # `[{observer, subject}]`.
  defp verdicts(observers, nodes, since) do
    for observer <- Cluster.members(observers),
        node <- nodes,
        {_, :down} <- Cluster.changes(observer, node, since),
        do: {observer.node, node.node}
  end

  # Heals the network, and checks that all nodes list all others, are connected to them, and stay
  # so.
  defp heal(hosts, nodes) do
    assert Namespaces.dropped(hosts) > 0
    Namespaces.drop(hosts, [])
    Cluster.await_mesh(nodes)
    since = Cluster.now()
    Process.sleep(3_000)
    assert verdicts(nodes, nodes, since) == []
    assert Cluster.full_mesh?(nodes)
  end

  test "a broken link causes no deaths", %{hosts: hosts, nodes: [a, _, _, d, _] = nodes} do
    since = Cluster.now()

    Namespaces.drop(hosts, [
      {:cut, locations([a]), locations([d])},
      {:cut, locations([d]), locations([a])}
    ])

    Process.sleep(@watched)
    assert verdicts(nodes, nodes, since) == []
    for node <- nodes, do: assert(Cluster.lost(node, nodes) == [])
    heal(hosts, nodes)
  end

  test "a one-way link failure causes no deaths", %{
    hosts: hosts,
    nodes: [a, _, _, d, _] = nodes
  } do
    since = Cluster.now()
    Namespaces.drop(hosts, [{:cut, locations([a]), locations([d])}])
    Process.sleep(@watched)
    assert verdicts(nodes, nodes, since) == []
    for node <- nodes, do: assert(Cluster.lost(node, nodes) == [])
    heal(hosts, nodes)
  end

  test "ten percent packet loss causes no deaths", %{hosts: hosts, nodes: nodes} do
    since = Cluster.now()
    Namespaces.drop(hosts, [{:lose, 10}])
    Process.sleep(2 * @watched)
    assert verdicts(nodes, nodes, since) == []
    for node <- nodes, do: assert(Cluster.lost(node, nodes) == [])
    heal(hosts, nodes)
  end

  # The smaller side has a BEAM node and a Rust node.
  test "only the majority declares deaths in a netsplit", %{hosts: hosts, nodes: nodes} do
    [a, b, c, d, e] = nodes
    {minority, majority} = {[b, e], [a, c, d]}
    since = Cluster.now()

    Namespaces.drop(hosts, [
      {:cut, locations(minority), locations(majority)},
      {:cut, locations(majority), locations(minority)}
    ])

    Cluster.await_mesh(majority, @before_ticks)
    Process.sleep(3_000)

    # Each side keeps its own nodes. The minority evicts no node, because it may be the isolated
    # side.
    assert verdicts(majority, majority, since) == []
    assert verdicts(minority, nodes, since) == []
    assert length(verdicts(majority, minority, since)) == 4
    for node <- majority, do: assert(Cluster.lost(node, majority) == [])

    # Each minority member reaches its own verdict, but does not act on it.
    for member <- minority, other <- Cluster.members(majority) do
      eventually(fn ->
        Enum.any?(Cluster.events(member, since), fn {_, event} ->
          match?({:contested, %{node: node}, :minority} when node == other.node, event)
        end)
      end)
    end

    heal(hosts, nodes)
    assert verdicts(majority, majority, since) == []
  end

  test "an isolated node evicts no peers and rejoins", %{hosts: hosts, nodes: nodes} do
    [isolated | others] = [Enum.at(nodes, 1) | List.delete_at(nodes, 1)]
    since = Cluster.now()

    Namespaces.drop(hosts, [
      {:cut, locations([isolated]), locations(others)},
      {:cut, locations(others), locations([isolated])}
    ])

    Cluster.await_mesh(others, @before_ticks)
    assert verdicts(others, others, since) == []
    assert verdicts([isolated], nodes, since) == []
    heal(hosts, nodes)
    assert verdicts(others, others, since) == []
  end
end
