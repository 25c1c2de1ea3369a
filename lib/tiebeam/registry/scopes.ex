defmodule Tiebeam.Registry.Scopes do
  @moduledoc false
  # The tables of names. Each scope has its own, so that a scan reads no other scope's names. The
  # `:default` scope uses the cluster's named table, which also maps scopes to their tables.

  # Maximum number of tables. Callers write to them, so they are never deleted. Further scopes
  # share the cluster's table.
  @max_tables 1_024

  @type key :: {scope :: atom, name :: term}

  @doc "Returns a scope's table, or `nil` if it has never had a name."
  @spec table(atom, scope :: term) :: :ets.table() | nil
  def table(cluster, :default), do: cluster

  def table(cluster, scope) do
    case :ets.lookup(cluster, {scope}) do
      [{_key, _count, table}] -> table
      [] -> nil
    end
  end

  @spec tables(atom) :: [:ets.table()]
  def tables(cluster), do: :ets.lookup_element(cluster, :scope_tables, 2)

  @spec lookup(atom, key) :: [tuple]
  def lookup(cluster, {scope, _name} = key),
    do: if(table = table(cluster, scope), do: :ets.lookup(table, key), else: [])

  @doc "Selects from a scope's table. The specification must match the scope, too."
  @spec select(atom, scope :: term, :ets.match_spec()) :: [term]
  def select(cluster, scope, spec),
    do: if(table = table(cluster, scope), do: :ets.select(table, spec), else: [])

  @spec select_all(atom, :ets.match_spec()) :: [term]
  def select_all(cluster, spec), do: Enum.flat_map(tables(cluster), &:ets.select(&1, spec))

  @spec count(atom, scope :: term) :: non_neg_integer
  def count(cluster, scope) do
    case :ets.lookup(cluster, {scope}) do
      [{_key, count, _table}] -> count
      [] -> 0
    end
  end

  # ---- server side

  @doc "Returns the scopes that have a table."
  @spec list(atom) :: [atom]
  def list(cluster), do: :ets.select(cluster, [{{{:"$1"}, :_, :_}, [], [:"$1"]}])

  @spec put_count(atom, scope :: atom, integer) :: boolean
  def put_count(cluster, scope, count), do: :ets.update_element(cluster, {scope}, {2, count})

  @spec insert(atom, row :: tuple) :: true
  def insert(cluster, {{scope, _name}, _pid, _meta, _owner} = row),
    do: :ets.insert(ensure_table(cluster, scope), row)

  @spec delete(atom, key) :: true
  def delete(cluster, {scope, _name} = key), do: :ets.delete(ensure_table(cluster, scope), key)

  @spec ensure_table(atom, scope :: atom) :: :ets.table()
  def ensure_table(cluster, scope) do
    with nil <- table(cluster, scope) do
      tables = tables(cluster)
      table = if length(tables) < @max_tables, do: create(cluster, tables), else: cluster
      :ets.insert(cluster, {{scope}, 0, table})
      table
    end
  end

  # The heir is set here, because the owner may be killed before it learns of the table.
  defp create(cluster, tables) do
    table = :ets.new(Tiebeam.Names, [:public, read_concurrency: true, write_concurrency: true])

    with heir when is_pid(heir) <- :ets.info(cluster, :heir),
         do: :ets.setopts(table, {:heir, heir, nil})

    with owner when owner != self() <- :ets.info(cluster, :owner),
         do: :ets.give_away(table, owner, nil)

    :ets.insert(cluster, {:scope_tables, [table | tables]})
    table
  end
end
