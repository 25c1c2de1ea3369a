# Discovery between real nodes.
defmodule Tiebeam.Discovery.ClusterTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, DnsServer, Multicast, Net, RustMember, ScriptedDiscovery}
  alias Tiebeam.Discovery.{DNS, Epmd, Gossip, Static}

  @timeout 60_000

  defp all_alive(members) do
    nodes = members |> Enum.map(& &1.node) |> Enum.sort()

    for member <- members do
      view = if member.kind == :rust, do: RustMember, else: BeamMember
      eventually(fn -> view.alive(member) == nodes end, @timeout)
    end
  end

  describe "gossip" do
    @describetag skip: Multicast.skip()

    for secret <- [nil, "somepassword"] do
      @tag secret: secret
      test "BEAM and Rust members connect with secret #{inspect(secret)}", %{secret: secret} do
        port = Multicast.port!()
        gossip = [port: port, multicast_if: "127.0.0.1"]
        same = gossip ++ if(secret, do: [secret: secret], else: [])

        other =
          BeamMember.start(Net.name("o"), discovery: [{Gossip, [secret: "another"] ++ gossip}])

        members = for _ <- 1..2, do: BeamMember.start(Net.name("b"), discovery: [{Gossip, same}])

        members =
          if :rust in Support.Target.kinds() do
            spec = "gossip:#{port}?interface=127.0.0.1" <> secret_file(secret)
            [RustMember.start(Net.name("r"), args: ["--discover", spec]) | members]
          else
            members
          end

        # Junk on the gossip port must be harmless.
        {:ok, socket} = :gen_udp.open(0)

        for junk <- ["", "heartbeat::", :binary.copy(<<255>>, 16), :binary.copy("x", 2_000)],
            do: :ok = :gen_udp.send(socket, {127, 0, 0, 1}, port, junk)

        all_alive(members)
        assert BeamMember.alive(other) == [other.node]
      end
    end

    defp secret_file(nil), do: ""

    defp secret_file(secret), do: "&secret-file=#{Support.Scratch.file(secret <> "\n")}"
  end

  test "epmd discovery connects matching names" do
    prefix = "epmd#{System.unique_integer([:positive])}-"
    plain = Beam.start_peer(Net.name("plain"))
    options = [hosts: ["127.0.0.1"], matching: prefix <> "*", interval: 100]
    members = for _ <- 1..3, do: BeamMember.start(Net.name(prefix), discovery: [{Epmd, options}])
    all_alive(members)
    assert Beam.on(plain, Node, :list, []) == []
  end

  test "DNS discovery finds other releases, and no other application" do
    dns = start_supervised!(DnsServer)
    DnsServer.set(dns, "app.internal", a: {127, 0, 0, 1})
    name = &:"shop#{System.pid()}-#{&1}@127.0.0.1"
    jobs = Beam.start_peer(name.("jobs"))
    old = BeamMember.start(name.("01HZX3AB"), [])
    discovery = [{DNS, query: "app.internal", nameservers: [DnsServer.address(dns)]}]
    all_alive([old, BeamMember.start(name.("01J0B7CD"), discovery: discovery)])
    assert Beam.on(jobs, Node, :list, []) == []
  end

  test "DNS discovery finds a late node" do
    dns = start_supervised!(DnsServer)
    DnsServer.set(dns, "app.internal", [])
    late_node = Net.name("later")

    options = [
      query: "app.internal",
      basename: Net.alive(late_node),
      nameservers: [DnsServer.address(dns)],
      interval: 100
    ]

    first = BeamMember.start(Net.name("first"), discovery: [{DNS, options}])
    late_node = BeamMember.start(late_node)
    DnsServer.set(dns, "app.internal", a: {127, 0, 0, 1})
    all_alive([first, late_node])
  end

  test "static discovery reconnects a restarted node" do
    returning = Net.name("back")
    lost = BeamMember.start(returning)

    local =
      BeamMember.start(Net.name("here"), discovery: [{Static, nodes: [returning], interval: 100}])

    all_alive([local, lost])
    BeamMember.kill(lost)
    eventually(fn -> Beam.on(local, Node, :list, []) == [] end, @timeout)
    restarted = Beam.start_peer(returning)
    eventually(fn -> Beam.on(local, Node, :list, []) == [returning] end, @timeout)
    assert restarted.node == returning
  end

  describe "vanished nodes" do
    defp search(script, options) do
      name = Module.concat(__MODULE__, "C#{System.unique_integer([:positive])}")

      # Hidden connections keep the test node out of `global`'s mesh.
      options =
        [script: script, interval: 20, connect: {:net_kernel, :hidden_connect_node, []}] ++
          options

      cluster = [
        name: name,
        process: Module.concat(name, Process),
        discovery: [{ScriptedDiscovery, options}]
      ]

      start_supervised!({Tiebeam, cluster}, id: name)
      name
    end

    test ":disconnect_vanished controls the disconnect" do
      kept = Beam.start_peer(Net.name("kept")).node
      vanished = Beam.start_peer(Net.name("vanished")).node
      keep_script = ScriptedDiscovery.start_script([{:ok, [kept, vanished]}])
      search(keep_script, [])
      eventually(fn -> Enum.all?([kept, vanished], &(&1 in Node.list(:hidden))) end, @timeout)
      ScriptedDiscovery.set_results(keep_script, [{:ok, [kept]}])
      # Twice the number of lookups after which a node counts as vanished.
      eventually(fn -> ScriptedDiscovery.lookup_count(keep_script) > 6 end, @timeout)
      assert vanished in Node.list(:hidden)

      disconnect_script =
        ScriptedDiscovery.start_script([
          {:ok, [kept, vanished]},
          {:ok, []},
          {:some, [kept]},
          {:ok, [kept]}
        ])

      search(disconnect_script, disconnect_vanished: true)
      eventually(fn -> vanished not in Node.list(:hidden) end, @timeout)
      assert kept in Node.list(:hidden)

      # The first strategy must not reconnect the node.
      ScriptedDiscovery.set_results(keep_script, [{:some, []}])
      eventually(fn -> ScriptedDiscovery.lookup_count(keep_script) > 1 end, @timeout)
      ScriptedDiscovery.set_results(disconnect_script, [{:ok, [node()]}])
      eventually(fn -> kept not in Node.list(:hidden) end, @timeout)
    end

    test "members stay connected" do
      plain = Beam.start_peer(Net.name("plain")).node
      %{node: member} = peer = BeamMember.start_node(Net.name("member"))
      script = ScriptedDiscovery.start_script([{:ok, [plain, member]}])
      name = search(script, disconnect_vanished: true)

      {:ok, _} =
        BeamMember.start_tiebeam(peer, process: Module.concat(name, Process), join: [node()])

      eventually(fn -> match?(%{status: :alive}, Tiebeam.member(name, member)) end, @timeout)
      eventually(fn -> plain in Node.list(:hidden) end, @timeout)
      Node.monitor(member, true)
      ScriptedDiscovery.set_results(script, [{:ok, [Net.name("another")]}])
      eventually(fn -> plain not in Node.list(:hidden) end, @timeout)
      lookups = ScriptedDiscovery.lookup_count(script)
      eventually(fn -> ScriptedDiscovery.lookup_count(script) > lookups + 1 end, @timeout)
      refute_received {:nodedown, ^member}
    end
  end

  describe "telemetry" do
    test "connections and failures emit events" do
      Support.Telemetry.start()
      peer = Beam.start_peer(Net.name("t")).node
      absent = Net.name("nobody")
      search(ScriptedDiscovery.start_script([{:error, :broken}, {:ok, [peer, absent]}]), [])

      assert_receive {[:tiebeam, :discovery, :error], %{count: 1},
                      %{discovery: ScriptedDiscovery, reason: :broken, cluster: _}},
                     @timeout

      assert_receive {[:tiebeam, :connect_node, :ok], %{duration: duration},
                      %{discovery: ScriptedDiscovery, node: ^peer}}
                     when is_integer(duration),
                     @timeout

      assert_receive {[:tiebeam, :connect_node, :error], %{duration: _},
                      %{node: ^absent, reason: :unreachable}},
                     @timeout
    end
  end

  @tag skip: Net.skip_without_ipv6()
  test "epmd discovery reaches an IPv6-only host" do
    assert {:ok, names, _state} = Epmd.find(Epmd.init(hosts: ["::1"]))
    [alive, _host] = node() |> Atom.to_string() |> String.split("@")
    assert "#{alive}@::1" in names
  end
end
