defmodule Tiebeam.Placement.Strong do
  @moduledoc false
  # Slot claims granted by the Raft group (`Tiebeam.Leader`). `Tiebeam.Placement.Eventual` has the
  # same functions.

  alias Tiebeam.{Leader, Leadership, Native, Registry, Table}
  alias Tiebeam.Placement.Reconciler
  alias Tiebeam.Registry.{Key, Name}

  @type slot :: non_neg_integer

  @doc "Returns an error if this node cannot hold claims."
  @spec init(Tiebeam.name()) :: :ok | {:error, Leadership.no_group()}
  defdelegate init(cluster), to: Leadership, as: :check_configured

  @doc "Returns whether claims can be granted, as far as this node knows."
  @spec has_leader?(Tiebeam.name()) :: boolean
  def has_leader?(cluster), do: elem(Table.Raft.leader(cluster), 0) != nil

  @doc """
  Returns whether this node can hold claims. After a disk failure, it is out of the Raft group
  until restarted. A node that has left counts as able: no peer receives its attributes, so a
  change would be republished forever.
  """
  @spec available?(Tiebeam.name()) :: boolean
  def available?(cluster) do
    case Table.Members.health(cluster).group do
      {:stopped, _reason} -> match?(%{status: :left}, Table.Members.get(cluster, node()))
      {condition, _detail} -> condition != :no_replica
      _condition -> not Table.Raft.disk_stalled?(cluster)
    end
  end

  @doc "Returns the holder of a slot and its token, or `nil`."
  @spec holder(Tiebeam.name(), :ring | :pool, Registry.name(), slot) ::
          {pid, Leader.token()} | nil
  def holder(cluster, kind, name, slot) do
    case :ets.lookup(Table.raft_of(cluster), {:singleton, {kind, Key.from_name(name), slot}}) do
      [{_key, token, pid, _meta}] when is_pid(pid) -> {pid, token}
      _ -> nil
    end
  end

  @doc "Returns the holder of each assigned slot, by number."
  @spec holders(Tiebeam.name(), :ring | :pool, Registry.name(), slots :: non_neg_integer) :: %{
          slot => pid
        }
  def holders(cluster, kind, name, _slots) do
    row = {{:singleton, {kind, Key.from_name(name), :"$1"}}, :_, :"$2", :_}
    spec = [{row, [{:is_integer, :"$1"}, {:is_pid, :"$2"}], [{{:"$1", :"$2"}}]}]
    cluster |> Table.raft_of() |> :ets.select(spec) |> Map.new()
  end

  @doc """
  Performs the reconciler's `:claim` and `:give_back` actions. The caller receives
  `{reference, reply}`.
  """
  @spec request(Native.reconciler_action(), Reconciler.server(), Tiebeam.Placement.Manager.t()) ::
          {reference, Reconciler.request()}
  def request(action, server, %{kind: kind, name: name, retain: retain?}) do
    {:ok, claim} = Name.encode({kind, name, elem(action, 1)})
    Reconciler.request(action, server, claim, %{}, retain?)
  end

  @doc "Converts a reply to a reconciler event."
  defdelegate to_event(request, reply), to: Reconciler

  @doc "Returns the reconciler events for a cluster server that exited with `requests` pending."
  @spec handle_server_down(requests :: [Reconciler.request()]) :: [Native.reconciler_event()]
  def handle_server_down(_requests), do: [:server_gone]
end
