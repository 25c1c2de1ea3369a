defmodule Tiebeam.DynamicSupervisor.Replica.Forwarder do
  @moduledoc false
  # Sends a replica's messages to one peer, in order, so that the replica never blocks on a busy
  # connection. Exits when the peer does, but not when the connection closes.

  use GenServer

  # Maximum number of queued messages. The core limits their size, and repeats what is lost.
  @max_queued 10_000

  @spec start_link(peer :: pid) :: GenServer.on_start()
  def start_link(peer), do: GenServer.start_link(__MODULE__, peer)

  @spec forward(pid, message :: term) :: :ok
  def forward(forwarder, message) do
    case Process.info(forwarder, :message_queue_len) do
      {_key, queued} when queued < @max_queued -> GenServer.cast(forwarder, message)
      _full_or_exited -> :ok
    end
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
