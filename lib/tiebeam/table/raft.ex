defmodule Tiebeam.Table.Raft do
  @moduledoc false
  # This node's view of the Raft group. `Tiebeam.Leadership.Driver` writes it.

  import Tiebeam.Table, only: [read: 2]

  # The core ends a lease this fraction of the session TTL before the session can expire.
  @margin_divisor 4

  @doc "Returns the leader and its term, as far as this node knows."
  @spec leader(atom) :: {node | nil, term :: non_neg_integer}
  def leader(cluster) do
    case read(cluster, fn -> :ets.lookup(cluster, :leader) end) do
      [{:leader, node, term}] -> {node, term}
      [] -> {nil, 0}
    end
  end

  @doc """
  Returns whether the session lease covers a local claim's token, so that its holder may act.
  Returns `false` if the server or the tables are gone.
  """
  @spec covers?(atom, token :: non_neg_integer) :: boolean
  def covers?(cluster, token) do
    case :ets.lookup(cluster, :session_lease) do
      [{:session_lease, session, expires_at, name, server}] ->
        token > session and Tiebeam.Native.now() < expires_at and Process.whereis(name) == server

      [] ->
        false
    end
  rescue
    ArgumentError -> false
  end

  @doc "Returns until when the session lease covers a token, by `Tiebeam.Native.now/0`, or 0."
  @spec covered_until(atom, token :: non_neg_integer) :: non_neg_integer
  def covered_until(cluster, token) do
    case :ets.lookup(cluster, :session_lease) do
      [{_key, session, until, _name, _server}] when token > session -> until
      _other -> 0
    end
  end

  @doc "Returns how long the session lease still lasts, in milliseconds."
  @spec session_remaining(atom) :: non_neg_integer
  def session_remaining(cluster) do
    case :ets.lookup(cluster, :session_lease) do
      [{_key, _session, until, _name, _server}] -> max(div(until - Tiebeam.Native.now(), 1000), 0)
      [] -> 0
    end
  end

  @doc """
  Returns when work must be suspended if the lease has just run out, in monotonic milliseconds. No
  other node can acquire its claim for a quarter of the session TTL. Up to 100 ms of that are kept
  for stopping what still runs.
  """
  @spec suspension_deadline(atom) :: integer
  def suspension_deadline(cluster) do
    margin = div(Tiebeam.Table.Config.session_ttl(cluster), @margin_divisor)
    System.monotonic_time(:millisecond) + max(margin - 100, div(margin, 2))
  end

  @doc "Returns whether this node should leave its work to others, because its log is behind."
  @spec lagging?(atom) :: boolean
  def lagging?(cluster),
    do: read(cluster, fn -> :ets.lookup(cluster, :lagging) end) == [lagging: true]

  @doc "Returns the voters and the learners, as far as this node knows."
  @spec members(atom) :: {voters :: [node], learners :: [node]}
  def members(cluster) do
    case read(cluster, fn -> :ets.lookup(cluster, :raft_members) end) do
      [{:raft_members, voters, learners}] -> {voters, learners}
      [] -> {[], []}
    end
  end

  @doc """
  Returns the term in which this node leads and when its lease expires, by `Tiebeam.Native.now/0`.
  Returns `nil` if it does not lead.
  """
  @spec lease(atom) :: {term :: pos_integer, expires_at :: integer} | nil
  def lease(cluster) do
    case read(cluster, fn -> :ets.lookup(cluster, :lease) end) do
      [{:lease, term, expires_at}] -> {term, expires_at}
      [] -> nil
    end
  end
end
