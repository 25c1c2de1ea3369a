defmodule Tiebeam.Server.Membership do
  @moduledoc false
  # The membership part of `Tiebeam.Server`: connects to peers, sends them the core's messages,
  # and publishes membership changes. Runs in the server process.

  alias Tiebeam.{Event, Member, Options, Table}
  alias Tiebeam.Net.{Connection, Fanout, PortProbe}
  alias Tiebeam.Server.{Connections, HeldEvents, KernelProbes, Reporter, SendQueue, Subscribers}

  # `process` is the server's registered name on all nodes. Each field after `reporter` is the
  # state of the module with that name.
  @enforce_keys [:cluster, :process, :reporter, :port_probe, :connections, :subscribers]
  defstruct @enforce_keys ++ [:held_events, :fanout, kernel_probes: %{}, send_queue: %{}]

  @spec new(Options.t(), struct) :: struct
  def new(options, reporter) do
    # Includes hidden nodes, because a Rust node may be hidden. Monitoring starts before the nodes
    # are first listed, so none is missed.
    :ok = :net_kernel.monitor_nodes(true, node_type: :all)
    {:ok, port_probe} = PortProbe.start_link()

    %__MODULE__{
      cluster: options.name,
      process: options.process,
      reporter: reporter,
      port_probe: port_probe,
      connections: Connections.new(options, reporter),
      subscribers: Subscribers.new(options),
      held_events: HeldEvents.new(options.name),
      fanout: Fanout.store(%{}, options.name)
    }
  end

  @doc """
  Clears the table for a new core. Reports the previous core's members as down, so that up and
  down events stay balanced for subscribers. Call `set_purging/2` once their names are deleted.
  """
  @spec restart(struct) :: struct
  def restart(%{cluster: cluster} = state),
    do: forget(%{state | kernel_probes: %{}}, Table.Members.list(cluster), :down, :dead)

  @doc """
  Clears the table after this node has left, except for its own row. Reports the other members as
  left. Call `set_purging/2` once their names are deleted.
  """
  @spec handle_leave(struct) :: struct
  def handle_leave(%{cluster: cluster} = state),
    do:
      forget(state, Enum.reject(Table.Members.list(cluster), &(&1.node == node())), :left, :left)

  defp forget(state, members, change, status) do
    for member <- members, reduce: set_purging(state, true) do
      state ->
        Table.Members.delete(state.cluster, member)
        was_up? = member.status in [:alive, :suspect]
        if was_up?, do: publish(state, {change, %{member | status: status}}), else: state
    end
  end

  @doc "Handles a call that does not involve the core. Returns `nil` for any other call."
  @spec call(struct, request :: term, GenServer.from()) :: {:reply, term, struct} | nil
  def call(state, {:subscribe, pid}, _from) when is_pid(pid) do
    {reply, subscribers} = Subscribers.add(state.subscribers, pid)
    {:reply, reply, %{state | subscribers: subscribers}}
  end

  def call(state, {:unsubscribe, pid}, _from) when is_pid(pid),
    do: {:reply, :ok, %{state | subscribers: Subscribers.remove(state.subscribers, pid)}}

  def call(_state, _request, _from), do: nil

  @doc """
  Replaces a `Tiebeam.Net.PortProbe` that has exited. The core's timeouts cover its lost probes.
  """
  @spec restart_port_probe(struct) :: struct
  def restart_port_probe(state) do
    {:ok, port_probe} = PortProbe.start_link()
    for node <- Node.list(:connected), do: PortProbe.connected(port_probe, node)
    %{state | port_probe: port_probe}
  end

  @doc "Removes an exited subscriber or a crashed task."
  @spec handle_down(struct, monitor :: reference, pid) :: struct
  def handle_down(%{connections: %{tasks: tasks}} = state, monitor, _pid)
      when is_map_key(tasks, monitor),
      do: %{state | connections: Connections.crashed(state.connections, monitor)}

  def handle_down(state, _monitor, pid) when is_map_key(state.subscribers.remote, pid),
    do: %{state | subscribers: Subscribers.remove(state.subscribers, pid)}

  def handle_down(state, _removed_monitor, _pid), do: state

  # ---- events for the core

  @doc "Returns the events for nodes that are already connected."
  def connected(state) do
    for {type, visible?} <- [visible: true, hidden: false],
        node <- Node.list(type),
        event <- connected(state, node, visible?),
        do: event
  end

  defp connected(state, node, visible?) do
    PortProbe.connected(state.port_probe, node)

    # A hidden member must send the first hello, because peers assume that it is a tool. It cannot
    # distinguish tools from members itself.
    initiates? = not visible? and Connection.hidden?()
    [{:connected, node, visible?} | if(initiates?, do: [hidden: node], else: [])]
  end

  @doc "Converts a message to core events. Returns no events if it is not for the core."
  def event({:"$tiebeam", node, bytes}, state) when is_atom(node) and is_binary(bytes),
    do: {[{:received, node, bytes}], probe_fanout(state, node)}

  def event({:fans_out, node}, state) when is_map_key(state.fanout, node),
    do: {[], %{state | fanout: Fanout.store(%{state.fanout | node => true}, state.cluster)}}

  def event({:nodeup, node, info}, state),
    do:
      {connected(state, node, List.keyfind(info, :node_type, 0) == {:node_type, :visible}), state}

  def event({:nodedown, node, _info}, state) do
    probes = KernelProbes.forget(state.kernel_probes, node)
    queues = SendQueue.forget(state.send_queue, node)
    fanout = Fanout.store(Map.delete(state.fanout, node), state.cluster)
    {[disconnected: node], %{state | kernel_probes: probes, send_queue: queues, fanout: fanout}}
  end

  def event({:gone, _node, _creation} = result, state), do: {[result], state}

  def event({result, _node} = event, state) when result in [:reachable, :silent],
    do: {[event], state}

  def event({ref, _reply}, state) when is_map_key(state.kernel_probes, ref) do
    {{node, probe}, probes} = KernelProbes.complete(ref, state.kernel_probes)
    {[{:observed, node, probe}], %{state | kernel_probes: probes}}
  end

  # A node whose kernel was probed has no cluster server.
  def event({:DOWN, _monitor, :process, {_name, node}, :noproc}, state) do
    Tiebeam.Server.Contacts.check_code(state.cluster, node)
    {[no_process: node], state}
  end

  def event(_message, state), do: {[], state}

  defp probe_fanout(state, node) when is_map_key(state.fanout, node), do: state

  defp probe_fanout(state, node) do
    case deliver(state, Fanout.address(node), :probe, 0) do
      :noconnect -> state
      state -> put_in(state.fanout[node], false)
    end
  end

  # ---- effects

  @doc "Performs an effect that involves connections or other nodes."
  def perform({:send, node, bytes}, state) do
    with :noconnect <-
           deliver(state, {state.process, node}, {:"$tiebeam", node(), bytes}, byte_size(bytes)),
         do: %{state | connections: Connections.dial(state.connections, node)}
  end

  def perform({:observe, node, probe}, state) do
    {ref, ping} = Connection.ping()

    # The probe's monitor would dial a node that is not connected.
    with true <- node in Node.list(:connected),
         %__MODULE__{} = state <- deliver(state, {:net_kernel, node}, ping, 0) do
      update_in(state.kernel_probes, &KernelProbes.add(&1, ref, {state.process, node}, probe))
    else
      _disconnected -> state
    end
  end

  def perform({:ask_host, node, creation, linger}, state) do
    PortProbe.probe(state.port_probe, node, creation, linger)
    state
  end

  def perform({:evict, node}, state),
    do: %{state | connections: Connections.evict(state.connections, node)}

  def perform({:evict_at, at, node}, state),
    do: %{state | connections: Connections.evict_at(state.connections, at, node)}

  defp deliver(state, to, message, size) do
    with {:ok, queues} <- SendQueue.send(state.send_queue, to, message, size, state.reporter),
         do: %{state | send_queue: queues}
  end

  # ---- notifications

  @doc "Applies a membership notice to the table."
  def record(%{cluster: cluster}, {:forgotten, member}), do: Table.Members.delete(cluster, member)

  def record(%{cluster: cluster}, {:contested, member, _reason}),
    do: Table.Members.put(cluster, member)

  def record(%{cluster: cluster}, {_change, %Member{} = member}),
    do: Table.Members.put(cluster, member)

  def record(_state, _notice), do: true

  @doc "Passes a notice to subscribers, the log and telemetry."
  def publish(state, notice) do
    Reporter.publish(state.reporter, notice)

    case Event.from_notice(notice) do
      nil -> state
      event -> notify(state, HeldEvents.add(state.held_events, event))
    end
  end

  @doc "Records whether the tables still have names or memberships of departed members."
  @spec set_purging(struct, boolean) :: struct
  def set_purging(state, purging?),
    do: notify(state, HeldEvents.set_purging(state.held_events, purging?))

  defp notify(state, {events, held_events}) do
    subscribers = Enum.reduce(events, state.subscribers, &Subscribers.notify(&2, &1))
    %{state | subscribers: subscribers, held_events: held_events}
  end
end
