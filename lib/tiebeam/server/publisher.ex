defmodule Tiebeam.Server.Publisher do
  @moduledoc false
  # The local subscribers of a cluster, by topic. There may be one for each of the application's
  # processes, so this process monitors them, and delivers the events that have many. The server
  # delivers the others itself, as long as that keeps the order.
  #
  # | row | meaning |
  # |---|---|
  # | `{{:topic, topic, pid}, since}` | a subscription, to the events after `since` |
  # | `{{:process, pid, topic}}` | the same, by process |
  # | `{{:count, pid}, count}` | a monitored process, and its number of topics |

  use GenServer

  alias Tiebeam.Table

  # Maximum number of recipients that the server sends an event to.
  @max_direct 64

  # Maximum number of queued events. Beyond it, the server waits, because none may be lost.
  @max_queued 1_000_000

  @enforce_keys [:process, :table, :queued]
  defstruct @enforce_keys

  @type t :: %__MODULE__{process: atom, table: :ets.table(), queued: :atomics.atomics_ref()}

  @typedoc "Any term that is its own `Tiebeam.Registry.Key`."
  @type topic :: term

  @spec new(Tiebeam.name()) :: t
  def new(cluster) do
    [{:publisher, process, table, queued}] = :ets.lookup(cluster, :publisher)
    %__MODULE__{process: process, table: table, queued: queued}
  end

  @spec start_link(Tiebeam.name()) :: GenServer.on_start()
  def start_link(cluster) do
    publisher = new(cluster)
    # A crashed process's mailbox is lost.
    :atomics.put(publisher.queued, 1, 0)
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
    idle? = :atomics.get(publisher.queued, 1) == 0

    case Enum.flat_map(topics, &first(publisher.table, {:topic, &1, 0}, @max_direct + 1)) do
      [] ->
        :ok

      pids when idle? and length(pids) <= @max_direct ->
        Enum.each(:lists.usort(pids), &send(&1, message))

      _many ->
        enqueue(publisher, {topics, message, now()})
    end
  end

  defp first(_table, _previous, 0), do: []

  defp first(table, {:topic, topic, _pid} = previous, count) do
    case :ets.next(table, previous) do
      {:topic, ^topic, pid} = key -> [pid | first(table, key, count - 1)]
      _other -> []
    end
  end

  defp enqueue(publisher, event) do
    case Process.whereis(publisher.process) do
      nil ->
        deliver(publisher.table, event)

      pid ->
        full? = :atomics.add_get(publisher.queued, 1, 1) > @max_queued
        GenServer.cast(pid, {:publish, event})
        if full?, do: Table.if_running(:ok, fn -> GenServer.call(pid, :flush, :infinity) end)
        :ok
    end
  end

  defp deliver(table, {topics, message, at}) do
    select = &:ets.select(table, [{{{:topic, &1, :"$1"}, :"$2"}, [{:<, :"$2", at}], [:"$1"]}])
    # Each list is sorted.
    topics |> Enum.map(select) |> :lists.umerge() |> Enum.each(&send(&1, message))
  end

  defp now, do: System.unique_integer([:monotonic])

  @impl true
  def init(publisher) do
    # A stopping server's last events precede the shutdown.
    Process.flag(:trap_exit, true)
    pids = List.flatten(:ets.match(publisher.table, {{:count, :"$1"}, :_}))
    {:ok, {publisher, Map.new(pids, &{&1, Process.monitor(&1)})}}
  end

  @impl true
  def handle_call(:flush, _from, state), do: {:reply, :ok, state}

  @impl true
  def handle_cast({:publish, event}, {publisher, _monitors} = state) do
    deliver(publisher.table, event)
    :atomics.sub(publisher.queued, 1, 1)
    {:noreply, state}
  end

  def handle_cast({:monitor, pid}, {publisher, monitors}),
    do: {:noreply, {publisher, Map.put_new_lazy(monitors, pid, fn -> Process.monitor(pid) end)}}

  @impl true
  def handle_info({:DOWN, _monitor, :process, pid, _reason}, {publisher, monitors}) do
    :ets.delete(publisher.table, {:count, pid})
    Enum.each(topics(publisher, pid, :_), &unsubscribe(publisher, pid, &1))
    {:noreply, {publisher, Map.delete(monitors, pid)}}
  end

  def handle_info(_message, state), do: {:noreply, state}
end
