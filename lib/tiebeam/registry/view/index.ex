defmodule Tiebeam.Registry.View.Index do
  @moduledoc false
  # The rows that a `Tiebeam.Registry.View` keeps in an ordered table, which has one writer.
  #
  # | row | purpose |
  # |---|---|
  # | `{{scope, kind}, count}` | the number of registrations |
  # | `{{scope, kind, pid, key}, numbers}` | the keys of a process; `:unique` for one without entry rows |
  # | `{{scope, :entry, key, number}, pid, value}` | the entries of a key, in registration order |
  #
  # Unique keys have entry rows only while the cluster is stopped.

  alias Tiebeam.Registry.{Key, View}

  # Entries per chunk of a scan. The caller's heap holds only one chunk, and the results.
  @chunk 500

  @spec init(:ets.table(), View.t()) :: true
  def init(table, view), do: :ets.insert(table, {{view.scope, view.kind}, 0})

  @spec clear(:ets.table(), View.t()) :: true
  def clear(table, %{scope: scope, kind: kind}) do
    if kind == :duplicate, do: :ets.match_delete(table, {{scope, :entry, :_, :_}, :_, :_})
    :ets.match_delete(table, {{scope, kind, :_, :_}, :_})
    :ets.delete(table, {scope, kind})
  end

  @spec count(:ets.table(), View.t()) :: non_neg_integer
  def count(table, view), do: :ets.lookup_element(table, {view.scope, view.kind}, 2)

  @doc "Returns the keys of a process, once for each registration."
  @spec keys(:ets.table(), View.t(), pid) :: [term]
  def keys(table, view, pid) do
    for [key, numbers] <- :ets.match(table, {{view.scope, view.kind, pid, :"$1"}, :"$2"}),
        key <- List.duplicate(Key.to_name(key), size(numbers)),
        do: key
  end

  @doc "Returns each key with each of its processes."
  @spec registrations(:ets.table(), View.t()) :: [{key :: term, pid}]
  def registrations(table, view) do
    for [pid, key] <- :ets.match(table, {{view.scope, view.kind, :"$1", :"$2"}, :_}),
        do: {Key.to_name(key), pid}
  end

  @doc "Returns how many values a process has under a key."
  @spec count(:ets.table(), View.t(), key :: term, pid) :: non_neg_integer
  def count(table, view, key, pid),
    do: size(numbers(table, {view.scope, view.kind, pid, Key.from_name(key)}))

  @spec any_key?(:ets.table(), View.t(), pid) :: boolean
  def any_key?(table, view, pid),
    do: :ets.match(table, {{view.scope, view.kind, pid, :_}, :_}, 1) != :"$end_of_table"

  @spec lookup(:ets.table(), View.t(), key :: term) :: [{pid, term}]
  def lookup(table, view, key) do
    row = {{view.scope, :entry, Key.from_name(key), :_}, :"$1", :"$2"}
    :ets.select(table, [{row, [], [{{:"$1", :"$2"}}]}])
  end

  @doc "Passes the entries to `fun` in chunks, and concatenates its results."
  @spec flat_map_entries(:ets.table(), View.t(), ([{term, pid, term}] -> [result])) :: [result]
        when result: term
  def flat_map_entries(table, view, fun) do
    row = {{view.scope, :entry, :"$1", :_}, :"$2", :"$3"}
    flat_map_chunks(:ets.match(table, row, @chunk), fun)
  end

  defp flat_map_chunks(:"$end_of_table", _fun), do: []

  defp flat_map_chunks({rows, continuation}, fun) do
    results = fun.(for [key, pid, value] <- rows, do: {Key.to_name(key), pid, value})
    results ++ flat_map_chunks(:ets.match(continuation), fun)
  end

  @spec values(:ets.table(), View.t(), key :: term, pid) :: [term]
  def values(table, view, key, pid) do
    id = {view.scope, view.kind, pid, Key.from_name(key)}
    for {_key, _pid, value} <- rows(table, id, numbers(table, id)), do: value
  end

  @doc "Replaces the values of a process under a key. Returns their previous number."
  @spec put(:ets.table(), View.t(), key :: term, pid, [term]) :: non_neg_integer
  def put(table, %{scope: scope, kind: kind} = view, key, pid, values) do
    id = {scope, kind, pid, Key.from_name(key)}
    previous = numbers(table, id)

    numbers =
      if kind == :duplicate or view.offline != nil,
        do: merge(table, id, rows(table, id, previous), values),
        else: :unique

    if values == [], do: :ets.delete(table, id), else: :ets.insert(table, {id, numbers})
    :ets.update_counter(table, {scope, kind}, length(values) - size(previous))
    size(previous)
  end

  @doc "Copies the values of a process under a key, with their positions, unless `table` has any."
  @spec copy(source :: :ets.table(), :ets.table(), View.t(), key :: term, pid) :: term
  def copy(source, table, %{scope: scope, kind: kind}, key, pid) do
    id = {scope, kind, pid, Key.from_name(key)}

    with [] <- numbers(table, id), [_ | _] = rows <- rows(source, id, numbers(source, id)) do
      :ets.insert(table, [{id, for({key, _pid, _value} <- rows, do: elem(key, 3))} | rows])
      :ets.update_counter(table, {scope, kind}, length(rows))
    end
  end

  @doc "Adds entries in the given order."
  @spec append(:ets.table(), View.t(), [{key :: term, pid, value :: term}]) :: :ok
  def append(table, view, entries) do
    Enum.each(entries, fn {key, pid, value} ->
      put(table, view, key, pid, values(table, view, key, pid) ++ [value])
    end)
  end

  # Values that remain keep their position, and so does a single value that is updated.
  defp merge(table, id, [{key, _pid, value} | rows], [value | values]),
    do: [elem(key, 3) | merge(table, id, rows, values)]

  defp merge(table, _id, [{key, pid, _previous}], [value]) do
    :ets.insert(table, {key, pid, value})
    [elem(key, 3)]
  end

  defp merge(table, id, [{key, _pid, _value} | rows], values) do
    :ets.delete(table, key)
    merge(table, id, rows, values)
  end

  defp merge(table, {scope, _kind, pid, key}, [], values) do
    for value <- values do
      number = System.unique_integer([:monotonic])
      :ets.insert(table, {{scope, :entry, key, number}, pid, value})
      number
    end
  end

  @doc "Repairs the rows after their writer was killed."
  @spec repair(:ets.table(), View.t()) :: :ok
  def repair(table, %{scope: scope, kind: kind}) do
    if kind == :duplicate do
      for [key, number, pid] <- :ets.match(table, {{scope, :entry, :"$1", :"$2"}, :"$3", :_}),
          number not in numbers(table, {scope, kind, pid, key}),
          do: :ets.delete(table, {scope, :entry, key, number})
    end

    rows = :ets.match(table, {{scope, kind, :_, :_}, :"$1"})
    :ets.insert(table, {{scope, kind}, Enum.sum(for [numbers] <- rows, do: size(numbers))})
    :ok
  end

  defp numbers(table, id), do: with([{_id, numbers}] <- :ets.lookup(table, id), do: numbers)

  defp rows(table, {scope, _kind, _pid, key}, numbers),
    do: Enum.flat_map(numbers, &:ets.lookup(table, {scope, :entry, key, &1}))

  defp size(:unique), do: 1
  defp size(numbers), do: length(numbers)
end
