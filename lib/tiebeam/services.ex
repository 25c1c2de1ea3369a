defmodule Tiebeam.Services do
  @moduledoc """
  Service discovery: lists processes on BEAM and Rust nodes by name, tags and metadata.

  A service here is any process that others find by its tags. It is unrelated to
  `Tiebeam.RustService`, which calls Rust functions.

      iex> options = [tags: ["http", "json"], meta: %{port: 8080}]
      iex> Tiebeam.Services.register(MyApp.Cluster, "api", options)
      :ok
      iex> [service] = Tiebeam.Services.list(MyApp.Cluster, tag: "http")
      iex> {service.name, service.pid == self(), service.meta, service.status}
      {"api", true, %{port: 8080}, :alive}

  Many processes can offer one service, and a process can offer many. An entry exists while its
  process is alive and its node is known. Entries are group memberships, with the consistency of
  `Tiebeam.Group`: every node has a full copy, and a remote registration appears about a round
  trip later. Reads use local tables, and never wait for another node: see
  [Listings](Tiebeam.Registry.html#module-listings).

  ## In a supervision tree

  The child is registered after every start or restart, before its supervisor starts the next
  child:

      children = [
        {Tiebeam, name: MyApp.Cluster},
        {Tiebeam.Services,
         cluster: MyApp.Cluster, name: "api", tags: ["http"], child: {MyApp.Api, port: 8080}}
      ]

  See `child_spec/1`. Alternatively, a process can call `register/3` in its `init/1`.

  ## Filters

  `list/2` and `watch/2` take a filter: a list of options that must all match.

  - `:name` - only services with this name.
  - `:tag` - only services with this tag, or with all tags in a list.
  - `:meta` - only services whose metadata is a map that contains these entries, such as
    `%{zone: "a"}`.
  - `:status` - `:alive` (default) excludes services on suspect nodes, `:suspect` selects only
    those, and `:any` selects both, distinguished by the `:status` field. A suspect node has
    recently missed a probe, and usually recovers. Services on nodes that are dead or have left
    are never listed.
  - `:scope` - as in `Tiebeam.Registry`. Default: `:services`.

  With `:name`, only that service's rows are read. Otherwise, all services are scanned.

  ## From other nodes

  A Rust node sees the same services through `ClusterHandle::services`. Any other node can call a
  member, as described in `Tiebeam.Registry`. Services are groups in the `:services` scope, with
  `%{tags: tags, meta: meta}` as the member metadata.

      metadata = %{tags: ["http"], meta: nil}
      GenServer.call({:tiebeam, node}, {:join, :services, "api", self(), metadata})
      GenServer.call({:tiebeam, node}, {:groups, :services})
  """

  alias Tiebeam.{Arguments, Group, Registry, Service, Table}
  alias Tiebeam.Registry.Name
  alias Tiebeam.Registry.Reads.Listing
  alias Tiebeam.Services.{Filter, Watches}

  # Shutdown timeout for a child that failed to register and specifies no `:shutdown`, in
  # milliseconds: OTP's default for workers.
  @shutdown_timeout 5_000

  @registration [pid: nil, tags: [], meta: nil, scope: :services]

  @typedoc "Conditions that a service must match: see [Filters](#module-filters)."
  @type filter :: [
          name: Registry.name(),
          tag: Registry.name() | [Registry.name()],
          meta: map,
          status: :alive | :suspect | :any,
          scope: Registry.scope()
        ]

  @doc """
  Registers a local process as a service until it exits. Registering again updates the tags and
  metadata.

  Options:

  - `:tags` - the service's capabilities, as a list of `Tiebeam.Registry` names. Default: none.
  - `:meta` - any term, of at most 4,096 bytes together with the tags. Default: `nil`.
  - `:pid` - the process. Default: the caller.
  - `:scope` - as for [filters](#module-filters).

  Blocks like `Tiebeam.Group.join/5`.

      iex> Tiebeam.Services.register(MyApp.Cluster, "db", meta: %{port: 5432})
      :ok
  """
  @spec register(Tiebeam.name(), Registry.name(), keyword) :: :ok | {:error, Registry.error()}
  def register(cluster, name, options \\ []) do
    %{pid: pid, tags: tags, meta: meta, scope: scope} = registration!(options)
    Group.join(cluster, name, pid || self(), %{tags: tags, meta: meta}, scope: scope)
  end

  @doc """
  Unregisters a local process from a service. Options: `:pid` (default: the caller) and `:scope`.
  Blocks like `register/3`.

      iex> Tiebeam.Services.unregister(MyApp.Cluster, "never")
      {:error, :unknown}
  """
  @spec unregister(Tiebeam.name(), Registry.name(), keyword) :: :ok | {:error, Registry.error()}
  def unregister(cluster, name, options \\ []) do
    %{pid: pid, scope: scope} =
      Arguments.options!(options, Keyword.take(@registration, [:pid, :scope]))

    Group.leave(cluster, name, pid || self(), scope: scope)
  end

  @doc """
  Returns the services on all nodes that match a [filter](#module-filters), in no particular
  order. Reads local tables, and never waits for another node: see
  [Listings](Tiebeam.Registry.html#module-listings). Without `:name`, it scans the scope.

      iex> Tiebeam.Services.register(MyApp.Cluster, "cache", meta: %{zone: "a"})
      iex> services = Tiebeam.Services.list(MyApp.Cluster, name: "cache", meta: %{zone: "a"})
      iex> for service <- services, do: service.pid == self()
      [true]
      iex> Tiebeam.Services.list(MyApp.Cluster, status: :suspect)
      []
  """
  @spec list(Tiebeam.name(), filter) :: [Service.t()]
  def list(cluster, filter \\ []) do
    filter = Filter.new!(filter)

    # The tags are checked first, because building a service costs much more.
    rows =
      cluster
      |> Group.rows(filter.scope, filter.name)
      |> Enum.filter(&Filter.tagged?(filter, elem(&1, 2)))
      |> Listing.filter(&elem(&1, 1))

    found =
      for {service, {_name, _pid, meta, _owner}} <-
            Enum.zip(Service.from_rows(cluster, rows), rows),
          Filter.matches?(filter, service),
          do: {service, match?(%{draining: true}, meta)}

    # A provider on a draining Rust node is listed only if no other of its name matches.
    preferred = for {service, false} <- found, into: MapSet.new(), do: service.name
    for {service, draining?} <- found, not (draining? and service.name in preferred), do: service
  end

  @doc """
  Returns the services that match a [filter](#module-filters), and subscribes the caller to
  changes until it exits:

      {:tiebeam, cluster, {:service, watch, :up, service}}
      {:tiebeam, cluster, {:service, watch, :changed, service}}
      {:tiebeam, cluster, {:service, watch, :down, service}}

  The changes are:

  - `:up` - the service now matches.
  - `:changed` - it still matches, but its tags, metadata or status changed.
  - `:down` - it no longer matches: its process or node is gone, it was unregistered, or its node
    became suspect and the filter excludes those. `service` is its last known state.

  No change is missed, and each is already visible in the table. If the cluster server crashes,
  the watch receives the differences after the restart. Beyond 4,096 watches per node, returns
  `{:error, {:busy, limit}}`.

  A watch with `:name` reads only that service, and costs nothing when others change. The first
  watch without `:name` reads all services of its scope. They stay cached until the scope's last
  watch ends, so keep one open.

  With a thousand watchers, or many in a burst of changes, a change may be queued. It then reaches
  a watcher before the replies to that watcher's own calls, but not before those to other processes.

      iex> {:ok, watch, []} = Tiebeam.Services.watch(MyApp.Cluster, tag: "mail")
      iex> Tiebeam.Services.register(MyApp.Cluster, "smtp", tags: ["mail"])
      iex> receive do
      ...>   {:tiebeam, MyApp.Cluster, {:service, ^watch, :up, service}} -> service.name
      ...> end
      "smtp"
      iex> Tiebeam.Services.unregister(MyApp.Cluster, "smtp")
      iex> receive do
      ...>   {:tiebeam, MyApp.Cluster, {:service, ^watch, :down, service}} -> service.name
      ...> end
      "smtp"
      iex> Tiebeam.Services.unwatch(MyApp.Cluster, watch)
      :ok
  """
  @spec watch(Tiebeam.name(), filter) ::
          {:ok, watch :: reference, [Service.t()]} | {:error, {:busy, limit :: pos_integer}}
  def watch(cluster, filter \\ []), do: Watches.request(cluster, Filter.new!(filter))

  @doc "Cancels one of the caller's watches. Earlier messages may still be in its mailbox."
  @spec unwatch(Tiebeam.name(), watch :: reference) :: :ok
  def unwatch(cluster, watch) when is_reference(watch),
    do: GenServer.call(Table.process(cluster), {:unwatch_services, watch})

  @doc """
  Wraps a child specification's start function so that the child is registered as a service.

  The child runs directly under the supervisor, with its own id. The supervisor proceeds once the
  child is registered, and a restarted child is registered again. If registration fails, the child
  is stopped, and its start fails with `{:not_registered, reason}`.

  Requires `:cluster`, `:name` and `:child` (a child specification, `{module, argument}` or a
  module). Also accepts the options of `register/3`, except `:pid`.

      iex> child =
      ...>   {Tiebeam.Services,
      ...>    cluster: MyApp.Cluster, name: "counter", tags: ["sum"], child: {Agent, fn -> 0 end}}
      iex> {:ok, supervisor} = Supervisor.start_link([child], strategy: :one_for_one)
      iex> [{Agent, pid, :worker, [Agent]}] = Supervisor.which_children(supervisor)
      iex> for service <- Tiebeam.Services.list(MyApp.Cluster, tag: "sum"), do: service.pid == pid
      [true]
      iex> Supervisor.stop(supervisor)
      :ok
  """
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options) do
    {required, registration} =
      options |> Arguments.keyword!() |> Keyword.split([:cluster, :name, :child])

    for key <- [:cluster, :name, :child], not Keyword.has_key?(required, key) do
      raise ArgumentError, "the option #{inspect(key)} is required"
    end

    if Keyword.has_key?(registration, :pid),
      do: raise(ArgumentError, "the option :pid is not allowed; the child's pid is used")

    registration!(registration)
    %{start: {module, _, _} = start} = spec = Supervisor.child_spec(required[:child], [])
    arguments = [start, shutdown(spec), required[:cluster], required[:name], registration]

    spec
    |> Map.put_new(:modules, [module])
    |> Map.put(:start, {__MODULE__, :start_child, arguments})
  end

  defp shutdown(%{shutdown: shutdown}), do: shutdown
  defp shutdown(%{type: :supervisor}), do: :infinity
  defp shutdown(_spec), do: @shutdown_timeout

  @doc false
  # Runs in the supervisor, so the process becomes the supervisor's child.
  def start_child({module, function, arguments}, shutdown, cluster, name, registration) do
    case apply(module, function, arguments) do
      {:ok, pid} -> registered({:ok, pid}, pid, shutdown, cluster, name, registration)
      {:ok, pid, info} -> registered({:ok, pid, info}, pid, shutdown, cluster, name, registration)
      other -> other
    end
  end

  defp registered(started, pid, shutdown, cluster, name, registration) do
    case register(cluster, name, [pid: pid] ++ registration) do
      :ok ->
        started

      {:error, reason} ->
        stop(pid, shutdown)
        {:error, {:not_registered, reason}}
    end
  catch
    # The cluster does not exist, or its server has just exited.
    kind, reason ->
      stop(pid, shutdown)
      {:error, {:not_registered, {kind, reason}}}
  end

  # Stops the child like its supervisor would. The supervisor does not know the child yet.
  defp stop(pid, shutdown) do
    monitor = Process.monitor(pid)
    Process.unlink(pid)
    Process.exit(pid, if(shutdown == :brutal_kill, do: :kill, else: :shutdown))

    receive do
      {:DOWN, ^monitor, :process, _pid, _reason} -> :ok
    after
      if(shutdown == :brutal_kill, do: :infinity, else: shutdown) ->
        Process.exit(pid, :kill)
        receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> :ok)
    end
  end

  defp registration!(options) do
    options = Arguments.options!(options, @registration)

    unless options.pid == nil or is_pid(options.pid) do
      raise ArgumentError, "the option :pid cannot be #{inspect(options.pid)}"
    end

    unless is_list(options.tags) and List.improper?(options.tags) == false and
             Enum.all?(options.tags, &match?({:ok, _bytes}, Name.encode(&1))) do
      raise ArgumentError,
            "the option :tags must be a list of names, got: #{inspect(options.tags)}"
    end

    options
  end
end
