defmodule Tiebeam.Registry do
  @moduledoc """
  Gives processes names that every node of the cluster knows, BEAM or Rust.

      iex> Tiebeam.Registry.register(MyApp.Cluster, "cache", self(), %{zone: 1})
      :ok
      iex> Tiebeam.Registry.whereis(MyApp.Cluster, "cache") == self()
      true

  A name works everywhere that OTP takes one:

      iex> {:ok, pid} = Agent.start_link(fn -> 1 end, name: {:via, Tiebeam.Registry, {MyApp.Cluster, :counter}})
      iex> Agent.get({:via, Tiebeam.Registry, {MyApp.Cluster, :counter}}, & &1)
      1
      iex> Tiebeam.Registry.whereis(MyApp.Cluster, :counter) == pid
      true

  The forms of a name are `{cluster, name}`, `{cluster, scope, name}`, `{cluster, scope, name, metadata}` and
  `{cluster, scope, name, metadata, options}`, where the options are `:on_conflict` and `:resolve` of `register/5`.

  > #### Coming from `Registry` or Horde? {: .warning}
  >
  > There, a name with three elements is `{registry, key, value}`. Here it is
  > `{cluster, scope, name}`. `Tiebeam.GlobalRegistry` has the API that you know.

  ## Consistency

  Each node is the authority for the processes that run on it, and tells all others about them. Therefore:

  - Look-ups read a table of this node and never wait. The table shows a registration by this node as soon as `register/5` returns; the
    other nodes show it about a round trip later.
  - `register/5` always works, even if the nodes cannot reach each other. Two nodes that register one name at the same time, or on two
    sides of a network split, may both get `:ok`. When the nodes learn of each other's registration, the older one keeps the name, by the
    clocks of the nodes, and the other process loses it: see [Conflicts](#module-conflicts). So a name belongs to one process in a
    connected cluster at rest, but not at every instant.
  - A name disappears on all nodes when its process ends. The names of a node disappear as soon as the node is known to be down, and come
    back when the node does. They do not come back when the cluster's child in the supervision tree starts again: `Tiebeam` says what to
    do.

  The scope `:strong` gives other guarantees: see [below](#module-the-scope-strong).

  ## Conflicts

  The option `:on_conflict` decides what happens to a process that loses its name:

  | `:on_conflict` | effect on the process |
  |---|---|
  | `:exit` | it is ended |
  | `:notify` | it continues without the name, and gets `{:tiebeam, cluster, {:lost, scope, name, kept}}` |
  | `:standby` | it gets the same message, and `{:tiebeam, cluster, {:promoted, scope, name}}` when it has the name again |

  `kept` is the process that has the name, or `nil`. If the cluster's server crashes, it forgets the processes that wait for a name.

  Set the option where you give the name: as an option of `register/5`, in the name for `:via`, or with `use Tiebeam.Registry`. Set it
  with `Tiebeam.start_link/1` for all other names. By default, a process that got its name by `:via` is ended, because OTP's behaviours do
  not handle such a message, and a process that was registered with `register/5` is notified.

      name = {:via, Tiebeam.Registry, {MyApp.Cluster, :default, "db", nil, on_conflict: :standby}}

  `:exit` ends every process, also one that traps exits or supervises others:

  - A child of a supervisor is stopped by its supervisor, like with `Supervisor.terminate_child/2`. This does not count as a restart,
    however many names are lost at once. A `:permanent` child of a `Supervisor` is then started once more: its start function sees which
    process has the name, and may return `:ignore`. Children of OTP's `DynamicSupervisor`, and children that are not `:permanent`, are
    not started again. `Tiebeam.DynamicSupervisor` restarts its children when the name is free.
  - Any other process ends with the reason `{:shutdown, {:name_conflict, name, kept}}`. If it traps exits and takes longer than five
    seconds to end, it is killed.

  Use `Tiebeam.Singleton` for work that another node must take over when the process ends, and for a child that all nodes have in their
  supervision trees under one name. Without it only the first node boots: on the others the start of the child returns
  `{:error, {:already_started, pid}}`. With `promise: :eventual` it needs no voters.

  ## Names, metadata, scopes

  A name is any term without anonymous functions, of at most 1,024 bytes in the external term
  format and at most 16 levels deep. Names compare with `===`, except that `-0.0` is `0.0` on every
  OTP release. Nodes of earlier releases ignore names that contain more than atoms, UTF-8
  binaries, integers, tuples and proper lists.

  Metadata is any term of at most 4,096 bytes; every node stores all metadata. A scope is an atom, and exists as soon as it is used. Names
  of different scopes are independent. With the scope `:global`, look-ups find the names of OTP's `:global`.

  ## The scope :strong

  The group of `Tiebeam.Leader` agrees on the names of this scope: a name belongs to one process at every instant, and registering needs a
  majority of the voters. There are no conflicts. Look-ups read a table of this node, which may be a little old.

      Tiebeam.Registry.register(MyApp.Cluster, "primary", self(), nil, scope: :strong)
      {:via, Tiebeam.Registry, {MyApp.Cluster, :strong, "primary"}}

  A name disappears when its process ends, and when its node is gone or cut off for as long as the cluster's option `:session_ttl`. In the
  second case the process, if it still runs, gets `{:tiebeam, cluster, {:lost, :name, name, token}}` before any other process can have the
  name. `token/2` is a number that grows with each registration. Other systems can use it to refuse a process that does not yet know that
  it lost the name. The errors include those of `t:Tiebeam.Leader.error/0`. The scope has no groups.

  When the cluster's process on a node crashes, the names of that node are free only when the session is over, also for the processes that
  had them. `register/5` waits for that for at most five seconds, and then returns `{:error, {:taken, pid}}`. `register_with_retry/5` waits
  longer with a `:timeout` that is greater than `:session_ttl`.

  ## Your own registry

      defmodule MyApp.Rooms do
        use Tiebeam.Registry, cluster: MyApp.Cluster, scope: :rooms
      end

  The module gets these functions for the names of one scope. Further options are `:on_conflict` and `:resolve`. All functions of
  `Tiebeam.Registry` work for the same names.

  - `register_name(name, pid)` - `:ok`, `{:error, :already_registered}` or `{:error, reason}`, see `t:error/0`.
  - `unregister_name(name)` - `:ok`, `{:error, :not_found}` or `{:error, reason}`.
  - `lookup_name(name)` - `{:ok, pid}` or `{:error, :not_found}`.
  - `via(name)` - the name in the form for OTP: `GenServer.start_link(Room, 7, name: MyApp.Rooms.via(7))`.
  - `child_spec/1` - for a place after the cluster in a supervision tree, `children = [{Tiebeam, name: MyApp.Cluster}, MyApp.Rooms]`. It
    starts no process, and fails with a clear error if there is no cluster.

  All functions except `child_spec/1` may be redefined.

  ## From other nodes

  Any node, with or without the package, can ask any member with `GenServer.call({:tiebeam, node}, request)`.

  | request | reply |
  |---|---|
  | `{:whereis, scope, name}` | a pid, or `nil` |
  | `{:lookup, scope, name}` | `{pid, metadata}`, or `nil` |
  | `{:register, scope, name, pid}`, `{:register, scope, name, pid, metadata}` | `:ok`, `{:error, {:taken, pid}}`, `{:error, {:invalid, text}}` |
  | `{:unregister, scope, name}` | `:ok`, `{:error, reason}` |
  | `{:members, scope, group}` | a list of pids |
  | `{:join, scope, group, pid}`, and with metadata; `{:leave, scope, group, pid}` | as for names |
  | `{:names, scope}` | a list of `{name, pid, metadata}` |
  | `{:groups, scope}` | a list of `{group, [{pid, metadata}]}` |

  Without metadata, the scope may be left out. A node that is a member accepts names and memberships only from its own processes. A
  process on a node that is no member is registered at any member, which then watches the process and is the authority for it.

  ## Events

  Subscribers get `{:tiebeam, cluster, event}`, in the order in which this node learnt of the events. The table already shows the change
  then, and the call that caused it may have returned before.

  - `{:registered, scope, name, pid, metadata}` - the name is registered.
  - `{:updated, scope, name, pid, metadata}` - the name has other metadata, or another node is the authority for it.
  - `{:replaced, scope, name, pid, metadata, was}` - the name belongs to another process; `was` lost a conflict, or ended.
  - `{:unregistered, scope, name, pid, reason}` - the name is gone. The reason is `:unregistered`, `:exited`, `:lost` (a conflict),
    `:missed` (the change happened while this node was disconnected), or `:down`, `:left` or `:restarted` (the state of its node). In the
    scope `:strong` it is always `:freed`.
  - `{:joined | :rejoined, scope, group, pid, metadata}`, `{:left, scope, group, pid, reason}` - the same for groups.

  A process that lost its name, or got it back, is notified without a subscription: see `register/5`.
  """

  import Tiebeam.Registry.Options, only: [options!: 2, scope!: 1]

  alias Tiebeam.{Retry, Table}
  alias Tiebeam.Registry.{Attempts, Eventual, Lookup, Name, Options, Own}
  alias Tiebeam.Registry.{Reason, Request, Selection, Strong, Subscriptions, Via}

  # The time that a registration in the scope `:strong` waits for a majority, in milliseconds: the same as for a call.
  @strong_timeout 5_000

  @typedoc "Any term without anonymous functions: see [Names](#module-names-metadata-scopes)."
  @type name :: term

  @typedoc "Any term of at most 4,096 bytes in the external term format."
  @type metadata :: term

  @typedoc "The scope of a name; `:default` if none is given."
  @type scope :: atom

  @typedoc "The reason why a term cannot be a name, its metadata or a scope."
  @type invalid ::
          {:invalid_name, why :: String.t()}
          | {:invalid_scope, why :: String.t()}
          | {:too_long, :name | :metadata | :scope, bytes :: pos_integer, limit :: pos_integer}

  @typedoc """
  The reason why nothing was changed; reasons about a limit contain the limit.

  - `{:taken, pid}` - another process has the name. Its node has confirmed that the process still runs, or did not answer within a second.
  - `:unknown` - no process has the name, or the process is not in the group.
  - `:noproc` - the process has ended.
  - `{:invalid_name, why}`, `{:invalid_scope, why}` - the term is no valid name or scope.
  - `{:too_long, part, bytes, limit}` - the `:name`, `:metadata` or `:scope` has too many bytes.
  - `{:not_local, pid, node}` - the process must be registered on its own node.
  - `{:scope_full, limit}`, `{:scopes_full, limit}`, `{:full, limit}` - this node has reached the limit of entries in the scope, of
    scopes, or of entries.
  - `{:noconnection, node}`, `{:too_many_guests, limit}` - only for processes of nodes that have no registry.
  - `:left` - this node has left the cluster.
  - in the scope `:strong` also the reasons of `t:Tiebeam.Leader.error/0`; for registrations, `:unknown` has the meaning that it has
    there.
  """
  @type error ::
          {:taken, pid | nil}
          | :unknown
          | :noproc
          | invalid
          | {:not_local, pid, node}
          | {:scope_full | :scopes_full | :full, limit :: pos_integer}
          | {:noconnection, node}
          | {:too_many_guests, limit :: pos_integer}
          | Tiebeam.Leader.error()

  @typedoc "The option for a process that loses its name: see [Conflicts](#module-conflicts)."
  @type on_conflict :: :exit | :notify | :standby

  @typedoc "The function that decides which process keeps a name: see `register/5`."
  @type resolve :: {module, function :: atom} | nil

  @typedoc "The third element of a name for OTP, `{:via, Tiebeam.Registry, via}`."
  @type via ::
          {Tiebeam.name(), name}
          | {Tiebeam.name(), scope, name}
          | {Tiebeam.name(), scope, name, metadata}
          | {Tiebeam.name(), scope, name, metadata,
             [{:on_conflict, on_conflict} | {:resolve, resolve}]}

  @doc """
  Gives a name to a process of this node. A process may have many names. If it already has this one, it gets the new metadata and options.

  Returns when this node's table shows the name. It waits for another node only if the name is taken: then that process's node is asked
  whether the process still runs, for at most a second. Blocks for the time of a call, at most five seconds, then exits like
  `GenServer.call/2`.

  Options:

  - `:scope` - an atom. Default: `:default`.
  - `:on_conflict` - what happens to the process if an older registration of the name turns up: `:exit`, `:notify` or `:standby`, see
    [Conflicts](#module-conflicts). Default: the cluster's option, or `:notify`.
  - `:resolve` - `{module, function}`, called as `function(scope, name, {pid, metadata}, {pid, metadata})` with the older and the younger
    registration. It returns the pid that keeps the name, or `nil` for neither. It is called once, on the node of the older registration,
    in a separate process. If it fails or takes five seconds, the older registration keeps the name. All nodes should use the same
    function. Default: the cluster's option, or the older registration keeps the name.

      iex> Tiebeam.Registry.register(MyApp.Cluster, {:room, 7}, self(), nil, scope: :chat, on_conflict: :exit)
      :ok
      iex> {:error, {:taken, pid}} = Tiebeam.Registry.register(MyApp.Cluster, {:room, 7}, spawn(fn -> :ok end), nil, scope: :chat)
      iex> pid == self()
      true
      iex> Tiebeam.Registry.register(MyApp.Cluster, {:report, ~D[2030-01-31]}, self())
      :ok
  """
  @spec register(Tiebeam.name(), name, pid, metadata, keyword) :: :ok | {:error, error}
  def register(cluster, name, pid, metadata \\ nil, options \\ []) when is_pid(pid),
    do: register(cluster, name, pid, metadata, options, @strong_timeout)

  # Only a strong name needs patience: see `Tiebeam.Registry.Strong`.
  defp register(cluster, name, pid, metadata, options, patience) do
    options = options!(options, [:scope, :on_conflict, :resolve])

    with :ok <- Request.local(pid) do
      if options[:scope] == :strong do
        with :ok <- Request.running(pid),
             do: Strong.register(cluster, name, pid, metadata, @strong_timeout, patience)
      else
        Eventual.register(cluster, name, pid, metadata, Options.conflict(cluster, options))
      end
    end
  end

  @doc """
  Registers a name like `register/5`, but does not wait: the answer comes to the caller as `{reference, answer}`.

  No answer comes if the cluster's server ends before.

      iex> reference = Tiebeam.Registry.register_async(MyApp.Cluster, "later", self())
      iex> receive do
      ...>   {^reference, answer} -> answer
      ...> end
      :ok
  """
  @spec register_async(Tiebeam.name(), name, pid, metadata, keyword) :: reference
  def register_async(cluster, name, pid, metadata \\ nil, options \\ []) when is_pid(pid) do
    options = options!(options, [:scope, :on_conflict, :resolve])
    process = Table.process(cluster)

    if options[:scope] == :strong and Request.running(pid) == :ok,
      do: Strong.register_async(cluster, name, pid, metadata, @strong_timeout),
      else:
        Eventual.register_async(process, name, pid, metadata, Options.conflict(cluster, options))
  end

  @doc """
  Registers a name like `register/5`, but waits while another process has the name, at most `:timeout` milliseconds (default 5,000), and
  then returns the last answer. It tries again when that process ends, and at intervals. With `:retry`, a `Tiebeam.Retry`, instead of
  `:timeout`, the pauses and the number of attempts are those of the policy.

      iex> other = spawn(fn -> receive do: (:stop -> :ok) end)
      iex> :ok = Tiebeam.Registry.register(MyApp.Cluster, "handed over", other)
      iex> send(other, :stop)
      iex> Tiebeam.Registry.register_with_retry(MyApp.Cluster, "handed over", self())
      :ok
      iex> policy = Tiebeam.Retry.new(attempts: 3, delay: 10)
      iex> Tiebeam.Registry.register_with_retry(MyApp.Cluster, "handed over", spawn(fn -> Process.sleep(:infinity) end), nil, retry: policy)
      {:error, {:taken, self()}}
  """
  @spec register_with_retry(Tiebeam.name(), name, pid, metadata, keyword) :: :ok | {:error, error}
  def register_with_retry(cluster, name, pid, metadata \\ nil, options \\ []) when is_pid(pid) do
    {policy, options} = Keyword.pop(options, :retry)
    {timeout, options} = Keyword.pop(options, :timeout)

    if policy do
      register = fn -> register(cluster, name, pid, metadata, options) end
      Attempts.after_pauses(register, Retry.pauses(policy))
    else
      Attempts.within(&register(cluster, name, pid, metadata, options, &1), timeout || 5_000)
    end
  end

  @doc """
  Removes a name from its process, which must run on this node; with `:pid`, only if that process has the name. Another option is
  `:scope`.

  This node's table shows the change when the function returns. Blocks like `register/5`.

      iex> Tiebeam.Registry.register(MyApp.Cluster, "short", self())
      iex> Tiebeam.Registry.unregister(MyApp.Cluster, "short")
      :ok
      iex> Tiebeam.Registry.unregister(MyApp.Cluster, "short")
      {:error, :unknown}
  """
  @spec unregister(Tiebeam.name(), name, keyword) :: :ok | {:error, error}
  def unregister(cluster, name, options \\ []) do
    options = options!(options, [:scope, :pid])

    if options[:scope] == :strong,
      do: Strong.unregister(cluster, name, options[:pid], @strong_timeout),
      else: Eventual.unregister(cluster, name, options)
  end

  @doc """
  Returns `:ok` if a term can be a name, and otherwise why it cannot.

      iex> Tiebeam.Registry.validate_name({:room, 7})
      :ok
      iex> {:error, {:invalid_name, _why}} = Tiebeam.Registry.validate_name(fn -> :room end)
  """
  @spec validate_name(term) :: :ok | {:error, invalid}
  def validate_name(name) do
    with {:ok, _bytes} <- Name.encode(name), do: :ok
  end

  @doc """
  Replaces the metadata of a name whose process runs on this node. The option is `:scope`.

  A function of one argument gets the current metadata, and returns the new one. Concurrent updates
  by functions are not lost. The function runs in the caller, possibly more than once.

  This node's table shows the change when the function returns; the name stays registered all the time. Blocks like `register/5`.

      iex> Tiebeam.Registry.register(MyApp.Cluster, "cache", self(), %{zone: 1})
      iex> Tiebeam.Registry.update_meta(MyApp.Cluster, "cache", %{zone: 2})
      :ok
      iex> Tiebeam.Registry.update_meta(MyApp.Cluster, "cache", &Map.put(&1, :warm, true))
      :ok
      iex> {_pid, %{zone: 2, warm: true}} = Tiebeam.Registry.lookup(MyApp.Cluster, "cache")
  """
  @spec update_meta(Tiebeam.name(), name, metadata | (metadata -> metadata), keyword) ::
          :ok | {:error, error}
  def update_meta(cluster, name, metadata, options \\ []) do
    case {scope!(options), is_function(metadata, 1)} do
      {:strong, true} -> Strong.update_meta(cluster, name, metadata, @strong_timeout)
      {:strong, false} -> Strong.put_meta(cluster, name, metadata, @strong_timeout)
      {scope, true} -> Eventual.update_meta(cluster, scope, name, metadata)
      {scope, false} -> Eventual.put_meta(cluster, scope, name, metadata)
    end
  end

  @doc """
  Returns the process that has a name, or `nil`, as far as this node knows: changes by other nodes within the last round trip may be
  missing. A process of this node that has ended is never returned. Reads a table and never waits. Options: `:scope`, and `:hide_suspect`,
  which returns `nil` for a process whose node is a suspect (default: `false`).

      iex> Tiebeam.Registry.whereis(MyApp.Cluster, "nobody")
      nil
  """
  @spec whereis(Tiebeam.name(), name, keyword) :: pid | nil
  def whereis(cluster, name, options \\ [])

  def whereis(cluster, name, []), do: Lookup.find(cluster, :default, name)

  def whereis(cluster, name, options) do
    options = options!(options, [:scope, :hide_suspect])

    with pid when is_pid(pid) <- Lookup.find(cluster, options[:scope] || :default, name),
         do: unless(Lookup.hidden?(cluster, pid, options), do: pid)
  end

  @doc """
  Returns the process that has a name and its metadata, or `nil`, like `whereis/3`.

      iex> Tiebeam.Registry.register(MyApp.Cluster, :logger, self(), level: :info)
      iex> Tiebeam.Registry.lookup(MyApp.Cluster, :logger) == {self(), [level: :info]}
      true
  """
  @spec lookup(Tiebeam.name(), name, keyword) :: {pid, metadata} | nil
  def lookup(cluster, name, options \\ [])

  def lookup(cluster, name, []), do: Lookup.entry(cluster, :default, name)

  def lookup(cluster, name, options) do
    options = options!(options, [:scope, :hide_suspect])

    with {pid, _meta} = found <- Lookup.entry(cluster, options[:scope] || :default, name),
         do: unless(Lookup.hidden?(cluster, pid, options), do: found)
  end

  @doc """
  Returns whether a process has a name. The options are those of `whereis/3`.

      iex> Tiebeam.Registry.registered?(MyApp.Cluster, "nobody")
      false
  """
  @spec registered?(Tiebeam.name(), name, keyword) :: boolean
  def registered?(cluster, name, options \\ []), do: whereis(cluster, name, options) != nil

  @doc """
  Returns the token of a name in the scope `:strong`, or `nil`. The token is a number that grows with each registration. Reads a table of
  this node and never waits.
  """
  @spec token(Tiebeam.name(), name) :: pos_integer | nil
  def token(cluster, name) do
    with {_pid, _meta, token} <- Strong.row(cluster, name), do: token
  end

  @doc """
  Waits until a process has a name. Options: `:timeout` in milliseconds or `:infinity` (default 5,000), and `:scope`.

  Returns when this node's table shows the name.

      iex> Task.start(fn -> Tiebeam.Registry.register(MyApp.Cluster, "soon", Process.whereis(:init)) end)
      iex> {:ok, pid, nil} = Tiebeam.Registry.await(MyApp.Cluster, "soon")
      iex> pid == Process.whereis(:init)
      true
      iex> Tiebeam.Registry.await(MyApp.Cluster, "never", timeout: 10)
      {:error, :timeout}
  """
  @spec await(Tiebeam.name(), name, keyword) ::
          {:ok, pid, metadata}
          | {:error, :timeout | {:too_many_waiters, limit :: pos_integer} | error}
  def await(cluster, name, options \\ []) do
    options = options!(options, [:scope, :timeout])
    scope = options[:scope] || :default
    timeout = Keyword.get(options, :timeout, 5_000)

    unless timeout == :infinity or (is_integer(timeout) and timeout in 0..0xFFFFFFFF) do
      raise ArgumentError,
            "expected :timeout to be milliseconds or :infinity, got: #{inspect(timeout)}"
    end

    with :ok <- if(scope == :strong, do: :ok, else: Name.check_scope(scope)),
         {:ok, _bytes} <- Name.encode(name) do
      GenServer.call(Table.process(cluster), {:await, {scope, name}, timeout}, :infinity)
    end
  end

  @doc """
  Returns how many names of a scope this node knows, from all nodes. The option is `:scope`. The time does not depend on the number of
  names. While this node registers names, the function waits for the cluster's server, at most as long as `register/5`.

      iex> Tiebeam.Registry.count(MyApp.Cluster, scope: :empty)
      0
  """
  @spec count(Tiebeam.name(), keyword) :: non_neg_integer
  def count(cluster, options \\ []), do: Lookup.count(cluster, scope!(options))

  @doc """
  Returns the names of a scope that this node knows, from all nodes, in no order. Reads the whole table. Options: `:scope`, and `:tag`,
  which selects names whose metadata is a map with the tag in the list under the key `:tags`.

      iex> Tiebeam.Registry.register(MyApp.Cluster, "one", self(), %{tags: ["odd"]}, scope: :few)
      iex> Tiebeam.Registry.register(MyApp.Cluster, "two", self(), nil, scope: :few)
      iex> Enum.sort(Tiebeam.Registry.names(MyApp.Cluster, scope: :few))
      ["one", "two"]
      iex> Tiebeam.Registry.names(MyApp.Cluster, scope: :few, tag: "odd")
      ["one"]
  """
  @spec names(Tiebeam.name(), keyword) :: [name]
  def names(cluster, options \\ []) do
    options = options!(options, [:scope, :tag])
    Selection.names(cluster, options[:scope] || :default, Keyword.fetch(options, :tag))
  end

  @doc """
  Returns the names of a process, in no order. The option is `:scope`. Reads the whole table.

      iex> for name <- ["one", "two"], do: Tiebeam.Registry.register(MyApp.Cluster, name, self(), nil, scope: :many)
      iex> Enum.sort(Tiebeam.Registry.names_of(MyApp.Cluster, self(), scope: :many))
      ["one", "two"]
  """
  @spec names_of(Tiebeam.name(), pid, keyword) :: [name]
  def names_of(cluster, pid, options \\ []) when is_pid(pid) do
    Selection.select(cluster, [{{:"$1", pid, :_}, [], [:"$1"]}], scope!(options), :infinity)
  end

  @doc """
  Returns the results of a match specification for `{name, pid, metadata}` of a scope, as far as this node knows, in no order, like
  Elixir's `Registry.select/2`.

  Options: `:scope`, and `:limit`, the largest number of results (default: `:infinity`). Reads the whole table, unless the limit is
  reached earlier. The specification runs inside the table, so terms that do not match are not copied. The results may include a process
  that has just ended. Raises for an invalid specification.

      iex> for zone <- 1..3, do: Tiebeam.Registry.register(MyApp.Cluster, {:cache, zone}, self(), %{zone: zone}, scope: :caches)
      iex> in_zones = [{{:"$1", :_, %{zone: :"$2"}}, [{:>=, :"$2", 2}], [:"$1"]}]
      iex> Enum.sort(Tiebeam.Registry.select(MyApp.Cluster, in_zones, scope: :caches))
      [cache: 2, cache: 3]
      iex> length(Tiebeam.Registry.select(MyApp.Cluster, [{{:_, :_, :_}, [], [:"$_"]}], scope: :caches, limit: 1))
      1
  """
  @spec select(
          Tiebeam.name(),
          spec :: [{{term, term, term}, guards :: [term], body :: [term]}],
          keyword
        ) ::
          [term]
  def select(cluster, spec, options \\ []) do
    options = options!(options, [:scope, :limit])
    Selection.select(cluster, spec, options[:scope] || :default, options[:limit] || :infinity)
  end

  @doc """
  Returns the names of a scope for which this node is the authority, like `names/2`.
  """
  @spec local_names(Tiebeam.name(), keyword) :: [name]
  def local_names(cluster, options \\ []), do: Selection.local_names(cluster, scope!(options))

  @doc """
  Sends the calling process the [events](#module-events) of names and groups from now on, until the process ends or
  [the cluster stops on this node](Tiebeam.html#module-when-the-cluster-starts-again).

  Without options, these are all events. The options narrow them:

  - `:scope` - only this scope. With `:name` or `:prefix`, the default is `:default`.
  - `:name` - only this name, and the group of this name.
  - `:prefix` - only binaries that start with this binary, or tuples that start with the elements
    of this tuple: `{:room}` matches `{:room, 7}`.

  A process can have up to 65,536 subscriptions. It gets an event once, however many of them match.

      iex> Tiebeam.Registry.subscribe(MyApp.Cluster, prefix: "se")
      :ok
      iex> Tiebeam.Registry.register(MyApp.Cluster, "seen", self())
      iex> me = self()
      iex> receive do: ({:tiebeam, MyApp.Cluster, {:registered, :default, "seen", ^me, nil}} -> :seen)
      :seen
  """
  @spec subscribe(Tiebeam.name(), keyword) ::
          :ok | {:error, {:too_many_subscriptions, limit :: pos_integer}}
  def subscribe(cluster, options \\ []),
    do: Request.call(cluster, {:subscribe_names, topic!(options)})

  @doc "Ends the caller's subscription with these options, or without options all of them."
  @spec unsubscribe(Tiebeam.name(), keyword) :: :ok
  def unsubscribe(cluster, options \\ []),
    do: Request.call(cluster, {:unsubscribe_names, topic!(options)})

  defp topic!(options),
    do: options |> options!([:scope, :name, :prefix]) |> Subscriptions.topic!()

  @doc false
  defmacro __using__(options), do: Own.define(options)

  @doc false
  # Supervisors keep the name of this function, which starts no process, from `child_spec/1`.
  defdelegate start_own(cluster, options \\ []), to: Own, as: :start

  # ---- OTP's callbacks for `:via`

  @doc false
  @spec register_name(via, pid) :: :yes | :no
  defdelegate register_name(name, pid), to: Via

  @doc false
  @spec unregister_name(via) :: :ok
  defdelegate unregister_name(name), to: Via

  @doc false
  @spec whereis_name(via) :: pid | :undefined
  defdelegate whereis_name(name), to: Via

  @doc false
  @spec send(via, message) :: message when message: term
  defdelegate send(name, message), to: Via

  # ---- functions for the other modules of the package

  @doc false
  defdelegate conflict(cluster), to: Options

  @doc false
  defdelegate request(command, scope, name, pid, meta, options), to: Request, as: :new

  @doc false
  defdelegate describe(reason), to: Reason
end
