defmodule Tiebeam.DynamicSupervisor.Replica.Driver do
  @moduledoc false
  # Turns requests, peers and their messages into events for a replica's core, and performs its
  # effects.

  alias Tiebeam.DynamicSupervisor.{Child, Config, Report, Store}
  alias Tiebeam.DynamicSupervisor.Replica.{Core, Mirror, Pacer, Wire}
  alias Tiebeam.Net.Relay
  alias Tiebeam.Placement.Manager
  alias Tiebeam.Server.Reporter
  alias Tiebeam.Table

  # Maximum number of replicas in `former`. Above the size of any cluster.
  @max_remembered 1_000

  # Maximum number of queued messages per peer. The core limits their size, and repeats what is
  # lost.
  @max_queued 10_000

  # Minimum interval between warnings about dropped messages, in seconds.
  @warning_interval 10

  # How long after the wait for a lost peer a start without a state is attributed to it, in
  # milliseconds.
  @failover_period 30_000

  # `former` lists the replicas that left the group without exiting, latest first. `silent` has the
  # former peers that are still connected, and `suspects` the time at which each current suspicion
  # began. `check_round` selects the next partitions to check their names.
  @enforce_keys [:config, :mirror]
  defstruct @enforce_keys ++
              [:core, peers: %{}, former: [], callers: %{}, stopped?: false] ++
              [silent: %{}, suspects: %{}, pacer: %Pacer{}, check_round: 0, synced?: false]

  @type t :: %__MODULE__{
          config: Config.t(),
          mirror: Mirror.t(),
          core: Core.t() | nil,
          peers: %{node => {replica :: pid, forwarder :: pid}},
          silent: %{node => {replica :: pid, forwarder :: pid}},
          suspects: %{node => integer},
          pacer: Pacer.t(),
          check_round: non_neg_integer,
          former: [pid],
          callers: %{pos_integer => GenServer.from()},
          synced?: boolean,
          stopped?: boolean
        }

  @spec new(Config.t(), Mirror.t()) :: t
  def new(config, mirror), do: recover(%__MODULE__{config: config, mirror: mirror})

  defp recover(%{mirror: mirror} = driver) do
    for {_id, from} <- driver.callers, do: GenServer.reply(from, :unavailable)
    entries = Stream.map(Mirror.partitions(mirror), &{:recover, &1, Mirror.entries(mirror, &1)})
    settings = if driver.config.rebalance == false, do: [:keep_in_place], else: []
    # A load tells the new core about the local partitions.
    Mirror.notify(mirror, :_, {:children_changed, nil})

    settings
    |> Stream.concat(entries)
    |> Stream.concat(for {node, _peer} <- driver.peers, do: {:peer_up, node})
    |> Enum.reduce(%{driver | core: Core.new(), callers: %{}}, &step(&2, &1))
  end

  defp ensure_current(driver),
    do: if(Core.current?(driver.core), do: driver, else: recover(driver))

  @spec request(t, Tiebeam.Ring.partition(), Store.request(), GenServer.from()) :: t
  def request(driver, partition, request, from) do
    {driver, id} = {ensure_current(driver), System.unique_integer([:positive])}
    driver = if match?({:load, _ids}, request), do: put_members(driver), else: driver
    event = {:request, id, partition, request, System.os_time(:millisecond)}
    step(put_in(driver.callers[id], from), event)
  end

  defp put_members(driver) do
    members = Table.if_running([], fn -> Table.Members.list(driver.config.cluster) end)
    live = for member <- members, member.status in [:alive, :suspect], do: member.node
    connected = Node.list(:connected)
    step(driver, {:members, for(node <- live, do: {node, node in connected})})
  end

  @doc "Sets `synced?` once the first sync with these replicas has ended."
  @spec check_first_sync(t, replicas :: [node], all_answered? :: boolean) :: t
  def check_first_sync(driver, replicas, all_answered?),
    do: step(driver, {:first_sync, replicas, all_answered?})

  @doc "Begins the final sync, also with peers that have reconnected but are not yet listed."
  @spec stop(t) :: t
  def stop(driver) do
    unlisted = Node.list(:connected) -- Map.keys(driver.peers)

    driver.former
    |> Enum.filter(&(node(&1) in unlisted))
    |> Enum.reduce(driver, &add_peer(&2, &1))
    |> step(:stop)
  end

  @doc "Ends the final sync at the deadline of the node's stop."
  @spec give_up(t) :: :ok
  def give_up(driver) do
    warn(
      driver,
      "failed to sync before stopping, so changes that no other node has are lost; " <>
        "raise :shutdown_grace_period"
    )

    :ok
  end

  # ---- peers

  @doc "Sets the replicas on other nodes."
  @spec put_peers(t, [pid]) :: t
  def put_peers(driver, replicas) do
    current = for {_node, {replica, _forwarder}} <- driver.peers, do: replica
    driver = Enum.reduce(replicas -- current, driver, &add_peer(&2, &1))

    for {node, {replica, _forwarder}} <- driver.peers, replica not in replicas, reduce: driver do
      driver -> lose_peer(%{driver | former: remember(driver.former, replica)}, node)
    end
  end

  defp add_peer(driver, replica) do
    driver = stop_forwarder(driver, node(replica))
    driver = if replica in driver.former, do: expect(driver, node(replica)), else: driver
    Mirror.delete_lost(driver.mirror, node(replica))
    forwarder = Relay.start(replica, self(), replica)
    Process.link(forwarder)
    step(put_in(driver.peers[node(replica)], {replica, forwarder}), {:peer_up, node(replica)})
  end

  defp expect(driver, node), do: step(driver, {:peer_expected, node})

  # The forwarder of a silent peer stays, because it reports the replica's exit.
  defp lose_peer(%{config: %{unresponsive_timeout: timeout}} = driver, node) do
    Mirror.put_lost(driver.mirror, node, timeout + @failover_period)

    if node in Node.list(:connected) do
      {peer, driver} = pop_in(driver.peers[node])
      remaining = max(Map.get(driver.suspects, node, now()) + timeout - now(), 0)
      step(put_in(driver.silent[node], peer), {:peer_silent, node, remaining})
    else
      remove_peer(driver, node)
    end
  end

  defp remove_peer(driver, node), do: driver |> stop_forwarder(node) |> step({:peer_down, node})

  defp stop_forwarder(%{peers: peers, silent: silent} = driver, node) do
    with {_replica, forwarder} <- peers[node] || silent[node], do: Process.exit(forwarder, :kill)
    %{driver | peers: Map.delete(peers, node), silent: Map.delete(silent, node)}
  end

  defp now, do: System.monotonic_time(:millisecond)

  defp remember(replicas, replica),
    do: [replica | replicas] |> Enum.uniq_by(&node/1) |> Enum.take(@max_remembered)

  # ---- messages

  @spec handle_info(t, message :: term) :: t
  def handle_info(driver, :timer), do: step(driver, :timer)

  def handle_info(%{peers: peers} = driver, {:nodeup, node, _info}) when is_map_key(peers, node),
    do: driver |> expect(node) |> add_peer(elem(peers[node], 0))

  # The node's callers can arrive before the group lists its replica.
  def handle_info(driver, {:nodeup, node, _info}) when node != node() do
    cond do
      replica = Enum.find(driver.former, &(node(&1) == node)) ->
        driver = stop_forwarder(driver, node)

        expect(
          put_in(driver.silent[node], {replica, Relay.start(replica, self(), replica)}),
          node
        )

      not driver.synced? and node in Node.list() and syncing?(driver.config) ->
        expect(driver, node)

      true ->
        driver
    end
  end

  def handle_info(driver, {:EXIT, forwarder, _reason}) do
    for {_node, {replica, ^forwarder}} <- driver.peers,
        reduce: driver,
        do: (driver -> add_peer(driver, replica))
  end

  def handle_info(driver, {replica, :failed, {:down, reason}}) when is_pid(replica) do
    {node, exited?} = {node(replica), reason != :noconnection}
    if exited?, do: Mirror.delete_lost(driver.mirror, node)

    case driver do
      %{peers: %{^node => {^replica, _forwarder}}} when exited? -> remove_peer(driver, node)
      %{silent: %{^node => {^replica, _forwarder}}} -> remove_peer(driver, node)
      _reconnecting_or_replaced -> driver
    end
  end

  def handle_info(driver, {:tiebeam, _cluster, {:member, _change, %{node: node} = member}}) do
    if member.status == :suspect,
      do: %{driver | suspects: Map.put_new(driver.suspects, node, now())},
      else: %{driver | suspects: Map.delete(driver.suspects, node)}
  end

  def handle_info(driver, {:pacer, message}),
    do: %{driver | pacer: Pacer.handle(driver.pacer, driver.config, message)}

  # The sender's tag is opaque, so the core gets a placeholder for it.
  def handle_info(driver, {:merge, partition, entries, {pid, _tag} = from})
      when partition in 0..0xFFFF and is_pid(pid) do
    message = {:merge, 0, partition, Wire.decode_entries(entries)}
    step(driver, {:message, node(pid), message}, from)
  end

  def handle_info(driver, {{node, sequence}, :merged}),
    do: step(driver, {:message, node, {:ack, sequence}})

  def handle_info(driver, {:digests, 2, replica, {_kind, _digests} = message})
      when is_pid(replica),
      do: step(driver, {:message, node(replica), message}, replica)

  def handle_info(driver, _message), do: driver

  defp syncing?(config),
    do: Table.if_running(false, fn -> Table.Readiness.syncing?(config.cluster) end)

  # ---- effects

  defp step(driver, event, sender \\ nil) do
    driver = ensure_current(driver)
    {children, _supervisors} = Mirror.count(driver.mirror)

    case Core.step(driver.core, event, children) do
      {effects, core} ->
        Enum.reduce(effects, %{driver | core: core}, &perform(&2, &1, sender))

      nil ->
        warn(driver, "dropped a malformed replication message")
        driver
    end
  end

  defp perform(driver, {:reply, id, reply}, _sender) do
    {from, driver} = pop_in(driver.callers[id])
    GenServer.reply(from, with(:rejected <- reply, do: {:rejected, {:full, :store}}))
    driver
  end

  defp perform(driver, {:stopped, nodes}, _sender) do
    if nodes != [],
      do:
        warn(
          driver,
          "failed to sync with #{inspect(nodes)} before stopping; changes that no other node has are lost"
        )

    {children, _supervisors} = Mirror.count(driver.mirror)

    # A node without a name, as in tests, never had a peer.
    if driver.peers == %{} and children > 0 and Node.alive?() do
      warn(
        driver,
        "the last known replica is stopping, so its children are lost (#{children}); to keep " <>
          "them in a deploy, stop a node only after its successor passes /serving"
      )
    end

    %{driver | stopped?: true}
  end

  defp perform(driver, {:first_sync_done, timed_out?}, _sender) do
    if timed_out? do
      warn(
        driver,
        "timed out waiting for the children of the other nodes; this node accepts traffic " <>
          "without some of them"
      )
    end

    %{driver | synced?: true}
  end

  defp perform(%{mirror: mirror} = driver, effect, sender) do
    case effect do
      {:send, node, message} ->
        send_message(driver, node, message, sender)

      {:changed, partition, ids} ->
        Mirror.notify(mirror, partition, {:children_changed, ids})

      {:complete, partition, complete?} ->
        Mirror.notify(mirror, partition, {:complete, complete?})

      {:stored, partition, entry} ->
        Mirror.put(mirror, partition, entry)

      {:evicted, partition, id} ->
        Mirror.delete(mirror, partition, id)

      {:conflict, _partition, id} ->
        report_conflict(driver.config, Child.decode_id(id))
    end

    driver
  end

  defp send_message(driver, _node, {:ack, _placeholder}, {pid, tag}),
    do: deliver(driver, pid, {tag, :merged})

  defp send_message(driver, node, {:sync_reply, _digests} = message, sender),
    do: deliver(driver, sender, Wire.encode(message, self(), node))

  defp send_message(driver, node, message, _sender) do
    {_replica, forwarder} = Map.fetch!(driver.peers, node)
    forward(forwarder, node, Wire.encode(message, self(), node))
  end

  defp deliver(driver, pid, message) do
    case driver.peers[node(pid)] do
      {^pid, forwarder} -> forward(forwarder, node(pid), message)
      _other -> :erlang.send(pid, message, [:noconnect, :nosuspend])
    end
  end

  @doc "Sends a message through a peer's `Tiebeam.Net.Relay`, or drops it if too many wait."
  @spec forward(pid, node, message :: term) :: term
  def forward(forwarder, node, message) do
    case Process.info(forwarder, :message_queue_len) do
      {_key, queued} when queued >= @max_queued -> warn_dropping(node)
      _room -> send(forwarder, {:signal, message})
    end
  end

  defp warn_dropping(node) do
    now = System.monotonic_time(:second)

    if now >= Process.get({__MODULE__, :next_warning}, now) do
      Process.put({__MODULE__, :next_warning}, now + @warning_interval)

      Reporter.log(
        nil,
        :warning,
        "dropping supervisor replication messages for #{node}: #{@max_queued} are queued on a " <>
          "busy connection; the changes are sent again when it recovers"
      )
    end
  end

  defp report_conflict(config, id) do
    if manager = manager(config),
      do: Report.notify(config, manager, id, {:state_dropped, :conflict}, nil)
  end

  @doc "Returns the manager of the supervisor's ring on this node."
  @spec manager(Config.t()) :: pid | nil
  def manager(config),
    do: Table.if_running(nil, fn -> Manager.whereis(config.cluster, :ring, config.name) end)

  # The cluster's reporter may stop before it has written the last warnings.
  defp warn(%{config: config}, text),
    do:
      Reporter.log(
        nil,
        :warning,
        "#{inspect(config.cluster)}: supervisor #{inspect(config.name)}: #{text}"
      )
end
