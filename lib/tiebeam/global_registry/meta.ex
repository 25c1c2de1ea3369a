defmodule Tiebeam.GlobalRegistry.Meta do
  @moduledoc false
  # The metadata of a `Tiebeam.GlobalRegistry`: a last-writer-wins map.
  #
  # Each key is a group. The registry's owner on every node joins it with the newest version that
  # it has seen, so a value lasts as long as one node does. A version is `{{time, node}, result}`,
  # where `result` is what `fetch/2` returns: `:error` is the tombstone of a deleted key.
  #
  # A tombstone stays in the group only while another node shows a value. The owner remembers the
  # latest ones, and publishes them again for a node that returns with the deleted value.

  alias Tiebeam.Registry.{Name, Request, View}
  alias Tiebeam.{Group, Registry, Table}

  @scope :tiebeam_meta

  # Number of tombstones in each of the two generations.
  @max_tombstones 1_024

  # The timestamp of the `:meta` option, whose values are not published.
  @initial {0, nil}

  # `initial` holds the keys of that option. Their tombstones are permanent, because each new node
  # starts with their values.
  defstruct [:initial, tombstones: %{}, older_tombstones: %{}]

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
  def apply_event(meta, view, {:left, @scope, {_scope, _kind, key}, pid, _reason})
      when node(pid) != node() do
    sync(meta, view, key, :always)
    meta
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
      rotate(put_in(meta.tombstones[key], stamp))
    else
      :ets.insert(view.name, {{:meta, key}, version})
      meta
    end
  end

  defp rotate(meta) when map_size(meta.tombstones) < @max_tombstones, do: meta
  defp rotate(meta), do: %{meta | tombstones: %{}, older_tombstones: meta.tombstones}

  # If the cluster has stopped, `attach/2` publishes the version later.
  defp publish(view, key, version) do
    Table.if_running(:ok, fn ->
      Group.join(view.cluster, group(view, key), self(), version, scope: @scope)
    end)
  end

  defp group(view, key), do: {view.scope, view.kind, key}
end
