defmodule Tiebeam.GlobalRegistry.Meta do
  @moduledoc false
  # The metadata of a `Tiebeam.GlobalRegistry`: a last-writer-wins map.
  #
  # Each key is a group. The registry's owner on every node joins it with the newest version that
  # it has seen, so a value lasts as long as one node does. A version is `{{time, node}, result}`,
  # where `result` is what `fetch/2` returns: `:error` is the tombstone of a deleted key.

  alias Tiebeam.Registry.{Name, View}
  alias Tiebeam.{Group, Registry, Table}

  @scope :tiebeam_meta

  @type result :: {:ok, term} | :error

  @spec fetch(View.t(), key :: term) :: result
  def fetch(view, key), do: elem(version(view, key), 1)

  defp version(view, key) do
    case :ets.lookup(view.name, {:meta, Name.normalize(key)}) do
      [{_key, version}] -> version
      [] -> {{0, nil}, :error}
    end
  end

  # The functions below run in the owner.

  @doc "Stores the node-local `:meta` option, and merges the values from other nodes."
  @spec init(View.t(), [{term, term}]) :: :ok
  def init(%{cluster: cluster, scope: scope, kind: kind} = view, meta) do
    for {key, value} <- meta, do: store(view, key, {{0, nil}, {:ok, value}})
    :ok = Registry.subscribe(cluster, scope: @scope, prefix: {scope, kind})

    # Local memberships belong to a previous owner.
    for {{^scope, ^kind, key}, pid, version, _node} <- Group.rows(cluster, @scope, :any),
        node(pid) != node(),
        do: adopt(view, key, version)

    :ok
  end

  @spec put(View.t(), key :: term, result) :: :ok | {:error, Registry.error()}
  def put(view, key, result) do
    {{previous, _node}, _result} = version(view, key)
    version = {{max(System.os_time(:microsecond), previous + 1), node()}, result}

    with published when published in [:ok, {:error, :left}] <- publish(view, key, version),
         do: store(view, key, version)
  end

  @spec apply_event(View.t(), tuple) :: :ok
  def apply_event(view, {change, @scope, {_scope, _kind, key}, _pid, version})
      when change in [:joined, :rejoined],
      do: adopt(view, key, version)

  def apply_event(_view, _event), do: :ok

  defp adopt(view, key, {{time, _node} = stamp, _result} = version) when is_integer(time) do
    if stamp > elem(version(view, key), 0) do
      store(view, key, version)
      publish(view, key, version)
    end

    :ok
  end

  defp adopt(_view, _key, _invalid), do: :ok

  defp store(view, key, version) do
    :ets.insert(view.name, {{:meta, Name.normalize(key)}, version})
    :ok
  end

  # A crash of the cluster's server must not take the owner and its linked processes down.
  defp publish(view, key, version) do
    Table.served({:error, :unknown}, fn ->
      Group.join(view.cluster, {view.scope, view.kind, key}, self(), version, scope: @scope)
    end)
  end
end
