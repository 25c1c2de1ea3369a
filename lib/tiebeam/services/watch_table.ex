defmodule Tiebeam.Services.WatchTable do
  @moduledoc false
  # The service watches, indexed by process, monitor and topic. A change visits only the watches of
  # its two topics: its service's name, and its whole scope.
  #
  # | row, in the table of `Tiebeam.Services.Cache` | meaning |
  # |---|---|
  # | `{{:watch, pid, reference}, index, filter, monitor}` | a watch, served up to `index` or later |
  # | `{{:monitor, monitor}, pid, reference}` | the same, by monitor |
  # | `{{:by_topic, topic, pid, reference}, mask, filter}` | the same, by topic |
  # | `{{:topic, topic}, count}` | the number of watches of a topic |
  # | `{{:process, pid}, count, index}` | a process's watches, all served up to `index` or later |

  import Bitwise

  alias Tiebeam.Registry.Key
  alias Tiebeam.Services.{Cache, Filter}

  # Number of filters that are copied from the table at once, which keeps the server's heap small.
  @chunk 256

  # The width of a small integer, without its sign.
  @mask_bits 59

  @type id :: {pid, reference}
  @type watch :: {id, index :: non_neg_integer, Filter.t()}

  @doc "Rebuilds the indexes and monitors after a crash of the server. Returns the filters."
  @spec restore(:ets.table()) :: [Filter.t()]
  def restore(table) do
    for tag <- [:monitor, :process], do: :ets.match_delete(table, {{tag, :_}, :_, :_})
    :ets.match_delete(table, {{:by_topic, :_, :_, :_}, :_, :_})
    :ets.match_delete(table, {{:topic, :_}, :_})

    for {{:watch, pid, reference}, index, filter, _monitor} <-
          :ets.match_object(table, {{:watch, :_, :_}, :_, :_, :_}) do
      add(table, {{pid, reference}, index, filter})
      put_served(table, pid, 0)
      filter
    end
  end

  @doc "Adds a watch, and monitors its process."
  @spec add(:ets.table(), watch) :: :ok
  def add(table, {{pid, reference}, index, filter}) do
    monitor = Process.monitor(pid)
    topic = Cache.topic(filter)

    :ets.insert(table, [
      {{:watch, pid, reference}, index, filter, monitor},
      {{:monitor, monitor}, pid, reference},
      {topic_key(topic, pid, reference), mask(filter), filter}
    ])

    :ets.update_counter(table, {:process, pid}, 1, {nil, 0, index})
    :ets.update_counter(table, {:topic, topic}, 1, {nil, 0})
    :ok
  end

  @doc "Removes a watch. Returns its filter, or `nil` if there is no such watch."
  @spec remove(:ets.table(), id) :: Filter.t() | nil
  def remove(table, {pid, reference}) do
    case :ets.take(table, {:watch, pid, reference}) do
      [{_key, _index, filter, monitor}] ->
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
        {_key, index, filter, _monitor} <- :ets.lookup(table, {:watch, pid, reference}),
        do: {id, index, filter}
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

  @doc "Returns the index up to which a process is known to be served, or `nil` without a watch."
  @spec served(:ets.table(), pid) :: non_neg_integer | nil
  def served(table, pid), do: element(table, {:process, pid}, 2)

  defp element(table, key, position),
    do: with([row] <- :ets.lookup(table, key), do: elem(row, position), else: ([] -> nil))

  @doc "Records that a watch, or every watch of a process, has its changes up to an index."
  @spec put_served(:ets.table(), id | pid, non_neg_integer) :: boolean
  def put_served(table, {pid, reference}, index),
    do: :ets.update_element(table, {:watch, pid, reference}, {2, index})

  def put_served(table, pid, index), do: :ets.update_element(table, {:process, pid}, {3, index})

  @doc """
  Returns the watches that any of the changes concerns, of one process or of all, sorted. Also
  returns an upper bound for the number of times that a filter was matched against a change.
  """
  @spec concerned(:ets.table(), [Cache.entry()], pid | :all) :: {[id], matches :: non_neg_integer}
  def concerned(table, entries, pid) do
    by_topic =
      for {_index, {scope, previous, service}} <- entries,
          change = {mask(previous) ||| mask(service), previous, service},
          topic <- Cache.topics(scope, Key.from_name((service || previous).name)),
          reduce: %{},
          do: (by_topic -> Map.update(by_topic, topic, [change], &[change | &1]))

    own = if pid != :all, do: element(table, {:process, pid}, 1)

    {ids, matches} =
      for {topic, changes} <- by_topic, count = count(table, topic), count > 0, reduce: {[], 0} do
        {ids, matches} ->
          chunk = :ets.select(table, candidates(topic, pid, changes), @chunk)
          {collect(chunk, changes, ids), matches + min(count, own || count) * length(changes)}
      end

    {Enum.sort(ids), matches}
  end

  defp candidates(topic, pid, changes) do
    pid = if pid == :all, do: :"$1", else: pid
    absent = bnot(Enum.reduce(changes, 0, &(elem(&1, 0) ||| &2)))
    row = {topic_key(topic, pid, :"$2"), :"$3", :"$4"}
    [{row, [{:"=:=", {:band, :"$3", absent}, 0}], [{{{{pid, :"$2"}}, :"$3", :"$4"}}]}]
  end

  defp collect(:"$end_of_table", _changes, ids), do: ids

  defp collect({rows, continuation}, changes, ids) do
    found = for {id, mask, filter} <- rows, concerns?(changes, mask, filter), do: id
    collect(:ets.select(continuation), changes, found ++ ids)
  end

  defp concerns?([], _mask, _filter), do: false

  defp concerns?([{present, previous, service} | changes], mask, filter) do
    ((mask &&& present) == mask and
       (Filter.matches?(filter, previous) or Filter.matches?(filter, service))) or
      concerns?(changes, mask, filter)
  end

  # A Bloom filter of the tags and metadata entries. A service matches a filter only if its mask has
  # all bits of the filter's, so ETS can skip most other filters without copying them.
  defp mask(nil), do: 0

  defp mask(%{tags: tags, meta: meta}) do
    entries = if is_map(meta), do: Map.to_list(meta), else: []
    Enum.reduce(tags ++ entries, 0, &(&2 ||| 1 <<< :erlang.phash2(&1, @mask_bits)))
  end
end
