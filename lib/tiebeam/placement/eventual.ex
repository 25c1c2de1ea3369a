defmodule Tiebeam.Placement.Eventual do
  @moduledoc false
  # Claims without voters: each is a name of the registry, in the scope `:default`. During a split both sides may hold one. When the nodes
  # learn of each other, one holder is left, and the other one is told that it lost the name. `Tiebeam.Placement.Strong` has the same
  # functions.
  #
  # | the name | belongs to | metadata |
  # |---|---|---|
  # | `{:tiebeam, kind, name, slot}` | the manager that holds the slot | when it took the slot, in milliseconds |

  alias Tiebeam.{Native, Registry, Table}
  alias Tiebeam.Placement.Keeper

  # The keeper tells its claims apart by tokens. The registry has none and needs none: the server sends its answers and the news of lost
  # names in order.
  @token 1

  def token, do: @token

  @spec enrol(Tiebeam.name()) :: :ok
  def enrol(_cluster), do: :ok

  @doc "Returns whether this node can have names. One that has left gets none until its cluster starts again."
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

  @spec ask(Native.keeper_action(), Tiebeam.name(), Keeper.server(), :ring, Registry.name()) ::
          {reference, Keeper.question()}
  def ask({:claim, slot, _wait, _in_line}, cluster, _server, kind, name) do
    since = System.os_time(:millisecond)
    {claim(cluster, key(kind, name, slot), since, {__MODULE__, :keep}), {:claim, slot}}
  end

  def ask({:give_back, slot, token, _wait}, cluster, _server, kind, name),
    do: {give_back(cluster, key(kind, name, slot)), {:give_back, slot, token}}

  @doc false
  # Decides about a slot that two nodes hold. The one that has had it for longer keeps it, by the clocks of the nodes. The registry itself
  # would prefer a node of an earlier release, whose registrations have no time.
  def keep(_scope, _name, {_older, since}, {younger, later})
      when is_integer(since) and later < since,
      do: younger

  def keep(_scope, _name, {older, _since}, _younger), do: older

  @doc "Takes a name for the caller. The answer comes as `{reference, answer}`."
  @spec claim(Tiebeam.name(), Registry.name(), Registry.metadata(), Registry.resolve()) ::
          reference
  def claim(cluster, key, metadata, resolve \\ nil) do
    Registry.register_async(cluster, key, self(), metadata, on_conflict: :notify, resolve: resolve)
  rescue
    # There is no server.
    ArgumentError -> answer(:unknown)
  end

  @doc "Gives a name up, if the caller has it. The answer comes as `{reference, answer}`."
  @spec give_back(Tiebeam.name(), Registry.name()) :: reference
  def give_back(cluster, key),
    do: answer(Table.served(:unknown, fn -> Registry.unregister(cluster, key, pid: self()) end))

  defp answer(answer) do
    reference = make_ref()
    send(self(), {reference, answer})
    reference
  end

  @doc "Returns what the keeper must know of an answer. `{:confirm, slot}` asks for the name of a slot that the keeper holds already."
  @spec answered(
          Keeper.question() | {:confirm, non_neg_integer},
          :ok | :unknown | {:error, Registry.error()}
        ) ::
          Native.keeper_event()
  def answered({:claim, slot}, :ok), do: {:granted, slot, @token}
  def answered({:claim, slot}, {:error, {:taken, _holder}}), do: {:refused, slot, :held}
  def answered({:claim, slot}, :unknown), do: {:refused, slot, :unanswered}
  def answered({:claim, slot}, {:error, _reason}), do: {:refused, slot, :denied}
  # An error means that the name is not this node's any more.
  def answered({:give_back, slot, token}, answer),
    do: {:given_back, slot, token, answer != :unknown}

  def answered({:confirm, slot}, {:error, {:taken, _holder}}), do: {:lost, slot, @token}
  def answered({:confirm, _slot}, _answer), do: :changed

  @doc "The next server is told this node's names, so the keeper holds its slots, and only publishes its description again."
  @spec server_gone(questions :: [Keeper.question()]) :: [Native.keeper_event()]
  def server_gone(questions),
    do: [{:published, false} | for(question <- questions, do: answered(question, :unknown))]
end
