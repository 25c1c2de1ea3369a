defmodule Tiebeam.Table.Readiness do
  @moduledoc false
  # This node's progress in joining the Raft group, which determines whether a rolling deploy may
  # proceed to the next node. Combines the core's state with what discovery has observed.

  import Tiebeam.Table, only: [members_of: 1, read: 2, served: 2]

  alias Tiebeam.Native

  # How long a failed dial counts, in microseconds. Longer than the maximum backoff between dials,
  # which is a minute. A Rust node uses the same value.
  @missing 120_000_000

  @doc "Returns the readiness, or `nil` without a Raft group."
  @spec get(Tiebeam.name()) :: :founding | :alone | :joining | :ready | nil
  def get(cluster) do
    case read(cluster, fn -> :ets.lookup(cluster, :readiness) end) do
      # A node that reaches no peer, or cannot search for peers, is not necessarily the first: its
      # cookie, certificate or network may be misconfigured. A non-distributed node cannot be
      # discovered.
      [{:readiness, :alone}] ->
        if misses_others?(cluster) or blind?(cluster) or not Node.alive?(),
          do: :founding,
          else: :alone

      [{:readiness, readiness}] ->
        readiness

      [] ->
        nil
    end
  end

  @doc "Records that this node failed to reach a node that appears to be running."
  @spec put_missed(Tiebeam.name()) :: boolean
  def put_missed(cluster),
    do: served(false, fn -> :ets.insert(cluster, {:missed, Native.now()}) end)

  @doc "Records whether the calling discovery has no result, so that unknown peers may exist."
  @spec put_blind(Tiebeam.name(), boolean) :: boolean
  def put_blind(cluster, blind?) do
    row = {{:blind, self()}}
    change = if blind?, do: &:ets.insert(&1, row), else: &:ets.delete_object(&1, row)
    served(false, fn -> change.(members_of(cluster)) end)
  end

  defp misses_others?(cluster) do
    case :ets.lookup(cluster, :missed) do
      [{:missed, at}] -> Native.now() - at < @missing
      [] -> false
    end
  end

  # A discovery that crashed leaves its row behind.
  defp blind?(cluster) do
    blind = :ets.select(members_of(cluster), [{{{:blind, :"$1"}}, [], [:"$1"]}])
    Enum.any?(blind, &Process.alive?/1)
  end
end
