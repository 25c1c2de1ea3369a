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
  alias Tiebeam.Placement.Keeper

  # The reconciler identifies claims by token. The registry needs no tokens, because the server
  # sends replies and loss notifications in order.
  @token 1

  def token, do: @token

  @spec enrol(Tiebeam.name()) :: :ok
  def enrol(_cluster), do: :ok

  @doc """
  Returns whether this node can register names. After leaving, it cannot until its cluster
  restarts.
  """
  @spec led?(Tiebeam.name()) :: boolean
  def led?(cluster), do: not match?(%{status: :left}, Table.Members.get(cluster, node()))

  @spec able?(Tiebeam.name()) :: boolean
  def able?(_cluster), do: true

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

  @spec ask(Native.keeper_action(), Keeper.server(), Tiebeam.Placement.Manager.t()) ::
          {reference, Keeper.question()}
  def ask({:claim, slot, _wait, _in_line}, _server, %{cluster: cluster, kind: kind, name: name}) do
    since = System.os_time(:millisecond)
    {claim(cluster, key(kind, name, slot), since, {__MODULE__, :keep}), {:claim, slot}}
  end

  def ask({:give_back, slot, token, _wait}, _server, %{cluster: cluster, kind: kind, name: name}),
    do: {give_back(cluster, key(kind, name, slot)), {:give_back, slot, token}}

  @doc false
  # Resolves a slot conflict in favour of the earlier holder, by the nodes' clocks. The registry's
  # default would favour a node of an earlier release, whose registrations have no timestamp.
  def keep(_scope, _name, {_older, since}, {younger, later})
      when is_integer(since) and later < since,
      do: younger

  def keep(_scope, _name, {older, _since}, _younger), do: older

  @doc "Registers a name for the caller, which receives `{reference, answer}`."
  @spec claim(Tiebeam.name(), Registry.name(), Registry.metadata(), Registry.resolve()) ::
          reference
  def claim(cluster, key, metadata, resolve \\ nil) do
    Registry.register_async(cluster, key, self(), metadata,
      on_conflict: :notify,
      resolve: resolve
    )
  rescue
    # There is no server.
    ArgumentError -> answer(:unknown)
  end

  @doc "Releases a name if the caller holds it. The caller receives `{reference, answer}`."
  @spec give_back(Tiebeam.name(), Registry.name()) :: reference
  def give_back(cluster, key),
    do: answer(Table.served(:unknown, fn -> Registry.unregister(cluster, key, pid: self()) end))

  defp answer(answer) do
    reference = make_ref()
    send(self(), {reference, answer})
    reference
  end

  @doc """
  Converts a reply to a reconciler event. `{:confirm, slot}` re-registers the name of a slot that
  is already held.
  """
  @spec answered(
          Keeper.question() | {:confirm, non_neg_integer},
          :ok | :unknown | {:error, Registry.error()}
        ) ::
          Native.keeper_event()
  def answered({:claim, slot}, :ok), do: {:granted, slot, @token}
  def answered({:claim, slot}, {:error, {:taken, _holder}}), do: {:refused, slot, :held}
  def answered({:claim, slot}, :unknown), do: {:refused, slot, :unanswered}
  def answered({:claim, slot}, {:error, _reason}), do: {:refused, slot, :denied}
  # An error means that this node no longer holds the name.
  def answered({:give_back, slot, token}, answer),
    do: {:given_back, slot, token, answer != :unknown}

  def answered({:confirm, slot}, {:error, {:taken, _holder}}), do: {:lost, slot, @token}
  def answered({:confirm, _slot}, _answer), do: :changed

  @doc """
  A restarted server is given this node's names, so the reconciler keeps its slots and only
  republishes its attributes.
  """
  @spec server_gone(questions :: [Keeper.question()]) :: [Native.keeper_event()]
  def server_gone(questions),
    do: [{:published, false} | for(question <- questions, do: answered(question, :unknown))]
end
