defmodule Support.InboxReceiver do
  @moduledoc """
  A `Tiebeam.Inbox` receiver that records handled messages. Runs on the node under test.
  """
  use GenServer

  @doc "Starts a supervised receiver under a name, in a group, or both."
  def start(cluster, name, group \\ nil) do
    spec = %{id: name, start: {GenServer, :start_link, [__MODULE__, {cluster, name, group}]}}
    {:ok, _} = :supervisor.start_child(:kernel_safe_sup, spec)
    :ok
  end

  def stop(name) do
    :ok = :supervisor.terminate_child(:kernel_safe_sup, name)
    :ok = :supervisor.delete_child(:kernel_safe_sup, name)
  end

  @doc "Returns the messages handled on this node, including duplicates."
  def handled, do: :persistent_term.get(__MODULE__, []) |> Enum.sort()

  @impl true
  def init({cluster, name, group}) do
    :ok = Tiebeam.Registry.register(cluster, name, self())
    if group, do: :ok = Tiebeam.Group.join(cluster, group, self())
    {:ok, cluster}
  end

  @impl true
  def handle_call({:"$tiebeam_delivery", _id, _message} = delivery, _from, cluster),
    do: {:reply, :ok, Tiebeam.Inbox.handle(cluster, delivery, cluster, &handle/2)}

  defp handle({:ask, test_pid, message}, cluster) do
    send(test_pid, {:asked, self(), message})

    receive do
      :crash -> exit(:crashed)
      :handle -> handle(message, cluster)
    end
  end

  # The reply gets lost with the connection.
  defp handle({:cut, node} = message, cluster) do
    Node.disconnect(node)
    record(message, cluster)
  end

  defp handle(message, cluster), do: record(message, cluster)

  defp record(message, cluster) do
    :persistent_term.put(__MODULE__, [message | :persistent_term.get(__MODULE__, [])])
    cluster
  end
end
