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
        if recent_dial_failure?(cluster) or discovery_pending?(cluster) or not Node.alive?(),
          do: :founding,
          else: :alone

      [{:readiness, readiness}] ->
        readiness

      [] ->
        nil
    end
  end

  @doc "Records that this node failed to reach a node that appears to be running."
  @spec put_dial_failure(Tiebeam.name()) :: boolean
  def put_dial_failure(cluster),
    do: if_running(false, fn -> :ets.insert(cluster, {:missed, Native.now()}) end)

  @doc "Records whether the calling discovery has no result, so that unknown peers may exist."
  @spec put_discovery_pending(Tiebeam.name(), boolean) :: boolean
  def put_discovery_pending(cluster, pending?) do
    row = {{:blind, self()}}
    change = if pending?, do: &:ets.insert(&1, row), else: &:ets.delete_object(&1, row)
    if_running(false, fn -> change.(members_of(cluster)) end)
  end

  defp recent_dial_failure?(cluster) do
    case :ets.lookup(cluster, :missed) do
      [{:missed, at}] -> Native.now() - at < @dial_failure_ttl
      [] -> false
    end
  end

  # A discovery that crashed leaves its row behind.
  defp discovery_pending?(cluster) do
    pending = :ets.select(members_of(cluster), [{{{:blind, :"$1"}}, [], [:"$1"]}])
    Enum.any?(pending, &Process.alive?/1)
  end
end
