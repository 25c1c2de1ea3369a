defmodule Tiebeam.Raft.Watchers do
  @moduledoc false
  # The processes of each watch. A process stays until it has been sent `:unwatched`, in a table
  # that outlives the server, so that no crash ends its watch in silence.
  #
  # | table | row | meaning |
  # |---|---|---|
  # | `members` | `{{:key_watcher, pid, id}, prefix, monitor}` | a process has the watch `id` |
  # | `table` | `{{id, pid}, sent}` | the last queued event that it needs no more, or `:joining` |
  # | `table` | `{monitor, id}` | |

  alias Tiebeam.Table

  @enforce_keys [:cluster, :members, :table]
  defstruct @enforce_keys

  @type t :: %__MODULE__{cluster: Tiebeam.name(), members: :ets.table(), table: :ets.table()}

  @typedoc "The core's id of a watch."
  @type id :: non_neg_integer

  @spec new(Tiebeam.name()) :: t
  def new(cluster) do
    table = :ets.new(__MODULE__, [:private, :ordered_set])
    %__MODULE__{cluster: cluster, members: Table.members_of(cluster), table: table}
  end

  @doc "Adds and monitors a process. It gets no changes before `mark_sent/4`."
  @spec add(t, id, pid, prefix :: binary) :: true
  def add(watchers, id, pid, prefix) do
    monitor = Process.monitor(pid)
    :ets.insert(watchers.members, {{:key_watcher, pid, id}, prefix, monitor})
    :ets.insert(watchers.table, [{{id, pid}, :joining}, {monitor, id}])
  end

  @spec remove(t, id, pid) :: :ok
  def remove(watchers, id, pid) do
    for {_key, _prefix, monitor} <- :ets.take(watchers.members, {:key_watcher, pid, id}) do
      Process.demonitor(monitor)
      :ets.delete(watchers.table, {id, pid})
      :ets.delete(watchers.table, monitor)
    end

    :ok
  end

  @doc "Sends `:unwatched` to a process, and removes it."
  @spec unwatch(t, id, pid) :: :ok
  def unwatch(watchers, id, pid) do
    prefix = :ets.lookup_element(watchers.members, {:key_watcher, pid, id}, 2)
    send(pid, {:tiebeam, watchers.cluster, {:kv, :unwatched, prefix}})
    remove(watchers, id, pid)
  end

  @doc "Like `unwatch/3` for all processes, including those of a crashed server."
  @spec unwatch_all(t) :: :ok
  def unwatch_all(watchers) do
    rows = :ets.match(watchers.members, {{:key_watcher, :"$1", :"$2"}, :_, :_})
    Enum.each(rows, fn [pid, id] -> unwatch(watchers, id, pid) end)
  end

  @doc "Returns the last queued event that a process needs no more. `nil` if it lacks the watch."
  @spec sent(t, id, pid) :: non_neg_integer | :joining | nil
  def sent(watchers, id, pid), do: get(watchers, {id, pid})

  @spec mark_sent(t, id, pid, number :: non_neg_integer) :: boolean
  def mark_sent(watchers, id, pid, number),
    do: :ets.update_element(watchers.table, {id, pid}, {2, number})

  @spec id_of(t, monitor :: reference) :: id | nil
  def id_of(watchers, monitor), do: get(watchers, monitor)

  @doc """
  Returns a watch's processes after `last`, in order: those that need the event `number`, or `:all`.
  """
  @spec list(t, id, last :: pid | nil, number :: pos_integer | :all) :: [pid]
  def list(%{table: table}, id, last, number) do
    # Any pid is greater than an atom, and any atom than a number. A single watcher is the common
    # case, and much cheaper without a match specification.
    with {^id, pid} = key <- :ets.next(table, {id, last}),
         false <- match?({^id, _another}, :ets.next(table, key)) do
      if number == :all or :ets.lookup_element(table, key, 2) < number, do: [pid], else: []
    else
      true ->
        needs = if number == :all, do: [], else: [{:<, :"$2", number}]
        :ets.select(table, [{{{id, :"$1"}, :"$2"}, [{:>, :"$1", last} | needs], [:"$1"]}])

      _none ->
        []
    end
  end

  @doc "Returns the watches of a process."
  @spec ids(members :: :ets.table(), pid) :: [id]
  def ids(members, pid),
    do: :ets.select(members, [{{{:key_watcher, pid, :"$1"}, :_, :_}, [], [:"$1"]}])

  @doc "Returns whether a process has a watch."
  @spec any?(members :: :ets.table(), pid) :: boolean
  def any?(members, pid),
    do: match?({:key_watcher, ^pid, _id}, :ets.next(members, {:key_watcher, pid, -1}))

  defp get(watchers, key) do
    with [{_key, value}] <- :ets.lookup(watchers.table, key), do: value, else: ([] -> nil)
  end
end
