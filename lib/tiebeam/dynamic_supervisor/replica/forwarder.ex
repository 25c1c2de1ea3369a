defmodule Tiebeam.DynamicSupervisor.Replica.Forwarder do
  @moduledoc false
  # Sends a replica's messages to one peer, in order, so that the replica never blocks on a busy
  # connection. Exits when the peer does, but not when the connection closes.

  use GenServer

  require Logger

  # Maximum number of queued messages. The core limits their size, and repeats what is lost.
  @max_queued 10_000

  # Minimum interval between a replica's warnings about dropped messages, in seconds.
  @warning_interval 10

  @spec start_link(peer :: pid) :: GenServer.on_start()
  def start_link(peer), do: GenServer.start_link(__MODULE__, peer)

  @spec forward(pid, node, message :: term) :: :ok
  def forward(forwarder, node, message) do
    case Process.info(forwarder, :message_queue_len) do
      {_key, queued} when queued < @max_queued -> GenServer.cast(forwarder, message)
      {_key, _full} -> warn(node)
      nil -> :ok
    end
  end

  defp warn(node) do
    now = System.monotonic_time(:second)

    if now >= Process.get({__MODULE__, :next_warning}, now) do
      Process.put({__MODULE__, :next_warning}, now + @warning_interval)

      Logger.warning(
        "dropping supervisor replication messages for #{node}: #{@max_queued} are queued on a " <>
          "busy connection; the changes are sent again when it recovers"
      )
    end

    :ok
  end

  @impl true
  def init(peer), do: {:ok, peer, {:continue, :monitor}}

  # A monitor can block too, and would open a connection.
  @impl true
  def handle_continue(:monitor, peer) do
    if node(peer) in Node.list(:connected), do: Process.monitor(peer)
    {:noreply, peer}
  end

  @impl true
  def handle_cast(message, peer) do
    :erlang.send(peer, message, [:noconnect])
    {:noreply, peer}
  end

  @impl true
  def handle_info({:DOWN, _monitor, :process, peer, reason}, peer) when reason != :noconnection,
    do: {:stop, {:shutdown, :peer_exited}, peer}

  def handle_info(_message, peer), do: {:noreply, peer}
end
