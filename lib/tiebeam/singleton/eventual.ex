defmodule Tiebeam.Singleton.Eventual do
  @moduledoc false
  # The claim of a `Tiebeam.Singleton` with `promise: :eventual`: a registry name, which needs no
  # voters. The slot reconciler in the NIF decides which node claims the name, and when. This
  # module reads the tables for it and performs its requests. Rust nodes use the same names:
  #
  # | in the `:default` scope | |
  # |---|---|
  # | the name `{:tiebeam, :singleton, name}` | held by the active node's singleton process, with the singleton's metadata |
  # | the group with the same name | contains every node's singleton process; metadata: see `Tiebeam.Placement.Participant` |

  alias Tiebeam.{Group, Native, Placement, Registry, Table}
  alias Tiebeam.Placement.{Keeper, Participant, Policy, View}

  @doc "Returns the name of the claim, and of the group."
  @spec key(Registry.name()) :: Registry.name()
  def key(name), do: {:tiebeam, :singleton, name}

  @doc """
  Records the caller as the local singleton process, which is notified of table changes. A node
  has one per name.
  """
  @spec enrol(Tiebeam.name(), Registry.name()) :: :ok | {:error, {:already_started, pid}}
  def enrol(cluster, name) do
    with {:error, pid} <- Table.Managers.put_new(cluster, :singleton, name, {self(), %Policy{}}),
         do: {:error, {:already_started, pid}}
  end

  @doc "Returns the active node's process, or `nil`. There is no token."
  @spec holder(Tiebeam.name(), Registry.name()) :: {pid, nil} | nil
  def holder(cluster, name) do
    with pid when is_pid(pid) <- Registry.whereis(cluster, key(name)), do: {pid, nil}
  end

  @doc """
  Performs the reconciler's `:claim` and `:give_back` actions. The caller receives
  `{reference, answer}`.
  """
  @spec ask(Native.keeper_action(), Keeper.server(), options :: map) ::
          {reference, Keeper.question()}
  def ask({:claim, 0, _wait, _in_line}, _server, options),
    do: {claim(options.cluster, options.name, options.metadata), {:claim, 0}}

  def ask({:give_back, 0, token, _wait}, _server, options),
    do: {give_back(options.cluster, options.name), {:give_back, 0, token}}

  @doc "Converts a reply to a reconciler event."
  defdelegate answered(question, answer), to: Placement.Eventual

  @doc "Registers the name for the caller, which receives `{reference, answer}`."
  @spec claim(Tiebeam.name(), Registry.name(), Registry.metadata()) :: reference
  def claim(cluster, name, metadata), do: Placement.Eventual.claim(cluster, key(name), metadata)

  @doc "Releases the name if the caller holds it. The caller receives `{reference, answer}`."
  @spec give_back(Tiebeam.name(), Registry.name()) :: reference
  def give_back(cluster, name), do: Placement.Eventual.give_back(cluster, key(name))

  # ---- standbys

  @doc """
  Advertises this standby's attributes. Returns whether that succeeded, or is unnecessary because
  the node has left.
  """
  @spec publish(Tiebeam.name(), Registry.name(), Native.description()) :: boolean
  def publish(cluster, name, says) do
    Table.served(false, fn ->
      # The tables may belong to a new server.
      :ok = enrol(cluster, name)
      metadata = says |> Participant.of_native() |> Participant.metadata()
      Group.join(cluster, key(name), self(), metadata) in [:ok, {:error, :left}]
    end)
  end

  @doc "Undoes `publish/3`."
  @spec withdraw(Tiebeam.name(), Registry.name()) :: :ok
  def withdraw(cluster, name) do
    Table.served(:ok, fn ->
      Table.Managers.delete(cluster, :singleton, name, self())
      Group.leave(cluster, key(name), self())
      :ok
    end)
  end

  @doc "Reads the tables as reconciler events. Returns `[]` if the tables are missing."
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
