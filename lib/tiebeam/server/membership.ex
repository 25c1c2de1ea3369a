defmodule Tiebeam.Server.Membership do
  @moduledoc false
  # The part of `Tiebeam.Server` for members: it connects to other nodes, sends them the core's messages, and publishes what becomes of
  # members. It runs in the server's process.

  alias Tiebeam.{Connection, Event, Hosts, Member, Options, Reporter, Table}
  alias Tiebeam.Server.{Connections, Observations, Subscribers}

  # `process` is the registered name of the server, on all nodes. The fields after `reporter` belong to the modules of their names.
  @enforce_keys [:cluster, :process, :reporter, :hosts, :connections, :subscribers]
  defstruct @enforce_keys ++ [observations: %{}]

  @spec new(Options.t(), struct) :: struct
  def new(options, reporter) do
    # Hidden nodes are included, because a Rust node may be hidden. Monitoring starts before the first list of nodes, so none is missed.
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
  Empties the table for a new core. Reports all members of an earlier core as down, so that subscribers who count ups and downs stay right.
  """
  @spec restart(struct) :: struct
  def restart(%{cluster: cluster} = state),
    do: forget(%{state | observations: %{}}, Table.Members.list(cluster), :down, :dead)

  @doc "Empties the table after this node has left, except for its own row. Reports that the other members have left it."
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

  @doc "Handles a call that the core need not answer; returns `nil` for any other call."
  @spec call(struct, request :: term, GenServer.from()) :: {:reply, term, struct} | nil
  def call(state, {:subscribe, pid}, _from) when is_pid(pid) do
    {reply, subscribers} = Subscribers.add(state.subscribers, pid)
    {:reply, reply, %{state | subscribers: subscribers}}
  end

  def call(state, {:unsubscribe, pid}, _from) when is_pid(pid),
    do: {:reply, :ok, %{state | subscribers: Subscribers.remove(state.subscribers, pid)}}

  def call(_state, _request, _from), do: nil

  @doc "Forgets a subscriber that has ended, or a task that crashed."
  @spec ended(struct, monitor :: reference, pid) :: struct
  def ended(%{connections: %{tasks: tasks}} = state, monitor, _pid)
      when is_map_key(tasks, monitor),
      do: %{state | connections: Connections.crashed(state.connections, monitor)}

  def ended(state, _monitor, pid),
    do: %{state | subscribers: Subscribers.remove(state.subscribers, pid)}

  # ---- events for the core

  @doc "Returns the events for the nodes that are connected already."
  def connected(state) do
    for {type, visible?} <- [visible: true, hidden: false],
        node <- Node.list(type),
        event <- connected(state, node, visible?),
        do: event
  end

  defp connected(state, node, visible?) do
    Hosts.connected(state.hosts, node)

    # A hidden node of the cluster must speak first, because other nodes take it for a tool. It cannot tell tools from members itself.
    speaks_first? = not visible? and Connection.hidden?()
    [{:connected, node, visible?} | if(speaks_first?, do: [hidden: node], else: [])]
  end

  @doc "Returns the events for a message; none if the message is not for the core."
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

  # The cluster's process on a node whose kernel was asked.
  def event({:DOWN, _monitor, :process, {_name, node}, :noproc}, state),
    do: {[no_process: node], state}

  def event(_message, state), do: {[], state}

  # ---- what the core wants

  @doc "Does what the core wants of connections and other nodes."
  def act({:send, node, bytes}, state) do
    case :erlang.send({state.process, node}, {:"$tiebeam", node(), bytes}, [
           :noconnect,
           :nosuspend
         ]) do
      :ok -> state
      # The link is busy with other traffic, so the message counts as lost.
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

  # ---- news

  @doc "Writes what a notice says of a member into the table."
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
