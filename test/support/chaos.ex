defmodule Support.Chaos do
  @moduledoc """
  A cluster of real nodes whose supervised children are called while nodes come and go.

  BEAM servers run one supervisor for each promise, and Rust servers a strong one. The client is a
  BEAM member that runs no children. `Support.Chaos.Steps` changes the servers; this module checks
  the invariants.
  """

  import ExUnit.Assertions
  import Support.Eventually
  import Tiebeam.Test, except: [eventually: 1, eventually: 2]

  alias Support.Chaos.Hook
  alias Support.{CallerChild, CounterChild, RustPeer, Scratch}
  alias Tiebeam.{DynamicSupervisor, KV, Leader, Plug.Health, Ring}

  @cluster __MODULE__
  @partitions 256

  defstruct [:client, :expect, :duplicates, :ebin, :host] ++
              [crowd: [], servers: [], counts: %{}, callers: []]

  @doc """
  Starts `:expect` servers, the client and some children. With `:ebin`, the first servers run
  another build of the package; with `:later_ebin`, those that replace them do. With
  `host: :rust`, the servers are Rust nodes. `:crowd` lists the `Support.Crowd` switches of BEAM
  servers.
  """
  def start(options) do
    duplicates = Scratch.file("")
    chaos = %__MODULE__{expect: options[:expect], duplicates: duplicates, ebin: options[:ebin]}
    chaos = start_nodes(%{chaos | host: options[:host] || :beam, crowd: options[:crowd] || []})
    chaos = await_stable(%{chaos | ebin: options[:later_ebin]})
    {:ok, _revision} = call(chaos.client, KV, :put, [@cluster, "marker", 1])
    chaos = add_children(chaos, 20)
    if chaos.host == :beam, do: add_callers(chaos), else: chaos
  end

  # Half of them write a key, and the others call one of those, wherever it runs.
  defp add_callers(chaos) do
    {supervisor, timeout} = {{@cluster, :strong}, [timeout: 30_000]}

    callers =
      for number <- 1..3,
          writer = {:strong, {:writer, number}},
          {id, call} <- [
            {writer, {KV, :put, [@cluster, "written", number, timeout]}},
            {{:strong, {:reader, number}},
             {DynamicSupervisor, :call, [supervisor, writer, :get, timeout]}}
          ] do
        arguments = [supervisor, CallerChild.spec(id, call)]
        assert {:ok, _pid} = call(chaos.client, DynamicSupervisor, :start_child, arguments)
        id
      end

    %{chaos | callers: callers}
  end

  defp start_nodes(%{host: :beam} = chaos) do
    servers = for _ <- 1..chaos.expect, do: boot(chaos, :healthy)
    for server <- servers, do: join(chaos, server, servers)
    for server <- servers, do: await_ready(chaos, server)
    client = start_node(prefix: "client", children: [cluster(chaos, servers)])
    %{chaos | servers: servers, client: client}
  end

  # Rust servers are controlled through the client, which joins after they have bootstrapped.
  defp start_nodes(%{host: :rust} = chaos) do
    chaos = %{chaos | client: start_node(prefix: "client")}
    add = fn _number, servers -> servers ++ [start_server(chaos, :healthy, servers)] end
    servers = Enum.reduce(1..chaos.expect, [], add)
    for server <- servers, do: await_ready(chaos, server)
    start_child(chaos.client, cluster(chaos, servers))
    %{chaos | servers: servers}
  end

  defp promises(%{host: :beam}), do: [:strong, :eventual]
  defp promises(%{host: :rust}), do: [:strong]

  @doc "Starts a server whose children start in `mode`, and joins it to `seeds`."
  def start_server(%{host: :beam} = chaos, mode, seeds), do: join(chaos, boot(chaos, mode), seeds)

  def start_server(%{host: :rust} = chaos, mode, seeds) do
    args = ~w(--fixture --profile fast --expect #{chaos.expect} --replace-after 1)

    server =
      start_rust_node(prefix: "server", program: RustPeer.program(), join: seeds, args: args)

    recorder = call(chaos.client, :erlang, :spawn, [Hook, :record_reports, [chaos.duplicates]])
    assert is_pid(call_fixture(chaos, server, :run_counters, [:strong, mode, recorder]))
    server
  end

  defp call_fixture(chaos, server, function, arguments),
    do: call(chaos.client, :erpc, :call, [server.node, :fixture, function, arguments])

  @doc "Starts a server's VM, with `Support.Chaos.Hook` in `mode`."
  def boot(chaos, mode) do
    server = start_node(prefix: "server", args: if(chaos.ebin, do: ["-pa", chaos.ebin], else: []))
    :ok = call(server, Hook, :install, [mode, chaos.duplicates])
    if chaos.crowd != [], do: call(server, Support.Crowd, :load_modules, [])
    server
  end

  @doc "Starts the cluster and the supervisors on a server."
  def join(chaos, server, seeds) do
    # It stops last, so the handoff is crowded too.
    start_child(server, Support.Crowd)
    start_child(server, cluster(chaos, seeds))

    for promise <- promises(chaos) do
      options = [cluster: @cluster, name: promise, consistency: promise, settle: 100]
      start_child(server, {DynamicSupervisor, options})
    end

    :ok = call(server, Support.Crowd, :start, [switches(chaos, seeds)], 120_000)
    server
  end

  # The servers share the cores. If all of them computed and sent in bulk, a plain call between two
  # would take longer than a session lasts.
  defp switches(%{crowd: crowd}, servers) do
    if crowd != [] and Enum.any?(servers, &(call(&1, Support.Crowd, :started, []) == crowd)),
      do: crowd -- [:compute, :bulk],
      else: crowd
  end

  defp cluster(chaos, seeds) do
    join = for seed <- seeds, do: seed.node

    # Bulk traffic delays any message for longer than the election timeout of `:fast`.
    profile = if chaos.crowd == [], do: :fast, else: :lan

    {Tiebeam,
     name: @cluster, profile: profile, expect: chaos.expect, replace_after: 1_000, join: join}
  end

  @doc "Waits for readiness, as a deployment platform does before stopping the next node."
  def await_ready(%{host: :rust} = chaos, server) do
    eventually(fn -> call_fixture(chaos, server, :is_ready, []) end)
    server
  end

  def await_ready(%{host: :beam}, server) do
    options = Health.init(cluster: @cluster)

    eventually(fn ->
      match?({200, _type, _body}, call(server, Health, :answer, [options, ["ready"]]))
    end)

    server
  end

  @doc "Waits until no partition is on `server` any more, as the client sees it."
  def await_moved_from(chaos, server) do
    eventually(fn -> assigned?(chaos, chaos.servers -- [server]) end)
  end

  defp assigned?(chaos, servers) do
    Enum.all?(promises(chaos), fn promise ->
      shares =
        for server <- servers,
            do: length(call(chaos.client, Ring, :partitions, [{@cluster, promise}, server.node]))

      Enum.sum(shares) == @partitions
    end)
  end

  # Waits until all voters are alive, so that the cluster tolerates the next fault.
  defp await_stable(chaos) do
    nodes = [chaos.client | chaos.servers]
    names = for node <- nodes, do: node.node
    assert_members(@cluster, nodes, on: beam_nodes(chaos), within: 60_000)

    eventually(fn ->
      with {:ok, members} <- call(chaos.client, Leader, :members, [@cluster]) do
        voters = for %{voter: true, node: voter} <- members, do: voter
        voters -- names == [] and length(voters) >= min(chaos.expect, length(chaos.servers))
      else
        {:error, _reason} -> false
      end
    end)

    eventually(fn -> assigned?(chaos, chaos.servers) end)
    chaos
  end

  defp beam_nodes(chaos), do: Enum.filter([chaos.client | chaos.servers], &(&1.kind == :beam))

  defp spec(%{host: :beam}, id), do: CounterChild.spec(id)

  defp spec(%{host: :rust}, {_promise, port} = id),
    do: %{id: id, start: {:factory, "counter", {port, 0}}}

  defp add_children(chaos, count) do
    # A child's number is the UDP port of its lock: below the ephemeral ports, and apart from
    # those of other test runs.
    first = 10_000 + rem(String.to_integer(System.pid()), 100) * 200 + map_size(chaos.counts)

    added =
      for promise <- promises(chaos), port <- first..(first + count - 1), into: %{} do
        id = {promise, port}
        arguments = [{@cluster, promise}, spec(chaos, id)]
        assert {:ok, _pid} = call(chaos.client, DynamicSupervisor, :start_child, arguments)
        {id, 0}
      end

    %{chaos | counts: Map.merge(chaos.counts, added)}
  end

  @doc """
  Runs a step while the client calls all children, then checks the invariants. The step returns
  its kind, `:graceful`, `:pause`, `:crash` or `:isolation`, and the new state.
  """
  def run(chaos, step) do
    callers =
      Enum.flat_map(promises(chaos), fn promise ->
        ids = for {{^promise, _port} = id, _count} <- chaos.counts, do: id
        call(chaos.client, CounterChild, :start_load, [{@cluster, promise}, ids])
      end)

    chaos = add_children(chaos, 2)
    tokens = tokens(chaos)
    marks = for id <- chaos.callers, do: call_child(chaos, id, :up)
    {kind, chaos} = step.(chaos)
    await_stable(chaos)

    if kind != :graceful and :eventual in promises(chaos),
      do: eventually(fn -> merged?(chaos) end)

    results = call(chaos.client, CounterChild, :stop_load, [callers])

    assert_one_group(chaos)
    assert_fenced(Hook.take_duplicates(chaos.duplicates), kind, tokens)
    counts = Map.new(chaos.counts, fn {id, _count} -> {id, count(chaos, id)} end)
    if kind == :graceful, do: assert_nothing_lost(chaos, results, counts)
    kept = for id <- chaos.callers, do: {:ok, count(chaos, id)}
    if kind in [:graceful, :pause], do: assert(kept == marks)
    %{chaos | counts: counts}
  end

  # After a fault, an `:eventual` child may revert to its duplicate's state, until each child runs
  # only on its partition's owner and no handoff is pending.
  defp merged?(chaos) do
    copies =
      Enum.flat_map(chaos.servers, &call(&1, Hook, :eventual_copies, [{@cluster, :eventual}]))

    ids = for {{:eventual, _port} = id, _count} <- chaos.counts, do: {id, :at_owner}

    Enum.sort(copies) == Enum.sort(ids) and
      not Enum.any?(chaos.servers, &call(&1, Hook, :pending_states?, [{@cluster, :eventual}]))
  end

  defp assert_one_group(chaos) do
    nodes = beam_nodes(chaos)
    if chaos.host == :beam, do: assert_leader(@cluster, on: nodes, within: 60_000)
    for %{kind: :rust} = server <- chaos.servers, do: await_ready(chaos, server)

    for node <- nodes do
      refute match?({:foreign, _nodes}, call(node, Tiebeam, :health, [@cluster]).group)

      eventually(fn ->
        match?({:ok, 1, _revision}, call(node, KV, :get, [@cluster, "marker"]))
      end)
    end
  end

  # A frozen or suspended copy keeps its socket, so its successor must have a higher token.
  defp assert_fenced(duplicates, :isolation, tokens) do
    for {id, token} <- duplicates do
      assert token > tokens[id], "two copies of #{inspect(id)} ran without a new token"
    end
  end

  defp assert_fenced(duplicates, _kind, _tokens), do: assert(duplicates == [])

  defp tokens(chaos) do
    for {{:strong, _port} = id, _count} <- chaos.counts, into: %{} do
      {:ok, token} =
        eventually(fn -> with {:error, _reason} <- call_child(chaos, id, :token), do: nil end)

      {id, token}
    end
  end

  @doc "Returns `{id, token}` for each strong child on a server."
  def tokens_on(chaos, server) do
    for {id, token} <- tokens(chaos),
        pid = call(chaos.client, DynamicSupervisor, :whereis, [{@cluster, :strong}, id]),
        node(pid) == server.node,
        do: {id, token}
  end

  @doc "Calls a child from the client."
  def call_child(chaos, {promise, _port} = id, request) do
    arguments = [{@cluster, promise}, id, request, [timeout: 30_000]]
    call(chaos.client, DynamicSupervisor, :call, arguments, 60_000)
  end

  defp count(chaos, id) do
    case call_child(chaos, id, :get) do
      {:ok, count} -> count
      error -> flunk("the child #{inspect(id)} is gone: #{inspect(error)}")
    end
  end

  defp assert_nothing_lost(chaos, results, counts) do
    assert for({id, {:error, reason}} <- results, do: {id, reason}) == []

    handled = Enum.frequencies(for {id, {:ok, _count}} <- results, do: id)

    wrong =
      for {id, count} <- counts,
          expected = chaos.counts[id] + Map.get(handled, id, 0),
          count != expected,
          do: {id, expected: expected, got: count, jumps: jumps(chaos, results, id)}

    assert wrong == []
  end

  # Returns the consecutive replies that do not count up. A jump to 1 is a start without the state,
  # and a repeated count is a second start with it.
  defp jumps(chaos, results, id) do
    replies = for {^id, {:ok, count}} <- Enum.reverse(results), do: count

    for {from, to} <- Enum.zip([chaos.counts[id] | replies], replies),
        to != from + 1,
        do: {from, to}
  end
end
