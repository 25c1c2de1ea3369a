defmodule Tiebeam.Leadership.Watches do
  @moduledoc false
  # The key watches on this node. Each has an id for the core and a monitor on its process.

  alias Tiebeam.{Codec, Table}

  # `table` maps ids to `{process, prefix, monitor}`, and `{process, prefix}` and monitors to ids.
  @enforce_keys [:cluster, :table]
  defstruct @enforce_keys ++ [next: 0]

  @spec new(Tiebeam.name()) :: struct
  def new(cluster), do: %__MODULE__{cluster: cluster, table: :ets.new(__MODULE__, [:private])}

  @doc "Translates a request into a core command, which refers to a watch by id."
  @spec handle_request(struct, command :: term, pid) :: {command :: term, struct}
  def handle_request(%{next: id} = state, {:watch, prefix}, pid) do
    if known = get(state, {pid, prefix}) do
      {{:watch, known, prefix}, state}
    else
      monitor = Process.monitor(pid)
      :ets.insert(Table.members_of(state.cluster), {{:key_watcher, pid, prefix}})
      :ets.insert(state.table, [{id, {pid, prefix, monitor}}, {{pid, prefix}, id}, {monitor, id}])
      {{:watch, id, prefix}, %{state | next: id + 1}}
    end
  end

  # The next id is unused, so the core simply replies with success.
  def handle_request(state, {:unwatch, prefix}, pid) do
    id = get(state, {pid, prefix}) || state.next
    {{:unwatch, id}, remove(state, id)}
  end

  def handle_request(state, command, _pid), do: {command, state}

  @doc "Handles the core's reply, removing the watch if it was rejected."
  @spec handle_reply(struct, command :: term, reply :: term) :: struct
  def handle_reply(state, {:watch, _id, _prefix}, {:leadership, {:done, _entry}}), do: state
  def handle_reply(state, {:watch, id, _prefix}, _refused), do: remove(state, id)
  def handle_reply(state, _command, _reply), do: state

  @doc """
  Removes a watch whose process has exited. Returns the command for the core, or `nil` for an
  unknown monitor.
  """
  @spec handle_down(struct, monitor :: reference) :: {command :: term, struct} | nil
  def handle_down(state, monitor) do
    if id = get(state, monitor), do: {{:unwatch, id}, remove(state, id)}
  end

  defp get(state, key) do
    with [{_key, value}] <- :ets.lookup(state.table, key), do: value, else: ([] -> nil)
  end

  defp remove(state, id) do
    with [{^id, {pid, prefix, monitor}}] <- :ets.take(state.table, id) do
      Process.demonitor(monitor)
      :ets.delete(Table.members_of(state.cluster), {:key_watcher, pid, prefix})
      :ets.delete(state.table, {pid, prefix})
      :ets.delete(state.table, monitor)
    end

    state
  end

  @doc "Cancels the watches that the core has ended, and notifies their processes."
  @spec cancel(struct, [non_neg_integer]) :: struct
  def cancel(state, ids) do
    for id <- ids, {pid, prefix, _monitor} <- [get(state, id)] do
      send(pid, {:tiebeam, state.cluster, {:kv, :unwatched, prefix}})
      remove(state, id)
    end

    state
  end

  @doc """
  Cancels all watches when the core or Raft stops. Those of a crashed server are only in the
  table.
  """
  @spec restart(struct) :: struct
  def restart(%{cluster: cluster} = state) do
    members = Table.members_of(cluster)

    for {{:key_watcher, pid, prefix}} <- :ets.match_object(members, {{:key_watcher, :_, :_}}) do
      :ets.delete(members, {:key_watcher, pid, prefix})
      send(pid, {:tiebeam, cluster, {:kv, :unwatched, prefix}})
    end

    ids = :ets.select(state.table, [{{:"$1", {:_, :_, :_}}, [], [:"$1"]}])
    Enum.reduce(ids, state, &remove(&2, &1))
  end

  @doc "Notifies a watcher of a change. `value` is `nil` for a deletion."
  @spec notify(
          struct,
          id :: non_neg_integer,
          key :: binary,
          value :: binary | nil,
          revision :: pos_integer
        ) ::
          :ok
  def notify(state, id, key, value, revision) do
    with {pid, _prefix, _monitor} <- get(state, id),
         {:ok, event} <- event(key, value, revision) do
      send(pid, {:tiebeam, state.cluster, event})
    end

    :ok
  end

  defp event(key, nil, revision), do: {:ok, {:kv, :delete, key, revision}}

  defp event(key, value, revision) do
    with {:ok, value} <- Codec.decode(value), do: {:ok, {:kv, :put, key, value, revision}}
  end
end
