defmodule Tiebeam.Singleton.Eventual do
  @moduledoc false
  # The claim of a `Tiebeam.Singleton` with `promise: :eventual`: a name of the registry, so that no voters are needed. The keeper in the
  # native library decides who takes the name and when. This module reads the tables for it, and carries out its requests. Rust nodes use
  # the same names:
  #
  # | in the scope `:default` | |
  # |---|---|
  # | the name `{:tiebeam, :singleton, name}` | belongs to the singleton's process on the active node, with the singleton's metadata |
  # | the group of the same name | has the singleton's processes of all nodes; metadata: see `Tiebeam.Placement.Participant` |

  alias Tiebeam.{Group, Native, Placement, Registry, Table}
  alias Tiebeam.Placement.{Keeper, Participant, Policy, View}

  @doc "Returns the name of the claim, and of the group."
  @spec key(Registry.name()) :: Registry.name()
  def key(name), do: {:tiebeam, :singleton, name}

  @doc "Makes the caller this node's process of the singleton, which is told when the tables change. A node has one for each name."
  @spec enrol(Tiebeam.name(), Registry.name()) :: :ok | {:error, {:already_started, pid}}
  def enrol(cluster, name) do
    with {:error, pid} <- Table.Managers.put_new(cluster, :singleton, name, {self(), %Policy{}}),
         do: {:error, {:already_started, pid}}
  end

  @doc "Returns the process of the active node, or `nil`. There is no token."
  @spec holder(Tiebeam.name(), Registry.name()) :: {pid, nil} | nil
  def holder(cluster, name) do
    with pid when is_pid(pid) <- Registry.whereis(cluster, key(name)), do: {pid, nil}
  end

  @doc "Carries out the actions `:claim` and `:give_back` of the keeper. The answer comes as `{reference, answer}`."
  @spec ask(
          Native.keeper_action(),
          Tiebeam.name(),
          Keeper.server(),
          Registry.name(),
          Registry.metadata()
        ) :: {reference, Keeper.question()}
  def ask({:claim, 0, _wait, _in_line}, cluster, _server, name, metadata),
    do: {claim(cluster, name, metadata), {:claim, 0}}

  def ask({:give_back, 0, token, _wait}, cluster, _server, name, _metadata),
    do: {give_back(cluster, name), {:give_back, 0, token}}

  @doc "Returns what the keeper must know of an answer."
  defdelegate answered(question, answer), to: Placement.Eventual

  @doc "Takes the name for the caller. The answer comes as `{reference, answer}`."
  @spec claim(Tiebeam.name(), Registry.name(), Registry.metadata()) :: reference
  def claim(cluster, name, metadata), do: Placement.Eventual.claim(cluster, key(name), metadata)

  @doc "Gives the name up, if the caller has it. The answer comes as `{reference, answer}`."
  @spec give_back(Tiebeam.name(), Registry.name()) :: reference
  def give_back(cluster, name), do: Placement.Eventual.give_back(cluster, key(name))

  # ---- the nodes that stand by

  @doc "Tells the other nodes how this one stands by. Returns whether that is done: a node that has left has nobody to tell."
  @spec publish(Tiebeam.name(), Registry.name(), Native.description()) :: boolean
  def publish(cluster, name, says) do
    Table.served(false, fn ->
      # The tables may be those of another server.
      :ok = enrol(cluster, name)
      metadata = says |> Participant.of_native() |> Participant.metadata()
      Group.join(cluster, key(name), self(), metadata) in [:ok, {:error, :left}]
    end)
  end

  @doc "Ends what `publish/3` began."
  @spec withdraw(Tiebeam.name(), Registry.name()) :: :ok
  def withdraw(cluster, name) do
    Table.served(:ok, fn ->
      Table.Managers.delete(cluster, :singleton, name, self())
      Group.leave(cluster, key(name), self())
      :ok
    end)
  end

  @doc "Returns what the tables say, as events for the keeper. Without tables there is none."
  @spec seen(Tiebeam.name(), Registry.name()) :: [Native.keeper_event()]
  def seen(cluster, name) do
    Table.served([], fn ->
      standbys =
        for {pid, says} <- Group.lookup(cluster, key(name)), is_map(says), do: {pid, says}

      participants =
        for {node, says} <- View.participants(standbys), do: Participant.native(node, says)

      held = for {pid, nil} <- List.wrap(holder(cluster, name)), do: {0, node(pid)}
      [{:seen, participants, held, Placement.Eventual.led?(cluster), true, true}]
    end)
  end
end
