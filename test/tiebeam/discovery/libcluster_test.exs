# Discovery through the real libcluster, on BEAM nodes with and without Tiebeam.
defmodule Tiebeam.Discovery.LibclusterTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Libcluster, Multicast, Net, RustMember}

  @moduletag :extended
  @moduletag skip: Libcluster.skip() || Multicast.skip()

  defp gossip(port, secret), do: [port: port, multicast_if: "127.0.0.1"] ++ secret(secret)
  defp secret(nil), do: []
  defp secret(secret), do: [secret: secret]

  defp libcluster(port, secret) do
    peer = Beam.start_peer(Net.name("c"), args: Libcluster.args())
    Libcluster.start(peer, Cluster.Strategy.Gossip, gossip(port, secret))
    peer
  end

  if :rust in Support.Target.kinds() do
    for {title, secret} <- [{"without a secret", nil}, {"with a secret", "somepassword"}] do
      test "Rust and libcluster nodes connect by gossip, #{title}" do
        port = Multicast.port!()
        secret = unquote(secret)
        spec = "gossip:#{port}?interface=127.0.0.1" <> secret_file(secret)
        outsider = libcluster(port, "another")
        one = libcluster(port, secret)
        rust = RustMember.start(Net.name("r"), args: ["--discover", spec])
        eventually(fn -> rust.node in Beam.on(one, Node, :list, []) end, 60_000)
        # This node starts after the Rust node.
        two = libcluster(port, secret)
        eventually(fn -> rust.node in Beam.on(two, Node, :list, []) end, 60_000)
        assert Beam.on(outsider, Node, :list, []) == []
      end

      # Each side receives the other's gossip. If one cannot dial, the other does.
      test "either side can connect, #{title}" do
        secret = unquote(secret)

        for dialler <- [:rust, :beam] do
          port = Multicast.port!()
          peer = Beam.start_peer(Net.name("c"), args: Libcluster.args())
          # This function connects to no node.
          connect = if dialler == :rust, do: [connect: {:erlang, :==, [:nobody]}], else: []
          Libcluster.start(peer, Cluster.Strategy.Gossip, gossip(port, secret), connect)
          # No node listens at this address.
          address = if dialler == :beam, do: ["--address", "#{peer.node}=127.0.0.1:1"], else: []
          spec = "gossip:#{port}?interface=127.0.0.1" <> secret_file(secret)
          rust = RustMember.start(Net.name("r"), args: ["--discover", spec] ++ address)
          eventually(fn -> rust.node in Beam.on(peer, Node, :list, []) end, 60_000)
        end
      end
    end

    defp secret_file(nil), do: ""

    defp secret_file(secret), do: "&secret-file=#{Support.Scratch.file(secret <> "\n")}"
  end

  test "nodes connected by libcluster become members" do
    port = Multicast.port!()

    members =
      for prefix <- ~w(b c) do
        member = BeamMember.start(Net.name(prefix), args: Libcluster.args())
        Libcluster.start(member, Cluster.Strategy.Gossip, gossip(port, "somepassword"))
        member
      end

    nodes = members |> Enum.map(& &1.node) |> Enum.sort()
    for member <- members, do: eventually(fn -> BeamMember.alive(member) == nodes end, 60_000)
  end

  test "a cluster runs as a libcluster topology" do
    [a, b, c] =
      for prefix <- ~w(a b c),
          do: BeamMember.start_node(Net.name(prefix), args: Libcluster.args())

    named = [name: BeamMember.cluster()]
    Libcluster.start(a, Cluster.Strategy.Tiebeam, named)
    Libcluster.start(b, Cluster.Strategy.Tiebeam, [join: [a.node]] ++ named)
    seeds = [discovery: [{Tiebeam.Discovery.Static, nodes: [a.node], interval: 50}]]
    # This function connects to no node.
    Libcluster.start(c, Cluster.Strategy.Tiebeam, seeds ++ named,
      connect: {:erlang, :==, [:nobody]}
    )

    eventually(fn -> BeamMember.alive(a) == Enum.sort([a.node, b.node]) end, 60_000)
    assert Beam.on(c, Node, :list, []) == []
    true = Beam.on(c, Node, :connect, [a.node])
    nodes = Enum.sort([a.node, b.node, c.node])
    for member <- [a, b, c], do: eventually(fn -> BeamMember.alive(member) == nodes end, 60_000)
  end

  test "the strategy implements libcluster's behaviour" do
    Code.append_path(Libcluster.ebin("libcluster"))
    Code.ensure_loaded!(Cluster.Strategy.Tiebeam)

    # libcluster is not available at compile time.
    for {function, arity} <- apply(Cluster.Strategy, :behaviour_info, [:callbacks]),
        do: assert(function_exported?(Cluster.Strategy.Tiebeam, function, arity))
  end
end
