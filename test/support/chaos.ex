defmodule Support.Chaos do
  @moduledoc """
  A cluster of real nodes whose supervised children are called while nodes come and go.

  Servers run one supervisor for each promise. The client is a member that runs no children and is
  never disturbed. `Support.Chaos.Steps` changes the servers; this module checks the invariants.
  """

  import ExUnit.Assertions
  import Support.Eventually
  import Tiebeam.Test, except: [eventually: 1, eventually: 2]

  alias Support.Chaos.Hook
  alias Support.{CounterChild, Scratch}
  alias Tiebeam.{DynamicSupervisor, KV, Leader, Plug.Health, Ring}

  @cluster __MODULE__
  @promises [:strong, :eventual]
  @partitions 256

  defstruct [:client, :expect, :duplicates, :ebin, tolerated: [], servers: [], counts: %{}]

  @doc """
  Starts `:expect` servers, the client and some children. With `:ebin`, the first servers run
  another build of the package; with `:later_ebin`, those that replace them do. Calls may
  fail with the reasons in `:tolerated`.
  """
  def start(options) do
    duplicates = Scratch.file("")
    chaos = %__MODULE__{expect: options[:expect], duplicates: duplicates, ebin: options[:ebin]}
    servers = for _ <- 1..chaos.expect, do: boot(chaos, :healthy)
    for server <- servers, do: join(chaos, server, servers)
    for server <- servers, do: await_ready(server)

    client = start_node(prefix: "client", children: [cluster(chaos, servers)])
    chaos = settle(%{chaos | servers: servers, client: client, ebin: options[:later_ebin]})
    chaos = %{chaos | tolerated: options[:tolerated] || []}
    {:ok, _revision} = call(client, KV, :put, [@cluster, "marker", 1])
    add_children(chaos, 20)
  end

  @doc "Starts a server's VM, with `Support.Chaos.Hook` in `mode`."
  def boot(chaos, mode) do
    server = start_node(prefix: "server", args: if(chaos.ebin, do: ["-pa", chaos.ebin], else: []))
    :ok = call(server, Hook, :install, [mode, chaos.duplicates])
    server
  end

  @doc "Starts the cluster and the supervisors on a server."
  def join(chaos, server, seeds) do
    start_child(server, cluster(chaos, seeds))

    for promise <- @promises do
      options = [cluster: @cluster, name: promise, promise: promise, settle: 100]
      start_child(server, {DynamicSupervisor, options})
    end

    server
  end

  defp cluster(chaos, seeds) do
    join = for seed <- seeds, do: seed.node

    {Tiebeam,
     name: @cluster, profile: :fast, expect: chaos.expect, replace_after: 1_000, join: join}
  end

  @doc "Waits for readiness, as a deployment platform does before stopping the next node."
  def await_ready(server) do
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
    Enum.all?(@promises, fn promise ->
      shares =
        for server <- servers,
            do: length(call(chaos.client, Ring, :partitions, [{@cluster, promise}, server.node]))

      Enum.sum(shares) == @partitions
    end)
  end

  # Waits until all voters are alive, so that the cluster tolerates the next fault.
  defp settle(chaos) do
    nodes = [chaos.client | chaos.servers]
    names = for node <- nodes, do: node.node
    assert_members(@cluster, nodes, on: nodes, within: 60_000)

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

  defp add_children(chaos, count) do
    # A child's number is the UDP port of its lock: below the ephemeral ports, and apart from
    # those of other test runs.
    first = 10_000 + rem(String.to_integer(System.pid()), 100) * 200 + map_size(chaos.counts)

    added =
      for promise <- @promises, port <- first..(first + count - 1), into: %{} do
        id = {promise, port}
        arguments = [{@cluster, promise}, CounterChild.spec(id)]
        assert {:ok, _pid} = call(chaos.client, DynamicSupervisor, :start_child, arguments)
        {id, 0}
      end

    %{chaos | counts: Map.merge(chaos.counts, added)}
  end

  @doc """
  Runs a step while the client calls all children, then checks the invariants. The step returns
  its kind, `:graceful`, `:crash` or `:freeze`, and the new state.
  """
  def run(chaos, step) do
    callers =
      Enum.flat_map(@promises, fn promise ->
        ids = for {{^promise, _port} = id, _count} <- chaos.counts, do: id
        call(chaos.client, CounterChild, :start_load, [{@cluster, promise}, ids])
      end)

    {kind, chaos} = step.(add_children(chaos, 2))
    settle(chaos)
    if kind != :graceful, do: eventually(fn -> merged?(chaos) end)
    results = call(chaos.client, CounterChild, :stop_load, [callers])

    assert_one_group(chaos)
    assert_one_copy(chaos, kind)
    counts = Map.new(chaos.counts, fn {id, _count} -> {id, count(chaos, id)} end)
    if kind == :graceful, do: assert_nothing_lost(chaos, results, counts)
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
    nodes = [chaos.client | chaos.servers]
    assert_leader(@cluster, on: nodes, within: 60_000)

    for node <- nodes do
      refute match?({:foreign, _nodes}, call(node, Tiebeam, :health, [@cluster]).group)

      eventually(fn ->
        match?({:ok, 1, _revision}, call(node, KV, :get, [@cluster, "marker"]))
      end)
    end
  end

  # The copies on a frozen node keep their sockets while they do not run.
  defp assert_one_copy(chaos, :freeze), do: File.write!(chaos.duplicates, "")

  defp assert_one_copy(chaos, _kind),
    do:
      assert(
        File.read!(chaos.duplicates) == "",
        "two copies ran:\n#{File.read!(chaos.duplicates)}"
      )

  defp count(chaos, {promise, _port} = id) do
    arguments = [{@cluster, promise}, id, :get, [timeout: 30_000]]

    case call(chaos.client, DynamicSupervisor, :call, arguments) do
      {:ok, count} -> count
      error -> flunk("the child #{inspect(id)} is gone: #{inspect(error)}")
    end
  end

  defp assert_nothing_lost(chaos, results, counts) do
    assert for({id, {:error, reason}} <- results, reason not in chaos.tolerated, do: {id, reason}) ==
             []

    handled = Enum.frequencies(for {id, {:ok, _count}} <- results, do: id)

    wrong =
      for {id, count} <- counts,
          expected = chaos.counts[id] + Map.get(handled, id, 0),
          count != expected,
          do: {id, expected: expected, got: count}

    assert wrong == []
  end
end
