defmodule Tiebeam.Raft.Fanout do
  @moduledoc false
  # Sends the events of key watches from the server, in time slices. An event is decoded once for
  # all of its watchers.
  #
  # A turn sends events at once until its slice ends. Later ones are queued, and the server sends
  # them in order whenever it gets `:send_key_events`, between its other messages. An event for a
  # few processes that have nothing queued skips the queue.
  #
  # A reply must not overtake its caller's events. While any are queued, a watcher therefore calls
  # `await/1` before it returns a reply, and the server sends its events ahead of the others'. The
  # reply waits in the caller's heap.
  #
  # | table | row | meaning |
  # |---|---|---|
  # | `queue` | `{number, id, event}` | an event of the watch `id` |
  # | `queue` | `{{:last, id}, number}` | the watch's last queued event |
  # | `queue` | `{{:change, revision}, number}` | the change's last queued event |
  # | `queue` | `{{:writers, number}, [from]}` | the writers that wait for an event |
  # | `callers` | `{{until, from}, next}` | a caller that waits for the events `next..until` |
  # | the cluster's | `{:key_events_queued, true}` | the queue is not empty |

  alias Tiebeam.{Codec, Native, Table}
  alias Tiebeam.Raft.Watchers

  # Length of a slice, in microseconds. It grows with the time for which events have been queued,
  # to the maximum after a second, which slows down the writers that outpace their watchers.
  @min_slice 4_000
  @max_slice 40_000

  # Maximum size of the queue, in bytes. It holds the difference between two full stores.
  @max_bytes 128 * 1024 * 1024

  # Overhead counted per event, in bytes.
  @overhead 128

  # Maximum number of processes for which an event skips the queue.
  @max_direct 16

  # - `first`, `last` - the numbers of the queued events. `first` is greater if there are none.
  # - `sent_to` - the last process that got the first event.
  # - `deadline` - the end of this turn's slice, once it has begun.
  # - `queued_since` - when the queue was last empty.
  # - `next_slice` - a timer, or `:sent` while the message is in the mailbox.
  @enforce_keys [:watchers, :queue, :callers]
  defstruct @enforce_keys ++
              [:sent_to, :deadline, :next_slice, first: 1, last: 0, bytes: 0, queued_since: 0]

  @typedoc "A change, whose value is still encoded, or `nil` for a deletion."
  @type event :: {key :: binary, value :: binary | nil, revision :: pos_integer} | :unwatched

  defguardp is_empty(fanout) when fanout.first > fanout.last

  @spec new(Watchers.t()) :: struct
  def new(watchers) do
    %__MODULE__{
      watchers: watchers,
      queue: :ets.new(__MODULE__, [:private]),
      callers: :ets.new(__MODULE__, [:private, :ordered_set])
    }
  end

  @doc "Waits until the calling process has the events that are queued for it."
  @spec await(Tiebeam.name()) :: :ok
  def await(cluster) do
    # After a crash, the next server sends `:unwatched`.
    Table.if_running(:ok, fn ->
      if :ets.member(cluster, :key_events_queued) and
           Watchers.any?(Table.members_of(cluster), self()),
         do: GenServer.call(Table.process(cluster), :await_key_events, :infinity),
         else: :ok
    end)
  end

  @doc "Handles the call of `await/1`."
  @spec add_caller(struct, GenServer.from()) :: :ok
  def add_caller(fanout, {pid, _tag} = from) do
    if has_queued?(fanout, pid),
      do: :ets.insert(fanout.callers, {{fanout.last, from}, fanout.first}),
      else: GenServer.reply(from, :ok)

    :ok
  end

  @doc "Waits until all local watchers have a change, so that its writer can rely on them."
  @spec await_change(Tiebeam.name(), revision :: non_neg_integer) :: :ok
  def await_change(cluster, revision) do
    Table.if_running(:ok, fn ->
      if :ets.member(cluster, :key_events_queued),
        do: GenServer.call(Table.process(cluster), {:await_key_change, revision}, :infinity),
        else: :ok
    end)
  end

  @doc "Handles the call of `await_change/2`."
  @spec add_writer(struct, GenServer.from(), revision :: non_neg_integer) :: term
  def add_writer(%{queue: queue}, from, revision) do
    case :ets.lookup(queue, {:change, revision}) do
      [{_key, number}] ->
        :ets.insert(queue, {{:writers, number}, [from | writers(queue, number)]})

      [] ->
        GenServer.reply(from, :ok)
    end
  end

  defp writers(queue, number),
    do: Enum.flat_map(:ets.take(queue, {:writers, number}), &elem(&1, 1))

  @doc "Starts to send a watch's later events to a process that has joined it."
  @spec start(struct, Watchers.id(), pid) :: boolean
  def start(fanout, id, pid), do: Watchers.mark_sent(fanout.watchers, id, pid, fanout.last)

  @doc "Gives the next turn a slice of its own."
  @spec end_turn(struct) :: struct
  def end_turn(fanout), do: %{fanout | deadline: nil}

  @doc "Sends an event at once. No event of that watch may be queued."
  @spec send_now(struct, Watchers.id(), event) :: :done
  def send_now(fanout, id, event),
    do: :done = send_all(fanout, id, event, recipients(fanout, id, event), :infinity)

  @doc "Sends an event, now or later. There is always room for `:unwatched`."
  @spec publish(struct, Watchers.id(), event) :: struct | :full
  def publish(%{deadline: nil} = fanout, id, event),
    do: publish(%{fanout | deadline: now() + @min_slice}, id, event)

  def publish(fanout, id, event) do
    case now() < fanout.deadline and try_now(fanout, id, event) do
      :done -> fanout
      {:sent_to, pid} -> enqueue(%{fanout | sent_to: pid}, id, event)
      false when fanout.bytes >= @max_bytes and event != :unwatched -> :full
      false -> enqueue(fanout, id, event)
    end
  end

  defp try_now(fanout, id, event) when is_empty(fanout),
    do: send_all(fanout, id, event, recipients(fanout, id, event), fanout.deadline)

  defp try_now(fanout, id, event) do
    with false <- :ets.member(fanout.queue, {:last, id}),
         pids when length(pids) <= @max_direct <- recipients(fanout, id, event),
         false <- Enum.any?(pids, &has_queued?(fanout, &1)) do
      send_all(fanout, id, event, pids, :infinity)
    else
      _ -> false
    end
  end

  defp recipients(fanout, id, event), do: recipients(fanout, id, event, nil, fanout.last + 1)

  defp recipients(fanout, id, event, last, number),
    do: Watchers.list(fanout.watchers, id, last, if(event == :unwatched, do: :all, else: number))

  defp has_queued?(fanout, pid) do
    ids = Watchers.ids(fanout.watchers.members, pid)
    Enum.any?(ids, &:ets.member(fanout.queue, {:last, &1}))
  end

  defp enqueue(fanout, id, event) do
    number = fanout.last + 1
    :ets.insert(fanout.queue, [{number, id, event}, {{:last, id}, number}])
    with {_key, _value, at} <- event, do: :ets.insert(fanout.queue, {{:change, at}, number})
    if is_empty(fanout), do: :ets.insert(fanout.watchers.cluster, {:key_events_queued, true})
    since = if is_empty(fanout), do: now(), else: fanout.queued_since
    schedule(%{fanout | last: number, bytes: fanout.bytes + bytes(event), queued_since: since}, 0)
  end

  defp bytes({key, value, _revision}), do: @overhead + byte_size(key) + byte_size(value || "")
  defp bytes(:unwatched), do: @overhead

  defp schedule(%{next_slice: :sent} = fanout, 0), do: fanout

  defp schedule(%{next_slice: timer} = fanout, delay) when is_reference(timer) do
    Process.cancel_timer(timer, async: true, info: false)
    schedule(%{fanout | next_slice: nil}, delay)
  end

  defp schedule(fanout, 0) do
    send(self(), :send_key_events)
    %{fanout | next_slice: :sent}
  end

  defp schedule(fanout, delay),
    do: %{fanout | next_slice: Process.send_after(self(), :send_key_events, delay)}

  @doc "Sends queued events for one slice, of which waiting callers get up to half."
  @spec continue(struct) :: struct
  def continue(fanout) when is_empty(fanout), do: %{fanout | next_slice: nil}

  def continue(fanout) do
    start = now()
    slice = div(start - fanout.queued_since, 25) |> max(@min_slice) |> min(@max_slice)
    serve_callers(fanout, start + div(slice, 2))

    case drain(fanout, start + slice) do
      fanout when is_empty(fanout) -> %{fanout | next_slice: nil}
      # The server has a high priority, so the watchers on its scheduler run only while it waits.
      fanout -> schedule(fanout, div(slice, 4_000))
    end
  end

  @doc """
  Sends the queued events for up to `timeout` milliseconds, because the server is stopping. If some
  remain, all watchers get `:unwatched` instead.
  """
  @spec flush(struct, timeout :: non_neg_integer) :: :ok
  def flush(fanout, _timeout) when is_empty(fanout), do: :ok

  def flush(fanout, timeout) do
    fanout = drain(fanout, now() + 1000 * timeout)
    if is_empty(fanout), do: :ok, else: Watchers.unwatch_all(fanout.watchers)
  end

  @doc "Ends the watches of a crashed server, whose queue is lost."
  @spec recover(struct) :: true
  def recover(fanout) do
    Watchers.unwatch_all(fanout.watchers)
    :ets.delete(fanout.watchers.cluster, :key_events_queued)
  end

  defp drain(fanout, _deadline) when is_empty(fanout) do
    :ets.delete(fanout.watchers.cluster, :key_events_queued)
    serve_callers(fanout, :infinity)
    fanout
  end

  defp drain(%{first: number} = fanout, deadline) do
    [{^number, id, event}] = :ets.lookup(fanout.queue, number)
    pids = recipients(fanout, id, event, fanout.sent_to, number)

    case send_all(fanout, id, event, pids, deadline) do
      {:sent_to, pid} ->
        %{fanout | sent_to: pid}

      :done ->
        :ets.delete(fanout.queue, number)
        :ets.delete_object(fanout.queue, {{:last, id}, number})
        with {_, _, at} <- event, do: :ets.delete_object(fanout.queue, {{:change, at}, number})
        Enum.each(writers(fanout.queue, number), &GenServer.reply(&1, :ok))
        fanout = %{fanout | first: number + 1, sent_to: nil, bytes: fanout.bytes - bytes(event)}
        if is_empty(fanout) or now() < deadline, do: drain(fanout, deadline), else: fanout
    end
  end

  defp serve_callers(fanout, deadline) do
    with {until, {pid, _tag} = from} = caller <- :ets.first(fanout.callers) do
      next = max(:ets.lookup_element(fanout.callers, caller, 2), fanout.first)

      case catch_up(fanout, pid, next, until, deadline) do
        :done ->
          :ets.delete(fanout.callers, caller)
          GenServer.reply(from, :ok)
          if now() < deadline, do: serve_callers(fanout, deadline)

        next ->
          :ets.insert(fanout.callers, {caller, next})
      end
    end
  end

  # Sends one process its events in `number..until`. Returns the next number if time runs out.
  defp catch_up(_fanout, _pid, number, until, _deadline) when number > until, do: :done

  defp catch_up(fanout, pid, number, until, deadline) do
    [{^number, id, event}] = :ets.lookup(fanout.queue, number)
    sent = Watchers.sent(fanout.watchers, id, pid)
    reached? = number == fanout.first and pid <= fanout.sent_to

    if sent != nil and not reached? and (sent < number or event == :unwatched) do
      Watchers.mark_sent(fanout.watchers, id, pid, number)
      send_all(fanout, id, event, [pid], :infinity)
    end

    if now() < deadline, do: catch_up(fanout, pid, number + 1, until, deadline), else: number + 1
  end

  # Sends to at least one process. Returns the last one if time runs out.
  defp send_all(_fanout, _id, _event, [], _deadline), do: :done

  defp send_all(fanout, id, :unwatched, pids, deadline),
    do: each_until(pids, deadline, &Watchers.unwatch(fanout.watchers, id, &1))

  defp send_all(fanout, _id, {key, value, revision}, pids, deadline) do
    case decode(key, value, revision) do
      {:ok, change} ->
        message = {:tiebeam, fanout.watchers.cluster, change}
        each_until(pids, deadline, &send(&1, message))

      :error ->
        :done
    end
  end

  defp each_until([pid | rest], deadline, fun) do
    fun.(pid)

    cond do
      rest == [] -> :done
      now() < deadline -> each_until(rest, deadline, fun)
      true -> {:sent_to, pid}
    end
  end

  defp decode(key, nil, revision), do: {:ok, {:kv, :delete, key, revision}}

  defp decode(key, value, revision) do
    with {:ok, value} <- Codec.decode(value), do: {:ok, {:kv, :put, key, value, revision}}
  end

  defp now, do: Native.now()
end
