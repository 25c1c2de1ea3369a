defmodule Tiebeam.Registry.View.Offline do
  @moduledoc false
  # Keeps the local entries of a `Tiebeam.GlobalRegistry` while the cluster is stopped on this node,
  # and until `Tiebeam.Registry.View.Restore` has registered them again. Meanwhile the registry
  # behaves like one side of a netsplit.

  alias Tiebeam.{Registry, Table}
  alias Tiebeam.Registry.{View, Views}
  alias Tiebeam.Registry.View.Index

  @doc """
  Copies the local entries of each registry to a new table, and transfers that to the registry's
  owner. Runs after the cluster's server has exited, and before its tables are deleted.
  """
  @spec detach_all(Tiebeam.name()) :: :ok
  def detach_all(cluster) do
    # A registry that is being restored still has its table. Another may be stopping too.
    for %{restoring: nil} = view <- Views.list(cluster),
        do: Table.if_running(:ok, fn -> detach(view) end)

    :ok
  end

  defp detach(view) do
    table = :ets.new(__MODULE__, [:ordered_set, read_concurrency: true])
    offline = %{view | offline: table}
    {local, remote} = view |> View.entries() |> Enum.split_with(&(node(elem(&1, 1)) == node()))
    announce_claims(view, local)
    Index.init(table, offline)
    Index.append(table, offline, local)
    :ets.give_away(table, view.owner, nil)
    # The owner may be busy, and readers cannot wait for it.
    :ets.insert(view.name, {:view, offline})

    for {key, pid} <- Enum.uniq(for {key, pid, _value} <- remote, do: {key, pid}),
        do: View.notify(view, {:unregister, view.name, key, pid})
  end

  # The server may have exited before it indexed a claim and notified the listeners.
  defp announce_claims(%{kind: :unique, listeners: [_ | _]} = view, entries) do
    index = Table.index_of(view.cluster)
    Enum.each(entries, fn {key, pid, value} -> View.put(view, index, key, pid, [value]) end)
  end

  defp announce_claims(_view, _entries), do: :ok

  # The functions below run in the registry's owner.

  @doc "Replaces the values of a local process under a key."
  @spec put(View.t(), key :: term, pid, [term]) :: :ok | {:error, Registry.error()}
  def put(view, key, pid, []) do
    if Index.put(view.offline, view, key, pid, []) > 0,
      do: View.notify(view, {:unregister, view.name, key, pid}),
      else: {:error, :unknown}
  end

  def put(view, key, pid, values) do
    case view.kind == :unique and View.lookup(view, key) do
      [{holder, _value}] when holder != pid -> {:error, {:taken, holder}}
      _free -> View.put(view, view.offline, key, pid, values)
    end
  end

  @spec exited(View.t(), pid) :: :ok
  def exited(view, pid),
    do: Enum.each(View.keys(view, pid), &Index.put(view.offline, view, &1, pid, []))
end
