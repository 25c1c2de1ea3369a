defmodule Tiebeam.DynamicSupervisor do
  @moduledoc """
  Supervises children that are started at any time and run on the nodes of a cluster, each on one of them.

      children = [
        {Tiebeam, name: MyApp.Cluster, voters: [:"a@h1", :"b@h2", :"c@h3"]},
        {Tiebeam.DynamicSupervisor, cluster: MyApp.Cluster, name: "games"}
      ]

      games = {MyApp.Cluster, "games"}
      {:ok, pid} = Tiebeam.DynamicSupervisor.start_child(games, Supervisor.child_spec({MyApp.Game, 7}, id: 7))
      {:ok, score} = Tiebeam.DynamicSupervisor.call(games, 7, :score)

  Start the supervisor on each node that may run children. Every node of the cluster can call the functions. They take the arguments of
  OTP's `DynamicSupervisor` and give its answers, with one difference: the `:id` of a child is its name in the cluster, so each child needs
  its own. The default of `use GenServer` is the module, which is enough for a single child.

  A specification outlives the release that created it, so its arguments should be plain data or
  `&Module.function/arity`. An anonymous function stops working when its module changes:
  `start_child/3` logs a warning, and such a child is kept but waits for a node that has its code.

  An example with a cluster of one node:

      iex> {:ok, _} = Tiebeam.DynamicSupervisor.start_link(cluster: MyApp.Cluster, name: "counters")
      iex> counters = {MyApp.Cluster, "counters"}
      iex> child = %{id: "visits", start: {Agent, :start_link, [Map, :new, []]}}
      iex> {:ok, pid} = Tiebeam.DynamicSupervisor.start_child(counters, child)
      iex> Tiebeam.DynamicSupervisor.start_child(counters, child) == {:error, {:already_started, pid}}
      true
      iex> Agent.get(Tiebeam.DynamicSupervisor.via(counters, "visits"), & &1)
      %{}
      iex> Tiebeam.DynamicSupervisor.count_children(counters)
      %{specs: 1, active: 1, supervisors: 0, workers: 1}
      iex> Tiebeam.DynamicSupervisor.terminate_child(counters, "visits")
      :ok
      iex> Tiebeam.DynamicSupervisor.children(counters)
      []

  ## Where children run

  A supervisor is a `Tiebeam.Ring` with 256 partitions, and a child belongs to the partition of its id. So a few children may all be on
  one node, and thousands are spread evenly. Children move with their partitions when nodes come and go: the old node ends them before the
  new one starts them. Up to 16 children of a partition start at a time, and a child that a caller waits for
  starts at once. So a slow `init/1` delays no other child, and may itself start or call children.

  `Tiebeam.Ring` and `Tiebeam.Placement` work for a supervisor, too, for example
  `Tiebeam.Placement.drain({MyApp.Cluster, {:ring, "games"}}, node)`. So no ring of yours may have the same name.

  When a node is killed, its children start on other nodes as soon as the group has ended its session: see the option `:session_ttl` of
  `Tiebeam.start_link/1`. [Without voters](#module-without-voters) they start within a second or two.

  ## Calls

  `call/4` and `cast/4` wait while a child moves or restarts, so callers do not notice a deploy.
  With the option `:start` they create the child on demand:

      cart = Supervisor.child_spec({MyApp.Cart, user}, restart: :transient)
      {:ok, total} = Tiebeam.DynamicSupervisor.call(carts, user, :total, start: cart)

  Such a child may stop with `:normal` whenever it is idle. A call that arrives at that moment
  starts the next process.

  ## State

  A child starts with the arguments of its specification on each node. To keep its state when it moves, for example at a deploy, its
  module declares this behaviour, and `c:handoff/1` returns other arguments for the next start:

      defmodule MyApp.Game do
        use GenServer
        @behaviour Tiebeam.DynamicSupervisor

        def start_link(id, score \\\\ 0), do: GenServer.start_link(__MODULE__, {id, score})

        @impl Tiebeam.DynamicSupervisor
        def handoff({id, score}), do: [id, score]
      end

  A state may have at most 100 KiB. The cluster keeps it until the child has started with it, that
  is, until `init/1` and `handle_continue/2` have returned. It survives failed starts, further moves
  and the loss of the receiving node. A child that crashes later, or whose node is killed, starts
  with the arguments of its specification.

  A state is dropped if the child is still busy after three quarters of `:release_timeout`, if it
  cannot be stored in time, or if no node can start the child with it. A warning and the telemetry
  event `[:tiebeam, :dynamic_supervisor, :state_dropped]` then name the child.

  ## Failures

  A child that exits is restarted on its node: immediately the first time, then after a second. It
  fails on that node after more than `:max_restarts` restarts in `:max_seconds` seconds, or that
  many failed starts in a row. What follows is logged:

  - If another node has not tried the child yet, the partition moves there gracefully. The failing
    node takes no new partitions for 10 seconds, doubling up to 5 minutes if this repeats. A child
    that starts but keeps crashing beside running siblings moves only after the grace period, which
    is six times `:max_seconds`.
  - A child that has failed on every node is given up: it is deleted, with the telemetry event
    `[:tiebeam, :dynamic_supervisor, :gave_up]`. If it cannot even start, it is first retried for
    the grace period.
  - A child whose code is missing, or whose own name is taken, is retried and never given up.
  - A start function that returns `:ignore` deletes the child. After a move or a name conflict it
    is first retried for the grace period, because the previous process may still have the name.

  ## Children of Rust nodes

  A child of Rust nodes is a factory with an argument: the nodes start the supervisor with `ClusterHandle::dynamic_supervisor`, and have the
  factory `"lamp"`. All functions of this module work for it, except `start_link/1`: a supervisor runs on the nodes of one language.

      lamp = %{id: "kitchen", start: {:factory, "lamp", 60}}
      {:ok, pid} = Tiebeam.DynamicSupervisor.start_child({MyApp.Cluster, "devices"}, lamp)

  If the node does not have the factory, the result is `{:error, {:no_factory, "lamp"}}`. Such children take their states along if the nodes
  say so with `DynamicSupervisor::handoff`.

  ## What is promised

  - At most one process of a child runs at any instant, like the owner of a partition: see `Tiebeam.Ring`.
  - A child for which `start_child/3` returned `{:ok, pid}` runs until it ends for good: it is terminated, it ends in a way after which its
    `:restart` does not start it again, or it is given up. Each specification is a key of `Tiebeam.KV`, which limits their size and number.
    With the option `:data_dir` of the cluster, children also survive a restart of all nodes.
  - In a rolling deploy, an old node may get a new child whose module only new nodes have.
    `start_child/3` then returns `{:error, {:undef, stacktrace}}`. Try again after the deploy.
  - A `:temporary` child is never started again, so it ends when its partition moves.
  - A `:transient` child that exits with `:normal` has done its work, also if it was told to stop because its partition moves. To go on elsewhere
    it ends with `exit(:shutdown)`, as a `GenServer` does by itself.

  The cluster needs the option `:voters` or `:expect`, and a majority of the voters.

  ## Without voters

      {Tiebeam.DynamicSupervisor, cluster: MyApp.Cluster, name: "games", promise: :eventual}

  With `promise: :eventual` no voters are needed, and children run as long as one node is left. All functions are the same. In exchange a
  child may run twice:

  - during a split, on each side;
  - for a moment, when a node needs longer than `:settle` to find the others.

  As soon as the nodes learn of each other, one process of each child is left, on the node that has
  had the partition for longer. A child with `c:handoff/1` continues there with the state of the
  copy that has run longer. The other state is dropped.

  Use this form for children that must always be there and do no harm when they run twice, such as games, sessions or caches. Use
  `promise: :strong` for those that must never run twice, for example because they take payments. All nodes must give the same promise.

      iex> {:ok, _} = Tiebeam.DynamicSupervisor.start_link(cluster: MyApp.Cluster, name: "carts", promise: :eventual)
      iex> carts = {MyApp.Cluster, "carts"}
      iex> {:ok, cart} = Tiebeam.DynamicSupervisor.start_child(carts, %{id: 7, start: {Agent, :start_link, [Map, :new, []]}})
      iex> Tiebeam.DynamicSupervisor.children(carts)
      [{7, cart}]

  Each node keeps the specifications of all children in its memory, and another node has that of a new child before `start_child/3`
  returns. So:

  - A child survives each node, but not a stop of all nodes.
  - A child that ended on one side of a split ends on the other side, too. The nodes remember the last 100,000 ends, so this holds unless
    more children end during the split. A child that only was given up on one side goes on if it runs on the other.
  - If both sides start a child with the same id, the one that was started last is left, by the clocks of the nodes.
  - There are at most a million children, each with a specification of at most 120 KiB.

  Rust nodes do not run such children.

  ## Options

  - `:cluster`, `:name` - a name as in `Tiebeam.Registry`. Required.
  - `:promise` - `:strong` or `:eventual`. Default: `:strong`.
  - `:weight`, `:labels`, `:placement`, `:rebalance` - see `Tiebeam.Placement`.
  - `:settle` - for how many milliseconds nothing must have changed before children move. Default: 500.
  - `:release_timeout` - how long the children of a partition may take in all when they move, in milliseconds: to answer calls, to hand off their
    [states](#module-state), and to end. Then they are killed. Default: 10,000.
  - `:max_restarts`, `:max_seconds` - the [limits](#module-failures) for each child. Default: 3 in 5.
  """

  alias Tiebeam.{Arguments, Courier, Gate, Leader, Native, Placement, Registry, Ring, Table}
  alias Tiebeam.DynamicSupervisor.{Child, Locator, Names, Partition, Replica, Report, Store}
  alias Tiebeam.Placement.Manager
  alias Tiebeam.Registry.Name

  @typedoc "A supervisor: the local name of its cluster, and the supervisor's own name."
  @type t :: {Tiebeam.name(), Registry.name()}

  @typedoc "The name of a child in the cluster: the `:id` of its specification."
  @type id :: Registry.name()

  @typedoc "A child as for `Supervisor.child_spec/2`, or one of Rust nodes."
  @type child ::
          Supervisor.child_spec()
          | {module, term}
          | module
          | %{
              required(:id) => id,
              required(:start) => {:factory, name :: String.t(), argument :: term},
              optional(:restart | :shutdown) => term
            }

  @typedoc """
  The reason why the cluster did not do something.

  - `:no_owner` - no node could take the request within the timeout; nothing was done. Is the supervisor started, and is there a majority
    of the voters?
  - `:timeout`, `{:down, reason}`, `:unknown` - it is not known whether it was done. Look with `whereis/2`, or repeat the call.
  - other reasons of `t:Tiebeam.Leader.error/0`; nothing was done.
  """
  @type error :: Ring.error() | Leader.error()

  @typedoc """
  Why a call has no reply.

  - `:not_found` - there is no child with this id.
  - `:unavailable` - the child did not run within the timeout.
  - `{:no_group, text}` - this node has no name, so it cannot reach a quorum.
  - `{:not_started, reason}` - the option `:start` failed, as `start_child/3` would have.
  - `{:bad_request, why}` - a Rust child expects another type, or the child replied
    `{:error, {:bad_request, why}}`.
  - `:timeout`, `{:down, reason}` - the child did not reply, or exited. Only in these two cases may
    it have handled the request.
  """
  @type call_error ::
          :not_found
          | :unavailable
          | :timeout
          | {:not_started | :bad_request | :no_group | :down, term}

  @doc """
  Returns the arguments with which the next node starts the child, instead of those of its specification. `state` is that of
  `:sys.get_state/1`. The child handles no more messages, and is about to be ended. This function runs in another process.
  """
  @callback handoff(state :: term) :: [argument :: term]

  # Many nodes still get an even share. Another number would give ids other partitions, so it never changes.
  @partitions 256

  @defaults [
    cluster: nil,
    name: nil,
    promise: :strong,
    weight: 100,
    labels: %{},
    placement: [],
    rebalance: [],
    settle: 500,
    release_timeout: 10_000,
    max_restarts: 3,
    max_seconds: 5
  ]

  # A child may take long to start or to end.
  @timeout 60_000

  # The longest wait for the name of a new child, in milliseconds. The name of a child that has ended never comes.
  @news 50

  @doc """
  Starts this node's part of the supervisor, linked to the caller. The options are listed [above](#module-options). Returns
  `{:error, {:already_started, pid}}` if it already runs here, and `{:error, {:no_group, text}}` if this node takes no part in a group.
  """
  @spec start_link(keyword) :: GenServer.on_start()
  def start_link(options) do
    {promise, options} = options |> Arguments.options!(@defaults) |> Map.pop!(:promise)
    Placement.check!(options, [:settle, :release_timeout], [])

    unless promise in [:strong, :eventual] do
      raise ArgumentError, "the option :promise is :strong or :eventual, got: #{inspect(promise)}"
    end

    {limits, ring} = Map.split(options, [:max_restarts, :max_seconds])

    partition =
      struct!(
        Partition.State,
        Map.merge(limits, %{
          cluster: options.cluster,
          name: options.name,
          store: if(promise == :strong, do: Store, else: Replica),
          limits: Native.child_limits(options.release_timeout)
        })
      )

    ring
    |> Map.merge(%{partitions: @partitions, own_timeout: :infinity})
    |> start(promise, &Partition.start_link(partition, &1, &2))
  end

  defp start(ring, :strong, partition) do
    with {:error, {:no_group, what_to_do}} <-
           ring |> Map.to_list() |> Ring.start_link(Placement.Strong, partition),
         do:
           {:error,
            {:no_group, what_to_do <> "; a supervisor with promise: :eventual needs no voters"}}
  end

  defp start(%{cluster: cluster, name: name} = ring, :eventual, partition) do
    # Nobody else runs the children of a lost partition for long, so they end in good order.
    options = ring |> Map.put(:lost_timeout, ring.release_timeout) |> Map.to_list()

    children = [
      {Replica, {cluster, name}},
      %{
        id: Ring,
        start: {Ring, :start_link, [options, Placement.Eventual, partition]},
        type: :supervisor,
        shutdown: :infinity
      }
    ]

    case Manager.of_this_node(cluster, :ring, name) do
      nil -> Supervisor.start_link(children, strategy: :rest_for_one)
      pid -> {:error, {:already_started, pid}}
    end
  end

  @doc "Returns the child specification. The supervisor stops in an orderly way, in about the time of `:release_timeout`."
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options), do: Manager.child_spec(__MODULE__, options)

  @doc """
  Starts a child on the node to which its id belongs. `child` is anything that `Supervisor.child_spec/2` takes. Its arguments must make
  sense on every node.

  Returns what the start function returned: `{:ok, pid}`, `{:ok, pid, info}`, `:ignore` or `{:error, reason}`. In the last two cases the
  child is not kept, and no other node tries. If the id is taken, the result is `{:error, {:already_started, pid}}`, or
  `{:error, :already_present}` while that child is between two starts. If the id is the module's default and the existing child has
  other arguments, the result is `{:error, {:duplicate_id, message}}`: give each child its own id.

  Blocks until the child has started, at most `timeout` milliseconds. Raises `ArgumentError` for an invalid specification or id.
  """
  @spec start_child(t, child, timeout :: pos_integer) ::
          DynamicSupervisor.on_start_child()
          | {:error, :already_present | {:duplicate_id, String.t()} | error}
  def start_child(supervisor, child, timeout \\ @timeout) do
    child = Child.new!(child)
    check_id!(supervisor, child.id)
    Report.anonymous_functions(supervisor, child)

    with started when elem(started, 0) == :ok <-
           ask(supervisor, child.id, {:start_child, Child.describe(child)}, timeout) do
      await_name(supervisor, child.id, elem(started, 1), @news)
      started
    end
  end

  defp check_id!({_cluster, name}, id) do
    with {:error, reason} <- Name.encode({name, id}),
         do: raise(ArgumentError, Registry.describe(reason))
  end

  # Callers mostly use the name next, and this node learns it a moment after the node of the child.
  defp await_name(supervisor, id, pid, left) do
    if left > 0 and whereis(supervisor, id) != pid do
      Process.sleep(1)
      await_name(supervisor, id, pid, left - 1)
    end
  end

  @doc """
  Calls a child like `GenServer.call/3`, on whichever node it runs.

  While the child moves or restarts, the call waits for the next process. It is sent again only if
  it was certainly not handled, so no call is handled twice. That needs a `GenServer`, an `Agent`, a
  `:gen_statem` or a Rust server. A call to any other process fails if it is in the mailbox when the
  process exits.

  ## Options

  - `:timeout` - milliseconds for the whole call, including all waiting. Default: 5,000.
  - `:start` - a child as for `start_child/3`, which is started if there is no child `id`. Its own
    `:id` is ignored.
  """
  @spec call(t, id, request :: term, keyword) :: {:ok, reply :: term} | {:error, call_error}
  def call(supervisor, id, request, options \\ []) do
    {find, timeout} = locator(supervisor, id, options)
    Gate.Caller.call(find, request, timeout)
  end

  @doc """
  Casts to a child like `GenServer.cast/2`, but waits like `call/4` until the child has the request.
  Takes the same options.

  After `:ok`, the child handles the request before it moves, unless it exits by itself first.
  """
  @spec cast(t, id, request :: term, keyword) :: :ok | {:error, call_error}
  def cast(supervisor, id, request, options \\ []) do
    {find, timeout} = locator(supervisor, id, options)
    Gate.Caller.cast(find, request, timeout)
  end

  defp locator(supervisor, id, options) do
    %{timeout: timeout, start: start} = Arguments.options!(options, timeout: 5_000, start: nil)
    check_id!(supervisor, id)
    child = start && start |> with_id(id) |> Child.new!()
    if child, do: Report.anonymous_functions(supervisor, child)
    {&Locator.find(supervisor, id, child, &1), timeout}
  end

  defp with_id(%{} = child, id), do: Map.put(child, :id, id)
  defp with_id(child, id), do: Supervisor.child_spec(child, id: id)

  @doc """
  Ends a child for good, by its id or its pid. The id is quicker: to find a pid, the names of all children are read. Blocks until the child
  has ended, at most `timeout` milliseconds.
  """
  @spec terminate_child(t, pid | id, timeout :: pos_integer) :: :ok | {:error, :not_found | error}
  def terminate_child(supervisor, pid_or_id, timeout \\ @timeout)

  def terminate_child(supervisor, pid, timeout) when is_pid(pid) do
    case id_of(supervisor, pid, timeout) do
      [id] ->
        ask(supervisor, id, {:terminate_child, pid}, timeout)

      # The pid may be the id of a child.
      [] ->
        if whereis(supervisor, pid),
          do: ask(supervisor, pid, {:terminate_child, nil}, timeout),
          else: {:error, :not_found}
    end
  end

  def terminate_child(supervisor, id, timeout),
    do: ask(supervisor, id, {:terminate_child, nil}, timeout)

  # The node of the child knows its name before this one.
  defp id_of({cluster, name}, pid, timeout) do
    scope = Names.scope()

    with [] <- for({^name, id} <- Registry.names_of(cluster, pid, scope: scope), do: id) do
      case Courier.call([{Table.process(cluster), node(pid)}], {:names, scope}, timeout) do
        [{_server, {:ok, names}}] -> for {{^name, id}, ^pid, _metadata} <- names, do: id
        # The node is gone, and the child with it.
        _failed -> []
      end
    end
  end

  defp ask(supervisor, id, request, timeout) do
    with {:ok, {:answer, answer}} <- Ring.call(supervisor, id, request, timeout), do: answer
  end

  @doc """
  Returns the process of a child, or `nil`, as far as this node knows. Reads a table and never waits. A node learns of
  a new process about a round trip after it has started, and `start_child/3` waits for that on the caller's node.
  """
  @spec whereis(t, id) :: pid | nil
  def whereis({cluster, name}, id),
    do: Registry.whereis(cluster, {name, id}, scope: Names.scope())

  @doc "Returns the name of a child in the form for OTP, for calls from any node: `GenServer.call(via(supervisor, id), request)`. Such calls exit during a move; `call/4` waits."
  @spec via(t, id) :: {:via, Registry, Registry.via()}
  def via({cluster, name}, id), do: {:via, Registry, {cluster, Names.scope(), {name, id}}}

  @doc """
  Returns all children with their ids, in no order. The pid is `:restarting` for a child that is about to start, perhaps on another node.
  Asks the group; without a majority of the voters, returns the children that this node knows, after five seconds. With
  `promise: :eventual`, asks one node, this one if it runs children.
  """
  @spec children(t) :: [{id, pid | :restarting}]
  def children(supervisor),
    do: for(child <- all(supervisor), do: {child.id, process(supervisor, child)})

  @doc "Returns all children in the form of `DynamicSupervisor.which_children/1`, without their ids. See `children/1`."
  @spec which_children(t) :: [
          {:undefined, pid | :restarting, :worker | :supervisor, [module] | :dynamic}
        ]
  def which_children(supervisor) do
    for child <- all(supervisor),
        do: {:undefined, process(supervisor, child), child.type, child.modules}
  end

  @doc "Returns how many children there are, in the form of `DynamicSupervisor.count_children/1`. See `children/1`."
  @spec count_children(t) :: %{
          specs: non_neg_integer,
          active: non_neg_integer,
          supervisors: non_neg_integer,
          workers: non_neg_integer
        }
  def count_children(supervisor) do
    children = all(supervisor)
    supervisors = Enum.count(children, &(&1.type == :supervisor))

    %{
      specs: length(children),
      active: Enum.count(children, &is_pid(process(supervisor, &1))),
      supervisors: supervisors,
      workers: length(children) - supervisors
    }
  end

  defp all({cluster, name}), do: Replica.all(cluster, name) || Store.all(cluster, name)
  defp process(supervisor, child), do: whereis(supervisor, child.id) || :restarting
end
