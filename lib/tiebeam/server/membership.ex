defmodule Tiebeam.Server.Membership do
  @moduledoc false
  # The membership part of `Tiebeam.Server`: connects to peers, sends them the core's messages,
  # and publishes membership changes. Runs in the server process.

  alias Tiebeam.{Connection, Event, Hosts, Member, Options, Reporter, Table}
  alias Tiebeam.Server.{Connections, Observations, Subscribers}

  # `process` is the server's registered name on all nodes. Each field after `reporter` is the
  # state of the module with that name.
  @enforce_keys [:cluster, :process, :reporter, :hosts, :connections, :subscribers]
  defstruct @enforce_keys ++ [observations: %{}]

  @spec new(Options.t(), struct) :: struct
  def new(options, reporter) do
    # Includes hidden nodes, because a Rust node may be hidden. Monitoring starts before the nodes
    # are first listed, so none is missed.
    :ok = :net_kernel.monitor_nodes(true, node_type: :all)
    {:ok, hosts} = Hosts.start_link()

    %__MODULE__{
      cluster: options.name,
      process: options.process,
      reporter: reporter,
      hosts: hosts,
      connections: Connections.new(options, reporter),
      subscribers: Subscribers.new(options)
    }
  end

  @doc """
  Clears the table for a new core. Reports the previous core's members as down, so that up and
  down events stay balanced for subscribers.
  """
  @spec restart(struct) :: struct
  def restart(%{cluster: cluster} = state),
    do: forget(%{state | observations: %{}}, Table.Members.list(cluster), :down, :dead)

  @doc """
  Clears the table after this node has left, except for its own row. Reports the other members as
  left.
  """
  @spec left(struct) :: struct
  def left(%{cluster: cluster} = state),
    do:
      forget(state, Enum.reject(Table.Members.list(cluster), &(&1.node == node())), :left, :left)

  defp forget(state, members, change, status) do
    for member <- members, reduce: state do
      state ->
        Table.Members.delete(state.cluster, member)
        gone? = member.status in [:alive, :suspect]
        if gone?, do: publish(state, {change, %{member | status: status}}), else: state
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

  @doc "Replaces a `Tiebeam.Hosts` that has exited. The core's timeouts cover its lost probes."
  @spec restart_hosts(struct) :: struct
  def restart_hosts(state) do
    {:ok, hosts} = Hosts.start_link()
    for node <- Node.list(:connected), do: Hosts.connected(hosts, node)
    %{state | hosts: hosts}
  end

  @doc "Removes an exited subscriber or a crashed task."
  @spec ended(struct, monitor :: reference, pid) :: struct
  def ended(%{connections: %{tasks: tasks}} = state, monitor, _pid)
      when is_map_key(tasks, monitor),
      do: %{state | connections: Connections.crashed(state.connections, monitor)}

  def ended(state, _monitor, pid),
    do: %{state | subscribers: Subscribers.remove(state.subscribers, pid)}

  # ---- events for the core

  @doc "Returns the events for nodes that are already connected."
  def connected(state) do
    for {type, visible?} <- [visible: true, hidden: false],
        node <- Node.list(type),
        event <- connected(state, node, visible?),
        do: event
  end

  defp connected(state, node, visible?) do
    Hosts.connected(state.hosts, node)

    # A hidden member must send the first hello, because peers assume that it is a tool. It cannot
    # distinguish tools from members itself.
    speaks_first? = not visible? and Connection.hidden?()
    [{:connected, node, visible?} | if(speaks_first?, do: [hidden: node], else: [])]
  end

  @doc "Converts a message to core events. Returns no events if it is not for the core."
  def event({:"$tiebeam", node, bytes}, state) when is_atom(node) and is_binary(bytes),
    do: {[{:received, node, bytes}], state}

  def event({:nodeup, node, info}, state),
    do:
      {connected(state, node, List.keyfind(info, :node_type, 0) == {:node_type, :visible}), state}

  def event({:nodedown, node, _info}, state),
    do:
      {[disconnected: node],
       %{state | observations: Observations.forget(state.observations, node)}}

  def event({:gone, _node, _creation} = answer, state), do: {[answer], state}

  def event({answer, _node} = event, state) when answer in [:reachable, :silent],
    do: {[event], state}

  def event({asked, _reply}, state) when is_map_key(state.observations, asked) do
    {{node, probe}, observations} = Observations.answered(asked, state.observations)
    {[{:observed, node, probe}], %{state | observations: observations}}
  end

  # A node whose kernel was probed has no cluster server.
  def event({:DOWN, _monitor, :process, {_name, node}, :noproc}, state),
    do: {[no_process: node], state}

  def event(_message, state), do: {[], state}

  # ---- effects

  @doc "Performs an effect that involves connections or other nodes."
  def act({:send, node, bytes}, state) do
    case :erlang.send({state.process, node}, {:"$tiebeam", node(), bytes}, [
           :noconnect,
           :nosuspend
         ]) do
      :ok -> state
      # The connection is busy with other traffic, so the message is treated as lost.
      :nosuspend -> state
      :noconnect -> %{state | connections: Connections.dial(state.connections, node)}
    end
  end

  def act({:observe, node, probe}, state),
    do: %{state | observations: Observations.ask(state.observations, state.process, node, probe)}

  def act({:ask_host, node, creation, linger}, state) do
    Hosts.ask(state.hosts, node, creation, linger)
    state
  end

  def act({:evict, node}, state),
    do: %{state | connections: Connections.evict(state.connections, node)}

  def act({:evict_at, at, node}, state),
    do: %{state | connections: Connections.evict_at(state.connections, at, node)}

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
      event -> %{state | subscribers: Subscribers.tell(state.subscribers, event)}
    end
  end
end
