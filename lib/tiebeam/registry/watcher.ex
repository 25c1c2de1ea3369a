defmodule Tiebeam.Registry.Watcher do
  @moduledoc false
  # Monitors the processes of this node that have or had entries. This is a process beside the server, because a monitor costs as much as
  # all other work of the server for a registration. It is linked to the server. A new server tells its new watcher all processes.
  #
  # The server sends `{:watch, pids}` after it has told the core about the processes, and gets `{:exited, watcher, pids}`. The end of a
  # process that was not watched yet is reported later, like any other; look-ups on its own node never show the process.

  use GenServer

  # The largest number of ended processes in one message to the server, so that the server's turns stay short.
  @max_exited 256

  @doc "Starts a watcher for the calling process, and links to it."
  @spec start_link() :: pid
  def start_link do
    {:ok, watcher} = GenServer.start_link(__MODULE__, self())
    watcher
  end

  @doc "Makes the watcher monitor processes of this node, each once."
  @spec watch(pid, [pid]) :: :ok
  def watch(watcher, pids) do
    send(watcher, {:watch, pids})
    :ok
  end

  # `exited` has the processes whose end must be reported, and `count` their number.
  @impl true
  def init(server) do
    # A link is not enough: a server that ends normally does not end linked processes.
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

  # Waits for further messages in the mailbox before it reports, unless `exited` is full.
  defp gather(%{count: 0} = state), do: {:noreply, state}
  defp gather(%{count: @max_exited} = state), do: {:noreply, tell(state)}
  defp gather(state), do: {:noreply, state, 0}

  defp tell(state) do
    send(state.server, {:exited, self(), state.exited})
    %{state | exited: [], count: 0}
  end
end
