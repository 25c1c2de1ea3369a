defmodule Tiebeam.DynamicSupervisor.Partition.Peers do
  @moduledoc false
  # What a partition needs from other nodes: who may own it next, and the answers of previous owners
  # about the children that have stayed with them.

  alias Tiebeam.DynamicSupervisor.{Child, Config, Store}
  alias Tiebeam.DynamicSupervisor.Partition.State
  alias Tiebeam.DynamicSupervisor.Replica.Reservation
  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Placement.{Manager, View}
  alias Tiebeam.Table

  # In milliseconds. A child may be slow to stop, and the request is sent again afterwards.
  @timeout 60_000

  @doc "Returns the other eligible nodes."
  @spec read(Config.t()) :: [node]
  def read(%{cluster: cluster, name: name}),
    do: Table.if_running([], fn -> Manager.peers(cluster, :ring, name) end)

  @doc "Returns whether another node would take over a released partition."
  @spec successor?(Config.t()) :: boolean
  def successor?(%{cluster: cluster, name: name}) do
    Table.if_running(false, fn ->
      Manager.successor?(cluster, name, Manager.policy(cluster, :ring, name), [node()])
    end)
  end

  @doc "Returns whether the children that have stayed behind must leave this node."
  @spec evict?(State.t()) :: boolean
  def evict?(%{config: %{cluster: cluster, name: name}}) do
    Table.if_running(false, fn ->
      own = cluster |> Manager.all(:ring, name) |> View.participants() |> Map.take([node()])
      policy = Manager.policy(cluster, :ring, name)
      own != %{} and not Manager.eligible?(cluster, name, policy, own)
    end)
  end

  @doc """
  Passes a request to the previous owners, in a linked task. The caller receives
  `{:forwarded, number, id, answer}`, where `answer` is `{:answer, term}` or `nil`.
  """
  @spec forward(State.t(), number :: non_neg_integer, Store.id(), request :: tuple) :: pid
  def forward(%{config: config, store: store}, number, id, request) do
    backend = if config.consistency == :strong, do: Store, else: Reservation
    call = {:ring_call, elem(store.partition_id, 2), Child.decode_id(id), request}

    spawn_link(fn ->
      holders = Table.if_running([], fn -> backend.holders(store, id) end)
      send(store.owner, {:forwarded, number, id, Enum.find_value(holders, &ask(&1, call))})
    end)
  end

  defp ask(holder, call) do
    case Forwarder.call_one(holder, call, @timeout) do
      {:ok, {:answer, _reply} = answer} -> answer
      _refused -> nil
    end
  end
end
