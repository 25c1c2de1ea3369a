defmodule Tiebeam.Net.DeadPeers do
  @moduledoc false
  # Keeps unresponsive peers from delaying the VM's exit.
  #
  # A halting VM flushes its sockets, and waits until TCP gives up on a peer that has lost its
  # power: a quarter of an hour. Raft's heartbeats fill such a socket within seconds. So when the
  # cluster stops, this process makes those sockets discard their unsent data on close. It does
  # nothing before, and closes no connection.

  use GenServer

  alias Tiebeam.Net.Connection
  alias Tiebeam.Table

  # How long a peer that is not suspected yet has to respond, in milliseconds.
  @reply_timeout 1_000
  @poll_interval 10

  @spec start_link(Tiebeam.name()) :: GenServer.on_start()
  def start_link(cluster), do: GenServer.start_link(__MODULE__, cluster, hibernate_after: 0)

  @impl true
  def init(cluster) do
    Process.flag(:trap_exit, true)
    {:ok, cluster}
  end

  @impl true
  def terminate(_reason, cluster) do
    members = Table.if_running([], fn -> Table.Members.list(cluster) end)
    suspects = for member <- members, member.status in [:suspect, :dead], do: member.node
    # Hidden nodes other than members may not answer pings.
    peers = Enum.uniq(Node.list() ++ Enum.map(members, & &1.node))
    others = for node <- peers -- [node() | suspects], do: ping(node)

    for node <- suspects ++ silent(others, System.monotonic_time(:millisecond) + @reply_timeout),
        do: :net_kernel.setopts(node, linger: {true, 0})
  end

  # On a busy connection, the receive counter alone shows whether the node is alive.
  defp ping(node) do
    {received, {reference, ping}} = {Connection.received(node), Connection.ping()}
    :erlang.send({:net_kernel, node}, ping, [:noconnect, :nosuspend])
    {node, received, reference}
  end

  # The reply may wait behind other data, so any traffic counts as one.
  defp silent(pings, deadline) do
    connected = Node.list(:connected)

    waiting =
      for {node, received, _ping} = ping <- pings,
          node in connected and Connection.received(node) == received,
          do: ping

    if waiting == [] or System.monotonic_time(:millisecond) >= deadline do
      Enum.map(waiting, &elem(&1, 0))
    else
      receive do
        {reference, _reply} -> silent(List.keydelete(waiting, reference, 2), deadline)
      after
        @poll_interval -> silent(waiting, deadline)
      end
    end
  end
end
