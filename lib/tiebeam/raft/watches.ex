defmodule Tiebeam.Raft.Watches do
  @moduledoc false
  # The key watches on this node. The application's watchers of one prefix share a watch in the
  # core, so that it reports each change once. `Tiebeam.Raft.Watchers` has the processes of
  # each watch, and `Tiebeam.Raft.Fanout` sends them its events.
  #
  # An internal watch belongs to one of Tiebeam's own processes. It does not count toward the
  # limit, and its events are never queued, so they precede even the replies to asynchronous
  # requests.

  import Bitwise

  alias Tiebeam.Raft.{Fanout, Watchers}
  alias Tiebeam.Server.Reporter

  # As in the core.
  @max_watches 4096
  @first_internal 1 <<< 56

  # `table` has `{id, key, watchers, revision}` and `{key, id}` for each open watch. The key is its
  # prefix, or `{pid, prefix}` for an internal one, and the revision that of its last change.
  # `count` is the number of the application's watchers.
  @enforce_keys [:table, :watchers, :fanout, :reporter]
  defstruct @enforce_keys ++ [next: 0, count: 0]

  defguardp is_internal(id) when id >= @first_internal

  @spec new(Tiebeam.name(), Reporter.t()) :: struct
  def new(cluster, reporter) do
    watchers = Watchers.new(cluster)

    %__MODULE__{
      table: :ets.new(__MODULE__, [:private]),
      watchers: watchers,
      fanout: Fanout.new(watchers),
      reporter: reporter
    }
  end

  @doc "Translates a request into a core command, which refers to a watch by id."
  @spec handle_request(struct, command :: term, pid) ::
          {:ok, command :: term, struct} | {:busy, limit :: pos_integer}
  def handle_request(state, {:watch, prefix}, pid), do: join(state, prefix, prefix, pid, 0)

  def handle_request(state, {:watch_internal, prefix}, pid),
    do: join(state, {pid, prefix}, prefix, pid, @first_internal)

  # The next id is unused, so the core simply replies with success.
  def handle_request(state, {:unwatch, prefix}, pid) do
    id = id_of(state, prefix)
    {command, state} = if watches?(state, id, pid), do: leave(state, id, pid), else: {nil, state}
    {:ok, command || {:unwatch, state.next}, state}
  end

  def handle_request(state, command, _pid), do: {:ok, command, state}

  defp join(state, key, prefix, pid, first_id) do
    id = id_of(state, key) || first_id + state.next

    cond do
      watches?(state, id, pid) ->
        {:ok, {:watch, id, prefix}, state}

      not is_internal(id) and state.count >= @max_watches ->
        {:busy, @max_watches}

      true ->
        :ets.insert_new(state.table, [{id, key, 0, 0}, {key, id}])
        :ets.update_counter(state.table, id, {3, 1})
        Watchers.add(state.watchers, id, pid, prefix)
        {:ok, {:watch, id, prefix}, count(%{state | next: state.next + 1}, id, 1)}
    end
  end

  # Returns the command that cancels the core's watch, if no watcher is left.
  defp leave(state, id, pid) do
    Watchers.remove(state.watchers, id, pid)

    cond do
      not :ets.member(state.table, id) -> {nil, state}
      :ets.update_counter(state.table, id, {3, -1}) > 0 -> {nil, count(state, id, -1)}
      true -> {{:unwatch, id}, state |> count(id, -1) |> close(id)}
    end
  end

  defp id_of(state, key) do
    with [{_key, id}] <- :ets.lookup(state.table, key), do: id, else: ([] -> nil)
  end

  defp watches?(state, id, pid), do: id != nil and Watchers.sent(state.watchers, id, pid) != nil

  defp count(state, id, _change) when is_internal(id), do: state
  defp count(state, _id, change), do: %{state | count: state.count + change}

  @doc """
  Handles the core's reply to `{:watch, id, prefix}`. Returns the reply for the process.

  A new watcher gets the changes after this point. The reports of a step precede its replies, so
  that may be later than the core's revision.
  """
  @spec handle_reply(struct, Watchers.id(), pid, reply :: term) :: {reply :: term, struct}
  def handle_reply(state, id, pid, reply) do
    case {Watchers.sent(state.watchers, id, pid), :ets.lookup(state.table, id), reply} do
      {:joining, [{_id, _key, _watchers, reported}], {:leadership, {:done, revision}}} ->
        Fanout.start(state.fanout, id, pid)
        {{:leadership, {:done, max(revision, reported)}}, state}

      # The watch has ended in the same step, and `:unwatched` is queued.
      {:joining, [], {:leadership, {:done, _revision}}} ->
        {reply, state}

      {:joining, _open, _refusal} ->
        {command, state} = leave(state, id, pid)
        if command, do: send(self(), {:cancel_watch, id})
        {reply, state}

      _other ->
        {reply, state}
    end
  end

  @doc """
  Removes a watcher that has exited. Returns the command for the core, if any, or `nil` for an
  unknown monitor.
  """
  @spec handle_down(struct, monitor :: reference, pid) :: {command :: term, struct} | nil
  def handle_down(state, monitor, pid) do
    if id = Watchers.id_of(state.watchers, monitor), do: leave(state, id, pid)
  end

  @doc "Notifies the watchers of a change. `value` is `nil` for a deletion."
  @spec notify(
          struct,
          Watchers.id(),
          key :: binary,
          value :: binary | nil,
          revision :: pos_integer
        ) :: struct
  def notify(state, id, key, value, revision) do
    if :ets.update_element(state.table, id, {4, revision}),
      do: publish(state, id, {key, value, revision}),
      else: state
  end

  defp publish(state, id, event) when is_internal(id) do
    Fanout.send_now(state.fanout, id, event)
    state
  end

  defp publish(state, id, event) do
    case Fanout.publish(state.fanout, id, event) do
      :full ->
        text =
          "cancelled the watches of #{inspect(:ets.lookup_element(state.table, id, 2))}: keys " <>
            "change faster than this node can notify their watchers; use fewer watchers"

        Reporter.publish(state.reporter, {:log, :warning, text, []})
        send(self(), {:cancel_watch, id})
        cancel(state, [id])

      fanout ->
        %{state | fanout: fanout}
    end
  end

  @doc "Cancels watches. Their processes get `:unwatched` after their earlier changes."
  @spec cancel(struct, [Watchers.id()]) :: struct
  def cancel(state, ids) do
    for id <- ids, :ets.member(state.table, id), reduce: state do
      state -> state |> close(id) |> publish(id, :unwatched)
    end
  end

  defp close(state, id) do
    [{^id, key, watchers, _revision}] = :ets.take(state.table, id)
    :ets.delete(state.table, key)
    count(state, id, -watchers)
  end

  @doc "Cancels all watches when the core or Raft stops, and those of a crashed server."
  @spec restart(struct) :: struct
  def restart(%{next: 0} = state) do
    Fanout.recover(state.fanout)
    state
  end

  def restart(state),
    do: cancel(state, :ets.select(state.table, [{{:"$1", :_, :_, :_}, [], [:"$1"]}]))
end
