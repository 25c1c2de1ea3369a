defmodule Tiebeam.Placement.Strong do
  @moduledoc false
  # The claims of a ring's or a pool's slots that the group of `Tiebeam.Leader` grants. `Tiebeam.Placement.Eventual` has the same functions.

  alias Tiebeam.{Leader, Leadership, Native, Registry, Table}
  alias Tiebeam.Placement.Keeper
  alias Tiebeam.Registry.{Key, Name}

  @type slot :: non_neg_integer

  @doc "Returns an error if this node cannot have claims."
  @spec enrol(Tiebeam.name()) :: :ok | {:error, Leadership.no_group()}
  defdelegate enrol(cluster), to: Leadership, as: :group

  @doc "Returns whether claims can be granted, as far as this node knows."
  @spec led?(Tiebeam.name()) :: boolean
  def led?(cluster), do: elem(Table.Raft.leader(cluster), 0) != nil

  @doc """
  Returns whether this node can have claims. One whose disk failed takes no part in the group until it is started again. One that has left
  counts as able: nobody hears what it says, so a change would be told again and again.
  """
  @spec able?(Tiebeam.name()) :: boolean
  def able?(cluster) do
    case Table.Members.health(cluster).group do
      {:stopped, _why} -> match?(%{status: :left}, Table.Members.get(cluster, node()))
      {condition, _about} -> condition != :no_replica
      _condition -> true
    end
  end

  @doc "Returns the holder of a slot and its token, or `nil`."
  @spec holder(Tiebeam.name(), :ring | :pool, Registry.name(), slot) ::
          {pid, Leader.token()} | nil
  def holder(cluster, kind, name, slot) do
    case :ets.lookup(Table.agreed_of(cluster), {:singleton, {kind, Key.from_name(name), slot}}) do
      [{_key, token, pid, _meta}] when is_pid(pid) -> {pid, token}
      _ -> nil
    end
  end

  @doc "Returns the holders of the slots that have one, by number."
  @spec holders(Tiebeam.name(), :ring | :pool, Registry.name(), slots :: non_neg_integer) :: %{
          slot => pid
        }
  def holders(cluster, kind, name, _slots) do
    row = {{:singleton, {kind, Key.from_name(name), :"$1"}}, :_, :"$2", :_}
    spec = [{row, [{:is_integer, :"$1"}, {:is_pid, :"$2"}], [{{:"$1", :"$2"}}]}]
    cluster |> Table.agreed_of() |> :ets.select(spec) |> Map.new()
  end

  @doc "Carries out the actions `:claim` and `:give_back` of the keeper. The answer comes as `{reference, answer}`."
  @spec ask(
          Native.keeper_action(),
          Tiebeam.name(),
          Keeper.server(),
          :ring | :pool,
          Registry.name()
        ) ::
          {reference, Keeper.question()}
  def ask(action, _cluster, server, kind, name) do
    {:ok, claim} = Name.encode({kind, name, elem(action, 1)})
    Keeper.ask(action, server, claim, %{})
  end

  @doc "Returns what the keeper must know of an answer."
  defdelegate answered(question, answer), to: Keeper

  @doc "Returns what the keeper must know when the cluster's server has ended before it answered `questions`."
  @spec server_gone(questions :: [Keeper.question()]) :: [Native.keeper_event()]
  def server_gone(_questions), do: [:server_gone]
end
