defmodule Tiebeam.Registry.View.Scan do
  @moduledoc false
  # Reads the entries that a new `Tiebeam.Registry.View` finds in its scope, one batch per server
  # turn. All at once, they would delay probes and Raft messages beyond the lease.

  alias Tiebeam.Registry.{Key, Scopes, View}
  alias Tiebeam.Table

  # Entries per batch: a few milliseconds of work.
  @batch 512

  # `selected` is the result of the latest `:ets.select`, whose keys are yet to be read.
  @enforce_keys [:table, :selected]
  defstruct @enforce_keys

  @type t :: %__MODULE__{}
  @type entry :: {key :: term, pid, values :: [term]}

  @spec start(View.t()) :: t
  def start(%{kind: :unique, scope: scope} = view),
    do: start(Scopes.table(view.cluster, scope), {{scope, :_}, :_, :_, :_})

  def start(view), do: start(Table.groups_of(view.cluster), {{view.scope, :_, :_}, :_, :_})

  defp start(nil, _pattern), do: %__MODULE__{table: nil, selected: :"$end_of_table"}

  # The table is fixed, so that writes between the batches cannot hide other rows.
  defp start(table, pattern) do
    :ets.safe_fixtable(table, true)
    selected = :ets.select(table, [{pattern, [], [{:element, 1, :"$_"}]}], @batch)
    %__MODULE__{table: table, selected: selected}
  end

  @doc "Returns the next entries as they are now."
  @spec next(t) :: {[entry], t}
  def next(%{selected: {keys, continuation}} = scan) do
    entries = for key <- keys, row <- :ets.lookup(scan.table, key), entry = entry(row), do: entry
    {entries, %{scan | selected: :ets.select(continuation)}}
  end

  def next(scan), do: {[], scan}

  @spec done?(t) :: boolean
  def done?(scan), do: scan.selected == :"$end_of_table"

  @spec stop(t) :: :ok
  def stop(scan) do
    if scan.table, do: :ets.safe_fixtable(scan.table, false)
    :ok
  end

  # The owner of a pending claim is not an atom. Its events are still to come.
  defp entry({{_scope, key}, pid, value, owner}), do: if(is_atom(owner), do: {key, pid, [value]})
  defp entry({{_scope, key, pid}, meta, _owner}), do: {Key.to_name(key), pid, View.unpack(meta)}
end
