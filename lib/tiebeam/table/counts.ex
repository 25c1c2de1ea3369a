defmodule Tiebeam.Table.Counts do
  @moduledoc false
  # Running totals of a supervisor's children, so that counting reads no specifications. The
  # writer of a table keeps them in it, as a row with the key `{{:children}, name}`.

  alias Tiebeam.{Codec, Table}
  alias Tiebeam.Registry.Key

  @type t :: {total :: non_neg_integer, supervisors :: non_neg_integer}

  @spec get(:ets.table(), name :: term) :: t
  def get(table, name) do
    case :ets.lookup(table, {{:children}, Key.from_name(name)}) do
      [{_key, total, supervisors}] -> {total, supervisors}
      [] -> {0, 0}
    end
  end

  @doc "Returns how many children of a supervisor have a name in the registry."
  @spec names(Tiebeam.name(), supervisor :: term) :: non_neg_integer
  def names(cluster, supervisor), do: elem(get(Table.index_of(cluster), supervisor), 0)

  @spec clear(:ets.table()) :: true
  def clear(table), do: :ets.match_delete(table, {{{:children}, :_}, :_, :_})

  @spec add(:ets.table(), name :: term, total :: integer, supervisors :: integer) :: :ok
  def add(table, name, total, supervisors \\ 0) do
    key = {{:children}, Key.from_name(name)}

    with [0, 0] <- :ets.update_counter(table, key, [{2, total}, {3, supervisors}], {key, 0, 0}),
         do: :ets.delete(table, key)

    :ok
  end

  @doc "Counts the replacement of one encoded specification by another. Either may be `nil`."
  @spec replace(:ets.table(), name :: term, old :: binary | nil, new :: binary | nil) :: :ok
  def replace(_table, _name, same, same), do: :ok

  def replace(table, name, old, new),
    do: add(table, name, total(new) - total(old), supervisors(new) - supervisors(old))

  @doc "Counts a key that is about to be written to the table of committed data, or deleted."
  @spec put_key(:ets.table(), key :: binary, value :: binary | nil) :: :ok | :error
  def put_key(raft_table, "tiebeam/child/" <> rest = key, value) do
    old = Enum.find_value(:ets.lookup(raft_table, {:key, key}), &elem(&1, 2))
    # Decoding stops at the end of the supervisor's name.
    with {:ok, name} <- Codec.decode(rest), do: replace(raft_table, name, old, value)
  end

  def put_key(_raft_table, _key, _value), do: :ok

  defp total(nil), do: 0
  defp total(_spec), do: 1

  defp supervisors(spec) do
    case spec != nil and String.contains?(spec, "supervisor") and Codec.decode(spec) do
      {:ok, {1, %{type: :supervisor}}} -> 1
      {:ok, %{type: :supervisor}} -> 1
      _worker -> 0
    end
  end
end
