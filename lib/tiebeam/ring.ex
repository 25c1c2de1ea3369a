defmodule Tiebeam.Ring do
  @moduledoc """
  Spreads partitions evenly over the nodes of a cluster, and sends each call to the node that owns its key.

      defmodule MyApp.Cache do
        use Tiebeam.Ring

        @impl true
        def on_own(_partition, _token, _argument), do: {:ok, %{}}

        @impl true
        def handle_call(_partition, key, :get, cache), do: {:reply, cache[key], cache}
        def handle_call(_partition, key, {:put, value}, cache), do: {:reply, :ok, Map.put(cache, key, value)}
      end

      children = [
        {Tiebeam, name: MyApp.Cluster, voters: [:"a@h1", :"b@h2", :"c@h3"]},
        {Tiebeam.Ring, cluster: MyApp.Cluster, name: "cache", partitions: 256, handler: MyApp.Cache}
      ]

      {:ok, :ok} = Tiebeam.Ring.call({MyApp.Cluster, "cache"}, "user:1", {:put, "Alice"})
      {:ok, "Alice"} = Tiebeam.Ring.call({MyApp.Cluster, "cache"}, "user:1", :get)

  Start the ring on each node that may own partitions, with the same number of partitions; Rust nodes take part as well. Every node of the
  cluster can call. Each partition has its own process, in which the callbacks run.

  ## How partitions move

  When nodes come or go, and then nothing changes for the time `:settle`, each node gets an even share: twelve partitions over three nodes
  are four each, and six each after one node has left. Only the necessary partitions move; the others keep their owner. The old owner
  releases a partition before the new one gets it.

  Nodes with a greater `:weight` get more partitions. `:placement` decides which nodes may have any, and `:rebalance` how fast they move.
  An operator moves partitions, cordons nodes and drains them with `Tiebeam.Placement`.

  ## Followers

  With `followers: r`, `r` nodes follow each partition: of the nodes that may have the partition and do not own it, those that rank first
  for it. The callbacks `c:on_follow/2` and `c:on_unfollow/2` tell a node, in a separate process. The handler decides what to do, for
  example to keep a copy. The nodes do not agree on the followers. Nodes that see the same members find the same followers, but the two
  sides of a network split may find different ones, and for a moment there may be more or fewer than `r`. The owner gets them from
  `followers/2`. When an owner is lost, a follower often becomes the next one, but an even spread has priority.

  ## What is promised

  At most one node owns a partition at any instant, if the clocks of the nodes run at the same speed: an owner has a claim of the
  cluster's group, like the active node of a `Tiebeam.Singleton`. On a side of a network split without a majority of the voters, no node
  gets a partition, and the owners there lose theirs when their session ends, before the other side can grant the partitions again. Then
  `on_release(partition, :lost, state)` is called at once, and the process is killed if that takes longer than the option `:lost_timeout`.
  Calls find no owner until there is a majority again.

  The token grows with each owner. A system that a partition changes should refuse tokens that are less than the greatest one it has seen.
  The state of a partition does not move with it: keep data that must not be lost elsewhere.

  ## Options

  - `:cluster`, `:name` - a name as in `Tiebeam.Registry`. Required.
  - `:partitions` - the number of partitions, at most 4,096. The same on all nodes: nothing moves while the numbers differ. Choose several
    times the number of nodes, and do not change it later, because that gives keys other partitions. Required.
  - `:handler` - a module with the callbacks, or `{module, argument}`. Required.
  - `:followers` - the number of nodes that follow each partition. The same on all nodes. Default: 0.
  - `:settle` - for how many milliseconds nothing must have changed before partitions move. A free partition waits
    only until no node has come, gone or changed for that long. Default: 500.
  - `:weight`, `:labels`, `:placement`, `:rebalance` - see `Tiebeam.Placement`.
  - `:own_timeout` - how long `c:on_own/3` may take, in milliseconds or `:infinity`. Default: 30,000.
  - `:release_timeout` - how long `c:on_release/3` may take, including the calls before it. Default: 5,000.
  - `:lost_timeout` - how long `c:on_release/3` may take after the claim is lost. It must be less than an eighth of the cluster's
    `:session_ttl`: the owner learns of the loss a quarter of that time before another node can own the partition, and half of the quarter
    is a reserve for clocks that run at different speeds. The default, 50, is right for every session.
  - `:max_restarts`, `:max_seconds` - a partition whose process ends by itself is started again under the same token: at once, the next
    time a second later. If that happens on this node more than `:max_restarts` times in `:max_seconds` seconds, the ring on this node
    ends, and its supervisor decides what to do. Default: 3 in 5.
  """

  alias Tiebeam.{Arguments, Courier, Leader, Native, Placement, Registry, Telemetry}
  alias Tiebeam.Placement.{Manager, View}
  alias Tiebeam.Registry.Name
  alias Tiebeam.Ring.{Follower, Partition}

  @typedoc "A ring: the local name of its cluster, and the ring's own name."
  @type t :: {Tiebeam.name(), Registry.name()}

  @typedoc "A partition, from 0."
  @type partition :: non_neg_integer

  @typedoc """
  The reason why a call has no reply.

  - `:no_owner` - the partition had no owner within the timeout; nothing was done.
  - `{:no_group, text}` - this node has no name, so it cannot reach the voters; nothing was done.
  - `:timeout` - the owner did not reply; it may have handled the request.
  - `{:down, reason}` - the owner ended; it may have handled the request.
  - `{:failed, text}` - the handler failed.
  - `{:bad_request, why}` - the owner does not accept this kind of request, for example a Rust node that expects another type; nothing was
    done. A handler that replies `{:error, {:bad_request, why}}` gives the same result.
  """
  @type error ::
          :no_owner
          | :timeout
          | {:down, term}
          | {:failed | :no_group, String.t()}
          | {:bad_request, why :: term}

  @typedoc """
  The reason why a partition is released: it moves to another node, `drain/1` was called, the ring stops on this node, or the claim is
  lost and another node may own the partition in a moment.
  """
  @type reason :: :rebalance | :drain | :shutdown | :lost

  @doc """
  Called when this node gets the partition. `argument` is that of the option `:handler`. Calls wait until the function returns. By default
  the argument becomes the state.
  """
  @callback on_own(partition, Leader.token(), argument :: term) :: {:ok, state :: term}

  @doc "Called when the partition is released. The result is ignored. By default nothing is done."
  @callback on_release(partition, reason, state :: term) :: term

  @doc "Handles a call for a key. By default the call fails."
  @callback handle_call(partition, key :: Registry.name(), request :: term, state :: term) ::
              {:reply, reply :: term, state :: term}

  @doc "Handles a cast for a key. By default the cast is dropped."
  @callback handle_cast(partition, key :: Registry.name(), request :: term, state :: term) ::
              {:noreply, state :: term}

  @doc "Handles any other message to the process of a partition. By default the message is dropped."
  @callback handle_info(partition, message :: term, state :: term) :: {:noreply, state :: term}

  @doc "Called when this node begins to follow the partition. Needs the option `:followers`. By default nothing is done."
  @callback on_follow(partition, argument :: term) :: term

  @doc "Called when this node no longer follows the partition, perhaps because it owns it now. By default nothing is done."
  @callback on_unfollow(partition, argument :: term) :: term

  @doc false
  defmacro __using__(_options) do
    quote do
      @behaviour Tiebeam.Ring

      @impl Tiebeam.Ring
      def on_own(_partition, _token, argument), do: {:ok, argument}

      @impl Tiebeam.Ring
      def on_release(_partition, _reason, _state), do: :ok

      @impl Tiebeam.Ring
      def handle_call(_partition, _key, request, _state) do
        raise ArgumentError, "#{inspect(__MODULE__)} has no handle_call/4 for #{inspect(request)}"
      end

      @impl Tiebeam.Ring
      def handle_cast(_partition, _key, _request, state), do: {:noreply, state}

      @impl Tiebeam.Ring
      def handle_info(_partition, _message, state), do: {:noreply, state}

      @impl Tiebeam.Ring
      def on_follow(_partition, _argument), do: :ok

      @impl Tiebeam.Ring
      def on_unfollow(_partition, _argument), do: :ok

      defoverridable Tiebeam.Ring
    end
  end

  @defaults [
    cluster: nil,
    name: nil,
    partitions: nil,
    handler: nil,
    followers: 0,
    weight: 100,
    labels: %{},
    placement: [],
    rebalance: [],
    settle: 500,
    own_timeout: 30_000,
    release_timeout: 5_000,
    lost_timeout: 50,
    max_restarts: 3,
    max_seconds: 5
  ]

  # The pause between two searches for an owner, in milliseconds.
  @look 20

  @doc """
  Starts this node's part of the ring, linked to the caller. The options are listed [above](#module-options). Returns
  `{:error, {:already_started, pid}}` if the ring already runs here, and `{:error, {:no_group, text}}` if this node takes no part in a
  group.
  """
  @spec start_link(keyword) :: GenServer.on_start()
  def start_link(options) do
    options = Arguments.options!(options, @defaults)
    Placement.check!(options, [:settle, :release_timeout, :lost_timeout], [:own_timeout])
    {module, argument} = handler!(options.handler)
    follower = fn -> Follower.start_link(module, argument) end

    start_manager(
      options,
      Placement.Strong,
      &Partition.start_link(module, argument, &1, &2),
      follower
    )
  end

  @doc false
  # Starts a ring for `Tiebeam.DynamicSupervisor`, whose partitions have processes of their own
  # kind. `claims` and `start` are those of `t:Tiebeam.Placement.Manager.t/0`.
  def start_link(options, claims, start),
    do: options |> Arguments.options!(@defaults) |> start_manager(claims, start, nil)

  defp start_manager(options, claims, start, follower) do
    most = Placement.max_slots()

    Arguments.check!(
      options,
      :partitions,
      "a number from 1 to #{most}",
      &(is_integer(&1) and &1 in 1..most)
    )

    Arguments.check!(options, :followers, "a number", &(is_integer(&1) and &1 in 0..most))
    %{partitions: partitions, followers: followers} = options

    Manager.start_link(%Manager{
      cluster: options.cluster,
      kind: :ring,
      name: options.name,
      slots: partitions,
      most: partitions,
      start: start,
      settle: options.settle,
      start_timeout: options.own_timeout,
      release_timeout: options.release_timeout,
      lost_timeout: options.lost_timeout,
      max_restarts: options.max_restarts,
      max_seconds: options.max_seconds,
      metadata:
        Map.merge(
          %{partitions: partitions},
          if(followers > 0, do: %{followers: followers}, else: %{})
        ),
      policy: Placement.policy!(options),
      says: Placement.says!(options),
      claims: claims,
      followers: followers,
      follower: if(followers > 0, do: follower)
    })
  end

  defp handler!({module, argument}) when is_atom(module) and module != nil,
    do: {loaded!(module), argument}

  defp handler!(module) when is_atom(module) and module != nil, do: {loaded!(module), nil}

  defp handler!(other) do
    raise ArgumentError,
          "the option :handler must be a module or {module, argument}, got: #{inspect(other)}"
  end

  defp loaded!(module) do
    if Code.ensure_loaded?(module) and function_exported?(module, :on_own, 3),
      do: module,
      else: raise(ArgumentError, "#{inspect(module)} does not `use Tiebeam.Ring`")
  end

  @doc "Returns the child specification. The ring stops in an orderly way, in about the time of `:release_timeout`."
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options), do: Manager.child_spec(__MODULE__, options)

  @doc """
  Calls the owner of `key`, on any node, and returns the reply of its `c:handle_call/4`. Blocks for at most `timeout` milliseconds. While
  the partition moves, the call waits for the new owner.
  """
  @spec call(t, Registry.name(), request :: term, timeout :: pos_integer) ::
          {:ok, reply :: term} | {:error, error}
  def call({cluster, name} = ring, key, request, timeout \\ 5_000) when is_integer(timeout) do
    check_key!(key)

    Telemetry.span([:ring, :call], %{cluster: cluster, ring: name, key: key}, fn ->
      call_owner(ring, key, request, now() + timeout)
    end)
  end

  defp call_owner(ring, key, request, deadline) do
    left = max(deadline - now(), 0)

    with partition when partition != nil <- find_partition(ring, key),
         {pid, _token} <- holder(ring, partition),
         true <- node(pid) in [node() | Node.list(:connected)],
         {:ok, reply} <- Courier.ask(pid, {:ring_call, partition, key, request}, left) do
      case reply do
        {:error, {:not_owner, _hint}} -> look_again(ring, key, request, deadline)
        {:error, {:failed, text}} when is_binary(text) -> {:error, {:failed, text}}
        reply -> {:ok, reply}
      end
    else
      {:error, :noproc} -> look_again(ring, key, request, deadline)
      {:error, reason} -> {:error, reason}
      # Without a connection the owner is gone or cut off, and another node will own the partition.
      unreachable when unreachable in [nil, false] -> look_again(ring, key, request, deadline)
    end
  end

  defp look_again({cluster, name} = ring, key, request, deadline) do
    case deadline - now() do
      left when left <= 0 ->
        {:error, :no_owner}

      left ->
        with :ok <- Manager.check_quorum(cluster, :ring, name) do
          Process.sleep(min(left, @look))
          call_owner(ring, key, request, deadline)
        end
    end
  end

  @doc """
  Sends a request without a reply to the owner of `key`, if there is one. Never waits, and does not say whether the request arrived. While
  the link to a node is busy, requests wait for it as with `Tiebeam.Pool.cast/3`.
  """
  @spec cast(t, Registry.name(), request :: term) ::
          :ok | {:error, :no_owner | {:busy, limit :: pos_integer}}
  def cast(ring, key, request) do
    check_key!(key)

    with partition when partition != nil <- find_partition(ring, key),
         {pid, _token} <- holder(ring, partition) do
      Courier.cast(pid, {:ring_cast, partition, key, request})
    else
      nil -> {:error, :no_owner}
    end
  end

  @doc """
  Returns the partition of a key. It is the same on all nodes and in both languages: see `Tiebeam.Placement`. Raises if this node knows no
  node that takes part in the ring, because then it does not know the number of partitions.
  """
  @spec partition_for(t, Registry.name()) :: partition
  def partition_for({cluster, name} = ring, key) do
    check_key!(key)

    find_partition(ring, key) ||
      raise ArgumentError,
            "no node of #{inspect(cluster)} takes part in the ring #{inspect(name)}, as far as this one knows"
  end

  defp find_partition(ring, key) do
    with count when count != nil <- count(ring), do: Placement.partition(key, count)
  end

  defp count(ring), do: told(ring, :partitions)

  defp told({cluster, name}, key) do
    Enum.find_value(Manager.all(cluster, :ring, name), fn {_pid, meta} ->
      number = meta[key]
      if is_integer(number) and number in 1..Placement.max_slots(), do: number
    end)
  end

  @doc """
  Returns the node that owns a key, or `nil`, as far as this node knows. Like the functions below, it reads tables and never waits.
  """
  @spec node_for(t, Registry.name()) :: node | nil
  def node_for(ring, key) do
    with {node, _token} <- owner(ring, partition_for(ring, key)), do: node
  end

  @doc "Returns the owner of a partition and its token, or `nil`."
  @spec owner(t, partition) :: {node, Leader.token()} | nil
  def owner(ring, partition) do
    with {pid, token} <- holder(ring, partition), do: {node(pid), token}
  end

  defp holder({cluster, name}, partition), do: Manager.holder(cluster, :ring, name, partition)

  @doc "Returns whether this node owns a key."
  @spec owns?(t, Registry.name()) :: boolean
  def owns?(ring, key), do: node_for(ring, key) == node()

  @doc "Returns the partitions that this node owns, in order."
  @spec owned(t) :: [partition]
  def owned(ring), do: partitions(ring, node())

  @doc "Returns the partitions that a node owns, in order."
  @spec partitions(t, node) :: [partition]
  def partitions({cluster, name}, node) do
    holders = Manager.holders(cluster, :ring, name, count({cluster, name}) || 0)
    Enum.sort(for {partition, pid} <- holders, node(pid) == node, do: partition)
  end

  @doc "Returns the nodes that take part and do not drain, in order."
  @spec members(t) :: [node]
  def members({cluster, name}), do: Manager.nodes(cluster, :ring, name)

  @doc """
  Returns the nodes that follow a partition, ordered by their rank for it: see [above](#module-followers). Empty if it has no followers.
  """
  @spec followers(t, partition) :: [node]
  def followers(ring, partition) when is_integer(partition) and partition >= 0 do
    case {count(ring), told(ring, :followers)} do
      {count, followers} when count == nil or followers == nil or partition >= count -> []
      {count, followers} -> Native.followers(view(ring, count), partition, followers)
    end
  end

  @doc """
  Returns whether slots still have to move: a partition has no owner, or one that may not have it, or has not reached the node that it was
  moved to, or some nodes have more than their share. Uses the options of the ring on this node, or the defaults if this node takes no
  part.
  """
  @spec rebalancing?(t) :: boolean
  def rebalancing?(ring) do
    with count when count != nil <- count(ring),
         do: Native.unsettled(view(ring, count)) > 0,
         else: (nil -> false)
  end

  defp view({cluster, name}, count) do
    members = Manager.all(cluster, :ring, name)

    held =
      for {slot, pid} <- Manager.holders(cluster, :ring, name, count),
          into: %{},
          do: {slot, node(pid)}

    policy = Manager.policy(cluster, :ring, name)
    participants = members |> View.participants() |> Map.drop(Manager.avoided(cluster, policy))
    View.new({:ring, name}, count, count, policy, held, participants)
  end

  @doc """
  Makes all nodes of the ring move partitions at once until the spread is even, like `Tiebeam.Placement.rebalance/1`. Without this call,
  they do so by themselves, but later. Does not wait for the end: see `rebalancing?/1`.
  """
  @spec rebalance(t) :: :ok | {:error, Placement.error()}
  def rebalance({cluster, name}), do: Placement.rebalance({cluster, {:ring, name}})

  @doc """
  Releases all partitions of this node in an orderly way, and takes none until the ring is started again. Returns when they are released.
  Blocks for as long as the handlers take, at most `timeout` milliseconds, then exits like `GenServer.call/3`.
  """
  @spec drain(t, timeout) :: :ok | {:error, :not_started}
  def drain({cluster, name}, timeout \\ 30_000), do: Manager.drain(cluster, :ring, name, timeout)

  defp check_key!(key) do
    with {:error, reason} <- Name.encode(key), do: raise(ArgumentError, Registry.describe(reason))
  end

  defp now, do: System.monotonic_time(:millisecond)
end
