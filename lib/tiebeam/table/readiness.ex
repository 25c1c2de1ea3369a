defmodule Tiebeam.Table.Readiness do
  @moduledoc false
  # This node's progress in joining the Raft group, which determines whether a rolling deploy may
  # proceed to the next node. Combines the core's state with what discovery has observed.

  import Tiebeam.Table, only: [members_of: 1, read: 2, if_running: 2]

  @doc "Returns the readiness, or `nil` without a Raft group."
  @spec get(Tiebeam.name()) :: :founding | :alone | :joining | :ready | nil
  def get(cluster) do
    case read(cluster, fn -> :ets.lookup(cluster, :readiness) end) do
      # An incomplete discovery may yet find peers. A non-distributed node cannot be discovered.
      [{:readiness, :alone}] ->
        if any_alive?(cluster, :blind) or not Node.alive?(), do: :founding, else: :alone

      [{:readiness, readiness}] ->
        readiness

      [] ->
        nil
    end
  end

  @doc "Keeps this node from accepting traffic until `pid` has exited."
  @spec put_syncing(Tiebeam.name(), pid) :: true
  def put_syncing(cluster, pid), do: :ets.insert(members_of(cluster), {{:syncing, pid}})

  @doc "Returns whether a supervisor has yet to receive its peers' children."
  @spec syncing?(Tiebeam.name()) :: boolean
  def syncing?(cluster), do: any_alive?(cluster, :syncing)

  @doc "Records whether the calling discovery has no result, so that unknown peers may exist."
  @spec put_discovery_pending(Tiebeam.name(), boolean) :: boolean
  def put_discovery_pending(cluster, pending?) do
    row = {{:blind, self()}}
    change = if pending?, do: &:ets.insert(&1, row), else: &:ets.delete_object(&1, row)
    if_running(false, fn -> change.(members_of(cluster)) end)
  end

  # A process that exits leaves its row behind.
  defp any_alive?(cluster, tag) do
    pids = :ets.select(members_of(cluster), [{{{tag, :"$1"}}, [], [:"$1"]}])
    Enum.any?(pids, &Process.alive?/1)
  end
end
