defmodule Support.Replicas do
  @moduledoc "Observes and hurries the replicas of state machines."

  alias Tiebeam.Status.Inventory

  @doc "Returns a machine's row in this node's status, or `nil`."
  def status(cluster, name) do
    %{state_machines: %{list: machines}} = cluster |> Inventory.scan() |> Inventory.truncate()
    Enum.find(machines, &(&1.name == inspect(name)))
  end

  @doc "Advances a replica's clock, and waits until it has acted on that."
  def advance(replica, milliseconds) do
    :sys.replace_state(replica, &update_in(&1.core.origin, fn at -> at - milliseconds end))
    send(replica, :timer)
    :sys.get_state(replica)
    :ok
  end
end
