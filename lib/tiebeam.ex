defmodule Tiebeam do
  @moduledoc """
  Joins BEAM nodes and Rust nodes into one cluster.

  Put it into a supervision tree:

      children = [
        {Tiebeam, name: MyApp.Cluster, join: [:"rust@127.0.0.1"]}
      ]

  Connected nodes that run a cluster of the same identity find each other. `join` names nodes to look for, and `discovery` lists ways to
  find them (`Tiebeam.Discovery`). A Rust node is a node like any other: it is in `Node.list/0`, and its processes are called, linked and
  monitored as usual. Tiebeam adds a common view of the members:

      iex> [member] = Tiebeam.members(MyApp.Cluster)
      iex> {member.node == node(), member.kind, member.status}
      {true, :beam, :alive}

  Reads never wait for another process: they read an ETS table of this node. A node without distribution is a cluster of one. When
  distribution starts later, the node continues under its new name: it keeps its names and groups, opens its `:data_dir`, and rings, pools
  and singletons begin anew.

  ## When the cluster starts again

  The names, groups and services of this node last as long as the cluster's child in the supervision tree, and so do subscriptions and
  watches of any kind. When that child starts again, after many crashes or because you restart it, they are gone, and their processes are
  not told. So put processes that register or subscribe when they start after the cluster, under the strategy `:rest_for_one`: then they
  start again with it, and register and subscribe anew.

      children = [{Tiebeam, name: MyApp.Cluster}, MyApp.Cart]
      Supervisor.start_link(children, strategy: :rest_for_one)

  `Supervisor.restart_child/2` starts one child alone, so restart the others after it. Rings, pools and singletons register again by
  themselves. A process in another tree can monitor the cluster, `Process.monitor(MyApp.Cluster)`, and begin again when it is back.

  ## Who is alive

  Members probe each other over their existing connections (SWIM, with the additions of Lifeguard). A member that does not answer is first
  a suspect, and other members probe it as well. It is declared dead only if nothing is heard of it in time. A BEAM node without the
  package is observed: up to three members ask its kernel. The options `:profile`, `:timing` and `:evict` set how soon a node is declared
  dead, and whether its connection is closed.

  ## From other nodes

  Any node, with or without the package, can ask any member, BEAM or Rust, with `GenServer.call({:tiebeam, node}, request)`. The request
  is `:members`, `:health`, `:metrics`, `{:subscribe, pid}` or `{:unsubscribe, pid}`.

  ## Tests and development

  With `config :tiebeam, standalone: true`, every cluster of the application is a cluster of one,
  whatever its options say. See [Testing and deploying](deploying.md).

  ## Options

  `nil` stands for an option's default.

  #{Tiebeam.Options.docs()}
  """

  alias Tiebeam.{Arguments, Discovery, Error, Leader, Member, Options, Standalone, Table}

  @typedoc "The local name of a cluster: the `:name` option of `start_link/1`."
  @type name :: atom

  @typedoc """
  How well this node keeps up.

  - `:multiplier` - 1 when all is well, at most 8. A node raises it when it misses answers, is contradicted or stalls, and then waits that
    many times longer before it blames others (Lifeguard, section 3.1).
  - `:stalls` - how often this node stalled.
  - `:minority` - whether this node sees no majority of the members that were last connected together: it may be cut off.
  - `:group` - `t:group_condition/0`.
  """
  @type health :: %{
          multiplier: pos_integer,
          stalls: non_neg_integer,
          minority: boolean,
          group: group_condition
        }

  @typedoc """
  The condition of this node's part in the group of `Tiebeam.Leader`.

  - `:none` - the cluster was started without `:voters` and `:expect`.
  - `:ok` - the group has a leader, as far as this node knows; `:no_leader` - it has none.
  - `{:not_founded, missing}` - there is no group yet. It begins once all of these nodes are here, or with `:expect` that many more.
  - `{:no_replica, limit}` - the group has as many members as it may have, and this node is not one of them.
  - `{:foreign, nodes}` - these nodes are in a group that was founded separately from this one; the two groups refuse each other.
  - `{:stopped, why}` - this node takes no part any more, for example because its disk failed. Start the cluster on it again.
  """
  @type group_condition ::
          :none
          | :ok
          | :no_leader
          | {:not_founded, [node] | pos_integer}
          | {:no_replica, pos_integer}
          | {:foreign, [node]}
          | {:stopped, String.t()}

  @typedoc """
  Counts of what the membership did since it started. They only grow, except `:queued`.

  - `:sent`, `:sent_bytes`, `:received`, `:received_bytes` - messages of the cluster, and their bytes.
  - `:probes`, `:probes_failed` - members probed, and probes without an answer; `:indirect` - requests to probe for another member.
  - `:suspicions` - suspicions raised by this node's own probes; `:recovered` - suspicions, raised by any member, that ended well.
  - `:refutations` - how often this node contradicted a suspicion or a death that others reported of it.
  - `:deaths` - members declared dead, by this node or by others; `:evictions` - connections to them that were closed; `:contested` -
    verdicts that were not carried out.
  - `:syncs`, `:syncs_equal` - exchanges of the whole table, and exchanges that found no difference.
  - `:ignored` - messages that had no effect.
  - `:queued` - updates about members that now wait to be passed on.
  """
  @type metrics :: %{
          sent: non_neg_integer,
          sent_bytes: non_neg_integer,
          received: non_neg_integer,
          received_bytes: non_neg_integer,
          probes: non_neg_integer,
          probes_failed: non_neg_integer,
          indirect: non_neg_integer,
          suspicions: non_neg_integer,
          recovered: non_neg_integer,
          refutations: non_neg_integer,
          deaths: non_neg_integer,
          evictions: non_neg_integer,
          contested: non_neg_integer,
          syncs: non_neg_integer,
          syncs_equal: non_neg_integer,
          ignored: non_neg_integer,
          queued: non_neg_integer
        }

  @doc """
  Starts a cluster member on this node, linked to the caller.

  The options are listed [above](#module-options). Raises `ArgumentError` for invalid options. Returns the supervisor's error if the
  registered name that members send to is taken; its cause is a `Tiebeam.Error`.
  """
  @spec start_link(keyword) :: Supervisor.on_start()
  def start_link(options) do
    options = options |> Options.validate!() |> Standalone.options()
    started = Tiebeam.Supervisor.start_link(options)
    with {:ok, _pid} <- started, do: Standalone.warn(options.name)

    if Options.leadership?(options) and not Options.needs_peers?(options),
      do:
        Standalone.await(started, fn _pid ->
          match?({:ok, _term}, Leader.leader?(options.name))
        end),
      else: started
  end

  @doc """
  Returns the child specification of a cluster member, for a supervisor. The member leaves the cluster first when the supervisor stops it.

      iex> Tiebeam.child_spec(name: MyApp.Cluster).id
      {Tiebeam, MyApp.Cluster}
  """
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options) do
    # Supervisors print the child specification, so a secret in it is sealed.
    options = Keyword.replace_lazy(options, :discovery, &Discovery.seal/1)

    %{
      id: {__MODULE__, Keyword.get(options, :name)},
      start: {__MODULE__, :start_link, [options]},
      type: :supervisor
    }
  end

  @doc """
  Returns all members that this node knows, itself included, ordered by name.

  Members that are dead or have left stay listed for a while. Raises `ArgumentError` if no cluster of that name runs on this node.

      iex> alive = for %{status: :alive, node: node} <- Tiebeam.members(MyApp.Cluster), do: node
      iex> node() in alive
      true
  """
  @spec members(name) :: [Member.t()]
  def members(name), do: Table.Members.list(name)

  @doc """
  Returns the names of the members that are alive or suspect, ordered by name.

  Use it with `kind: :beam` instead of `Node.list/0` where code must run on every copy of your
  application, as in `:erpc.multicall/4`. Unlike `Node.list/0`, it includes this node.

  ## Options

  - `:kind` - `:rust`, or `:beam` for BEAM nodes that run this cluster. `:plain` selects BEAM nodes
    that are connected but do not run it, such as a remote shell. May be a list. Default: all kinds.

  ## Examples

      iex> node() in Tiebeam.nodes(MyApp.Cluster, kind: :beam)
      true
      iex> node() in Tiebeam.nodes(MyApp.Cluster, kind: :rust)
      false
      iex> Tiebeam.nodes(MyApp.Cluster, kind: :elixir)
      ** (ArgumentError) the option :kind must be :beam, :rust, :plain or a list of them, got: :elixir
  """
  @spec nodes(name, [{:kind, kind | [kind] | nil}]) :: [node] when kind: :beam | :rust | :plain
  def nodes(name, options \\ []) do
    all = [:beam, :rust, :plain]
    known? = fn kinds -> Enum.all?(List.wrap(kinds), &(&1 in all)) end

    %{kind: kinds} =
      options
      |> Arguments.options!(kind: all)
      |> Arguments.check!(:kind, ":beam, :rust, :plain or a list of them", known?)

    for member <- members(name),
        member.status in [:alive, :suspect] and member.kind in List.wrap(kinds),
        do: member.node
  end

  @doc """
  Returns the member `node` as this node knows it, or `nil` if there is no such member.

      iex> Tiebeam.member(MyApp.Cluster, node()).status
      :alive
      iex> Tiebeam.member(MyApp.Cluster, :"nobody@127.0.0.1")
      nil
  """
  @spec member(name, node) :: Member.t() | nil
  def member(name, node) when is_atom(node), do: Table.Members.get(name, node)

  def member(_name, node),
    do:
      raise(
        ArgumentError,
        "a node is named by an atom, such as :\"app@host\"; got: #{inspect(node)}"
      )

  @doc """
  Returns how well this node keeps up, as of at most a second before its last message or timer.

      iex> Tiebeam.health(MyApp.Cluster)
      %{multiplier: 1, stalls: 0, minority: false, group: :none}
  """
  @spec health(name) :: health
  def health(name), do: Table.Members.health(name)

  @doc """
  Returns counts of what the membership did since it started, as of at most a second before its last message or timer.

      iex> Tiebeam.metrics(MyApp.Cluster).deaths
      0
  """
  @spec metrics(name) :: metrics
  def metrics(name), do: Table.Members.metrics(name)

  @doc """
  Replaces the metadata of this node, at most 512 bytes. Members see it in about a second.

  The metadata survives a restart of the cluster's server, but not of the cluster itself. Raises `ArgumentError` for more bytes. Blocks
  for the time of a call, at most five seconds, then exits like `GenServer.call/2`.

      iex> Tiebeam.set_metadata(MyApp.Cluster, "zone=1")
      :ok
      iex> Tiebeam.member(MyApp.Cluster, node()).metadata
      "zone=1"
  """
  @spec set_metadata(name, binary) :: :ok | {:error, Error.t()}
  def set_metadata(name, metadata) when is_binary(metadata),
    do: command(name, {:set_metadata, metadata})

  @doc """
  Sends a binary of at most 512 bytes to all other members, once. Their subscribers get `{:broadcast, node, binary}`.

  Best effort, in no order: members pass it on along with the probes. The error reason `{:busy, limit}` means that too many broadcasts are
  under way. Raises `ArgumentError` for more bytes. Blocks like `set_metadata/2`.

      iex> Tiebeam.broadcast(MyApp.Cluster, "reload")
      :ok
  """
  @spec broadcast(name, binary) :: :ok | {:error, Error.t()}
  def broadcast(name, binary) when is_binary(binary), do: command(name, {:broadcast, binary})

  @doc """
  Sends the calling process a `t:Tiebeam.Event.message/0` for every change from now on.

  Subscribing twice is the same as once. The subscription ends with the process, or when
  [the cluster stops on this node](#module-when-the-cluster-starts-again).

      iex> Tiebeam.subscribe(MyApp.Cluster)
      :ok
  """
  @spec subscribe(name) :: :ok
  def subscribe(name), do: GenServer.call(Table.process(name), {:subscribe, self()})

  @doc """
  Ends the subscription of the calling process. Events that were sent before may still be in its mailbox.

      iex> Tiebeam.unsubscribe(MyApp.Cluster)
      :ok
  """
  @spec unsubscribe(name) :: :ok
  def unsubscribe(name), do: GenServer.call(Table.process(name), {:unsubscribe, self()})

  @doc """
  Tells all members that this node leaves, and takes no further part.

  Afterwards only this node is listed, as `:left`. The connections between the nodes stay. To come back, restart the
  child in its supervisor: see [above](#module-when-the-cluster-starts-again). Blocks until the farewells are sent, at most five seconds, then exits like
  `GenServer.call/2`. Leaving twice is the same as once.

  Stop the rings, pools, singletons and dynamic supervisors of this node first: then they hand their work over. A supervisor that stops all
  its children does that. Where the supervision tree goes on, call `Supervisor.terminate_child/2` for each of them, and start them again
  after the cluster. What they still run when the node leaves is killed, and other nodes begin it anew. There are two exceptions:

  - The workers of a pool with `mode: :spread` go on. Other nodes do not call them any more.
  - With `promise: :eventual` the work is stopped in good order, while other nodes begin it. It goes on if no other node may take it at that
    moment: none takes part, or all others are drained, cordoned or excluded by the option `:placement`. A node that may take it later runs
    it as well, until the cluster starts again on this node.
  """
  @spec leave(name) :: :ok
  def leave(name), do: GenServer.call(Table.process(name), :leave)

  defp command(name, {what, _bytes} = command) do
    case GenServer.call(Table.process(name), command) do
      :ok ->
        :ok

      {:error, {:too_long, bytes, limit}} ->
        raise ArgumentError, "#{what}: #{bytes} bytes are too many, the limit is #{limit}"

      {:error, reason} ->
        {:error, %Error{reason: reason}}
    end
  end
end
