defmodule Tiebeam.Singleton.Strong do
  @moduledoc false
  # The claim of a `Tiebeam.Singleton`, granted by the Raft group (`Tiebeam.Leader`).
  # `Tiebeam.Singleton.Eventual` has the same functions.

  alias Tiebeam.{Leader, Leadership, Native, Registry, Table}
  alias Tiebeam.Placement.Reconciler
  alias Tiebeam.Registry.{Key, Name}

  @doc "Returns the name of the claim."
  @spec key(Registry.name()) :: Registry.name()
  def key(name), do: name

  @doc "Returns an error if this node cannot be a standby."
  @spec init(Tiebeam.name(), Registry.name()) :: :ok | {:error, Leadership.no_group()}
  def init(cluster, _name) do
    with {:error, {:no_group, hint}} <- Leadership.check_configured(cluster),
         do:
           {:error, {:no_group, hint <> "; a singleton with promise: :eventual needs no voters"}}
  end

  @doc "Returns the active node's process and its token, or `nil`."
  @spec holder(Tiebeam.name(), Registry.name()) :: {pid, Leader.token()} | nil
  def holder(cluster, name) do
    case :ets.lookup(Table.raft_of(cluster), {:singleton, Key.from_name(name)}) do
      [{_key, token, pid, _meta}] when is_pid(pid) -> {pid, token}
      _ -> nil
    end
  end

  @doc """
  Performs the reconciler's `:claim` and `:give_back` actions. The caller receives
  `{reference, reply}`.
  """
  @spec request(Native.reconciler_action(), Reconciler.server(), options :: map) ::
          {reference, Reconciler.request()}
  def request(action, server, options) do
    {:ok, bytes} = Name.encode(options.name)
    # `on_passive` must be called before another node can be active, and after the child stopped.
    retain? = options.child != nil and options.on_passive == nil
    Reconciler.request(action, server, bytes, options.metadata, retain?)
  end

  @doc "Converts a reply to a reconciler event."
  defdelegate to_event(request, reply), to: Reconciler
end
