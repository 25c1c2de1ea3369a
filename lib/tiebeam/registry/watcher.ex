defmodule Tiebeam.Registry.Watcher do
  @moduledoc false
  # Monitors the local processes that have or had entries. This is a separate process, linked to
  # the server, because a monitor costs as much as all the server's other work for a registration.
  # A restarted server sends all processes to its new watcher.
  #
  # The server sends `{:watch, pids}` after submitting the processes to the core, and receives
  # `{:exited, watcher, pids}`. A process that exits before it is monitored is reported later,
  # like any other. Local lookups never return it.

  use GenServer

  # Maximum number of exits per message, to keep the server's turns short.
  @max_exited 256

  @doc "Starts a watcher for the calling process, and links to it."
  @spec start_link() :: pid
  def start_link do
    {:ok, watcher} = GenServer.start_link(__MODULE__, self())
    watcher
  end

  @doc "Monitors local processes, each at most once."
  @spec watch(pid, [pid]) :: :ok
  def watch(watcher, pids) do
    send(watcher, {:watch, pids})
    :ok
  end

  # `exited` holds the unreported exits, and `count` their number.
  @impl true
  def init(server) do
    # A link is not enough, because a `:normal` exit does not stop linked processes.
    Process.monitor(server)

    {:ok,
     %{server: server, watched: :ets.new(__MODULE__, [:set, :private]), exited: [], count: 0}}
  end

  @impl true
  def handle_info({:watch, pids}, state) do
    for pid <- pids, :ets.insert_new(state.watched, {pid}), do: Process.monitor(pid)
    gather(state)
  end

  def handle_info({:DOWN, _monitor, :process, server, _reason}, %{server: server} = state),
    do: {:stop, :normal, state}

  def handle_info({:DOWN, _monitor, :process, pid, _reason}, state) do
    :ets.delete(state.watched, pid)
    gather(%{state | exited: [pid | state.exited], count: state.count + 1})
  end

  def handle_info(:timeout, state), do: {:noreply, tell(state)}

  # Drains the mailbox before reporting, unless the batch is full.
  defp gather(%{count: 0} = state), do: {:noreply, state}
  defp gather(%{count: @max_exited} = state), do: {:noreply, tell(state)}
  defp gather(state), do: {:noreply, state, 0}

  defp tell(state) do
    send(state.server, {:exited, self(), state.exited})
    %{state | exited: [], count: 0}
  end
end
