defmodule Tiebeam.Leadership.Subscribers do
  @moduledoc false
  # Leader subscribers, which are notified on subscription and on every change.

  alias Tiebeam.Server.Subscribers
  alias Tiebeam.Table

  # Retry delay after a busy connection, in milliseconds. Only the latest leader is sent, so
  # messages do not accumulate: a subscriber has missed at most one.
  @retry_delay 100

  @spec add(struct, pid) :: {:ok | {:error, term}, struct}
  def add(subscribers, pid) do
    with {:ok, subscribers} <- Subscribers.add(subscribers, pid),
         do: {:ok, notify(subscribers, pid)}
  end

  @doc "Notifies all subscribers of the current leader."
  @spec notify(struct) :: struct
  def notify(subscribers),
    do: Enum.reduce(Map.keys(subscribers.processes), subscribers, &notify(&2, &1))

  @doc "Retries a subscriber whose connection was busy."
  @spec retry_notify(struct, pid) :: struct
  def retry_notify(subscribers, pid) do
    case subscribers.processes do
      %{^pid => {monitor, _missed}} ->
        notify(put_in(subscribers.processes[pid], {monitor, 0}), pid)

      %{} ->
        subscribers
    end
  end

  defp notify(%{name: cluster} = subscribers, pid) do
    {leader, term} = Table.Raft.leader(cluster)
    # The local name is meaningless remotely, and several nodes may use the same one.
    name = if node(pid) == node(), do: cluster, else: subscribers.identity
    {monitor, missed} = Map.fetch!(subscribers.processes, pid)

    case :erlang.send(pid, {:tiebeam, name, {:leader, leader, term}}, [:noconnect, :nosuspend]) do
      :nosuspend when missed == 0 ->
        Process.send_after(self(), {:notify_leader, pid}, @retry_delay)
        put_in(subscribers.processes[pid], {monitor, 1})

      # Without a connection, the monitor is about to fire.
      _ ->
        subscribers
    end
  end
end
