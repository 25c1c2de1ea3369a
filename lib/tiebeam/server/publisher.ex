defmodule Tiebeam.Server.Publisher do
  @moduledoc false
  # The local subscribers of a cluster, by topic. There may be one for each of the application's
  # processes, so this process monitors them, and delivers the events that have many. The server
  # delivers the others itself, as long as that keeps the order.
  #
  # Each process gets its events in order. Leader and member events are urgent: they overtake the
  # queue for each process that has no other event in it.
  #
  # | row | meaning |
  # |---|---|
  # | `{{:topic, topic, pid}, since}` | a subscription, to the events after `since` |
  # | `{{:process, pid, topic}}` | the same, by process |
  # | `{{:count, pid}, count}` | a monitored process, and its number of topics |
  # | `{at, topics, message, bytes}` | in the queue: an event |
  # | `{{topic, at}}` | in the queue: the same, by topic |

  use GenServer

  alias Tiebeam.Table

  # Maximum number of recipients that the server sends an event to.
  @max_direct 64

  # Maximum size of the queued events, about a million small ones. Beyond it, the server waits,
  # because none may be lost. Each counts as its encoded size plus an overhead.
  @max_queued_bytes 256 * 1024 * 1024
  @event_overhead 128

  # The topics of `Tiebeam.Server.Subscribers`.
  @urgent [:subscriber, :leader_subscriber]

  @enforce_keys [:process, :table, :queue, :bytes]
  defstruct @enforce_keys

  @type t :: %__MODULE__{
          process: atom,
          table: :ets.table(),
          queue: :ets.table(),
          bytes: :atomics.atomics_ref()
        }

  @typedoc "Any term that is its own `Tiebeam.Registry.Key`."
  @type topic :: term

  @spec new(Tiebeam.name()) :: t
  def new(cluster) do
    [{:publisher, process, table, queue, bytes}] = :ets.lookup(cluster, :publisher)
    %__MODULE__{process: process, table: table, queue: queue, bytes: bytes}
  end

  @spec start_link(Tiebeam.name()) :: GenServer.on_start()
  def start_link(cluster) do
    publisher = new(cluster)
    options = [name: publisher.process, spawn_opt: [message_queue_data: :off_heap]]
    GenServer.start_link(__MODULE__, publisher, options)
  end

  @spec subscribe(t, pid, topic) :: :ok
  def subscribe(%{table: table} = publisher, pid, topic) do
    # The count comes last, and is removed first, so an exit in between leaves no row behind.
    if :ets.insert_new(table, [{{:topic, topic, pid}, now()}, {{:process, pid, topic}}]) and
         :ets.update_counter(table, {:count, pid}, 1, {nil, 0}) == 1,
       do: GenServer.cast(publisher.process, {:monitor, pid})

    :ok
  end

  @spec unsubscribe(t, pid, topic) :: :ok
  def unsubscribe(%{table: table}, pid, topic) do
    :ets.delete(table, {:topic, topic, pid})

    with [_row] <- :ets.take(table, {:process, pid, topic}),
         0 <- :ets.update_counter(table, {:count, pid}, -1, {nil, 1}),
         do: :ets.delete(table, {:count, pid})

    :ok
  end

  @doc "Returns the topics that match a pattern: those of one process, or of any with `:_`."
  @spec topics(t, pid | :_, pattern :: term) :: [topic]
  def topics(%{table: table}, pid, pattern) do
    for {{:process, _pid, topic}} <- :ets.match_object(table, {{:process, pid, pattern}}),
        do: topic
  end

  @doc "Returns the number of a process's topics, other than `topic`."
  @spec count_others(t, pid, topic) :: non_neg_integer
  def count_others(%{table: table}, pid, topic) do
    count = Enum.sum(for {_key, count} <- :ets.lookup(table, {:count, pid}), do: count)
    if :ets.member(table, {:process, pid, topic}), do: count - 1, else: count
  end

  @spec subscribed?(t, [topic]) :: boolean
  def subscribed?(%{table: table}, topics),
    do: Enum.any?(topics, &(first(table, {:topic, &1, 0}, 1) != []))

  @doc "Sends a message to the subscribers of these topics, once to each."
  @spec publish(t, [topic], message :: term) :: :ok
  def publish(publisher, topics, message) do
    found =
      for topic <- topics,
          [_ | _] = pids <- [first(publisher.table, {:topic, topic, 0}, @max_direct + 1)],
          do: {topic, pids}

    {topics, pids} = Enum.unzip(found)
    pids = Enum.concat(pids)

    cond do
      pids == [] -> :ok
      oldest(publisher) != nil -> enqueue(publisher, topics, message)
      length(pids) <= @max_direct -> Enum.each(:lists.usort(pids), &send(&1, message))
      Process.whereis(publisher.process) -> enqueue(publisher, topics, message)
      true -> Enum.each(recipients(publisher, topics, now()), &send(&1, message))
    end
  end

  defp first(_table, _previous, 0), do: []

  defp first(table, {:topic, topic, _pid} = previous, count) do
    case :ets.next(table, previous) do
      {:topic, ^topic, pid} = key -> [pid | first(table, key, count - 1)]
      _other -> []
    end
  end

  defp enqueue(publisher, topics, message) do
    at = now()
    bytes = @event_overhead + :erlang.external_size(message)
    :ets.insert(publisher.queue, [{at, topics, message, bytes} | Enum.map(topics, &{{&1, at}})])
    full? = :atomics.add_get(publisher.bytes, 1, bytes) > @max_queued_bytes
    GenServer.cast(publisher.process, :deliver)

    if full?,
      do:
        Table.if_running(:ok, fn -> GenServer.call(publisher.process, :make_room, :infinity) end),
      else: :ok
  end

  # Numbers sort before tuples.
  defp oldest(publisher) do
    at = :ets.first(publisher.queue)
    if is_integer(at), do: at
  end

  # Returns the time of a topic's first queued event after `at`.
  defp next(publisher, topic, at) do
    case :ets.next(publisher.queue, {topic, at}) do
      {^topic, next} -> next
      _other -> nil
    end
  end

  defp recipients(%{table: table}, topics, at) do
    select = &:ets.select(table, [{{{:topic, &1, :"$1"}, :"$2"}, [{:<, :"$2", at}], [:"$1"]}])
    # Each list is sorted.
    topics |> Enum.map(select) |> :lists.umerge()
  end

  defp now, do: System.unique_integer([:monotonic])

  # `expedited` has the time of the latest event of each urgent topic that was sent ahead.
  @impl true
  def init(publisher) do
    # A stopping server's last events precede the shutdown.
    Process.flag(:trap_exit, true)
    pids = List.flatten(:ets.match(publisher.table, {{:count, :"$1"}, :_}))
    monitors = Map.new(pids, &{&1, Process.monitor(&1)})
    {:ok, %{publisher: publisher, monitors: monitors, expedited: %{}}, 0}
  end

  # The timeout delivers the events whose message a crash has lost.
  defp continue(state),
    do: {:noreply, state, if(oldest(state.publisher), do: 0, else: :infinity)}

  @impl true
  def handle_call(:make_room, from, %{publisher: publisher} = state) do
    if oldest(publisher) && :atomics.get(publisher.bytes, 1) > @max_queued_bytes do
      handle_call(:make_room, from, deliver(state))
    else
      GenServer.reply(from, :ok)
      continue(state)
    end
  end

  @impl true
  def handle_cast(:deliver, state), do: continue(deliver(state))

  def handle_cast({:monitor, pid}, state) do
    monitors = Map.put_new_lazy(state.monitors, pid, fn -> Process.monitor(pid) end)
    continue(%{state | monitors: monitors})
  end

  @impl true
  def handle_info(:timeout, state), do: continue(deliver(state))

  def handle_info({:DOWN, _monitor, :process, pid, _reason}, %{publisher: publisher} = state) do
    :ets.delete(publisher.table, {:count, pid})
    Enum.each(topics(publisher, pid, :_), &unsubscribe(publisher, pid, &1))
    continue(%{state | monitors: Map.delete(state.monitors, pid)})
  end

  def handle_info(_message, state), do: continue(state)

  # Delivers the oldest event, and sends the next one of each other urgent topic ahead.
  defp deliver(%{publisher: publisher} = state) do
    if at = oldest(publisher) do
      [{^at, topics, message, bytes}] = :ets.lookup(publisher.queue, at)
      Enum.each(recipients(publisher, topics, at), &send(&1, message))
      for topic <- topics, do: :ets.delete(publisher.queue, {topic, at})
      :ets.delete(publisher.queue, at)
      :atomics.sub(publisher.bytes, 1, bytes)
      Enum.reduce(@urgent -- topics, state, &expedite(&2, &1, at))
    else
      state
    end
  end

  defp expedite(%{publisher: publisher} = state, topic, delivered) do
    if at = next(publisher, topic, Map.get(state.expedited, topic, delivered)) do
      Enum.each(recipients(publisher, [topic], at), &send_ahead(publisher, &1, at))
      %{state | expedited: Map.put(state.expedited, topic, at)}
    else
      state
    end
  end

  # Sends a process its queued events up to `last`, until it reaches one that is not urgent.
  defp send_ahead(%{table: table} = publisher, pid, last) do
    queued =
      for topic <- topics(publisher, pid, :_),
          {_key, since} <- :ets.lookup(table, {:topic, topic, pid}),
          at = next(publisher, topic, since),
          do: {at, topic}

    with {at, topic} when at <= last and topic in @urgent <- Enum.min(queued, fn -> nil end) do
      send(pid, :ets.lookup_element(publisher.queue, at, 3))
      :ets.update_element(table, {:topic, topic, pid}, {2, at})
      if at < last, do: send_ahead(publisher, pid, last)
    end
  end
end
