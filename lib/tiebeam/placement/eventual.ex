defmodule Tiebeam.Placement.Eventual do
  @moduledoc false
  # Claims without voters, implemented as registry names in the `:default` scope. During a
  # netsplit, both sides may hold the same claim. Once they reconnect, one holder remains, and the
  # other is notified that it lost the name. `Tiebeam.Placement.Strong` has the same functions.
  #
  # | name | holder | metadata |
  # |---|---|---|
  # | `{:tiebeam, kind, name, slot}` | the manager that holds the slot | `%{}` |
  # | `{:tiebeam, :singleton, name}` | the active node's manager | the singleton's metadata |

  alias Tiebeam.{Native, Registry, Table}
  alias Tiebeam.Placement.{Manager, Reconciler}

  # The reconciler identifies claims by token. The registry needs no tokens, because the server
  # sends replies and loss notifications in order.
  @token 1

  def token, do: @token

  @spec init(Tiebeam.name()) :: :ok
  def init(_cluster), do: :ok

  @doc """
  Returns whether this node can register names. After leaving, it cannot until its cluster
  restarts.
  """
  @spec has_leader?(Tiebeam.name()) :: boolean
  def has_leader?(cluster), do: not match?(%{status: :left}, Table.Members.get(cluster, node()))

  @spec available?(Tiebeam.name()) :: boolean
  def available?(_cluster), do: true

  @spec holder(Tiebeam.name(), Manager.kind(), Registry.name(), non_neg_integer) ::
          {pid, pos_integer} | nil
  def holder(cluster, kind, name, slot) do
    with pid when is_pid(pid) <- Registry.whereis(cluster, key(kind, name, slot)),
         do: {pid, @token}
  end

  @spec holders(Tiebeam.name(), Manager.kind(), Registry.name(), slots :: non_neg_integer) ::
          %{non_neg_integer => pid}
  def holders(cluster, kind, name, slots) do
    by_key = Map.new(0..(slots - 1)//1, &{key(kind, name, &1), &1})

    for {key, pid, _metadata} <-
          Registry.Reads.Lookup.entries(cluster, :default, Map.keys(by_key)),
        into: %{},
        do: {Map.fetch!(by_key, key), pid}
  end

  @doc "Returns the name of a slot's claim."
  @spec key(Manager.kind(), Registry.name(), slot :: non_neg_integer) :: Registry.name()
  def key(:singleton, name, 0), do: {:tiebeam, :singleton, name}
  def key(kind, name, slot), do: {:tiebeam, kind, name, slot}

  @spec request(Native.reconciler_action(), Reconciler.server(), Manager.t()) ::
          {reference, Reconciler.request()}
  def request({:claim, slot, _timeout, _queue?}, _server, manager),
    do: {claim(manager, key(manager.kind, manager.name, slot)), {:claim, slot}}

  def request({:release_claim, slot, token, _timeout}, _server, %{cluster: cluster} = manager) do
    key = key(manager.kind, manager.name, slot)
    reply = Table.if_running(:unknown, fn -> Registry.unregister(cluster, key, pid: self()) end)
    {reply_to_self(reply), {:release_claim, slot, token}}
  end

  defp claim(manager, key) do
    options = [on_conflict: :notify, resolve: nil]
    Registry.register_async(manager.cluster, key, self(), manager.claim_metadata, options)
  rescue
    # There is no server.
    ArgumentError -> reply_to_self(:unknown)
  end

  defp reply_to_self(reply) do
    reference = make_ref()
    send(self(), {reference, reply})
    reference
  end

  @doc """
  Converts a reply to a reconciler event. `{:confirm, slot}` re-registers the name of a slot that
  is already held.
  """
  @spec to_event(
          Reconciler.request() | {:confirm, non_neg_integer},
          :ok | :unknown | {:error, Registry.error()}
        ) ::
          Native.reconciler_event()
  def to_event({:claim, slot}, :ok), do: {:granted, slot, @token}
  def to_event({:claim, slot}, {:error, {:taken, _holder}}), do: {:refused, slot, :held}
  def to_event({:claim, slot}, :unknown), do: {:refused, slot, :unanswered}
  def to_event({:claim, slot}, {:error, _reason}), do: {:refused, slot, :denied}
  # An error means that this node no longer holds the name.
  def to_event({:release_claim, slot, token}, reply),
    do: {:claim_released, slot, token, reply != :unknown}

  def to_event({:confirm, slot}, {:error, {:taken, _holder}}), do: {:lost, slot, @token}
  def to_event({:confirm, _slot}, _reply), do: :changed

  @doc """
  A restarted server is given this node's names, so the reconciler keeps its slots and only
  republishes its attributes. A passive singleton must also discover its peers again.
  """
  @spec handle_server_down(Manager.t(), [Reconciler.request()]) :: [Native.reconciler_event()]
  def handle_server_down(%{kind: :singleton}, _requests), do: [:server_gone]

  def handle_server_down(_manager, requests),
    do: [{:published, false} | for(request <- requests, do: to_event(request, :unknown))]
end
