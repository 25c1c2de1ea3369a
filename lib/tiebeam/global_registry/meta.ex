defmodule Tiebeam.GlobalRegistry.Meta do
  @moduledoc false
  # The metadata of a `Tiebeam.GlobalRegistry`: a last-writer-wins map.
  #
  # Each key is a group. The registry's owner on every node joins it with the newest version that
  # it has seen, so a value lasts as long as one node does. A version is `{{time, node}, result}`,
  # where `result` is what `fetch/2` returns: `:error` is the tombstone of a deleted key.
  #
  # A tombstone stays in the group only while another node shows a value. The owner remembers the
  # latest ones, and publishes them again for a node that returns with the deleted value. It also
  # remembers those of the keys that an absent node had, however many others are deleted.

  alias Tiebeam.{Group, Registry, Table}
  alias Tiebeam.Registry.{Name, View}
  alias Tiebeam.Registry.Writes.Request

  @scope :tiebeam_meta

  # Number of tombstones in each of the two generations.
  @max_tombstones 1_024

  # How long a node may stay away with a key's value, in seconds, and the maximum number of such
  # keys. The core's replicas have the same limits for their children.
  @max_absence 7 * 86_400
  @max_absent_keys 1_000_000

  # The timestamp of the `:meta` option, whose values are not published.
  @initial {0, nil}

  # `initial` holds the keys of that option. Their tombstones are permanent, because each new node
  # starts with their values. `absent` has the keys of absent nodes, each with its deadline.
  defstruct [:initial, tombstones: %{}, older_tombstones: %{}, absent: %{}]

  @type t :: %__MODULE__{}
  @type result :: {:ok, term} | :error

  @spec fetch(View.t(), key :: term) :: result
  def fetch(view, key) do
    case :ets.lookup(view.name, {:meta, Name.normalize(key)}) do
      [{_key, {_stamp, result}}] -> result
      [] -> :error
    end
  end

  # The functions below run in the owner.

  @doc "Stores the node-local `:meta` option."
  @spec new(View.t(), [{term, term}]) :: t
  def new(view, pairs) do
    pairs = for {key, value} <- pairs, do: {Name.normalize(key), value}

    for {key, value} <- pairs,
        reduce: %__MODULE__{initial: MapSet.new(pairs, &elem(&1, 0))},
        do: (meta -> store(meta, view, key, {@initial, {:ok, value}}))
  end

  @doc "Merges the values of this node and the others, and subscribes to changes."
  @spec attach(t, View.t()) :: t
  def attach(meta, %{cluster: cluster, scope: scope, kind: kind} = view) do
    :ok = Registry.subscribe(cluster, scope: @scope, prefix: {scope, kind})

    # While the cluster was stopped, all other nodes were absent.
    deleted = Map.keys(meta.tombstones) ++ Map.keys(meta.older_tombstones)
    meta = Enum.reduce(deleted, meta, &put_absent(&2, &1))

    meta =
      for {{^scope, ^kind, _key} = group, pid, version, _node} <-
            Group.rows(cluster, @scope, :any),
          reduce: meta,
          do: (meta -> apply_event(meta, view, {:joined, @scope, group, pid, version}))

    for [key] <- :ets.match(view.name, {{:meta, :"$1"}, :_}), do: sync(meta, view, key, :always)
    meta
  end

  @spec put(t, View.t(), key :: term, result) :: {:ok | {:error, Registry.error()}, t}
  def put(meta, view, key, result) do
    key = Name.normalize(key)
    {{previous, _node}, _result} = version(meta, view, key)
    version = {{max(System.os_time(:microsecond), previous + 1), node()}, result}

    with {:ok, _valid} <- Request.new(:join, @scope, group(view, key), self(), version),
         published when published in [:ok, {:error, :left}] <- publish(view, key, version) do
      meta = store(meta, view, key, version)
      if result == :error, do: sync(meta, view, key, :always)
      {:ok, meta}
    else
      error -> {error, meta}
    end
  end

  # Local memberships are this owner's, or a previous owner's.
  @spec apply_event(t, View.t(), tuple) :: t
  def apply_event(meta, view, {:left, @scope, {_scope, _kind, key}, pid, reason})
      when node(pid) != node() do
    sync(meta, view, key, :always)
    if reason in [:down, :left, :restarted], do: put_absent(meta, key), else: meta
  end

  def apply_event(
        meta,
        view,
        {change, @scope, {_, _, key}, pid, {{time, _} = stamp, _} = version}
      )
      when change in [:joined, :rejoined] and node(pid) != node() and is_integer(time) do
    {known, _result} = version(meta, view, key)
    meta = if stamp > known, do: store(meta, view, key, version), else: meta
    sync(meta, view, key, :if_current)
    meta
  end

  def apply_event(meta, _view, _event), do: meta

  # Updates this node's membership. An owner that lags behind its events must not publish a value
  # that has been deleted since, so `:if_current` requires that another node still shows it.
  defp sync(meta, view, key, condition) do
    Table.if_running(:ok, fn ->
      members = Group.lookup(view.cluster, group(view, key), scope: @scope)
      others = for {pid, version} <- members, node(pid) != node(), do: version
      own = List.keyfind(members, self(), 0)
      version = version(meta, view, key)

      publish? =
        case version do
          {@initial, _result} -> false
          {_stamp, :error} -> key in meta.initial or Enum.any?(others, &match?({_, {:ok, _}}, &1))
          _value -> condition == :always or own != nil or version in others
        end

      cond do
        publish? -> own == {self(), version} or publish(view, key, version)
        own -> Group.leave(view.cluster, group(view, key), self(), scope: @scope)
        true -> :ok
      end
    end)
  end

  defp version(meta, view, key) do
    case :ets.lookup(view.name, {:meta, key}) do
      [{_key, version}] -> version
      [] -> {meta.tombstones[key] || meta.older_tombstones[key] || @initial, :error}
    end
  end

  defp store(meta, view, key, {stamp, result} = version) do
    if result == :error and key not in meta.initial do
      :ets.delete(view.name, {:meta, key})
      rotate(put_in(meta.tombstones[key], stamp), view)
    else
      :ets.insert(view.name, {{:meta, key}, version})
      meta
    end
  end

  defp put_absent(%{absent: absent} = meta, key)
       when map_size(absent) < @max_absent_keys or is_map_key(absent, key),
       do: put_in(meta.absent[key], System.monotonic_time(:second) + @max_absence)

  defp put_absent(meta, _key), do: meta

  defp rotate(meta, _view) when map_size(meta.tombstones) < @max_tombstones, do: meta

  defp rotate(meta, view) do
    now = System.monotonic_time(:second)
    absent = Map.filter(meta.absent, fn {_key, deadline} -> deadline > now end)
    needed? = fn {key, _stamp} -> is_map_key(absent, key) or unconfirmed?(view, key) end
    older = meta.older_tombstones |> Map.filter(needed?) |> Map.merge(meta.tombstones)
    %{meta | tombstones: %{}, older_tombstones: older, absent: absent}
  end

  # A node that is cut off shows its value until it is known to be down, and this owner shows the
  # tombstone until it has handled that event.
  defp unconfirmed?(view, key) do
    Table.if_running(true, fn ->
      Group.rows(view.cluster, @scope, {:name, group(view, key)}) != []
    end)
  end

  # If the cluster has stopped, `attach/2` publishes the version later.
  defp publish(view, key, version) do
    Table.if_running(:ok, fn ->
      Group.join(view.cluster, group(view, key), self(), version, scope: @scope)
    end)
  end

  defp group(view, key), do: {view.scope, view.kind, key}
end
