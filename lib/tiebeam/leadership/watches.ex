defmodule Tiebeam.Leadership.Watches do
  @moduledoc false
  # The key watches on this node. Each has an id for the core and a monitor on its process.

  alias Tiebeam.{Codec, Table}

  # `watches` maps ids to `{process, prefix, monitor}`. `ids` indexes them by process and prefix,
  # and `monitors` by monitor.
  @enforce_keys [:cluster]
  defstruct @enforce_keys ++ [watches: %{}, ids: %{}, monitors: %{}, next: 0]

  @doc "Translates a request into a core command, which refers to a watch by id."
  @spec handle_request(struct, command :: term, pid) :: {command :: term, struct}
  def handle_request(%{ids: ids, next: id} = state, {:watch, prefix}, pid) do
    case ids do
      %{{^pid, ^prefix} => known} ->
        {{:watch, known, prefix}, state}

      %{} ->
        monitor = Process.monitor(pid)
        :ets.insert(Table.members_of(state.cluster), {{:key_watcher, pid, prefix}})

        {{:watch, id, prefix},
         %{
           state
           | watches: Map.put(state.watches, id, {pid, prefix, monitor}),
             ids: Map.put(ids, {pid, prefix}, id),
             monitors: Map.put(state.monitors, monitor, id),
             next: id + 1
         }}
    end
  end

  def handle_request(state, {:unwatch, prefix}, pid) do
    case state.ids do
      %{{^pid, ^prefix} => id} -> {{:unwatch, id}, remove(state, id)}
      # This id is unused, so the core simply replies with success.
      %{} -> {{:unwatch, state.next}, state}
    end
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
    with %{^monitor => id} <- state.monitors,
         do: {{:unwatch, id}, remove(state, id)},
         else: (%{} -> nil)
  end

  defp remove(state, id) do
    case Map.pop(state.watches, id) do
      {nil, _watches} ->
        state

      {{pid, prefix, monitor}, watches} ->
        Process.demonitor(monitor)
        :ets.delete(Table.members_of(state.cluster), {:key_watcher, pid, prefix})
        ids = Map.delete(state.ids, {pid, prefix})
        %{state | watches: watches, ids: ids, monitors: Map.delete(state.monitors, monitor)}
    end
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

    Enum.reduce(Map.keys(state.watches), state, &remove(&2, &1))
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
    with {pid, _prefix, _monitor} <- state.watches[id],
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
