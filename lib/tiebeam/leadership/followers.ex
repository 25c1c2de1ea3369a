defmodule Tiebeam.Leadership.Followers do
  @moduledoc false
  # The processes that are told who leads, now and at every change.

  alias Tiebeam.{Options, Table}
  alias Tiebeam.Server.{Monitor, Subscribers}

  # The pause before a process is told again after its link was busy, in milliseconds. It gets only the latest leader, so no messages pile
  # up.
  @retry 100

  # `identity` is the name of the cluster for other nodes. `processes` have a monitor, and whether a retry is under way.
  @enforce_keys [:cluster, :identity, :processes]
  defstruct @enforce_keys

  @doc "Returns the followers of an earlier server that crashed."
  @spec new(Options.t()) :: struct
  def new(%{name: cluster, cluster: identity}) do
    pids = :ets.select(Table.members_of(cluster), [{{{:leader_subscriber, :"$1"}}, [], [:"$1"]}])
    processes = Map.new(pids, &{&1, {Monitor.start(&1), false}})
    %__MODULE__{cluster: cluster, identity: identity, processes: processes}
  end

  @spec add(struct, pid) :: {:ok | {:error, term}, struct}
  def add(%{processes: processes} = followers, pid) when is_map_key(processes, pid),
    do: {:ok, tell(followers, pid)}

  def add(%{processes: processes} = followers, pid) do
    with :ok <- Subscribers.admit(processes, pid) do
      :ets.insert(Table.members_of(followers.cluster), {{:leader_subscriber, pid}})

      {:ok,
       tell(%{followers | processes: Map.put(processes, pid, {Monitor.start(pid), false})}, pid)}
    else
      refusal -> {refusal, followers}
    end
  end

  @spec remove(struct, pid) :: struct
  def remove(followers, pid) do
    {follower, processes} = Map.pop(followers.processes, pid)
    with {monitor, _retry?} <- follower, do: Monitor.stop(monitor)
    :ets.delete(Table.members_of(followers.cluster), {:leader_subscriber, pid})
    %{followers | processes: processes}
  end

  @doc "Tells all followers the present leader."
  @spec tell(struct) :: struct
  def tell(followers), do: Enum.reduce(Map.keys(followers.processes), followers, &tell(&2, &1))

  @doc "Tells a follower again whose link was busy."
  @spec tell_again(struct, pid) :: struct
  def tell_again(%{processes: processes} = followers, pid) do
    case processes do
      %{^pid => {monitor, _retry?}} ->
        tell(%{followers | processes: %{processes | pid => {monitor, false}}}, pid)

      %{} ->
        followers
    end
  end

  defp tell(%{cluster: cluster, processes: processes} = followers, pid) do
    {leader, term} = Table.Raft.leader(cluster)
    # A local name is of no use on another node, where several nodes may use the same one.
    name = if node(pid) == node(), do: cluster, else: followers.identity
    {monitor, retry?} = Map.fetch!(processes, pid)

    case :erlang.send(pid, {:tiebeam, name, {:leader, leader, term}}, [:noconnect, :nosuspend]) do
      :nosuspend when not retry? ->
        Process.send_after(self(), {:tell_leader, pid}, @retry)
        %{followers | processes: %{processes | pid => {monitor, true}}}

      # If there is no connection, the monitor is about to report the follower as down.
      _ ->
        followers
    end
  end
end
