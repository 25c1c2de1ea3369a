defmodule Tiebeam.StateMachine.Call do
  @moduledoc false
  # A request to a replica, whose timeout holds while the replica is in a callback.
  #
  # In an outage, only the replica knows whether a command was applied, and it may reply after the
  # timeout. The caller therefore waits longer, if its own node's replica has no leader, or else
  # while the replica answers pings. A ping is a system message.

  alias Tiebeam.Table
  alias Tiebeam.Raft.TimedCall

  # In milliseconds: how long after the timeout a replica that answers pings counts as hung, the
  # interval between pings, and the time for an answer.
  @margin 5_000
  @ping_interval 100
  @ping_timeout 50

  # A node that takes this many milliseconds to answer is unreachable.
  @node_timeout 500

  # Work that takes this many milliseconds counts as the cause of a missed deadline.
  @slow 10

  @type kind :: :command | :query

  @doc "Sends a request and returns the reply. Exits like `GenServer.call/3` without a replica."
  @spec run(GenServer.server(), request :: tuple, timeout :: non_neg_integer) :: term
  def run(server, request, timeout) do
    call = {GenServer, :call, [server, request, timeout + @margin]}
    replica = GenServer.whereis(server) || exit({:noproc, call})
    if replica == self(), do: exit({:calling_self, call})
    kind = elem(request, 0)

    # Callers that retry must not queue up queries whose results nobody awaits.
    flag = if kind == :query and node_of(replica) == node(), do: :atomics.new(1, [])
    request = if flag == nil, do: request, else: {:cancellable, flag, request}

    case TimedCall.run(replica, request, timeout, fn -> late(replica, now() + @margin) end) do
      {:reply, reply} ->
        reply

      {:given_up, cause} ->
        if flag != nil, do: :atomics.put(flag, 1, 1)
        error(kind, cause)

      {:down, :noconnection} ->
        exit({{:nodedown, node_of(replica)}, call})

      {:down, reason} ->
        exit({reason, call})
    end
  end

  defp node_of({_name, node}), do: node
  defp node_of(pid), do: node(pid)

  # Most late replies are only just late, so a wait precedes each check.
  defp late(replica, deadline) do
    if now() >= deadline,
      do: {:give_up, :hung},
      else: {:wait, @ping_timeout, fn -> check(replica, deadline) end}
  end

  defp check(replica, deadline) do
    cond do
      leaderless?(replica) -> {:wait, max(deadline - now(), 0), fn -> {:give_up, :hung} end}
      busy?(replica) -> {:give_up, :busy}
      true -> {:wait, @ping_interval - @ping_timeout, fn -> late(replica, deadline) end}
    end
  end

  defp leaderless?(replica) when node(replica) == node() do
    with {:dictionary, dictionary} <- Process.info(replica, :dictionary),
         {_key, cluster} <- List.keyfind(dictionary, {__MODULE__, :cluster}, 0) do
      Table.if_running(false, fn -> match?({nil, _term}, Table.Raft.leader(cluster)) end)
    else
      nil -> false
    end
  end

  defp leaderless?(_remote), do: false

  # A replica is busy if it answers no ping, although it is reachable and gets CPU time.
  defp busy?(replica) do
    before = activity(replica)

    with false <- answers?(replica, @ping_timeout),
         {:ok, round_trip} <- running(replica, before) do
      not answers?(replica, @ping_timeout + 2 * round_trip)
    else
      _answered_or_stalled -> false
    end
  end

  defp answers?(replica, timeout) do
    :sys.statistics(replica, :get, timeout)
    true
  catch
    # The monitor reports a replica that has exited.
    :exit, reason -> not match?({:timeout, _call}, reason)
  end

  defp activity(replica) when node(replica) == node(),
    do: Process.info(replica, [:status, :reductions])

  defp activity(_remote), do: nil

  defp running(replica, before) when node(replica) == node() do
    activity = activity(replica)
    if activity == before and activity[:status] == :runnable, do: :stalled, else: {:ok, 0}
  end

  defp running(remote, _before) do
    started = now()

    try do
      :erpc.call(node_of(remote), :erlang, :node, [], @node_timeout)
      {:ok, now() - started}
    catch
      :error, {:erpc, _unreachable} -> :stalled
    end
  end

  defp error(:command, _cause), do: {:error, :unknown}
  defp error(:query, :hung), do: {:error, :no_quorum}
  # A replica runs one callback at a time.
  defp error(:query, :busy), do: {:error, {:busy, 1}}

  defp now, do: System.monotonic_time(:millisecond)

  # ---- in the replica

  @doc "Lets late callers find the replica's cluster, even while it is in a callback."
  @spec put_cluster(Tiebeam.name()) :: term
  def put_cluster(cluster), do: Process.put({__MODULE__, :cluster}, cluster)

  @doc "Returns whether the caller of a `{:cancellable, flag, query}` request has given up."
  @spec cancelled?(:atomics.atomics_ref()) :: boolean
  def cancelled?(flag), do: :atomics.get(flag, 1) == 1

  @doc "Runs callbacks, and records for `expired/2` if they were slow."
  @spec measure((-> result)) :: result when result: term
  def measure(callbacks) do
    started = now()

    try do
      callbacks.()
    after
      ended = now()
      if ended - started >= @slow, do: Process.put(__MODULE__, ended)
    end
  end

  @doc "Records that the Raft group has failed a request. That, not a callback, held up the next."
  @spec group_failed :: term
  def group_failed, do: Process.delete(__MODULE__)

  @doc "Returns the error for a request whose deadline passed before the replica submitted it."
  @spec expired(kind, deadline :: integer) :: {:error, term}
  def expired(kind, deadline) do
    slow_until = Process.get(__MODULE__)
    if slow_until && slow_until >= deadline, do: error(kind, :busy), else: {:error, :no_quorum}
  end
end
