defmodule Tiebeam.Singleton.Strong do
  @moduledoc false
  # The claim of a `Tiebeam.Singleton` that the group of `Tiebeam.Leader` grants. `Tiebeam.Singleton.Eventual` has the same functions.

  alias Tiebeam.{Leader, Leadership, Native, Registry, Table}
  alias Tiebeam.Placement.Keeper
  alias Tiebeam.Registry.{Key, Name}

  @doc "Returns the name of the claim."
  @spec key(Registry.name()) :: Registry.name()
  def key(name), do: name

  @doc "Returns an error if this node cannot stand by."
  @spec enrol(Tiebeam.name(), Registry.name()) :: :ok | {:error, Leadership.no_group()}
  def enrol(cluster, _name) do
    with {:error, {:no_group, what_to_do}} <- Leadership.group(cluster),
         do:
           {:error,
            {:no_group, what_to_do <> "; a singleton with promise: :eventual needs no voters"}}
  end

  @doc "Returns the process of the active node and its token, or `nil`."
  @spec holder(Tiebeam.name(), Registry.name()) :: {pid, Leader.token()} | nil
  def holder(cluster, name) do
    case :ets.lookup(Table.agreed_of(cluster), {:singleton, Key.from_name(name)}) do
      [{_key, token, pid, _meta}] when is_pid(pid) -> {pid, token}
      _ -> nil
    end
  end

  @doc "Carries out the actions `:claim` and `:give_back` of the keeper. The answer comes as `{reference, answer}`."
  @spec ask(
          Native.keeper_action(),
          Tiebeam.name(),
          Keeper.server(),
          Registry.name(),
          Registry.metadata()
        ) :: {reference, Keeper.question()}
  def ask(action, _cluster, server, name, metadata) do
    {:ok, bytes} = Name.encode(name)
    Keeper.ask(action, server, bytes, metadata)
  end

  @doc "Returns what the keeper must know of an answer."
  defdelegate answered(question, answer), to: Keeper
end
