defmodule Tiebeam.Placement.Eventual do
  @moduledoc false
  # Claims without voters, implemented as registry names in the `:default` scope. During a
  # netsplit, both sides may hold the same claim. Once they reconnect, one holder remains, and the
  # other is notified that it lost the name. `Tiebeam.Placement.Strong` has the same functions.
  #
  # | name | holder | metadata |
  # |---|---|---|
  # | `{:tiebeam, kind, name, slot}` | the manager that holds the slot | when it claimed the slot, in milliseconds |

  alias Tiebeam.{Native, Registry, Table}
  alias Tiebeam.Placement.Reconciler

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

  @spec holder(Tiebeam.name(), :ring, Registry.name(), non_neg_integer) ::
          {pid, pos_integer} | nil
  def holder(cluster, kind, name, slot) do
    with pid when is_pid(pid) <- Registry.whereis(cluster, key(kind, name, slot)),
         do: {pid, @token}
  end

  @spec holders(Tiebeam.name(), :ring, Registry.name(), slots :: non_neg_integer) ::
          %{non_neg_integer => pid}
  def holders(cluster, kind, name, slots) do
    for slot <- 0..(slots - 1)//1,
        {pid, _token} <- List.wrap(holder(cluster, kind, name, slot)),
        into: %{} do
      {slot, pid}
    end
  end

  defp key(kind, name, slot), do: {:tiebeam, kind, name, slot}

  @spec request(Native.reconciler_action(), Reconciler.server(), Tiebeam.Placement.Manager.t()) ::
          {reference, Reconciler.request()}
  def request({:claim, slot, _timeout, _queue?}, _server, %{
        cluster: cluster,
        kind: kind,
        name: name
      }) do
    since = System.os_time(:millisecond)

    {claim(cluster, key(kind, name, slot), since, {__MODULE__, :resolve_conflict}),
     {:claim, slot}}
  end

  def request({:give_back, slot, token, _timeout}, _server, %{
        cluster: cluster,
        kind: kind,
        name: name
      }),
      do: {release(cluster, key(kind, name, slot)), {:give_back, slot, token}}

  @doc false
  # Resolves a slot conflict in favour of the earlier holder, by the nodes' clocks. The registry's
  # default would favour a node of an earlier release, whose registrations have no timestamp.
  def resolve_conflict(_scope, _name, {_older, since}, {younger, other_since})
      when is_integer(since) and other_since < since,
      do: younger

  def resolve_conflict(_scope, _name, {older, _since}, _younger), do: older

  @doc "Registers a name for the caller, which receives `{reference, reply}`."
  @spec claim(Tiebeam.name(), Registry.name(), Registry.metadata(), Registry.resolve()) ::
          reference
  def claim(cluster, key, metadata, resolve \\ nil) do
    Registry.register_async(cluster, key, self(), metadata,
      on_conflict: :notify,
      resolve: resolve
    )
  rescue
    # There is no server.
    ArgumentError -> reply_to_self(:unknown)
  end

  @doc "Releases a name if the caller holds it. The caller receives `{reference, reply}`."
  @spec release(Tiebeam.name(), Registry.name()) :: reference
  def release(cluster, key),
    do:
      reply_to_self(
        Table.if_running(:unknown, fn -> Registry.unregister(cluster, key, pid: self()) end)
      )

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
  def to_event({:give_back, slot, token}, reply),
    do: {:given_back, slot, token, reply != :unknown}

  def to_event({:confirm, slot}, {:error, {:taken, _holder}}), do: {:lost, slot, @token}
  def to_event({:confirm, _slot}, _reply), do: :changed

  @doc """
  A restarted server is given this node's names, so the reconciler keeps its slots and only
  republishes its attributes.
  """
  @spec handle_server_down(requests :: [Reconciler.request()]) :: [Native.reconciler_event()]
  def handle_server_down(requests),
    do: [{:published, false} | for(request <- requests, do: to_event(request, :unknown))]
end
