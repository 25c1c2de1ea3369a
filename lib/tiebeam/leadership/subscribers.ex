defmodule Tiebeam.Leadership.Subscribers do
  @moduledoc false
  # Leader subscribers, which are notified on subscription and on every change.

  alias Tiebeam.{Options, Table}
  alias Tiebeam.Server.{Monitor, Subscribers}

  # Retry delay after a busy connection, in milliseconds. Only the latest leader is sent, so
  # messages do not accumulate.
  @retry_delay 100

  # `identity` is the cluster name sent to remote subscribers. `processes` maps each pid to its
  # monitor and whether a retry is pending.
  @enforce_keys [:cluster, :identity, :processes]
  defstruct @enforce_keys

  @doc "Creates the state, restoring the subscribers of a crashed server."
  @spec new(Options.t()) :: struct
  def new(%{name: cluster, cluster: identity}) do
    pids = :ets.select(Table.members_of(cluster), [{{{:leader_subscriber, :"$1"}}, [], [:"$1"]}])
    processes = Map.new(pids, &{&1, {Monitor.start(&1), false}})
    %__MODULE__{cluster: cluster, identity: identity, processes: processes}
  end

  @spec add(struct, pid) :: {:ok | {:error, term}, struct}
  def add(%{processes: processes} = subscribers, pid) when is_map_key(processes, pid),
    do: {:ok, notify(subscribers, pid)}

  def add(%{processes: processes} = subscribers, pid) do
    with :ok <- Subscribers.admit(processes, pid) do
      :ets.insert(Table.members_of(subscribers.cluster), {{:leader_subscriber, pid}})

      {:ok,
       notify(
         %{subscribers | processes: Map.put(processes, pid, {Monitor.start(pid), false})},
         pid
       )}
    else
      error -> {error, subscribers}
    end
  end

  @spec remove(struct, pid) :: struct
  def remove(subscribers, pid) do
    {subscriber, processes} = Map.pop(subscribers.processes, pid)
    with {monitor, _retry?} <- subscriber, do: Monitor.stop(monitor)
    :ets.delete(Table.members_of(subscribers.cluster), {:leader_subscriber, pid})
    %{subscribers | processes: processes}
  end

  @doc "Notifies all subscribers of the current leader."
  @spec notify(struct) :: struct
  def notify(subscribers),
    do: Enum.reduce(Map.keys(subscribers.processes), subscribers, &notify(&2, &1))

  @doc "Retries a subscriber whose connection was busy."
  @spec retry_notify(struct, pid) :: struct
  def retry_notify(%{processes: processes} = subscribers, pid) do
    case processes do
      %{^pid => {monitor, _retry?}} ->
        notify(%{subscribers | processes: %{processes | pid => {monitor, false}}}, pid)

      %{} ->
        subscribers
    end
  end

  defp notify(%{cluster: cluster, processes: processes} = subscribers, pid) do
    {leader, term} = Table.Raft.leader(cluster)
    # The local name is meaningless remotely, and several nodes may use the same one.
    name = if node(pid) == node(), do: cluster, else: subscribers.identity
    {monitor, retry?} = Map.fetch!(processes, pid)

    case :erlang.send(pid, {:tiebeam, name, {:leader, leader, term}}, [:noconnect, :nosuspend]) do
      :nosuspend when not retry? ->
        Process.send_after(self(), {:notify_leader, pid}, @retry_delay)
        %{subscribers | processes: %{processes | pid => {monitor, true}}}

      # Without a connection, the monitor is about to fire.
      _ ->
        subscribers
    end
  end
end
