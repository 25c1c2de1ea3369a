defmodule Tiebeam.Server.Connections do
  @moduledoc false
  # Connects to nodes, and disconnects dead ones. Both may wait for seconds, so they run in tasks.

  alias Tiebeam.{Connection, Native, Options, Reporter, Unreached}

  # The number of dials at a time. A dial to a host that does not answer takes seconds and holds a process. Nodes beyond the limit are
  # dialled at their next greeting.
  @max_dials 16

  # The number of disconnections at a time, each a process. They take microseconds unless the VM is in trouble. A member beyond the limit
  # waits for OTP's net ticks.
  @max_evictions 256

  # The time for which a node of `join:` may be unreachable before the log says so, because nodes that start together take a while; and
  # the pause before the same message is logged again. Both in microseconds.
  @patience 5_000_000
  @silence 600_000_000

  # `tasks` are `{:dial | :explain | :evict, node}`. `unreached` has for nodes of `join` since when the node cannot be reached, what was
  # logged about that, and when.
  @enforce_keys [:join, :reporter]
  defstruct @enforce_keys ++ [tasks: %{}, unreached: %{}]

  @spec new(Options.t(), struct) :: struct
  def new(options, reporter), do: %__MODULE__{join: options.join, reporter: reporter}

  @doc "Dials a node, unless a dial to it is under way. The core greets the node again later."
  @spec dial(struct, node) :: struct
  def dial(connections, node) do
    dials = for {_task, {:dial, dialled}} <- connections.tasks, do: dialled

    cond do
      not Node.alive?() -> missed(connections, node)
      length(dials) >= @max_dials or node in dials -> connections
      true -> start(connections, {:dial, node}, {Node, :connect, [node]})
    end
  end

  @doc "Closes the connection of this node to a dead one."
  @spec evict(struct, node) :: struct
  def evict(connections, node), do: evict(connections, node, {:erlang, :disconnect_node, [node]})

  @doc "Makes `at` close its connection to a dead node."
  @spec evict_at(struct, node, node) :: struct
  def evict_at(connections, at, node),
    do: evict(connections, node, {Connection, :disconnect_at, [at, node]})

  defp evict(connections, node, what) do
    evictions = Enum.count(connections.tasks, &match?({_task, {:evict, _node}}, &1))
    if evictions < @max_evictions, do: start(connections, {:evict, node}, what), else: connections
  end

  defp start(connections, purpose, {module, function, arguments}) do
    task = Task.async(module, function, arguments)
    %{connections | tasks: Map.put(connections.tasks, task.ref, purpose)}
  end

  @doc "Handles the result of a task. After a successful dial, `:nodeup` reports the connection as well."
  @spec ended(struct, reference, term) :: struct
  def ended(connections, task, result) do
    Process.demonitor(task, [:flush])
    {purpose, tasks} = Map.pop!(connections.tasks, task)
    connections = %{connections | tasks: tasks}

    case purpose do
      {:dial, node} when result == false -> missed(connections, node)
      {:dial, node} -> reached(connections, node)
      {:explain, node} -> explained(connections, node, result)
      {:evict, _node} -> connections
    end
  end

  @doc "Forgets a task that crashed."
  @spec crashed(struct, reference) :: struct
  def crashed(connections, task), do: %{connections | tasks: Map.delete(connections.tasks, task)}

  # Looks for the reason if a node of `join:` is not reached, in a task of its own: the next dial does not wait for it. Other nodes have no
  # reasons: otherwise the log would fill up whenever a node ends.
  defp missed(connections, node) do
    now = Native.now()
    {since, said, at} = Map.get(connections.unreached, node, {now, nil, 0})
    since = since || now

    if node in connections.join do
      connections = put_unreached(connections, node, {since, said, at})
      explains? = {:explain, node} in Map.values(connections.tasks)
      look = {Unreached, :why, [connections.reporter.cluster, node]}
      if explains?, do: connections, else: start(connections, {:explain, node}, look)
    else
      connections
    end
  end

  # Logs the reason after a while, and then at long intervals, unless the node has connected to this one meanwhile.
  defp explained(connections, node, why) do
    now = Native.now()
    {since, said, at} = connections.unreached[node]

    lasts? = since != nil and now - since >= @patience

    if lasts? and node not in Node.list(:connected) and (why != said or now - at >= @silence) do
      Reporter.publish(connections.reporter, {:unreached, node, why})
      put_unreached(connections, node, {since, why, now})
    else
      connections
    end
  end

  defp reached(%{unreached: unreached} = connections, node) when is_map_key(unreached, node) do
    {_since, said, at} = unreached[node]
    put_unreached(connections, node, {nil, said, at})
  end

  defp reached(connections, _node), do: connections

  defp put_unreached(connections, node, state),
    do: %{connections | unreached: Map.put(connections.unreached, node, state)}
end
