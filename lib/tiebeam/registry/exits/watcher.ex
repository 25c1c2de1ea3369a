defmodule Tiebeam.Registry.Exits.Watcher do
  @moduledoc false
  # Monitors the local processes that have or had entries. This is a separate process, linked to
  # the server, because a monitor costs as much as all the server's other work for a registration.
  # The server owns its tables, so that a new watcher continues where a crashed one stopped.
  #
  # The server calls `watch/3` after submitting the processes to the core, and receives
  # `{:exited, watcher, pids}`. A process that exits before it is monitored is reported later,
  # like any other. Local lookups never return it.

  use GenServer

  # Maximum number of exits per message, to keep the server's turns short.
  @max_exited 128

  @typedoc "The monitored processes, and the batches that are not monitored yet."
  @type tables :: {watched :: :ets.table(), pending :: :ets.table()}

  @spec new_tables() :: tables
  def new_tables, do: {:ets.new(__MODULE__, [:public]), :ets.new(__MODULE__, [:public])}

  @doc "Starts a watcher for the calling process, and links to it."
  @spec start_link(tables) :: pid
  def start_link(tables) do
    {:ok, watcher} =
      GenServer.start_link(__MODULE__, {self(), tables},
        spawn_opt: [message_queue_data: :off_heap]
      )

    send(watcher, :recover)
    watcher
  end

  @doc "Monitors local processes, each at most once."
  @spec watch(pid, tables, [pid]) :: :ok
  def watch(watcher, {_watched, pending}, pids) do
    batch = {System.unique_integer(), pids}
    :ets.insert(pending, batch)
    send(watcher, {:watch, batch})
    :ok
  end

  # `exited` holds the unreported exits, and `count` their number.
  @impl true
  def init({server, {watched, pending}}) do
    # A link is not enough, because a `:normal` exit does not stop linked processes.
    Process.monitor(server)
    {:ok, %{server: server, watched: watched, pending: pending, exited: [], count: 0}}
  end

  @impl true
  def handle_info(message, state) do
    handle(message, state)
  rescue
    # The tables were deleted with the server.
    ArgumentError -> {:stop, :normal, state}
  end

  defp handle(:recover, state) do
    for {pid} <- :ets.tab2list(state.watched), do: Process.monitor(pid)
    for batch <- :ets.tab2list(state.pending), do: send(self(), {:watch, batch})
    maybe_flush(state)
  end

  defp handle({:watch, {id, pids}}, state) do
    for pid <- pids, :ets.insert_new(state.watched, {pid}), do: Process.monitor(pid)
    :ets.delete(state.pending, id)
    maybe_flush(state)
  end

  defp handle({:DOWN, _monitor, :process, server, _reason}, %{server: server} = state),
    do: {:stop, :normal, state}

  defp handle({:DOWN, _monitor, :process, pid, _reason}, state) do
    maybe_flush(%{state | exited: [pid | state.exited], count: state.count + 1})
  end

  defp handle(:timeout, state), do: {:noreply, flush(state)}

  # Drains the mailbox before reporting, unless the batch is full.
  defp maybe_flush(%{count: 0} = state), do: {:noreply, state}
  defp maybe_flush(%{count: @max_exited} = state), do: {:noreply, flush(state)}
  defp maybe_flush(state), do: {:noreply, state, 0}

  defp flush(state) do
    send(state.server, {:exited, self(), state.exited})
    for pid <- state.exited, do: :ets.delete(state.watched, pid)
    # One batch at a time, or a mass exit would queue ahead of probes and Raft messages.
    Tiebeam.Table.if_running(:ok, fn -> GenServer.call(state.server, :settle, :infinity) end)
    %{state | exited: [], count: 0}
  end
end
