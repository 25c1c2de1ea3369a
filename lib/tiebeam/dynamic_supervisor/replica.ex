defmodule Tiebeam.DynamicSupervisor.Replica do
  @moduledoc false
  # One node's replica of the children of a supervisor without voters. It serves the requests of
  # `Tiebeam.DynamicSupervisor.Store` for the local partitions. The replicas find each other in
  # the group `{:tiebeam, :replica, name}`.

  # Longer than the core's limit for the final sync.
  use GenServer, shutdown: 15_000

  import Tiebeam.OTP, only: :macros

  alias Tiebeam.{Group, Registry, Shutdown, Table}
  alias Tiebeam.DynamicSupervisor.{Child, Config, Store}
  alias Tiebeam.DynamicSupervisor.Replica.{Driver, Mirror, Pacer, Wire}
  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Placement.{Policy, Strong}
  alias Tiebeam.Shutdown.Progress

  # Retry delay while the cluster is down, in milliseconds.
  @retry_delay 100

  # How often the number of names is compared with that of children, in milliseconds.
  @check_interval 5_000

  # Number of intervals in which each partition checks its names even if those numbers are equal,
  # because a stale name can hide a missing one.
  @check_rounds 16

  # Timeout for listing another node's children, in milliseconds.
  @timeout 5_000

  # Maximum specification size, in bytes. Matches the value limit of `Tiebeam.KV`.
  @max_bytes 120 * 1024

  @doc "Starts the replica. The caller must own the mirror."
  @spec start_link({Config.t(), Mirror.t()}) :: GenServer.on_start()
  def start_link({config, mirror}) do
    with {:ok, pid} <- GenServer.start_link(__MODULE__, {config, mirror}) do
      # The replica needs the table to stop gracefully after its supervisor was killed.
      :ets.setopts(mirror, {:heir, pid, nil})
      {:ok, pid}
    end
  end

  @doc "Serves a partition's request. A write blocks until it is replicated."
  @spec request(Store.partition_id(), Store.request()) :: Store.reply()
  def request(_partition_id, {:create, _id, {bytes, _, _, _, _}})
      when byte_size(bytes) > @max_bytes,
      do: {:rejected, {:too_long, :value, byte_size(bytes), @max_bytes}}

  def request({cluster, name, partition}, request) do
    Table.if_running(:unavailable, fn ->
      replica = cluster |> Mirror.fetch!(name) |> Mirror.replica()
      GenServer.call(replica, {:request, partition, request}, :infinity)
    end)
  end

  @doc """
  Subscribes the caller to `{:children_changed, ids}` for remote changes, to `{:complete, boolean}`,
  and to `:check_names`. Does not block.
  """
  @spec subscribe(Store.partition_id()) :: :ok
  def subscribe({cluster, name, partition}) do
    cluster |> Mirror.fetch!(name) |> Mirror.subscribe(partition)
    :ok
  end

  @doc "Returns whether the first sync with the replicas on these nodes has ended."
  @spec synced?(Config.t(), [node], all_answered? :: boolean) :: boolean
  def synced?(%{cluster: cluster, name: name}, nodes, all_answered?) do
    Table.if_running(false, fn ->
      replica = cluster |> Mirror.fetch!(name) |> Mirror.replica()
      GenServer.call(replica, {:first_sync, nodes, all_answered?}, :infinity)
    end)
  end

  @doc "Requests or ends the turn of a partition that leaves this node. Does not block."
  @spec pace(Config.t(), Pacer.message()) :: term
  def pace(%{cluster: cluster, name: name}, message) do
    Table.if_running(nil, fn ->
      cluster |> Mirror.fetch!(name) |> Mirror.replica() |> send({:pacer, message})
    end)
  end

  @doc "Returns the nodes that have just crashed or become unreachable. Does not block."
  @spec lost_peers(Config.t()) :: [node]
  def lost_peers(%{cluster: cluster, name: name}) do
    Table.if_running([], fn ->
      for node <- cluster |> Mirror.fetch!(name) |> Mirror.lost_peers(),
          not match?(%{status: :left}, Table.Members.get(cluster, node)),
          do: node
    end)
  end

  @doc """
  Returns the children of all partitions, or `nil` if no known node runs this supervisor without
  voters.
  """
  @spec all(Tiebeam.name(), Registry.name()) :: [Child.t()] | nil
  def all(cluster, name), do: unless(strong?(cluster, name), do: replicated(cluster, name))

  # If the nodes' consistency differs, callers reach the holders of Raft claims.
  defp strong?(cluster, name), do: Strong.holder(cluster, :ring, name, 0) != nil

  defp replicated(cluster, name) do
    entries =
      Table.if_running(nil, fn -> cluster |> Mirror.fetch!(name) |> Wire.children() end) ||
        cluster |> Group.members(group(name)) |> Enum.find_value(&remote_children/1)

    # Skips descriptions in the format of a later release.
    entries &&
      for {_id, _version, {description, _state}} <- entries,
          {:ok, child} <- [Child.parse(description)],
          do: child
  end

  @doc "Counts what `all/2` returns, in constant time if the supervisor runs on this node."
  @spec count(Tiebeam.name(), Registry.name()) :: Table.Counts.t() | nil
  def count(cluster, name) do
    unless strong?(cluster, name) do
      with nil <-
             Table.if_running(nil, fn -> cluster |> Mirror.fetch!(name) |> Mirror.count() end),
           children when is_list(children) <- replicated(cluster, name),
           do: {length(children), Enum.count(children, &(&1.type == :supervisor))}
    end
  end

  @doc "Returns whether the local replica has a child."
  @spec member?(Store.partition_id(), Store.id()) :: boolean
  def member?({cluster, name, partition}, id),
    do: Mirror.description(Mirror.fetch!(cluster, name), partition, id) != nil

  defp remote_children(replica) do
    case Forwarder.call([replica], :all, @timeout) do
      [{^replica, {:ok, entries}}] -> entries
      _failed -> nil
    end
  end

  @doc "Returns the process group of a supervisor's replicas."
  @spec group(Registry.name()) :: Registry.name()
  def group(name), do: {:tiebeam, :replica, name}

  # ---- the process

  @impl true
  def init({config, mirror}) do
    # All partitions wait for it. After each dirty NIF, it would queue behind their children.
    Process.flag(:priority, :high)
    Process.flag(:trap_exit, true)

    case Table.if_running(:ok, fn -> register(config) end) do
      :ok ->
        :ok = :net_kernel.monitor_nodes(true, node_type: :all)
        :timer.send_interval(@check_interval, :check_names)
        Mirror.publish(mirror, config.cluster, config.name)
        {:ok, config |> Driver.new(mirror) |> join()}

      {:error, pid} ->
        {:stop, {:already_started, pid}}
    end
  end

  # Subscribes to `:changed`.
  defp register(config),
    do: Table.Managers.put_new(config.cluster, :replica, config.name, {self(), %Policy{}})

  defp join(%{config: %{cluster: cluster, name: name}} = driver) do
    server =
      Table.if_running(nil, fn ->
        :ok = register(driver.config)
        server = Table.process(cluster)
        Tiebeam.subscribe(cluster)
        # A node that has left has no peers until its server restarts.
        if Group.join(cluster, group(name), self()) in [:ok, {:error, :left}], do: server
      end)

    if server do
      :erlang.monitor(:process, server, tag: :server_down)
      Mirror.notify(driver.mirror, :_, :check_names)
      handle(:changed, driver)
    else
      schedule_join(driver)
    end
  end

  defp schedule_join(driver) do
    Process.send_after(self(), :join, @retry_delay)
    driver
  end

  @impl true
  def handle_call({:request, partition, request}, from, driver),
    do: {:noreply, Driver.request(driver, partition, request, from)}

  def handle_call({:first_sync, nodes, all_answered?}, from, driver) do
    driver = Driver.check_first_sync(driver, nodes, all_answered?)
    GenServer.reply(from, driver.synced?)
    {:noreply, driver}
  end

  # Neither a long list nor a busy connection may delay acknowledgements.
  def handle_call(:all, from, %{mirror: mirror} = driver) do
    spawn(fn -> GenServer.reply(from, Table.if_running(nil, fn -> Wire.children(mirror) end)) end)
    {:noreply, driver}
  end

  @impl true
  def handle_info(message, driver), do: {:noreply, handle(message, driver)}

  defp handle(:changed, %{config: config} = driver) do
    case Table.if_running(nil, fn -> Group.members(config.cluster, group(config.name)) end) do
      nil -> driver
      replicas -> Driver.put_peers(driver, Enum.reject(replicas, &(node(&1) == node())))
    end
  end

  # A partition looks up each of its children.
  defp handle(:check_names, %{mirror: mirror, check_round: round} = driver) do
    all? = count_names(driver.config) != elem(Mirror.count(mirror), 0)

    for partition <- Mirror.subscribed(mirror),
        all? or rem(partition, @check_rounds) == round,
        do: Mirror.notify(mirror, partition, :check_names)

    %{driver | check_round: rem(round + 1, @check_rounds)}
  end

  defp handle({:server_down, _monitor, :process, _server, _reason}, driver),
    do: schedule_join(driver)

  defp handle(:join, driver), do: join(driver)
  defp handle(message, driver), do: Driver.handle_info(driver, message)

  # Unlike `Names.count/2`, this does not wait for the cluster's server.
  defp count_names(%{cluster: cluster, name: name}),
    do: Table.if_running(nil, fn -> Table.Counts.names(cluster, name) end)

  # After a crash, the successor continues from the mirror.
  @impl true
  def terminate(reason, %{config: config} = driver) do
    {:parent, parent} = Process.info(self(), :parent)
    orphaned? = not Process.alive?(parent)
    manager = Driver.manager(config)

    if orphaned? or (reason == :shutdown and manager == nil) do
      driver = if manager, do: await_exit(driver, Process.monitor(manager)), else: driver
      Shutdown.run(config.cluster, fn -> sync(driver) end)
      Mirror.unpublish(config.cluster, config.name)
    end
  end

  # The ring of a killed supervisor stops at the same time, and has states to save.
  defp await_exit(driver, monitor) do
    receive do
      {:DOWN, ^monitor, :process, _manager, _reason} -> driver
      message -> message |> serve(driver) |> await_exit(monitor)
    end
  end

  # The core gives up on silent peers, so only the stop's limit applies.
  defp sync(driver) do
    plan = Shutdown.plan(driver.config.cluster)
    progress = Progress.watch(plan, :state, plan.grace_period)
    :changed |> handle(driver) |> Driver.stop() |> await_sync(progress)
  end

  defp await_sync(%{stopped?: true}, _progress), do: :ok

  defp await_sync(driver, progress) do
    receive do
      # The group may not list all the peers of the final sync.
      message when message in [:changed, :join] -> await_sync(driver, progress)
      message -> message |> serve(driver) |> await_sync(progress)
    after
      Progress.timeout(progress) -> Driver.give_up(driver)
    end
  end

  defp serve(gen_call(from, request), driver),
    do: request |> handle_call(from, driver) |> elem(1)

  defp serve(message, driver), do: handle(message, driver)
end
