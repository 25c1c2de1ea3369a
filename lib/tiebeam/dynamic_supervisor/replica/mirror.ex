defmodule Tiebeam.DynamicSupervisor.Replica.Mirror do
  @moduledoc false
  # A table with a replica's entries, subscribers and pid. It outlives a crash of the replica, and
  # a restart of the cluster.

  alias Tiebeam.Table.Counts
  alias Tiebeam.DynamicSupervisor.Replica.Core
  alias Tiebeam.{Registry, Ring}

  @type t :: :ets.table()

  @spec new :: t
  def new, do: :ets.new(__MODULE__, [:ordered_set, :public])

  @doc "Makes the caller the table's replica, and lets `fetch!/2` find the table."
  @spec publish(t, Tiebeam.name(), Registry.name()) :: :ok
  def publish(mirror, cluster, name) do
    :ets.insert(mirror, {:replica, self()})
    # The previous replica may have been killed between an entry and its count.
    Counts.clear(mirror)
    for entry <- children(mirror, :_), do: Counts.replace(mirror, nil, nil, description(entry))
    :persistent_term.put({__MODULE__, cluster, name}, mirror)
  end

  @spec unpublish(Tiebeam.name(), Registry.name()) :: boolean
  def unpublish(cluster, name), do: :persistent_term.erase({__MODULE__, cluster, name})

  @spec fetch!(Tiebeam.name(), Registry.name()) :: t
  def fetch!(cluster, name), do: :persistent_term.get({__MODULE__, cluster, name})

  @spec replica(t) :: pid
  def replica(mirror), do: :ets.lookup_element(mirror, :replica, 2)

  @doc "Subscribes the caller to a partition, beside former owners that still run children."
  @spec subscribe(t, Ring.partition()) :: true
  def subscribe(mirror, partition) do
    key = {:subscriber, partition}

    others =
      for {_key, pids} <- :ets.lookup(mirror, key), pid <- pids, Process.alive?(pid), do: pid

    :ets.insert(mirror, {key, [self() | others]})
  end

  @doc "Returns the partitions that have had a subscriber."
  @spec subscribed(t) :: [Ring.partition()]
  def subscribed(mirror), do: :ets.select(mirror, [{{{:subscriber, :"$1"}, :_}, [], [:"$1"]}])

  @doc "Sends a message to the subscribers of a partition, or of all (`:_`)."
  @spec notify(t, Ring.partition() | :_, term) :: :ok
  def notify(mirror, partition, message) do
    for [pids] <- :ets.match(mirror, {{:subscriber, partition}, :"$1"}),
        pid <- pids,
        do: send(pid, message)

    :ok
  end

  @doc "Lists a node among `lost_peers/1` for this many milliseconds."
  @spec put_lost(t, node, non_neg_integer) :: true
  def put_lost(mirror, node, duration) do
    :ets.select_delete(mirror, [{{{:lost, :_}, :"$1"}, [{:"=<", :"$1", now()}], [true]}])
    :ets.insert(mirror, {{:lost, node}, now() + duration})
  end

  @spec delete_lost(t, node) :: true
  def delete_lost(mirror, node), do: :ets.delete(mirror, {:lost, node})

  @doc "Returns the nodes whose replicas have recently disappeared without stopping."
  @spec lost_peers(t) :: [node]
  def lost_peers(mirror),
    do: :ets.select(mirror, [{{{:lost, :"$1"}, :"$2"}, [{:>, :"$2", now()}], [:"$1"]}])

  defp now, do: System.monotonic_time(:millisecond)

  @spec put(t, Ring.partition(), Core.entry()) :: true
  def put(mirror, partition, entry) do
    id = elem(entry, 0)
    Counts.replace(mirror, nil, description(mirror, partition, id), description(entry))
    :ets.insert(mirror, {{:entry, partition, id}, entry})
  end

  @spec delete(t, Ring.partition(), id :: binary) :: true
  def delete(mirror, partition, id) do
    Counts.replace(mirror, nil, description(mirror, partition, id), nil)
    :ets.delete(mirror, {:entry, partition, id})
  end

  @spec count(t) :: Counts.t()
  def count(mirror), do: Counts.get(mirror, nil)

  @doc "Returns a child's encoded specification, or `nil`."
  @spec description(t, Ring.partition(), id :: binary) :: binary | nil
  def description(mirror, partition, id),
    do: Enum.find_value(:ets.lookup(mirror, {:entry, partition, id}), &description(elem(&1, 1)))

  defp description({_id, _version, _history, spec, _state}), do: spec && elem(spec, 0)

  @doc "Returns the entries of a partition, or of all (`:_`), including tombstones."
  @spec entries(t, Ring.partition() | :_) :: [Core.entry()]
  def entries(mirror, partition),
    do: :ets.select(mirror, [{{{:entry, partition, :_}, :"$1"}, [], [:"$1"]}])

  @doc "Returns the entries of the children of a partition, or of all (`:_`)."
  @spec children(t, Ring.partition() | :_) :: [Core.entry()]
  def children(mirror, partition) do
    is_child = {:"=/=", {:element, 4, :"$1"}, nil}
    :ets.select(mirror, [{{{:entry, partition, :_}, :"$1"}, [is_child], [:"$1"]}])
  end

  @doc "Returns the ids of a partition's children."
  @spec ids(t, Ring.partition()) :: [binary]
  def ids(mirror, partition) do
    row = {{:entry, partition, :"$1"}, {:_, :_, :_, :"$2", :_}}
    :ets.select(mirror, [{row, [{:"=/=", :"$2", nil}], [:"$1"]}])
  end

  @doc "Returns the partitions that have entries."
  @spec partitions(t) :: [Ring.partition()]
  def partitions(mirror), do: partitions_from(mirror, 0)

  defp partitions_from(mirror, first) do
    case :ets.next(mirror, {:entry, first, ""}) do
      {:entry, partition, _id} -> [partition | partitions_from(mirror, partition + 1)]
      :"$end_of_table" -> []
    end
  end
end
