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
  alias Tiebeam.Placement.{Participant, Policy, Reconciler, View}

  @doc "Returns the name of the claim, and of the group."
  @spec key(Registry.name()) :: Registry.name()
  def key(name), do: {:tiebeam, :singleton, name}

  @doc """
  Records the caller as the local singleton process, which is notified of table changes. A node
  has one per name.
  """
  @spec init(Tiebeam.name(), Registry.name()) :: :ok | {:error, {:already_started, pid}}
  def init(cluster, name) do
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
  `{reference, reply}`.
  """
  @spec request(Native.reconciler_action(), Reconciler.server(), options :: map) ::
          {reference, Reconciler.request()}
  def request({:claim, 0, _timeout, _queue?}, _server, options),
    do: {claim(options.cluster, options.name, options.metadata), {:claim, 0}}

  def request({:give_back, 0, token, _timeout}, _server, options),
    do: {release(options.cluster, options.name), {:give_back, 0, token}}

  @doc "Converts a reply to a reconciler event."
  defdelegate to_event(request, reply), to: Placement.Eventual

  @doc "Registers the name for the caller, which receives `{reference, reply}`."
  @spec claim(Tiebeam.name(), Registry.name(), Registry.metadata()) :: reference
  def claim(cluster, name, metadata), do: Placement.Eventual.claim(cluster, key(name), metadata)

  @doc "Releases the name if the caller holds it. The caller receives `{reference, reply}`."
  @spec release(Tiebeam.name(), Registry.name()) :: reference
  def release(cluster, name), do: Placement.Eventual.release(cluster, key(name))

  # ---- standbys

  @doc """
  Advertises this standby's attributes. Returns whether that succeeded, or is unnecessary because
  the node has left.
  """
  @spec publish(Tiebeam.name(), Registry.name(), Native.description()) :: boolean
  def publish(cluster, name, attributes) do
    Table.if_running(false, fn ->
      # The tables may belong to a new server.
      :ok = init(cluster, name)
      metadata = attributes |> Participant.from_native() |> Participant.metadata()
      Group.join(cluster, key(name), self(), metadata) in [:ok, {:error, :left}]
    end)
  end

  @doc "Undoes `publish/3`."
  @spec withdraw(Tiebeam.name(), Registry.name()) :: :ok
  def withdraw(cluster, name) do
    Table.if_running(:ok, fn ->
      Table.Managers.delete(cluster, :singleton, name, self())
      Group.leave(cluster, key(name), self())
      :ok
    end)
  end

  @doc "Reads the tables as reconciler events. Returns `[]` if the tables are missing."
  @spec snapshot(Tiebeam.name(), Registry.name()) :: [Native.reconciler_event()]
  def snapshot(cluster, name) do
    Table.if_running([], fn ->
      standbys =
        for {pid, attributes} <- Group.lookup(cluster, key(name)),
            is_map(attributes),
            do: {pid, attributes}

      participants =
        for {node, attributes} <- View.participants(standbys),
            do: Participant.to_native(node, attributes)

      held = for {pid, nil} <- List.wrap(holder(cluster, name)), do: {0, node(pid)}
      [{:seen, participants, held, Placement.Eventual.has_leader?(cluster), true, true}]
    end)
  end
end
