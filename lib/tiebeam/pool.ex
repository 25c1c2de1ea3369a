defmodule Tiebeam.Pool do
  @moduledoc """
  Runs workers on the nodes of a cluster, and calls one of them or all.

      children = [
        {Tiebeam, name: MyApp.Cluster},
        {Tiebeam.Pool, cluster: MyApp.Cluster, name: "api", child: {MyApp.Api, []}}
      ]

      {:ok, reply} = Tiebeam.Pool.call({MyApp.Cluster, "api"}, {:quote, 20})
      {:ok, reply} = Tiebeam.Pool.call({MyApp.Cluster, "api"}, {:quote, 20}, route: {:key, "customer:7"})

  Start the pool on each node that may run a worker; Rust nodes take part as well. Every node of the cluster can call. A worker is a
  `GenServer`, or any other process that answers `GenServer.call/3`.

  ## Modes

  - `mode: :spread` - each node that starts the pool runs a worker, regardless of the others. Needs no leader.
  - `replicas: n` - `n` of the nodes that start the pool run a worker. Each of the `n` places is a claim of the cluster's group, so the
    cluster needs the option `:voters` or `:expect`. When nothing has changed for the time `:settle`, free places go to the nodes that
    rank first for them. A worker does not move while its node is there.

  ## What is promised

  With `replicas: n`, at most `n` nodes run a worker at any instant, if the clocks of the nodes run at the same speed. On a side of a
  network split without a majority of the voters, no node starts a worker, and existing workers are killed when the session of their node
  ends, before the other side can start new ones. If `:child` is a function, the worker gets a token that grows with each owner of its
  place: use the token for actions on systems outside the cluster.

  With `:spread` the nodes agree on nothing: each side of a split continues with its workers.

  ## Options

  - `:cluster`, `:name` - a name as in `Tiebeam.Registry`. Required.
  - `:child` - a child specification, `{module, argument}`, a module, or a function of the token (`nil` with `:spread`) that returns one
    of these. Its `:restart` is ignored: a worker that ends is always started again. Required.
  - `:mode` - `:spread`, the default, unless there is `:replicas`.
  - `:replicas` - the number of workers, at most 4,096, and at most one per node. The same on all nodes.
  - `:weight`, `:labels` - see `Tiebeam.Placement`.
  - `:placement`, `:rebalance` - with `:replicas`, see `Tiebeam.Placement`. The same on all nodes.
  - `:away_from` - with `:replicas`, the name of another pool: a node with a worker of that pool gets no worker of this one. The option
    may also be in `:placement`.
  - `:settle` - for how many milliseconds nothing must have changed before a node takes a place, or leaves it. Default: 500.
  - `:start_timeout` - how long a worker may take to start, with all attempts, in milliseconds or `:infinity`. Default: 30,000.
  - `:release_timeout` - how long a worker may take to stop, in milliseconds, regardless of its `:shutdown`; then it is killed.
    Default: 5,000.
  - `:max_restarts`, `:max_seconds` - the limits of `Supervisor`, for the worker. Beyond them the pool on this node ends, and its
    supervisor decides what to do. Default: 3 in 5. A worker that cannot start on this node is tried again as many times, a second apart.

  An example with a cluster of one node:

      iex> {:ok, _} = Tiebeam.Pool.start_link(cluster: MyApp.Cluster, name: "sums", child: {Agent, fn -> 42 end})
      iex> Tiebeam.Pool.call({MyApp.Cluster, "sums"}, {:get, & &1})
      {:ok, 42}
      iex> Tiebeam.Pool.members({MyApp.Cluster, "sums"}) == [node()]
      true
      iex> Tiebeam.Pool.drain({MyApp.Cluster, "sums"})
      :ok
  """

  alias Tiebeam.{Arguments, Courier, Gate, Group, Native, Placement, Registry, Table, Telemetry}
  alias Tiebeam.Placement.Manager
  alias Tiebeam.Pool.Runner

  @typedoc "A pool: the local name of its cluster, and the pool's own name."
  @type t :: {Tiebeam.name(), Registry.name()}

  @typedoc "The worker to start: see the option `:child`."
  @type child ::
          Supervisor.child_spec()
          | {module, term}
          | module
          | (Tiebeam.Leader.token() | nil -> child)

  @typedoc """
  The worker that is called.

  - `:any` - one of the workers, at random.
  - `:local_first` - the worker of this node if there is one, otherwise any.
  - `:leader` - the worker of the node that leads the cluster's group.
  - `{:key, key}` - the same worker for the same key, from all nodes, for as long as its node has one.
  - `:all` - all workers.
  """
  @type route :: :any | :local_first | :leader | {:key, Registry.name()} | :all

  @typedoc """
  The reason why a call has no reply.

  - `:no_worker` - there was no worker within the timeout; nothing was done.
  - `{:no_group, text}` - this node has no name, so it cannot reach the voters; nothing was done.
  - `:timeout` - the worker did not reply; it may have handled the request.
  - `{:down, reason}` - the worker ended; it may have handled the request.
  - `{:bad_request, why}` - the worker does not accept this kind of request, for example a Rust worker that expects another type; nothing
    was done. A worker that replies `{:error, {:bad_request, why}}` gives the same result.
  """
  @type error ::
          :no_worker
          | {:no_group, String.t()}
          | :timeout
          | {:down, term}
          | {:bad_request, why :: term}

  @defaults [
    cluster: nil,
    name: nil,
    child: nil,
    mode: nil,
    replicas: nil,
    weight: 100,
    labels: %{},
    placement: [],
    rebalance: [],
    away_from: nil,
    settle: 500,
    start_timeout: 30_000,
    release_timeout: 5_000,
    max_restarts: 3,
    max_seconds: 5
  ]

  # Longer than it takes to kill a worker, and shorter than an eighth of the shortest session, in milliseconds.
  @lost_timeout 50

  @doc """
  Starts this node's part of the pool, linked to the caller, and does not wait for the worker. The options are listed
  [above](#module-options). Returns `{:error, {:already_started, pid}}` if the pool already runs here, and with `:replicas`
  `{:error, {:no_group, text}}` if this node takes no part in a group.
  """
  @spec start_link(keyword) :: GenServer.on_start()
  def start_link(options) do
    options = Arguments.options!(options, @defaults)
    Placement.check!(options, [:settle, :release_timeout], [:start_timeout])
    slots = slots!(options)
    child!(options.child)

    policy = Placement.policy!(away!(options))

    for {key, default} <- [placement: [], rebalance: [], away_from: nil],
        options[key] != default and slots == :local do
      raise ArgumentError,
            "the option #{inspect(key)} needs the option :replicas: with mode: :spread there is a worker on each node"
    end

    drain = %{drain_timeout: Native.child_limits(options.release_timeout).replies}

    runner =
      struct!(
        Runner,
        options |> Map.take([:child, :max_restarts, :max_seconds]) |> Map.merge(drain)
      )

    Manager.start_link(%Manager{
      cluster: options.cluster,
      kind: :pool,
      name: options.name,
      slots: slots,
      most: 1,
      start: &Runner.start_link(runner, &1, &2),
      settle: options.settle,
      start_timeout: options.start_timeout,
      release_timeout: options.release_timeout,
      # The runner kills a lost worker within this time.
      lost_timeout: @lost_timeout,
      # If the runner ends, the worker has already reached its limit.
      max_restarts: 0,
      max_seconds: 1,
      metadata: %{},
      policy: policy,
      says: Placement.says!(options)
    })
  end

  # `:away_from` is older than the option `:placement`, so both forms are valid.
  defp away!(%{away_from: nil} = options), do: options

  defp away!(%{away_from: pool, placement: placement} = options) do
    if is_list(placement) and List.keymember?(placement, :away_from, 0),
      do: raise(ArgumentError, "away_from: is given twice, as an option and in :placement"),
      else: %{options | placement: [{:away_from, pool} | List.wrap(placement)]}
  end

  defp slots!(%{mode: mode, replicas: nil}) when mode in [nil, :spread], do: :local

  defp slots!(%{mode: nil, replicas: replicas}) when is_integer(replicas) do
    if replicas in 1..Placement.max_slots(),
      do: replicas,
      else:
        raise(
          ArgumentError,
          "the option :replicas must be a number from 1 to #{Placement.max_slots()}, got: #{replicas}"
        )
  end

  defp slots!(%{mode: mode, replicas: replicas}) do
    raise ArgumentError,
          "expected either mode: :spread or replicas: n, got mode: #{inspect(mode)}, replicas: #{inspect(replicas)}"
  end

  defp child!(nil), do: raise(ArgumentError, "the option :child is required")
  defp child!(child) when is_function(child, 1), do: :ok
  # Raises for an invalid child specification.
  defp child!(child), do: Supervisor.child_spec(child, [])

  @doc "Returns the child specification. The pool stops in an orderly way, in about the time of `:release_timeout`."
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options), do: Manager.child_spec(__MODULE__, options)

  @doc """
  Calls a worker like `GenServer.call/3`, and returns its reply. Options: `:route`, see `t:route/0` (default `:any`), and `:timeout` in
  milliseconds (default 5,000), which includes the wait while there is no worker. With the route `:all` the workers are called
  concurrently, and the result is a list of `{worker, answer}`, empty if there is no worker.

  With the other routes, a call that a worker had not begun to handle when it stopped or crashed is
  sent to another worker. No call is handled twice.
  """
  @spec call(t, request :: term, keyword) ::
          {:ok, reply :: term} | {:error, error} | [{pid, {:ok, reply :: term} | {:error, error}}]
  def call({cluster, name} = pool, request, options \\ []) do
    %{route: route, timeout: timeout} = options!(options, route: :any, timeout: 5_000)

    Telemetry.span([:pool, :call], %{cluster: cluster, pool: name, route: route}, fn ->
      if route == :all,
        do: call_all(workers(pool), request, timeout),
        else: call_one(pool, request, route, timeout)
    end)
  end

  defp call_one(pool, request, route, timeout) do
    with {:error, :unavailable} <- Gate.Caller.call(&find(pool, route, &1), request, timeout),
         do: {:error, :no_worker}
  end

  defp find({cluster, name} = pool, route, timeout) do
    with worker when is_pid(worker) <- choose(pool, route),
         true <- Courier.connect(node(worker), timeout) do
      cluster |> Group.lookup(Manager.workers(name)) |> List.keyfind(worker, 0)
    else
      _none -> with :ok <- Manager.check_quorum(cluster, :pool, name), do: nil
    end
  end

  defp call_all(workers, request, timeout) do
    for {worker, answer} <- Courier.call(workers, request, timeout),
        do:
          {worker, if(answer == {:error, :noproc}, do: {:error, {:down, :noproc}}, else: answer)}
  end

  @doc """
  Sends a request without a reply to one worker or to all, by the option `:route`. Returns `{:error, :no_worker}` if this node knows no
  worker. Never waits, and does not say whether the request arrived. Requests that one process sends to a worker arrive in order.

  While the link to a node is busy, up to 100,000 requests of a process wait for it, and those of all processes up to 128 MiB. Later ones
  are not sent, and the result is `{:error, {:busy, limit}}` with one of these limits: send less, or wait for replies with `call/3`.

  With the route `:all` the result is an error only if none of the workers was sent the request, and `:ok` if there is no worker.
  """
  @spec cast(t, request :: term, keyword) ::
          :ok | {:error, :no_worker | {:busy, limit :: pos_integer}}
  def cast(pool, request, options \\ []) do
    case options!(options, route: :any).route do
      :all ->
        answers = for worker <- workers(pool), do: Courier.cast(worker, request)
        # After an error a caller may send the request again, and some workers would get it twice.
        if :ok in answers, do: :ok, else: List.first(answers, :ok)

      route ->
        case choose(pool, route) do
          nil -> {:error, :no_worker}
          worker -> Courier.cast(worker, request)
        end
    end
  end

  defp choose(pool, :any), do: pool |> reachable() |> random()

  defp choose({cluster, name} = pool, :local_first) do
    random(Group.local_members(cluster, Manager.workers(name))) || choose(pool, :any)
  end

  defp choose({cluster, _name} = pool, :leader) do
    {leader, _term} = Table.Raft.leader(cluster)
    pool |> reachable() |> Enum.filter(&(node(&1) == leader)) |> random()
  end

  defp choose(pool, {:key, key}) do
    by_node = pool |> reachable() |> Enum.group_by(&node/1)

    case Placement.rank(key, Map.keys(by_node)) do
      [first | _] -> Enum.min(by_node[first])
      [] -> nil
    end
  end

  # Returns the workers on connected nodes. A connection may end long before it is known whether its node did, and a call to a node that
  # is not connected waits for a dial. If no node with a worker is connected, a dial is the only way.
  defp reachable(pool) do
    workers = workers(pool)
    connected = [node() | Node.list(:connected)]
    with [] <- Enum.filter(workers, &(node(&1) in connected)), do: workers
  end

  defp random([]), do: nil
  defp random(workers), do: Enum.random(workers)

  @doc "Returns the workers on all nodes, as far as this node knows. Reads a table and never waits."
  @spec workers(t) :: [pid]
  def workers({cluster, name}), do: Group.members(cluster, Manager.workers(name))

  @doc "Returns the nodes that take part and do not drain, in order, with or without a worker. Reads a table and never waits."
  @spec members(t) :: [node]
  def members({cluster, name}), do: Manager.nodes(cluster, :pool, name)

  @doc """
  Stops the worker of this node in an orderly way, and starts no other until the pool is started again. Returns when that is done. Blocks
  for at most `timeout` milliseconds, then exits like `GenServer.call/3`.

  The worker leaves the group first, so that other nodes no longer find it once they know that. It then has half of
  `:release_timeout` to answer the calls that it has received through `call/3`.
  """
  @spec drain(t, timeout) :: :ok | {:error, :not_started}
  def drain({cluster, name}, timeout \\ 30_000), do: Manager.drain(cluster, :pool, name, timeout)

  defp options!(options, defaults) do
    options = Arguments.options!(options, defaults)

    case options.route do
      route when route in [:any, :local_first, :leader, :all] -> options
      {:key, _key} -> options
      other -> raise ArgumentError, "the option :route cannot be #{inspect(other)}"
    end
  end
end
