defmodule Integration.MembershipTest do
  # Clusters of real BEAM nodes, each controlled without distribution.
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Certificates, Listener, Cluster, Net, NodeObserver, OsProcess}
  alias Tiebeam.{Group, Member, Registry}

  @moduletag :extended

  @cluster BeamMember.cluster()

  defp connect(a, b), do: true = Beam.on(a, Node, :connect, [b.node])

  defp all_alive(peers) do
    nodes = peers |> Enum.map(& &1.node) |> Enum.sort()
    for peer <- peers, do: eventually(fn -> BeamMember.alive(peer) == nodes end)
  end

  # Without `global`'s full mesh, nodes connect only when Tiebeam dials.
  @no_mesh [
    "-kernel",
    "connect_all",
    "false",
    "-kernel",
    "prevent_overlapping_partitions",
    "false"
  ]

  test "three nodes converge through one seed" do
    a = BeamMember.start(Net.name("a"), args: @no_mesh)
    b = BeamMember.start(Net.name("b"), args: @no_mesh, join: [a.node])
    c = BeamMember.start(Net.name("c"), args: @no_mesh, join: [a.node])
    all_alive([a, b, c])

    for peer <- [a, b, c], %Member{} = member <- BeamMember.members(peer) do
      owner = Enum.find([a, b, c], &(&1.node == member.node))
      assert member.kind == :beam
      assert member.creation == Beam.on(owner, :erlang, :system_info, [:creation])
    end

    assert BeamMember.changes(a, b) == [:up]
    assert BeamMember.changes(b, c) == [:up]
  end

  test "connected nodes need no seed" do
    [a, b, c] = peers = for prefix <- ~w(a b c), do: BeamMember.start(Net.name(prefix))
    connect(a, b)
    connect(b, c)
    all_alive(peers)
  end

  test "a cluster forms over existing connections" do
    [a, b] = peers = for prefix <- ~w(a b), do: BeamMember.start_node(Net.name(prefix))
    connect(a, b)
    Enum.each(peers, &BeamMember.start_cluster/1)
    all_alive(peers)
  end

  test "remote leave, metadata and broadcast requests are rejected" do
    [a, b] = peers = for prefix <- ~w(a b), do: BeamMember.start(Net.name(prefix))
    connect(a, b)
    all_alive(peers)

    for request <- [:leave, {:set_metadata, "zone=b"}, {:broadcast, "I am a"}] do
      reply = Beam.on(b, GenServer, :call, [{:tiebeam, a.node}, request])
      assert reply == {:error, :unknown_request}
    end

    all_alive(peers)
    assert Beam.on(a, Tiebeam, :leave, [BeamMember.cluster()]) == :ok
    eventually(fn -> BeamMember.alive(b) == [b.node] end)
  end

  test "a seed that starts last is found" do
    seed = Net.name("s")
    a = BeamMember.start(Net.name("a"), join: [seed])
    assert BeamMember.alive(a) == [a.node]
    all_alive([a, BeamMember.start(seed)])
  end

  test "a killed node is reported down, then up once" do
    [a, b, c] = peers = for prefix <- ~w(a b c), do: BeamMember.start(Net.name(prefix))
    connect(a, b)
    connect(a, c)
    all_alive(peers)
    first = BeamMember.member(a, c)

    BeamMember.kill(c)

    for survivor <- [a, b] do
      eventually(fn -> BeamMember.status(survivor, c) == :dead end)
      assert BeamMember.alive(survivor) == Enum.sort([a.node, b.node])
      assert BeamMember.changes(survivor, c) == [:up, :down]
    end

    c = BeamMember.start(c.node, join: [a.node])
    all_alive([a, b, c])

    for survivor <- [a, b] do
      assert BeamMember.changes(survivor, c) == [:up, :down, :up]
      restarted = BeamMember.member(survivor, c)
      assert restarted.creation != first.creation
    end
  end

  test "a lost connection is redialled without a death" do
    a = BeamMember.start(Net.name("a"), args: @no_mesh)
    b = BeamMember.start(Net.name("b"), args: @no_mesh)
    connect(a, b)
    all_alive([a, b])
    observer = Beam.on(a, NodeObserver, :start, [])
    true = Beam.on(a, :erlang, :disconnect_node, [b.node])

    eventually(fn ->
      Beam.on(a, NodeObserver, :events, [observer]) == [nodedown: b.node, nodeup: b.node]
    end)

    all_alive([a, b])
    assert BeamMember.changes(a, b) == [:up]
    assert BeamMember.changes(b, a) == [:up]
  end

  test "a departed member stays connected and can rejoin" do
    [a, b] = peers = for prefix <- ~w(a b), do: BeamMember.start(Net.name(prefix))
    connect(a, b)
    all_alive(peers)
    [init_a, init_b] = for peer <- peers, do: Beam.on(peer, :erlang, :whereis, [:init])

    names = fn peer, function, arguments ->
      Beam.on(peer, Registry, function, [@cluster | arguments])
    end

    group = fn peer, function, arguments ->
      Beam.on(peer, Group, function, [@cluster | arguments])
    end

    for {peer, init} <- [{a, init_a}, {b, init_b}] do
      assert names.(peer, :register, [peer.node, init]) == :ok
      assert group.(peer, :join, ["g", init]) == :ok
    end

    eventually(fn -> names.(b, :count, []) == 2 and length(group.(b, :members, ["g"])) == 2 end)

    assert Beam.on(b, Tiebeam, :leave, [@cluster]) == :ok
    # After leaving, it lists only itself.
    assert [%{node: left, status: :left}] = BeamMember.members(b)
    assert left == b.node
    assert BeamMember.changes(b, a) == [:up, :left]
    assert {names.(b, :names, []), names.(b, :count, [])} == {[b.node], 1}
    assert group.(b, :members, ["g"]) == [init_b]
    eventually(fn -> BeamMember.status(a, b) == :left end)
    assert b.node in Beam.on(a, Node, :list, [])

    BeamMember.stop_cluster(b)
    {:ok, _} = BeamMember.start_tiebeam(b)
    all_alive(peers)
    assert BeamMember.changes(a, b) == [:up, :left, :up]
  end

  test "a graceful stop counts as a leave" do
    [a, b] = peers = for prefix <- ~w(a b), do: BeamMember.start(Net.name(prefix))
    connect(a, b)
    all_alive(peers)
    BeamMember.stop_cluster(b)
    eventually(fn -> BeamMember.status(a, b) == :left end)
    assert BeamMember.changes(a, b) == [:up, :left]
  end

  test "a killed cluster on a live node counts as left" do
    [a, b] = peers = for prefix <- ~w(a b), do: BeamMember.start(Net.name(prefix))
    connect(a, b)
    all_alive(peers)

    # The suspended supervisor cannot restart the server until it is resumed.
    server = Beam.on(b, Process, :whereis, [:tiebeam])
    {:dictionary, dictionary} = Beam.on(b, Process, :info, [server, :dictionary])
    [supervisor | _] = dictionary[:"$ancestors"]
    Beam.on(b, :sys, :suspend, [supervisor])
    Beam.on(b, Process, :exit, [server, :kill])
    eventually(fn -> BeamMember.status(a, b) == :left end)
    assert b.node in Beam.on(a, Node, :list, [])

    Beam.on(b, :sys, :resume, [supervisor])
    all_alive(peers)
    assert BeamMember.changes(a, b) == [:up, :left, :up]
  end

  test "different clusters reject each other" do
    a = BeamMember.start(Net.name("a"))
    b = BeamMember.start(Net.name("b"), cluster_id: "blue")
    connect(a, b)

    eventually(fn -> {:refused, b.node, "blue"} in BeamMember.events(a) end)
    eventually(fn -> {:refused, a.node, "default"} in BeamMember.events(b) end)
    assert BeamMember.alive(a) == [a.node]
    assert BeamMember.alive(b) == [b.node]
  end

  test "a plain node is observed and can query members" do
    a = BeamMember.start(Net.name("a"))
    plain = BeamMember.start_node(Net.name("p"))
    connect(plain, a)
    assert [%Member{} | _] = Beam.on(plain, GenServer, :call, [{:tiebeam, a.node}, :members])
    all_alive_at(a, [a, plain])
    assert BeamMember.member(a, plain).kind == :plain

    # The plain node joins the cluster after all.
    BeamMember.start_cluster(plain)
    all_alive([a, plain])
    eventually(fn -> BeamMember.member(a, plain).kind == :beam end)
  end

  defp all_alive_at(peer, peers) do
    nodes = peers |> Enum.map(& &1.node) |> Enum.sort()
    eventually(fn -> BeamMember.alive(peer) == nodes end)
  end

  test "metadata and broadcasts reach the other members" do
    [a, b] =
      peers = for prefix <- ~w(a b), do: BeamMember.start(Net.name(prefix), metadata: "first")

    connect(a, b)
    all_alive(peers)
    assert BeamMember.member(a, b).metadata == "first"

    :ok = Beam.on(b, Tiebeam, :set_metadata, [BeamMember.cluster(), "second"])
    eventually(fn -> BeamMember.member(a, b).metadata == "second" end)

    eventually(fn ->
      match?(%Member{round_trip: micros} when is_integer(micros), BeamMember.member(a, b))
    end)

    assert BeamMember.changes(a, b) == [:up]

    :ok = Beam.on(b, Tiebeam, :broadcast, [BeamMember.cluster(), "hello"])
    eventually(fn -> {:broadcast, b.node, "hello"} in BeamMember.events(a) end)
    refute {:broadcast, b.node, "hello"} in BeamMember.events(b)
  end

  test "remote subscribers receive events with the cluster identity" do
    [a, b] = peers = for prefix <- ~w(a b), do: BeamMember.start(Net.name(prefix), args: @no_mesh)
    connect(a, b)
    all_alive(peers)
    listener = Listener.start_node()
    Listener.listen(listener, a.node)
    BeamMember.stop_cluster(b)

    events =
      eventually(fn ->
        Enum.find(Listener.history(listener), &match?({_, _, {:member, :left, _}}, &1))
      end)

    assert {_, at, {:member, :left, %Member{node: left}}} = events
    assert {at, left} == {a.node, b.node}

    # A node must not dial because of a pid on a node that is not connected.
    outsider = Beam.start_peer(Net.name("s"), args: @no_mesh)
    pid = Beam.on(outsider, :erlang, :whereis, [:init])
    assert Beam.on(a, GenServer, :call, [:tiebeam, {:subscribe, pid}]) == {:error, :noconnection}

    # The subscription is removed when the subscriber exits.
    ExUnit.Callbacks.stop_supervised!(listener.node)

    eventually(fn ->
      Beam.on(a, :sys, :get_state, [:tiebeam]).membership.subscribers.remote == %{}
    end)
  end

  test "a slow remote subscriber gets a missed-event count" do
    a = BeamMember.start(Net.name("a"), args: @no_mesh)
    listener = Listener.start_node()
    Listener.listen(listener, a.node)
    set = fn metadata -> Beam.on(a, Tiebeam, :set_metadata, [BeamMember.cluster(), metadata]) end
    os_pid = Beam.os_pid(listener)

    OsProcess.send_signal(os_pid, :STOP)
    # The sender is suspended until the listener reads again.
    sender =
      Beam.on(a, :erlang, :spawn, [Cluster, :send_megabytes, [{:nobody, listener.node}, 64]])

    send = fn ->
      Beam.on(a, :erlang, :send, [{:nobody, listener.node}, :x, [:noconnect, :nosuspend]])
    end

    # The connection is intermittently writable until the OS buffers fill, so some of these
    # changes may get through.
    for number <- 1..20 do
      eventually(fn -> send.() == :nosuspend end)
      :ok = set.("busy #{number}")
    end

    OsProcess.send_signal(os_pid, :CONT)
    eventually(fn -> not Beam.on(a, Process, :alive?, [sender]) and send.() == :ok end)
    :ok = set.("free")
    events = fn -> for {_, _, event} <- Listener.history(listener), do: event end

    eventually(fn ->
      Enum.any?(events.(), &match?({:member, :updated, %Member{metadata: "free"}}, &1))
    end)

    passed =
      Enum.count(events.(), &match?({:member, :updated, %Member{metadata: "busy " <> _}}, &1))

    assert passed < 20
    # Other events may also have been missed, for example under load.
    assert Enum.sum(for {:missed, count} <- events.(), do: count) >= 20 - passed
  end

  test "received traffic is counted over TCP and TLS" do
    {:ok, _} = Application.ensure_all_started(:ssl)
    authority = Certificates.authority("ours")
    identity = Certificates.certificate(authority, ["localhost"])
    tls = Certificates.args(:beam, authority, identity: identity)

    for args <- [[], tls] do
      [a, b] =
        for prefix <- ~w(a b),
            do: Beam.start_peer(Net.name(prefix, "localhost"), args: @no_mesh ++ args)

      received = fn -> Beam.on(a, Tiebeam.Net.Connection, :received, [b.node]) end
      assert received.() == nil
      connect(a, b)
      before = received.()
      assert is_integer(before)
      assert Beam.on(a, :erpc, :call, [b.node, :erlang, :node, []]) == b.node
      assert received.() > before
    end
  end

  test "a hidden node can be a member" do
    a = BeamMember.start(Net.name("a"))
    b = BeamMember.start(Net.name("b"), hidden: true, join: [a.node])
    all_alive([a, b])
  end

  test "a cluster survives starting and stopping distribution" do
    a = BeamMember.start(Net.name("a"))
    name = Net.name("b")

    paths =
      for app <- [:elixir, :logger, :tiebeam],
          arg <- ["-pa", Application.app_dir(app, "ebin")],
          do: arg

    options = %{
      connection: :standard_io,
      args:
        Enum.map(
          ~w(-logger level emergency -setcookie) ++ [Net.cookie() | paths],
          &String.to_charlist/1
        )
    }

    b = %{peer: start_supervised!(%{id: :b, start: {:peer, :start_link, [options]}}), node: name}
    {:ok, _} = Beam.on(b, Application, :ensure_all_started, [:tiebeam])
    BeamMember.start_cluster(b, join: [a.node])
    assert BeamMember.alive(b) == [:nonode@nohost]

    {:ok, _} = Beam.on(b, Node, :start, [name, :longnames])
    all_alive([a, b])
    assert BeamMember.changes(b, %{node: :nonode@nohost}) == [:down]

    :ok = Beam.on(b, Node, :stop, [])
    eventually(fn -> BeamMember.alive(b) == [:nonode@nohost] end)
    eventually(fn -> BeamMember.status(a, b) == :dead end)
    assert BeamMember.changes(b, a) == [:up, :down]
  end
end
