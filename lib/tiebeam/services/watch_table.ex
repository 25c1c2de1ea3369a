defmodule Tiebeam.Services.WatchTable do
  @moduledoc false
  # The service watches, indexed by process, monitor and topic. A change visits only the watches of
  # its two topics: its service's name, and its whole scope.
  #
  # | row, in the table of `Tiebeam.Services.Cache` | meaning |
  # |---|---|
  # | `{{:watch, pid, reference}, progress, filter, monitor}` | a watch |
  # | `{{:monitor, monitor}, pid, reference}` | the same, by monitor |
  # | `{{:by_topic, topic, pid, reference}, mask, progress, filter}` | the same, by topic |
  # | `{{:topic, topic}, count}` | the number of watches of a topic |
  # | `{{:process, pid}, count, index}` | a process's watches, all served up to `index` or later |

  import Bitwise

  alias Tiebeam.Registry.Key
  alias Tiebeam.Services.{Cache, Filter, Mask}

  # Number of filters that are copied from the table at once, which keeps the server's heap small.
  @chunk 256

  @type id :: {pid, reference}

  @typedoc "`progress` holds the index of the last change sent, or else of the watch's start."
  @type watch :: {id, progress :: :atomics.atomics_ref(), Filter.t()}

  @doc "Rebuilds the indexes and monitors after a crash of the server. Returns the filters."
  @spec restore(:ets.table()) :: [Filter.t()]
  def restore(table) do
    for tag <- [:monitor, :process], do: :ets.match_delete(table, {{tag, :_}, :_, :_})
    :ets.match_delete(table, {{:by_topic, :_, :_, :_}, :_, :_, :_})
    :ets.match_delete(table, {{:topic, :_}, :_})

    for {{:watch, pid, reference}, progress, filter, _monitor} <-
          :ets.match_object(table, {{:watch, :_, :_}, :_, :_, :_}) do
      add(table, {pid, reference}, filter, :atomics.get(progress, 1))
      put_served(table, pid, 0)
      filter
    end
  end

  @spec member?(:ets.table(), id) :: boolean
  def member?(table, {pid, reference}), do: :ets.member(table, {:watch, pid, reference})

  @doc "Adds a watch for the changes after an index, and monitors its process."
  @spec add(:ets.table(), id, Filter.t(), non_neg_integer) :: :ok
  def add(table, {pid, reference}, filter, index) do
    progress = :atomics.new(1, [])
    :atomics.put(progress, 1, index)
    monitor = Process.monitor(pid)
    topic = Cache.topic(filter)

    :ets.insert(table, [
      {{:watch, pid, reference}, progress, filter, monitor},
      {{:monitor, monitor}, pid, reference},
      {topic_key(topic, pid, reference), Mask.new(filter), progress, filter}
    ])

    :ets.update_counter(table, {:process, pid}, 1, {nil, 0, index})
    :ets.update_counter(table, {:topic, topic}, 1, {nil, 0})
    :ok
  end

  @doc "Removes a watch. Returns its filter, or `nil` if there is no such watch."
  @spec remove(:ets.table(), id) :: Filter.t() | nil
  def remove(table, {pid, reference}) do
    case :ets.take(table, {:watch, pid, reference}) do
      [{_key, _progress, filter, monitor}] ->
        topic = Cache.topic(filter)
        Process.demonitor(monitor)
        :ets.delete(table, {:monitor, monitor})
        :ets.delete(table, topic_key(topic, pid, reference))

        for key <- [{:topic, topic}, {:process, pid}],
            :ets.update_counter(table, key, -1) == 0,
            do: :ets.delete(table, key)

        filter

      [] ->
        nil
    end
  end

  defp topic_key({scope, name}, pid, reference),
    do: {:by_topic, {Key.from_name(scope), name}, pid, reference}

  @doc "Returns the watches that still exist."
  @spec lookup(:ets.table(), [id]) :: [watch]
  def lookup(table, ids) do
    for {pid, reference} = id <- ids,
        {_key, progress, filter, _monitor} <- :ets.lookup(table, {:watch, pid, reference}),
        do: {id, progress, filter}
  end

  @spec by_monitor(:ets.table(), reference) :: id | nil
  def by_monitor(table, monitor) do
    case :ets.lookup(table, {:monitor, monitor}) do
      [{_key, pid, reference}] -> {pid, reference}
      [] -> nil
    end
  end

  @doc "Returns the number of watches of a topic."
  @spec count(:ets.table(), Cache.topic()) :: non_neg_integer
  def count(table, topic), do: element(table, {:topic, topic}, 1) || 0

  @doc "Returns whether a scope has a watch."
  @spec any?(:ets.table(), scope :: atom) :: boolean
  def any?(table, scope),
    do: match?({:topic, {^scope, _name}}, :ets.next(table, {:topic, {scope, 0}}))

  @doc "Returns the index up to which a process is known to be served, or `nil` without a watch."
  @spec served(:ets.table(), pid) :: non_neg_integer | nil
  def served(table, pid), do: element(table, {:process, pid}, 2)

  defp element(table, key, position),
    do: with([row] <- :ets.lookup(table, key), do: elem(row, position), else: ([] -> nil))

  @doc "Records that every watch of a process has its changes up to an index."
  @spec put_served(:ets.table(), pid, non_neg_integer) :: boolean
  def put_served(table, pid, index), do: :ets.update_element(table, {:process, pid}, {3, index})

  @doc """
  Reduces over the watches that any of the changes concerns, of one process or of all. Also returns
  an upper bound for the number of times that a filter was matched against a change.
  """
  @spec reduce(:ets.table(), [Cache.entry()], pid | :all, acc, (watch, acc -> acc)) ::
          {acc, matches :: non_neg_integer}
        when acc: term
  def reduce(table, entries, pid, acc, fun) do
    by_topic =
      for {_index, {scope, previous, service, mask}} <- entries,
          change = {mask, previous, service},
          topic <- Cache.topics(scope, Key.from_name((service || previous).name)),
          reduce: %{},
          do: (by_topic -> Map.update(by_topic, topic, [change], &[change | &1]))

    own = if pid != :all, do: element(table, {:process, pid}, 1)

    for {topic, changes} <- by_topic, count = count(table, topic), count > 0, reduce: {acc, 0} do
      {acc, matches} ->
        chunk = :ets.select(table, candidates(topic, pid, changes), @chunk)
        acc = reduce_chunks(chunk, changes, acc, fun)
        {acc, matches + min(count, own || count) * length(changes)}
    end
  end

  defp candidates(topic, pid, changes) do
    pid = if pid == :all, do: :"$1", else: pid
    present = Enum.reduce(changes, 0, &(elem(&1, 0) ||| &2))
    row = {topic_key(topic, pid, :"$2"), :"$3", :"$4", :"$5"}
    [{row, [Mask.guard(present, :"$3")], [{{{{pid, :"$2"}}, :"$3", :"$4", :"$5"}}]}]
  end

  defp reduce_chunks(:"$end_of_table", _changes, acc, _fun), do: acc

  defp reduce_chunks({rows, continuation}, changes, acc, fun) do
    acc =
      for {id, mask, progress, filter} <- rows,
          concerns?(changes, mask, filter),
          reduce: acc,
          do: (acc -> fun.({id, progress, filter}, acc))

    reduce_chunks(:ets.select(continuation), changes, acc, fun)
  end

  defp concerns?([], _mask, _filter), do: false

  defp concerns?([{present, previous, service} | changes], mask, filter) do
    ((mask &&& present) == mask and
       (Filter.matches?(filter, previous) or Filter.matches?(filter, service))) or
      concerns?(changes, mask, filter)
  end
end
