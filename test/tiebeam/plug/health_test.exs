defmodule Tiebeam.Plug.HealthTest do
  use ExUnit.Case

  import Support.Eventually

  alias Support.{Beam, BeamMember, Net, RustMember, ScriptedDiscovery}
  alias Tiebeam.{Metrics, Options, Table}
  alias Tiebeam.Discovery.{Connector, Epmd, Static}
  alias Tiebeam.Net.Diagnosis
  alias Tiebeam.Plug.Health
  alias Tiebeam.Server.Reporter

  setup_all do
    start_supervised!({Tiebeam, name: Plugged, process: :plugged, voters: [node()]})
    :ok
  end

  # After a brief stall, a node reports itself as overloaded for a while.
  defp healthy(path, options),
    do: eventually(fn -> with %{status: 503} <- get(path, options), do: nil end)

  defp get(path, options) do
    conn = %Plug.Conn{path_info: String.split(path, "/", trim: true)}
    Health.call(conn, Health.init(options))
  end

  defp type(conn), do: :proplists.get_value("content-type", conn.resp_headers)

  test "a forwarded plug handles every path" do
    assert %{resp_body: "ok\n", halted: true} = healthy("/health", cluster: Plugged)
    assert %{status: 200, resp_body: text} = conn = get("/metrics", cluster: Plugged)
    assert type(conn) == Metrics.content_type()
    assert text =~ ~s(tiebeam_members{status="alive"} 1\n)
    assert %{status: 404, halted: true} = get("/nothing", cluster: Plugged)
  end

  test "a pipeline plug passes other paths through" do
    options = [cluster: Plugged, at: "/cluster"]
    assert %{halted: true} = healthy("/cluster/health", options)

    for path <- ["/health", "/cluster", "/cluster/other", "/"],
        do: assert(%{status: nil, halted: false} = get(path, options))
  end

  defmodule Endpoint do
    use Health, cluster: Plugged, at: "/cluster", only: [:serving]

    # Stands for a pipeline that begins with `Plug.SSL`.
    def call(conn, _options), do: %{conn | status: 301, halted: true}
  end

  test "with use, only the listed paths respond before the pipeline" do
    status = &Endpoint.call(%Plug.Conn{path_info: &1}, []).status
    eventually(fn -> status.(["cluster", "serving"]) == 200 end)
    for path <- [["cluster", "metrics"], ["serving"], []], do: assert(status.(path) == 301)
  end

  test "a node serves from its join until it leaves, also across a crash of its server" do
    start_supervised!({Tiebeam, name: Waiting, process: :waiting, expect: 3})
    assert %{status: 503, resp_body: "this node " <> _} = get("/serving", cluster: Waiting)

    start_supervised!({Tiebeam, name: Serving, process: :serving, voters: [node()]})
    healthy("/serving", cluster: Serving)
    # As if it had joined, and its next core found no quorum.
    :sys.replace_state(
      :waiting,
      &tap(&1, fn _ -> Table.Status.put(Waiting, Table.Status.get(Serving)) end)
    )

    server = Process.whereis(:waiting)
    Process.exit(server, :kill)
    eventually(fn -> Process.whereis(:waiting) not in [nil, server] end)
    :sys.get_state(:waiting)

    assert {get("/serving", cluster: Waiting).status, get("/ready", cluster: Waiting).status} ==
             {200, 503}

    :ok = Tiebeam.leave(Serving)
    assert get("/serving", cluster: Serving).resp_body == "this node is shutting down\n"
  end

  test "/ready names the failed condition" do
    eventually(fn -> get("/ready", cluster: Plugged, leader: true).status == 200 end)

    eventually(fn ->
      get("/ready", cluster: Plugged, members: 2).resp_body == "this node sees 1 of 2 members\n"
    end)

    assert %{status: 503, resp_body: "the cluster NoSuchCluster is not running on this node\n"} =
             get("/ready", cluster: NoSuchCluster)

    assert %{status: 503} = get("/metrics", cluster: NoSuchCluster)
  end

  test "a minority is healthy unless it needs a leader" do
    start_supervised!({Tiebeam, name: Halved, process: :halved})
    start_supervised!({Tiebeam, name: Voting, process: :voting, voters: [node()]})
    healthy("/ready", cluster: Voting, leader: true)
    # From here on, only the test writes to the tables.
    for process <- [:halved, :voting], do: :sys.suspend(process)

    observe = fn cluster, changes ->
      status = Table.Status.get(cluster)
      Table.Status.put(cluster, update_in(status.observation, &Enum.into(changes, &1)))
    end

    # Under load, degraded local health would be reported first.
    for cluster <- [Halved, Voting], do: observe.(cluster, minority: true, multiplier: 1)
    for path <- ["/health", "/ready"], do: assert(get(path, cluster: Halved).status == 200)
    for path <- ["/health", "/ready"], do: assert(get(path, cluster: Voting).status == 200)

    observe.(Voting, has_leader: false, is_leader_alive: false)
    for path <- ["/health", "/ready"], do: assert(get(path, cluster: Voting).status == 503)
    for process <- [:halved, :voting], do: :sys.resume(process)
  end

  test "a node is neither ready nor serving while its application starts or stops" do
    start_supervised!({Tiebeam, name: Phased, process: :phased})
    healthy("/ready", cluster: Phased)

    for {phase, text} <- [starting: "is starting", stopping: "is shutting down"] do
      send(:phased, {:tiebeam_phase, phase})
      :sys.get_state(:phased)

      for path <- ["/ready", "/serving"],
          do: assert(get(path, cluster: Phased).resp_body == "this node #{text}\n")
    end
  end

  # Waits until the core has found no peer for ten seconds. The host may still overrule it.
  defp await_alone(cluster, on \\ &apply/3),
    do: eventually(fn -> on.(Table.Status, :get, [cluster]).observation.readiness == :alone end)

  defp start_alone(name, options) do
    common = [name: name, process: Module.concat(name, Process), ready_when_alone: true]
    start_supervised!({Tiebeam, common ++ options})
  end

  @tag :full
  test "a lone node is ready once the peer that it failed to reach is known to be down" do
    stranger = Beam.start_peer(Net.name("stranger"), cookie: "another")

    # `Lost` starts first, so it has waited long enough once `First` has.
    for {name, other} <- [{Lost, stranger.node}, {First, Net.name("nobody")}] do
      start_alone(name, join: [other], voters: [node(), other], bootstrap_timeout: 1)

      assert %{status: 503, resp_body: "this node cannot find or reach another member" <> _} =
               get("/ready", cluster: name)
    end

    healthy("/ready", cluster: First)
    assert get("/ready", cluster: Lost).status == 503
    BeamMember.kill(stranger)
    healthy("/ready", cluster: Lost)
  end

  defmodule Waiting do
    @behaviour Tiebeam.Discovery
    @impl true
    def init(options), do: options
    @impl true
    def find(found: names), do: {:some, names, []}
    def find([]), do: Process.sleep(:infinity)
  end

  @tag :full
  test "failed discovery blocks readiness, but empty discovery does not" do
    scripted = fn script ->
      {ScriptedDiscovery, script: ScriptedDiscovery.start_script(script), interval: 20}
    end

    # The discovered node is unresponsive, which takes a while to detect.
    hanging_connect = {ScriptedDiscovery, :connect, [self(), fn -> Process.sleep(:infinity) end]}
    {ScriptedDiscovery, found} = scripted.([{:ok, [:"a@192.0.2.1"]}])

    searches = [
      {Dialling, {ScriptedDiscovery, [connect: hanging_connect] ++ found}, 503},
      {Forbidden, scripted.([{:error, :forbidden}]), 503},
      {Crashing, scripted.([:raise]), 503},
      {Unanswered, Waiting, 503},
      # A strategy with `interval: 0` blocks until it finds a node.
      {Patient, {Waiting, interval: 0}, 200},
      {Hearing, {Waiting, interval: 0, found: [:"b@192.0.2.1"], connect: hanging_connect}, 503},
      {Empty, scripted.([{:ok, []}]), 200},
      {Recovered, scripted.([{:error, :not_yet}, {:ok, []}]), 200}
    ]

    for {name, discovery, _status} <- searches do
      voters = [node(), Net.name("other")]
      start_alone(name, discovery: [discovery], voters: voters, bootstrap_timeout: 1)
    end

    for {name, _discovery, status} <- searches do
      await_alone(name)
      eventually(fn -> get("/ready", cluster: name).status == status end)
    end
  end

  @tag :full
  test "a late-named node is ready after dialling its peers" do
    node = BeamMember.start_node(nil)
    on = &Beam.on(node, &1, &2, &3)
    name = Net.name("late")

    # The node's pids change with its name.
    connector = fn cluster ->
      [pid] =
        for {{Connector, 0}, pid, _, _} <- on.(Supervisor, :which_children, [cluster]), do: pid

      pid
    end

    state = &on.(:sys, :get_state, [connector.(&1)])

    # The only lookup completes before the node gets its name.
    for {cluster, found} <- [{LateAlone, []}, {LateDialling, [Net.name("silent")]}] do
      connect = {ScriptedDiscovery, :hang, []}
      discovery = [{Static, nodes: found, interval: 600_000, connect: connect}]

      options = [
        name: cluster,
        process: Module.concat(cluster, Process),
        voters: [name, Net.name("other")],
        ready_when_alone: true,
        bootstrap_timeout: 1
      ]

      {:ok, _pid} = Beam.start_child(node, {Tiebeam, [discovery: discovery] ++ options})
      eventually(fn -> state.(cluster).status != :pending end)
    end

    ready? = fn cluster ->
      await_alone(cluster, on)

      match?(
        {200, _type, _text},
        on.(Health, :answer, [Health.init(cluster: cluster), ["ready"]])
      )
    end

    {:ok, _pid} = on.(Node, :start, [name, :longnames])
    eventually(fn -> ready?.(LateAlone) end)
    eventually(fn -> state.(LateDialling).tasks != %{} end)
    refute ready?.(LateDialling)

    # Stop the dial. Skip the lookup process, which also sleeps.
    {:links, links} = on.(Process, :info, [connector.(LateDialling), :links])

    for pid <- links -- [state.(LateDialling).search],
        on.(Process, :info, [pid, :current_function]) ==
          {:current_function, {Process, :sleep, 1}},
        do: on.(Process, :exit, [pid, :kill])

    eventually(fn -> ready?.(LateDialling) end)
  end

  @tag :full
  @tag skip: Net.skip_without_loopback_range()
  test "the first node is ready without its peers' epmd" do
    first = Tiebeam.Test.start_node()
    # The test kit's epmd listens on only one address.
    discovery = [{Epmd, hosts: ["127.0.0.9"]}]
    cluster = [name: ByEpmd, discovery: discovery, voters: [first.node, :"other@127.0.0.9"]]
    Tiebeam.Test.start_child(first, {Tiebeam, [ready_when_alone: true] ++ cluster})
    on = &Tiebeam.Test.call(first, &1, &2, &3)

    [connector] =
      for {{Connector, 0}, pid, _, _} <- on.(Supervisor, :which_children, [ByEpmd]), do: pid

    eventually(fn -> "node@127.0.0.9" in on.(:sys, :get_state, [connector]).found end)

    await_alone(ByEpmd, on)

    assert {200, _type, "ok\nsingletons cannot run: " <> _reason} =
             on.(Health, :answer, [Health.init(cluster: ByEpmd), ["ready"]])
  end

  @tag :full
  @tag skip: Net.skip_without_loopback_range()
  test "the first node is ready when epmd is disabled" do
    second = Net.name("second", "127.0.0.3")

    # Each node uses the same port, on its own host.
    args = ["-start_epmd", "false", "-erl_epmd_port", "#{Net.free_port()}"]
    args = args ++ ["-kernel", "inet_dist_use_interface", "{127,0,0,2}"]
    first = BeamMember.start_node(Net.name("first", "127.0.0.2"), args: args)

    {:ok, _} =
      BeamMember.start_tiebeam(first, voters: [first.node, second], ready_when_alone: true)

    cluster = Test.Cluster

    assert {:unreachable, "no node is listening at 127.0.0.3, port" <> _} =
             Beam.on(first, Diagnosis, :diagnose, [cluster, second])

    await_alone(cluster, &Beam.on(first, &1, &2, &3))
    ready = [Health.init(cluster: cluster), ["ready"]]

    assert {200, _type, "ok\nsingletons cannot run: " <> _reason} =
             Beam.on(first, Health, :answer, ready)
  end

  test "a cluster opening its store is not ready" do
    # The cluster's tables exist before its server starts.
    options = Options.validate!(name: Opening)
    start_supervised!({Table.Owner, {options, Reporter.new(Opening)}})

    for path <- ["/serving", "/health", "/ready", "/metrics"] do
      assert %{status: 503, resp_body: "the cluster Opening is starting on this node\n"} =
               get(path, cluster: Opening)
    end
  end

  test "a leaving node is not ready" do
    start_supervised!({Tiebeam, name: Leaving, process: :leaving})
    assert get("/ready", cluster: Leaving).status == 200
    :ok = Tiebeam.leave(Leaving)
    assert get("/ready", cluster: Leaving).status == 503
  end

  test "metric names, types and help match Rust nodes" do
    port = Net.free_port()
    name = Net.name("r")
    RustMember.start(name, args: ["--http", "127.0.0.1:#{port}", "--voters", "#{name}"])

    {:ok, socket} = :gen_tcp.connect({127, 0, 0, 1}, port, [:binary, active: false])

    :ok =
      :gen_tcp.send(
        socket,
        "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
      )

    rust = read(socket, "")
    assert rust =~ Metrics.content_type()

    assert described(rust) != []
    assert described(Metrics.prometheus(Plugged)) == described(rust)
    assert rows(Metrics.prometheus(Plugged)) == rows(rust)
  end

  defp read(socket, text) do
    case :gen_tcp.recv(socket, 0, 30_000) do
      {:ok, more} -> read(socket, text <> more)
      {:error, :closed} -> text
    end
  end

  # The metadata lines in order, and the sample names.
  defp described(text), do: Regex.scan(~r/^# .*$/m, text)
  defp rows(text), do: Regex.scan(~r/^(tiebeam_\S+) \S+$/m, text, capture: :all_but_first)
end
