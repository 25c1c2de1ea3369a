defmodule Tiebeam.Leader do
  @moduledoc """
  Elects one leader among the nodes of a cluster, BEAM or Rust.

  The voters are named when the cluster starts:

      {Tiebeam, name: MyApp.Cluster, voters: [:"a@h1", :"b@h2", :"rust@h3"]}

  or only counted (`expect: 3`). All other nodes that name the same voters follow. The group uses Raft: it has a leader only while more
  than half of the voters can reach each other. The list of voters never depends on which nodes seem to be alive.

      iex> {:ok, node, term} = Tiebeam.Leader.await(MyApp.Cluster)
      iex> node == node() and term > 0
      true

  ## Who may act

  `leader/1` returns the leader as far as this node knows, which may be a little old. `leader?/1` is exact: it returns `{:ok, token}` on
  at most one node at any instant, if the clocks of the nodes run at the same speed. More than half of the voters have confirmed that
  node, and no other node can be the leader before its lease is over. But a process may be delayed between the check and its action. So
  the resource that it changes should refuse tokens that are less than the greatest one it has seen. The token is the term: each leader
  has a greater one than all earlier leaders.

  `with_leadership/2` runs a function for as long as this node leads.

  ## Outcomes

  All functions of this module, `Tiebeam.KV` and `Tiebeam.Lock` that ask the group return within their option `:timeout` (milliseconds,
  default 5,000). Any node may ask: the request goes to the leader, is repeated if the leader changes, and is carried out once.

  | `{:error, reason}` | meaning | what to do |
  |---|---|---|
  | `:no_quorum` | no majority could be reached in time; nothing was done | try again later |
  | `{:not_founded, missing}` | there is no group yet: it begins once all of these nodes, or with `:expect` that many more, are here; nothing was done | start them, connect them, and give all the same `:voters` |
  | `{:no_replica, limit}` | the group has its limit of 255 members, and this node is not one of them; nothing was done | ask a member, [as any node may](#module-from-other-nodes), or stop one |
  | `{:no_member, node}` | only for `add_voter/3` and similar functions: the node takes no part in the group, as far as the leader knows; nothing was done | start it with `:voters` and connect it |
  | `:unknown` | there was no answer in time: the request may have been carried out, or may still be | read before you repeat it |
  | `:no_group` | this node was started without `:voters` and `:expect`; `Tiebeam.KV` with `consistency: :local` finds no keys there instead | name the voters |
  | `{:no_group, text}` | this node has no name, so it cannot reach the other voters | follow the text: see [Testing and deploying](deploying.md) |
  | `{:busy, limit}` | the limit of waiting requests is reached; nothing was done | try again later |
  | `{:too_long, part, bytes, limit}` | a key, value or name has too many bytes; nothing was done | |
  | `{:full, what}` | a limit of the group would be exceeded; nothing was done | delete something |
  | `:stopped`, `:left` | this node takes no part any more | see the log; restart the cluster on this node |

  ## Without a disk

  With `data_dir: :memory`, the default, a node loses its data when its VM ends or the cluster's server crashes. It then returns as a new
  member, gets everything from the others, and replaces its old self. Nothing is lost while more than half of the voters keep running. If
  more than half end at once, everything is lost, and the group begins again, with tokens from 1. With a path as `:data_dir` the data
  survives that.

  ## From other nodes

  Any node, with or without the package, can ask any member, BEAM or Rust, with `GenServer.call({:tiebeam, node}, request)`.

  | request | reply |
  |---|---|
  | `:leader` | `{:ok, node, term}`, `:none` |
  | `:step_down`, `{:step_down, node}` | `{:ok, term}`, `{:error, reason}` |
  | `:voters` | `{:ok, members}`, `{:error, reason}`; see `members/2` |
  | `{:add_voter, node}`, `{:remove_voter, node}`, `:force_new_cluster` | `{:ok, entry}`, `{:error, reason}`; see the functions of these names |
  | `{:subscribe_leader, pid}`, `{:unsubscribe_leader, pid}` | `:ok`, `{:error, reason}`; see `subscribe/1` |
  | `{:kv, :put, key, value}` | `{:ok, revision}`, `{:error, reason}` |
  | `{:kv, :get, key}` | `{:ok, value, revision}`, `:not_found`, `{:error, reason}` |
  | `{:kv, :delete, key}` | `{:ok, revision}`, `{:error, reason}` |
  | `{:kv, :list, prefix}` | `{:ok, [{key, value, revision}]}`, `{:error, reason}` |
  | `{:kv, :get, key, :local}`, `{:kv, :list, prefix, :local}` | the same, of what the asked node has |
  | `{:kv, :export}`, `{:kv, :export, :local}` | `{:ok, backup}`, `{:error, reason}` |
  | `{:kv, :import, backup}` | `{:ok, count}`, `{:error, reason}` |
  | `:locks` | a list of `{name, token, pid, metadata}` |
  """

  alias Tiebeam.{Arguments, Leadership, Native, Standalone, Table}
  alias Tiebeam.Leadership.Guard

  @typedoc "The number of a leader's term, greater than those of all earlier leaders."
  @type token :: pos_integer

  @typedoc "The reason why nothing was done, or why the result is unknown: see [Outcomes](#module-outcomes)."
  @type error ::
          :no_quorum
          | {:not_founded, missing :: [node] | pos_integer}
          | {:no_replica, limit :: pos_integer}
          | :unknown
          | :no_group
          | {:no_group, String.t()}
          | {:busy, limit :: pos_integer}
          | {:too_long, part :: atom, bytes :: pos_integer, limit :: pos_integer}
          | {:full, :sessions | :outstanding | :store | :claims}
          | :stopped
          | :left

  @typedoc """
  A node's part in the group. `:heard` is whether the leader heard of the node within an election timeout, and `:matched` is the last
  entry of the log that the node has. Both are `nil` unless the leader itself answers, but each node knows its own `:matched`. `:member`
  is the node's identity in the group: a node that lost its disk gets a new one.
  """
  @type member :: %{
          node: node,
          member: non_neg_integer,
          voter: boolean,
          heard: boolean | nil,
          matched: non_neg_integer | nil
        }

  @typedoc "The messages for subscribers: see `subscribe/1`."
  @type message ::
          {:tiebeam, Tiebeam.name() | String.t(),
           {:leader, node | nil, term :: non_neg_integer} | {:stopped, :disk | :fault | :left}}

  @doc """
  Returns whether this node is the leader at this instant. Pass the token to everything that you do because of the answer.

  The answer is exact. The function reads a table and a clock, and never waits.

      iex> {:ok, _node, term} = Tiebeam.Leader.await(MyApp.Cluster)
      iex> Tiebeam.Leader.with_leadership(MyApp.Cluster, fn token -> token == term end)
      {:ok, true}
      iex> Tiebeam.Leader.leader?(MyApp.Cluster) == {:ok, term}
      true
  """
  @spec leader?(Tiebeam.name()) :: {:ok, token} | false
  def leader?(cluster) do
    case Table.Raft.lease(cluster) do
      {term, until} ->
        if Native.now() < until, do: {:ok, term}, else: false

      nil ->
        Leadership.complain(cluster)
        false
    end
  end

  @doc """
  Returns the leader as far as this node knows. Use it only as a hint, because it may be a little old. Reads a table and never waits.

      iex> {:ok, node, _term} = Tiebeam.Leader.leader(MyApp.Cluster)
      iex> node == node()
      true
  """
  @spec leader(Tiebeam.name()) :: {:ok, node, term :: token} | :none
  def leader(cluster) do
    case Table.Raft.leader(cluster) do
      {nil, _term} ->
        Leadership.complain(cluster)
        :none

      {node, term} ->
        {:ok, node, term}
    end
  end

  @doc """
  Returns the latest term that this node knows, 0 before the first one. Reads a table and never waits.
  """
  @spec term(Tiebeam.name()) :: non_neg_integer
  def term(cluster), do: cluster |> Table.Raft.leader() |> elem(1)

  @doc """
  Waits until this node knows a leader, at most for the option `:timeout`: milliseconds, by default 5,000, or `:infinity`. The timeout
  alone may be given instead of the options.

      iex> {:ok, _node, _term} = Tiebeam.Leader.await(MyApp.Cluster, timeout: 30_000)
  """
  @spec await(Tiebeam.name(), [timeout: timeout] | timeout) ::
          {:ok, node, term :: token} | {:error, :timeout | :no_group | {:no_group, String.t()}}
  def await(cluster, options \\ [])

  def await(cluster, options) when is_list(options) do
    {timeout, others} = options |> Arguments.keyword!() |> Keyword.pop(:timeout)
    timeout = with nil <- timeout, do: Leadership.timeout()
    Arguments.options!(others, timeout: timeout)
    await(cluster, timeout)
  end

  def await(cluster, timeout) do
    unless timeout == :infinity or (is_integer(timeout) and timeout >= 0) do
      raise ArgumentError,
            "the option :timeout cannot be #{inspect(timeout)}: it is milliseconds, or :infinity"
    end

    with :none <- leader(cluster), :ok <- Standalone.check(cluster) do
      # The messages go to a separate process, not to the caller's mailbox.
      {pid, monitor} = spawn_monitor(fn -> exit({:leader, wait(cluster)}) end)

      receive do
        {:DOWN, ^monitor, :process, _pid, {:leader, answer}} -> answer
        {:DOWN, ^monitor, :process, _pid, reason} -> exit(reason)
      after
        timeout ->
          Process.exit(pid, :kill)
          Process.demonitor(monitor, [:flush])
          {:error, :timeout}
      end
    end
  end

  defp wait(cluster) do
    with :ok <- subscribe(cluster) do
      receive do
        {:tiebeam, ^cluster, {:leader, node, term}} when node != nil -> {:ok, node, term}
      end
    end
  end

  @doc """
  Sends the calling process `{:tiebeam, cluster, {:leader, node, term}}` now and at every change, until the process ends or
  [the cluster stops on this node](Tiebeam.html#module-when-the-cluster-starts-again). `node` is `nil` while no leader is known.

  Terms never decrease while the cluster's server runs. If this node stops taking part, because its disk failed or it left, the process
  also gets `{:tiebeam, cluster, {:stopped, reason}}`.

  A process on another node subscribes with `GenServer.call({:tiebeam, node}, {:subscribe_leader, self()})`. In its messages the cluster
  is the cluster's identity, a string.

      iex> Tiebeam.Leader.subscribe(MyApp.Cluster)
      iex> me = node()
      iex> receive do: ({:tiebeam, MyApp.Cluster, {:leader, ^me, _term}} -> :leads)
      :leads
  """
  @spec subscribe(Tiebeam.name()) :: :ok | {:error, :no_group}
  def subscribe(cluster), do: GenServer.call(Table.process(cluster), {:subscribe_leader, self()})

  @doc "Ends the subscription of the calling process. Messages that were sent before may still be in its mailbox."
  @spec unsubscribe(Tiebeam.name()) :: :ok
  def unsubscribe(cluster),
    do: GenServer.call(Table.process(cluster), {:unsubscribe_leader, self()})

  @doc """
  Runs a function with the token for as long as this node leads.

  The function runs in its own process, which is killed when this node can no longer be sure to lead; then the result is
  `{:error, :lost}`. If the node does not lead, the function is not run, and the result is `{:error, {:not_leader, node}}`, where `node`
  is the leader as far as this node knows, or `nil`. If the function fails, the caller exits with the same reason. If the caller ends, the
  function is killed.
  """
  @spec with_leadership(Tiebeam.name(), (token -> result)) ::
          {:ok, result} | {:error, {:not_leader, node | nil} | :lost}
        when result: term
  def with_leadership(cluster, work) when is_function(work, 1) do
    guard = %{
      take: {__MODULE__, :take, [cluster]},
      left: {__MODULE__, :left, [cluster]},
      release: {Function, :identity, []}
    }

    Guard.run(cluster, guard, work)
  end

  @doc false
  def take(cluster) do
    with {:ok, term} <- leader?(cluster),
         :ok <- GenServer.call(Table.process(cluster), {:guard_lease, term}) do
      {:ok, term}
    else
      _ -> {:error, {:not_leader, cluster |> Table.Raft.leader() |> elem(0)}}
    end
  end

  @doc false
  def left(cluster, term) do
    case Table.Raft.lease(cluster) do
      {^term, until} ->
        left = until - Native.now()
        # Rounded down to milliseconds, so that the answer is never longer than the lease.
        if left > 0, do: div(left, 1000), else: :lost

      _ ->
        :lost
    end
  end

  @doc """
  Hands leadership to another voter: to the given node, or to the voter with the most complete log. Returns the new term once another node
  leads. Any node may ask; only the leader acts.

  No acknowledged change is lost. If the other voter does not take over within an election timeout, the leader continues, and the result
  is an error.
  """
  @spec step_down(Tiebeam.name(), node | nil, keyword) ::
          {:ok, term :: token} | {:error, {:no_member, node} | {:refused, String.t()} | error}
  def step_down(cluster, to \\ nil, options \\ []) do
    to = to && Leadership.node!(to)
    change(cluster, {:step_down, to}, options)
  end

  @doc """
  Returns the voters and followers as this node knows them. Only the leader knows which of them answer, and how much of the log each has.

      iex> {:ok, [%{voter: true} = me]} = Tiebeam.Leader.members(MyApp.Cluster)
      iex> me.node == node()
      true
  """
  @spec members(Tiebeam.name(), keyword) :: {:ok, [member]} | {:error, error}
  def members(cluster, options \\ []) do
    %{timeout: timeout} = Arguments.options!(options, timeout: Leadership.timeout())

    case Leadership.ask(cluster, :members, timeout) do
      {:members, members} -> {:ok, members}
      other -> Leadership.error(other)
    end
  end

  @doc """
  Makes a node a voter, once it has the log. The node must run with `:voters` or `:expect`. Returns when the node is a voter.
  """
  @spec add_voter(Tiebeam.name(), node, keyword) ::
          :ok | {:error, {:no_member, node} | {:refused, String.t()} | error}
  def add_voter(cluster, node, options \\ []),
    do: done(cluster, {:add_voter, Leadership.node!(node)}, options)

  @doc """
  Makes a voter a follower. Returns when the node is no longer a voter.

  With `:expect` another node takes its place, if there is one. The removed node does not become a voter again by itself while the present
  leader leads and the node runs. Named voters (`:voters`) are never replaced automatically: to replace a voter that will not come back,
  remove it and add another node.
  """
  @spec remove_voter(Tiebeam.name(), node, keyword) ::
          :ok | {:error, {:no_member, node} | {:refused, String.t()} | error}
  def remove_voter(cluster, node, options \\ []),
    do: done(cluster, {:remove_voter, Leadership.node!(node)}, options)

  @doc """
  Founds the group again with the data of this node, which becomes its only voter. Use it only if more than half of the voters are lost
  for good. Needs the option `i_know: true`.

  Changes that this node had not received are lost, even if they were acknowledged. If the lost voters are alive after all, there are two
  groups with two leaders, which refuse each other. Run this on one node only, and only when the other voters cannot come back. To choose
  among several nodes, call `members/2` on each, and take the one with the greatest `:matched` of its own. Leave out a node that was cut off
  or down before the others were lost: no majority agreed to the end of its log.

  The other nodes follow by themselves, except nodes that see a majority of the old group, and voters that have restarted with their old
  disks and seen no leader since. Add voters again afterwards; with `:expect` the group does that itself.
  """
  @spec force_new_cluster(Tiebeam.name(), keyword) ::
          :ok | {:error, {:refused, String.t()} | error}
  def force_new_cluster(cluster, options \\ []) do
    options = Arguments.options!(options, i_know: false, timeout: Leadership.timeout())

    unless options.i_know do
      raise ArgumentError,
            "force_new_cluster forgets what this node has not heard of, and makes two leaders if the other voters are alive. " <>
              "If they are lost for good: force_new_cluster(cluster, i_know: true)"
    end

    with {:ok, _entry} <- Leadership.change(cluster, :force_new_group, options.timeout), do: :ok
  end

  defp done(cluster, command, options) do
    with {:ok, _entry} <- change(cluster, command, options), do: :ok
  end

  defp change(cluster, command, options) do
    %{timeout: timeout} = Arguments.options!(options, timeout: Leadership.timeout())
    Leadership.change(cluster, command, timeout)
  end
end
