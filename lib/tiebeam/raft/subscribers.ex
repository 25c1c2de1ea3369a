defmodule Tiebeam.Raft.Subscribers do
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
  def notify(subscribers) do
    Subscribers.notify_local(subscribers, event(subscribers))
    Enum.reduce(Map.keys(subscribers.remote), subscribers, &notify(&2, &1))
  end

  @doc "Retries a subscriber whose connection was busy."
  @spec retry_notify(struct, pid) :: struct
  def retry_notify(subscribers, pid) do
    case subscribers.remote do
      %{^pid => {monitor, _missed}} ->
        notify(put_in(subscribers.remote[pid], {monitor, 0}), pid)

      %{} ->
        subscribers
    end
  end

  defp event(subscribers) do
    {leader, term} = Table.Raft.leader(subscribers.name)
    {:leader, leader, term}
  end

  defp notify(subscribers, pid) when node(pid) == node() do
    send(pid, {:tiebeam, subscribers.name, event(subscribers)})
    subscribers
  end

  defp notify(subscribers, pid) do
    {monitor, missed} = Map.fetch!(subscribers.remote, pid)
    # The local name is meaningless remotely, and several nodes may use the same one.
    message = {:tiebeam, subscribers.identity, event(subscribers)}

    case :erlang.send(pid, message, [:noconnect, :nosuspend]) do
      :nosuspend when missed == 0 ->
        Process.send_after(self(), {:notify_leader, pid}, @retry_delay)
        put_in(subscribers.remote[pid], {monitor, 1})

      # Without a connection, the monitor is about to fire.
      _ ->
        subscribers
    end
  end
end
