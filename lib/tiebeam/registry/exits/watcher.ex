defmodule Tiebeam.Registry.Exits.Watcher do
  @moduledoc false
  # Monitors the local processes that have or had entries. This is a separate process, linked to
  # the server, because a monitor costs as much as all the server's other work for a registration.
  # The server keeps the set of these processes, so that a new watcher continues where a crashed
  # one stopped.
  #
  # The server calls `watch/2` after submitting the processes to the core, and receives
  # `{:exited, watcher, pids}`. A process that exits before it is monitored is reported later,
  # like any other. Local lookups never return it.

  use GenServer

  alias Tiebeam.{Native, Table}

  # Maximum number of exits per message, to keep the server's turns short.
  @max_exited 128

  @doc "Starts a watcher for the calling process, and links to it."
  @spec start_link() :: pid
  def start_link do
    {:ok, watcher} =
      GenServer.start_link(__MODULE__, self(), spawn_opt: [message_queue_data: :off_heap])

    watcher
  end

  @doc "Monitors local processes."
  @spec watch(pid, [pid]) :: :ok
  def watch(_watcher, []), do: :ok

  def watch(watcher, pids) do
    send(watcher, {:watch, pids})
    :ok
  end

  @doc "Monitors the processes of a crashed watcher. They are too many for the server's heap."
  @spec recover(pid, Native.pid_set()) :: :ok
  def recover(watcher, set) do
    send(watcher, {:recover, set})
    :ok
  end

  @impl true
  def init(server) do
    # A link is not enough, because a `:normal` exit does not stop linked processes.
    Process.monitor(server)
    {:ok, server}
  end

  @impl true
  def handle_info({:recover, set}, server),
    do: handle({:watch, Native.pid_set_list(set)}, server, [], 0)

  def handle_info(message, server), do: handle(message, server, [], 0)

  # `exited` holds the unreported exits, and `count` their number.
  defp handle({:watch, pids}, server, exited, count) do
    Enum.each(pids, &Process.monitor/1)
    drain(server, exited, count)
  end

  defp handle({:DOWN, _monitor, :process, server, _reason}, server, _exited, _count),
    do: {:stop, :normal, server}

  defp handle({:DOWN, _monitor, :process, pid, _reason}, server, exited, count),
    do: drain(server, [pid | exited], count + 1)

  # Drains the mailbox before reporting, unless the batch is full.
  defp drain(server, [], 0), do: {:noreply, server}
  defp drain(server, exited, @max_exited), do: report(server, exited)

  defp drain(server, exited, count) do
    receive do
      {:DOWN, _monitor, :process, _pid, _reason} = down -> handle(down, server, exited, count)
      {:watch, _pids} = watch -> handle(watch, server, exited, count)
    after
      0 -> report(server, exited)
    end
  end

  defp report(server, exited) do
    send(server, {:exited, self(), exited})
    # One batch at a time, or a mass exit would queue ahead of probes and Raft messages.
    Table.if_running(:ok, fn -> GenServer.call(server, :settle, :infinity) end)
    {:noreply, server}
  end
end
