defmodule Support.Conservation.Observer do
  @moduledoc """
  The one process of `test/integration/conservation_test.exs` that never moves. It runs the loads,
  and keeps the ledger of what they sent, what was acknowledged, and what the hosts recorded.

  A load adds items to one feature, in seeded bursts of calls and casts: from this node, or through
  a host's client. An item's digits are its load, its key and its sequence number.
  """
  use GenServer

  alias Support.Conservation.Host
  alias Tiebeam.{DynamicSupervisor, Inbox, KV, Registry, Ring}

  @cluster Conservation
  @keys 0..5
  @per_key 1_000_000

  # Their items need not keep the order in which one process added them to one key.
  @unordered [:pool, :keys]

  def start_link(seed), do: GenServer.start_link(__MODULE__, seed, name: :ledger)

  def start_children(feature, kind) do
    for key <- @keys do
      child = %{Host.child(feature, kind, node()) | id: key}
      {:ok, _pid} = DynamicSupervisor.start_child(Host.supervisor(feature, kind), child, 60_000)
    end
  end

  @doc "Casts `count` requests that each take this long to every key of all placed work."
  def occupy(kind, count, milliseconds) do
    for _request <- 1..count,
        feature <- Host.features(kind),
        feature in [:children, :eventual, :ring, :pool, :singleton],
        # These acknowledge a cast only when they take it, so they get no backlog from one sender.
        kind == :beam or count == 1 or feature in [:ring, :pool],
        key <- if(feature in [:pool, :singleton], do: [0], else: @keys),
        do: :ok = Host.request(feature, kind, node(), :cast, key, {:sleep, milliseconds})

    :ok
  end

  @doc "Starts a load on a feature in the language `kind`, from `node`."
  def start_load(feature, kind, node), do: call({:start_load, feature, kind, node})

  @doc "Waits until the loads have finished their bursts."
  def stop_loads do
    for pid <- call(:stop_loads) do
      monitor = Process.monitor(pid)
      receive do: ({:DOWN, ^monitor, :process, ^pid, _reason} -> :ok)
    end
  end

  @doc "Returns the number of acknowledged items, by feature."
  def progress, do: Map.new(call(:get).acknowledged, fn {it, items} -> {it, length(items)} end)

  @doc "Sets whether the outboxes can find their receiver."
  def receive_outboxes(true), do: Registry.register(@cluster, "ledger", Process.whereis(:ledger))
  def receive_outboxes(false), do: Registry.unregister(@cluster, "ledger")

  @doc "Compares the states with what was acknowledged. Returns the differences, by feature."
  def audit(hosts) do
    state = call(:get)

    for {feature, acknowledged} <- state.acknowledged,
        recorded = Enum.reverse(Map.get(state.recorded, feature, [])),
        found <- states(feature, hosts),
        faults = faults(feature, acknowledged, state.sent[feature], recorded ++ found),
        faults != [],
        into: %{},
        do: {feature, [acknowledged: length(acknowledged)] ++ faults}
  end

  # An item that was sent and not acknowledged may have been added once.
  defp faults(feature, acknowledged, sent, found) do
    confirmed = found -- (found -- acknowledged)

    reordered =
      for {_key, items} <- Enum.group_by(confirmed, &div(&1, @per_key)),
          feature not in @unordered,
          [item, next] <- Enum.chunk_every(items, 2, 1, :discard),
          item > next,
          do: item

    for {fault, [_ | _] = items} <-
          [lost: acknowledged -- found, surplus: found -- sent, reordered: reordered],
        do: {fault, {length(items), items |> Enum.sort() |> Enum.take(5)}}
  end

  # Returns the items of each replica.
  defp states(:machine, hosts) do
    for %{node: node} <- hosts do
      {:ok, items} = Tiebeam.StateMachine.command({:machine, node}, :items, 60_000)
      items
    end
  end

  defp states(:ring, _hosts) do
    ring = {@cluster, "ring"}
    keys = Enum.uniq_by(@keys, &Ring.partition_for(ring, &1))
    [Enum.flat_map(keys, &items(:ring, nil, &1))]
  end

  defp states(:keys, _hosts) do
    {:ok, entries} = KV.list(@cluster, "items/")
    [Enum.map(entries, &elem(&1, 1))]
  end

  defp states(feature, hosts) when feature in [:children, :eventual, :on_demand] do
    kinds = for %{kind: kind} <- hosts, feature in Host.features(kind), uniq: true, do: kind
    [for(kind <- kinds, key <- @keys, item <- items(feature, kind, key), do: item)]
  end

  defp states(_feature, _hosts), do: [[]]

  defp items(feature, kind, key) do
    {:ok, items} = Host.request(feature, kind, node(), :call, key, :items)
    items
  end

  defp call(request), do: GenServer.call(:ledger, request, :infinity)

  @impl true
  def init(seed), do: {:ok, %{seed: seed, loads: [], sent: %{}, acknowledged: %{}, recorded: %{}}}

  @impl true
  def handle_call({:start_load, feature, kind, node}, _from, state) do
    load = %{id: length(state.loads) + 1, feature: feature, kind: kind, node: node}
    seed = state.seed

    pid =
      spawn_link(fn ->
        :rand.seed(:exsss, {seed, load.id, 0})
        run(load, 0)
      end)

    {:reply, :ok, append(%{state | loads: [pid | state.loads]}, :acknowledged, feature, [])}
  end

  def handle_call(:stop_loads, _from, state),
    do: {:reply, tap(state.loads, &Enum.each(&1, fn pid -> send(pid, :stop) end)), state}

  def handle_call(:get, _from, state), do: {:reply, state, state}

  def handle_call({:"$tiebeam_delivery", _id, _item} = delivery, _from, state),
    do:
      {:reply, :ok,
       Inbox.handle(@cluster, delivery, state, &append(&2, :recorded, :outbox, [&1]))}

  def handle_call({:burst, feature, sent, acknowledged}, _from, state),
    do:
      {:reply, :ok,
       state |> append(:sent, feature, sent) |> append(:acknowledged, feature, acknowledged)}

  def handle_call({feature, items}, _from, state),
    do: {:reply, :ok, append(state, :recorded, feature, items)}

  defp append(state, field, feature, items),
    do: update_in(state, [field, Access.key(feature, [])], &Enum.reverse(items, &1))

  defp run(load, count) do
    requests =
      for number <- (count + 1)..(count + Enum.random(1..8)) do
        key = Enum.random(@keys)
        {Enum.random([:cast, :cast, :cast, :call]), key, (load.id * 10 + key) * @per_key + number}
      end

    acknowledged = add(load, requests)
    call({:burst, load.feature, Enum.map(requests, &elem(&1, 2)), acknowledged || []})

    receive do
      :stop -> :ok
    after
      Enum.random(0..150) -> if acknowledged, do: run(load, count + length(requests))
    end
  end

  defp add(%{node: node} = load, requests) when node == node(),
    do: Host.add(load.feature, load.kind, node, requests)

  # Returns `nil` once the client has stopped.
  defp add(load, requests) do
    GenServer.call({:"#{load.feature}_client", load.node}, {load.feature, requests}, :infinity)
  catch
    :exit, _reason -> nil
  end
end
