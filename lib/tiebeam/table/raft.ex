defmodule Tiebeam.Table.Raft do
  @moduledoc false
  # This node's view of the Raft group. `Tiebeam.Raft.Driver` writes it.

  import Tiebeam.Table, only: [read: 2]

  # The core ends a lease this fraction of the session TTL before the session can expire.
  @margin_divisor 4

  # The end of the margin, which is kept for stopping what still runs. In milliseconds.
  @stop_time 100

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

  @doc """
  Returns the minimum token of a supervised child that starts now, which only a merge raises. If
  its partition's lease is valid after this call, every later owner has a higher token.
  """
  @spec token_floor(atom) :: non_neg_integer
  def token_floor(cluster) do
    case :ets.lookup(cluster, :token_floor) do
      [{:token_floor, floor}] -> floor
      [] -> 0
    end
  rescue
    ArgumentError -> 0
  end

  @doc "Returns until when the session lease covers a token, by `Tiebeam.Native.now/0`, or 0."
  @spec covered_until(atom, token :: non_neg_integer) :: non_neg_integer
  def covered_until(cluster, token) do
    case :ets.lookup(cluster, :session_lease) do
      [{_key, session, until, _name, _server}] when token > session -> until
      _other -> 0
    end
  end

  @doc """
  Returns for how many more milliseconds the holder of a token may act, if it can be stopped at
  once: until half of the margin after the lease's end has passed.
  """
  @spec exclusive_for(atom, token :: pos_integer) :: non_neg_integer
  def exclusive_for(cluster, token) do
    with until when until > 0 <- covered_until(cluster, token) do
      margin = div(Tiebeam.Table.Config.session_ttl(cluster), @margin_divisor)
      max(div(until - Tiebeam.Native.now(), 1000) + div(margin, 2), 0)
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
  Returns when work must be suspended, in monotonic milliseconds. No other node can acquire its
  claim for a quarter of the session TTL after the lease's end. Up to 100 ms of that margin are
  kept for stopping what still runs.

  The watchdog asks when the lease ends, and later callers get the same deadline. If it is later
  than those 100 ms, the whole VM was paused, and the margin begins again. Otherwise, a pause of
  all nodes would cost the state of every child whose timer expired meanwhile.
  """
  @spec suspension_deadline(atom) :: integer
  def suspension_deadline(cluster) do
    now = Tiebeam.Native.now()

    case {:ets.lookup(cluster, :session_lease), :ets.lookup(cluster, :suspension)} do
      {[{_key, _session, until, _name, _server}], [{:suspension, until, deadline}]} ->
        deadline

      {[{_key, session, until, _name, _server}], _earlier} when session > 0 and until <= now ->
        deadline = deadline(cluster, div(now - until, 1000))
        :ets.insert(cluster, {:suspension, until, deadline})
        deadline

      _renewed_or_revoked ->
        deadline(cluster, 0)
    end
  end

  defp deadline(cluster, elapsed) do
    margin = div(Tiebeam.Table.Config.session_ttl(cluster), @margin_divisor)
    stop_time = min(@stop_time, div(margin, 2))
    ended = System.monotonic_time(:millisecond) - if(elapsed <= stop_time, do: elapsed, else: 0)
    ended + margin - stop_time
  end

  @doc """
  Hides a lost claim from lookups, although the server may be stalled, or may be writing the next
  holder's row. The server later notifies the subscribers, when it deletes that row.
  """
  @spec unlist_claim(:ets.table(), key :: {atom, term}, token :: pos_integer) :: term
  def unlist_claim(table, key, token) do
    with [{_key, ^token, pid, meta} = row] <- :ets.lookup(table, key) do
      :ets.insert(table, {{:unlisted, key}, token, pid, meta})

      # The server may have taken the claim before the copy existed.
      if :ets.lookup(table, key) == [row],
        do: :ets.delete_object(table, row),
        else: :ets.delete(table, {:unlisted, key})
    end
  end

  @doc "Returns the row of the claim with this token, listed or not."
  @spec claim_rows(:ets.table(), key :: {atom, term}, token :: pos_integer) :: [tuple]
  def claim_rows(table, key, token) do
    for key <- [key, {:unlisted, key}],
        {_key, ^token, _pid, _meta} = row <- :ets.lookup(table, key),
        do: row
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
