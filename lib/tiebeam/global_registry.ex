defmodule Tiebeam.GlobalRegistry do
  @moduledoc """
  Elixir's `Registry`, across the cluster.

  Use it for code that is written for `Registry` or Horde; new code should use `Tiebeam.Registry`.
  Both are views of one eventually consistent table. Despite its name, this module does not lock
  the cluster to register a name, as `:global` does: [strong names](registry.md#strong-names) give
  that guarantee.

  Change the alias, and add `:cluster` to the options:

      alias Tiebeam.GlobalRegistry, as: Registry

      children = [
        {Tiebeam, name: MyApp.Cluster},
        {Registry, keys: :unique, name: MyApp.Registry, cluster: MyApp.Cluster}
      ]

  The functions have the arguments and results of `Registry`, and see the entries of all nodes.
  Both `{registry, key}` and `{registry, key, value}` work as `:via` names:

      iex> alias Tiebeam.GlobalRegistry
      iex> {:ok, _} =
      ...>   GlobalRegistry.start_link(keys: :unique, name: MyApp.Rooms, cluster: MyApp.Cluster)
      iex> {:ok, room} =
      ...>   Agent.start_link(fn -> 0 end, name: {:via, GlobalRegistry, {MyApp.Rooms, 7, :open}})
      iex> Agent.get({:via, GlobalRegistry, {MyApp.Rooms, 7}}, & &1)
      0
      iex> GlobalRegistry.lookup(MyApp.Rooms, 7)
      [{room, :open}]

  ## Differences from `Registry`

  | | in a cluster |
  |---|---|
  | visibility | A change is visible on its own node when the function returns, and on other nodes about a round trip later. The entries of a node that is down are hidden until it returns. |
  | unique keys | Two nodes can register a key at the same time, or during a netsplit. The older registration wins, and the other process is stopped: see `:on_conflict`. |
  | sizes | A key has at most 1,024 bytes and no anonymous functions. A value has at most 4,096 bytes; the values of one process under one duplicate key count together. Larger ones raise `ArgumentError`. |
  | listeners | They are notified of entries on all nodes. They also get `:unregister` when an entry is lost in a conflict or hidden with its node, and `:register` when it returns. |
  | metadata | `put_meta/3` and `delete_meta/2` reach all nodes, and the last write wins. Any valid key is a metadata key, and the size limits of entries apply. |
  | blocking | With unique keys, `keys/2` and `count/1` wait for the cluster server while it indexes new local keys. A `:via` name [can wait](Tiebeam.Registry.html#module-consistency) for its holder's node. Other reads never block, apart from a short, bounded wait for busy local processes: see [Listings](Tiebeam.Registry.html#module-listings). |
  | order | Duplicate entries are listed in the order in which this node saw them, which is the registration order for its own processes. |
  | locks | `lock/3` excludes callers on all connected nodes, but not across a netsplit. |

  ## Differences from Horde

  This module replaces `Horde.Registry`, and `Tiebeam.DynamicSupervisor` replaces
  `Horde.DynamicSupervisor`. [Migrating](migrating.md#from-horde) has the steps.

  | Horde | Tiebeam |
  |---|---|
  | `members:`, `delta_crdt_options:`, `strategy:`, `Horde.Cluster` | remove them |
  | `use Horde.Registry` or `use Horde.DynamicSupervisor`, with `init/1` | there is no `use`; pass the options in the child specification |
  | listeners get `:unregister` when a process exits | they do not, as in `Registry`; monitor the pid from `:register` |
  | `wait_for_quorum/2` | `Tiebeam.Leader.await/2`, unless the supervisor is `:eventual` |
  | `max_restarts:` counts the restarts of all children | it counts per child |
  | `lookup/1` with a `:via` name | `lookup/2`, or `GenServer.whereis/1` |
  | `unregister/2` of another process's key | only the process itself unregisters |
  | the exit signal `{:name_conflict, ..}` | the process stops even if it traps exits; with `on_conflict: :notify` it gets a message instead |
  | a child's `:id` is ignored | the id is the child's cluster-wide name, so each child needs its own id |
  | `Supervisor.which_children(name)`, `count_children(name)` | the functions of `Tiebeam.DynamicSupervisor`; no process has the supervisor's name |
  | `which_children/1` asks each node for its running children | it lists all stored children, with `:restarting` in place of the pid while a child moves or restarts; `children/1` adds the ids |
  | `distribution_strategy:`, `process_redistribution:` | `placement:` and `rebalance:`; see `Tiebeam.Placement` |
  | the supervisor's `shutdown:` | remove it; each child gets its own `shutdown:`, and `release_timeout:` sets a limit |
  | `max_children:` | counts the children of all nodes |

  ## Rust nodes and `Tiebeam.Registry`

  A registry is a view of one scope of the cluster, which has the registry's name unless you set
  `:scope`. Unique keys are the names of `Tiebeam.Registry` in that scope, duplicate keys are the
  groups of `Tiebeam.Group`, and values are their metadata.

  A Rust node finds the keys of `MyApp.Registry` with
  `cluster.registry().scope("Elixir.MyApp.Registry")`, and what it registers there shows up here.
  If a process registers a duplicate key more than once, its metadata in the group is
  `{:"$tiebeam_values", values}`.

  To follow one key or a prefix of keys, use `Tiebeam.Registry.subscribe/2` with the scope.
  """

  import Kernel, except: [send: 2]

  alias Tiebeam.Arguments
  alias Tiebeam.GlobalRegistry.{Match, Meta, Owner, Write}
  alias Tiebeam.Registry.{Mutex, Name, View}
  alias Tiebeam.Registry.API.{Options, Reason}
  alias Tiebeam.Registry.Reads.{Listing, Liveness, Lookup}

  @typedoc "The name of a registry."
  @type registry :: atom

  @typedoc "A key: any term without anonymous functions."
  @type key :: Tiebeam.Registry.name()
  @typedoc "The value that a process has under a key."
  @type value :: Tiebeam.Registry.metadata()
  @typedoc "A key of the registry's metadata."
  @type meta_key :: key

  @typedoc "A match specification for `{key, pid, value}`, as in `Registry.select/2`."
  @type spec :: [{{term, term, term}, guards :: [term], body :: [term]}]

  @defaults [keys: nil, name: nil, cluster: nil, scope: nil, listeners: [], meta: []] ++
              [on_conflict: nil, resolve: nil, partitions: 1, compressed: false]

  @doc """
  Starts the registry on this node, linked to the caller. Start it after the cluster, on every
  BEAM node that uses it. While the cluster is stopped on this node, the registry keeps working
  with its local entries, and other nodes see its keys as free. When the cluster is back, it
  registers them again in the background, and loses those that another node has taken meanwhile.
  Changes wait while the cluster shuts down, or its server restarts after a crash.

  Registered processes exit with it, through their links. A child of `Tiebeam.DynamicSupervisor`
  first hands off its state, and restarts when it can register again, here or on another node.

  ## Options

  - `:keys` - `:unique` or `:duplicate`. Required.
  - `:name` - an atom. Required.
  - `:cluster` - the name of the cluster. Required.
  - `:listeners` - registered names of local processes, which get
    `{:register, registry, key, pid, value}` and `{:unregister, registry, key, pid}`. As with
    `Registry`, they get no message when a process exits, so they must monitor it.
  - `:meta` - the initial metadata on this node, as a keyword list.
  - `:scope` - the scope that holds the entries. The same on all nodes. Default: `:name`.
  - `:on_conflict`, `:resolve` - as in `Tiebeam.Registry.register/5`. Default: the cluster's
    options, or else `on_conflict: :exit`.
  - `:partitions` - the maximum number of tasks of a parallel `dispatch/4`. Default: 1.
  - `:compressed` - accepted for compatibility, and ignored.

  Returns `{:error, {:scope_taken, registry}}` if another registry on this node has the same scope
  and kind of keys.
  """
  @spec start_link(keyword) :: GenServer.on_start()
  def start_link(options) do
    options =
      options
      |> Arguments.options!(@defaults)
      |> Arguments.check!(:name, "an atom", &(is_atom(&1) and &1 != nil))
      |> Arguments.check!(
        :listeners,
        "a list of registered names",
        &all?(&1, fn name -> is_atom(name) end)
      )
      |> Arguments.check!(
        :meta,
        "a keyword list",
        &all?(&1, fn pair -> match?({_key, _value}, pair) end)
      )
      |> Arguments.check!(:partitions, "a positive integer", &(is_integer(&1) and &1 > 0))
      |> Arguments.cluster!()

    scope = options.scope || options.name
    ok!(Name.check_scope(scope))

    given =
      for {key, value} <- Map.take(options, [:on_conflict, :resolve]),
          value != nil,
          do: {key, value}

    conflict =
      Options.conflict(options.cluster, Options.options!(given, [:on_conflict, :resolve]), :exit)

    fields = options |> Map.take([:name, :cluster, :listeners, :partitions]) |> Map.to_list()

    view =
      struct!(
        View,
        [scope: scope, kind: kind!(options.keys), conflict: conflict, owner: self()] ++ fields
      )

    Owner.start_link(view, options.meta)
  end

  defp all?(list, valid?), do: is_list(list) and Enum.all?(list, valid?)

  defp kind!(:unique), do: :unique

  defp kind!(keys) when keys in [:duplicate, {:duplicate, :key}, {:duplicate, :pid}],
    do: :duplicate

  defp kind!(keys),
    do:
      raise(
        ArgumentError,
        "the option :keys must be :unique or :duplicate, got: #{inspect(keys)}"
      )

  @doc "Returns the child specification. Its id is the registry's name."
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options),
    do: %{
      id: Keyword.get(options, :name, __MODULE__),
      start: {__MODULE__, :start_link, [options]},
      shutdown: 30_000
    }

  @doc """
  Registers the caller under `key`, and links it to the returned owner, like
  `Registry.register/3`.

  If a process on another node has a unique key, waits up to a second for that node to confirm
  that the process is alive. If the node is disconnected, waits up to 30 seconds for it to return
  or be declared down.
  """
  @spec register(registry, key, value) ::
          {:ok, owner :: pid} | {:error, {:already_registered, pid}}
  def register(registry, key, value) do
    known = values(registry, key, self())

    case Owner.with_view(registry, &{add(&1, key, known, value), &1}) do
      {{:error, {:taken, pid}}, _view} ->
        {:error, {:already_registered, pid}}

      {result, view} ->
        ok!(result)
        Process.link(view.owner)
        # Ensures that listeners are notified before the caller continues.
        if view.listeners != [], do: Owner.with_view(registry, &View.sync/1)
        {:ok, view.owner}
    end
  end

  # `Tiebeam.Registry` would replace the value of the caller's own key.
  defp add(%{kind: :unique}, _key, [_known], _value), do: {:error, {:taken, self()}}

  defp add(view, key, known, value) do
    Owner.ensure_open!(view)
    Write.put(view, key, known ++ [value])
  end

  @doc "Removes all entries of the caller under `key`, like `Registry.unregister/2`."
  @spec unregister(registry, key) :: :ok
  def unregister(registry, key) do
    {result, view} = Owner.with_view(registry, &{Write.put(&1, key, []), &1})
    # `Registry` notifies its listeners even if there was nothing to remove.
    if result != :ok, do: View.notify(view, {:unregister, registry, key, self()})
    unless Owner.with_view(registry, &View.any_key?(&1, self())), do: Process.unlink(view.owner)
    :ok
  end

  @doc "Removes the caller's entries under `key` that match, like `Registry.unregister_match/4`."
  @spec unregister_match(registry, key, pattern :: term, guards :: list) :: :ok
  def unregister_match(registry, key, pattern, guards \\ []) when is_list(guards) do
    matches? = Match.matcher(key, pattern, guards)

    case registry |> values(key, self()) |> Enum.split_with(&matches?.({self(), &1})) do
      {_matching, []} -> unregister(registry, key)
      {[], _kept} -> :ok
      {_matching, kept} -> ok!(Owner.with_view(registry, &Write.put(&1, key, kept)))
    end
  end

  @doc """
  Updates the value of the caller's unique `key`, like `Registry.update_value/3`. Returns
  `{new_value, old_value}`, or `:error` if the caller does not have the key.
  """
  @spec update_value(registry, key, (value -> value)) :: {new :: value, old :: value} | :error
  def update_value(registry, key, callback) when is_function(callback, 1) do
    unique!(Owner.view!(registry), "update_value/3")

    with [old] <- values(registry, key, self()),
         new = callback.(old),
         :ok <- Owner.with_view(registry, &Write.update(&1, key, new)) do
      {new, old}
    else
      {:error, {:too_long, _part, _bytes, _limit} = reason} ->
        raise ArgumentError, Reason.describe(reason)

      _not_the_callers ->
        :error
    end
  end

  @doc """
  Returns the `{pid, value}` pairs under `key`, like `Registry.lookup/2`. Never waits for another
  node.
  """
  @spec lookup(registry, key) :: [{pid, value}]
  def lookup(registry, key), do: Owner.with_view(registry, &View.lookup(&1, key))

  @doc "Returns the pairs under `key` whose value matches, like `Registry.match/4`."
  @spec match(registry, key, pattern :: term, guards :: list) :: [{pid, value}]
  def match(registry, key, pattern, guards \\ []) when is_list(guards),
    do: registry |> lookup(key) |> Enum.filter(Match.matcher(key, pattern, guards))

  @doc "Returns the number of pairs that `match/4` returns."
  @spec count_match(registry, key, pattern :: term, guards :: list) :: non_neg_integer
  def count_match(registry, key, pattern, guards \\ []),
    do: length(match(registry, key, pattern, guards))

  @doc "Returns the keys of a process on any node, like `Registry.keys/2`. Reads an index."
  @spec keys(registry, pid) :: [key]
  def keys(registry, pid) when is_pid(pid) do
    keys = Owner.with_view(registry, &View.keys(&1, pid))
    if Listing.exited?(pid), do: [], else: keys
  end

  @doc "Returns the values of a process on any node under `key`, like `Registry.values/3`."
  @spec values(registry, key, pid) :: [value]
  def values(registry, key, pid) when is_pid(pid),
    do: Owner.with_view(registry, &View.values(&1, key, pid))

  @doc """
  Returns the results of a match specification, like `Registry.select/2`.

  If the head of each clause has a literal key, only those keys are read. Otherwise it scans the
  registry. A key that contains a map is not literal, because it also matches larger maps.
  """
  @spec select(registry, spec) :: [term]
  def select(registry, spec) when is_list(spec),
    do: Owner.with_view(registry, &Match.select(&1, spec))

  @doc """
  Counts the entries for which `spec` returns `true`, like `Registry.count_select/2`. Scans the
  registry when `select/2` does.
  """
  @spec count_select(registry, spec) :: non_neg_integer
  def count_select(registry, spec), do: registry |> select(spec) |> Enum.count(&(&1 == true))

  @doc "Counts the entries in constant time. Like `Registry.count/1`, it briefly lags an exit."
  @spec count(registry) :: non_neg_integer
  def count(registry), do: Owner.with_view(registry, &View.count/1)

  @doc """
  Invokes the callback with the entries under `key`, unless there are none, like
  `Registry.dispatch/4`. It runs once, in the caller, with the entries of all nodes.

  With `parallel: true`, a duplicate registry with several `:partitions` divides the entries among
  that many tasks on the caller's node, and waits for them.
  """
  @spec dispatch(registry, key, ([{pid, value}] -> term) | {module, atom, [term]}, keyword) :: :ok
  def dispatch(registry, key, callback, options \\ [])
      when is_function(callback, 1) or tuple_size(callback) == 3 do
    entries = lookup(registry, key)

    case options[:parallel] && Owner.view!(registry) do
      %{kind: :duplicate, partitions: partitions} when partitions > 1 ->
        entries
        |> Enum.group_by(fn {pid, _value} -> :erlang.phash2(pid, partitions) end)
        |> Enum.map(fn {_partition, entries} -> invoke_async(callback, entries) end)
        |> Task.await_many(:infinity)

      _serial ->
        if entries != [], do: invoke(callback, entries)
    end

    :ok
  end

  defp invoke({module, function, arguments}, entries),
    do: apply(module, function, [entries | arguments])

  defp invoke(callback, entries), do: callback.(entries)

  defp invoke_async(callback, entries) do
    caller = self()

    Task.async(fn ->
      invoke(callback, entries)
      # A caller that traps exits gets no message.
      Process.unlink(caller)
    end)
  end

  @doc """
  Runs `function` in the caller while it holds the lock `lock_key`, and returns its result, like
  `lock/3` of `Registry`. Lock keys are independent of the registry's keys.

  The lock excludes callers on all connected nodes, and costs a round trip to each that is not
  suspect. It is released when the function returns or fails, the caller exits, or its node
  disconnects. Each side of a netsplit can hold it, even while the sides only suspect each other;
  `Tiebeam.Lock` prevents that. It is not reentrant.
  """
  @spec lock(registry, lock_key :: term, (-> result)) :: result when result: term
  def lock(registry, lock_key, function) when is_function(function, 0),
    do: Mutex.with_lock(Owner.view!(registry).cluster, Mutex.name(registry), lock_key, function)

  @doc "Reads the registry's metadata, like `Registry.meta/2`. Never blocks."
  @spec meta(registry, meta_key) :: {:ok, term} | :error
  def meta(registry, key), do: Meta.fetch(Owner.view!(registry), key)

  @doc "Stores metadata on all nodes, like `Registry.put_meta/3`."
  @spec put_meta(registry, meta_key, term) :: :ok
  def put_meta(registry, key, value), do: write_meta(registry, key, {:ok, value})

  @doc "Deletes metadata on all nodes, like `Registry.delete_meta/2`."
  @spec delete_meta(registry, meta_key) :: :ok
  def delete_meta(registry, key), do: write_meta(registry, key, :error)

  defp write_meta(registry, key, result),
    do: ok!(GenServer.call(Owner.view!(registry).owner, {:put_meta, key, result}, :infinity))

  # ---- OTP's callbacks for `:via`

  @doc false
  def register_name({registry, key}, pid), do: register_name({registry, key, nil}, pid)

  def register_name({registry, key, value}, pid) when pid == self() do
    case register(registry, key, value) do
      {:ok, _owner} -> :yes
      {:error, _reason} -> :no
    end
  end

  @doc false
  def unregister_name(name), do: unregister(elem(name, 0), elem(name, 1))

  @doc false
  def whereis_name(name) when tuple_size(name) in [2, 3],
    do: Owner.with_view(elem(name, 0), &whereis(unique!(&1, ":via"), elem(name, 1)))

  defp whereis(%{offline: nil} = view, key) do
    pid = Lookup.find(view.cluster, view.scope, key) || View.ensure_current!(nil, view)
    Liveness.via_result(view.cluster, pid)
  end

  defp whereis(view, key), do: Enum.find_value(View.lookup(view, key), :undefined, &elem(&1, 0))

  @doc false
  def send(name, message) do
    case Owner.with_view(elem(name, 0), &View.lookup(unique!(&1, ":via"), elem(name, 1))) do
      [] -> :erlang.error(:badarg, [name, message])
      [{pid, _value}] -> Kernel.send(pid, message)
    end
  end

  defp unique!(view, feature) do
    with %View{kind: :duplicate} <- view,
         do: raise(ArgumentError, "#{feature} is not supported for duplicate registries")
  end

  defp ok!(:ok), do: :ok
  defp ok!({:error, reason}), do: raise(ArgumentError, Reason.describe(reason))
end
