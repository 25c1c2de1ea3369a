defmodule Tiebeam.Table.Readiness do
  @moduledoc false
  # This node's progress in joining the Raft group, which determines whether a rolling deploy may
  # proceed to the next node. Combines the core's state with what discovery has observed.

  import Tiebeam.Table, only: [members_of: 1, read: 2, if_running: 2]

  alias Tiebeam.Native

  # How long a failed dial counts, in microseconds. Longer than the maximum backoff between dials,
  # which is a minute. A Rust node uses the same value.
  @dial_failure_ttl 120_000_000

  @doc "Returns the readiness, or `nil` without a Raft group."
  @spec get(Tiebeam.name()) :: :founding | :alone | :joining | :ready | nil
  def get(cluster) do
    case read(cluster, fn -> :ets.lookup(cluster, :readiness) end) do
      # A node that reaches no peer, or cannot search for peers, is not necessarily the first: its
      # cookie, certificate or network may be misconfigured. A non-distributed node cannot be
      # discovered.
      [{:readiness, :alone}] ->
        if recent_dial_failure?(cluster) or any_alive?(cluster, :blind) or not Node.alive?(),
          do: :founding,
          else: :alone

      [{:readiness, readiness}] ->
        readiness

      [] ->
        nil
    end
  end

  @doc "Records how the latest dial of a node has failed."
  @spec put_dial_failure(Tiebeam.name(), node, :not_running | :unreachable) :: true
  def put_dial_failure(cluster, node, :not_running),
    do: :ets.delete(members_of(cluster), {:missed, node})

  def put_dial_failure(cluster, node, :unreachable) do
    :ets.select_delete(members_of(cluster), dial_failures(:"=<"))
    :ets.insert(members_of(cluster), {{:missed, node}, Native.now() + @dial_failure_ttl})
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

  defp recent_dial_failure?(cluster),
    do: :ets.select_count(members_of(cluster), dial_failures(:>)) > 0

  # Matches the failures whose expiry compares like this with the current time.
  defp dial_failures(operator),
    do: [{{{:missed, :_}, :"$1"}, [{operator, :"$1", Native.now()}], [true]}]

  # A process that exits leaves its row behind.
  defp any_alive?(cluster, tag) do
    pids = :ets.select(members_of(cluster), [{{{tag, :"$1"}}, [], [:"$1"]}])
    Enum.any?(pids, &Process.alive?/1)
  end
end
