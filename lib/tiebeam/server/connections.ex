defmodule Tiebeam.Server.Connections do
  @moduledoc false
  # Connects to nodes, and disconnects dead ones. Both can block for seconds, so they run in
  # tasks.

  alias Tiebeam.{Connection, Native, Options, Reporter, Unreached}

  # Maximum number of concurrent dials. Dialling an unresponsive host occupies a process for
  # seconds. Nodes beyond the limit are dialled at their next hello.
  @max_dials 16

  # Maximum number of concurrent disconnects, one process each. They take microseconds on a
  # healthy VM. Members beyond the limit are left to OTP's net tick timeout.
  @max_evictions 256

  # How long a `join:` node may be unreachable before that is logged, because nodes that start
  # together need some time; and the minimum interval between identical messages. Both in
  # microseconds.
  @patience 5_000_000
  @silence 600_000_000

  # `tasks` are `{:dial | :explain | :evict, node}`. `unreached` maps `join` nodes to the time
  # they became unreachable, the last logged reason, and when it was logged.
  @enforce_keys [:join, :reporter]
  defstruct @enforce_keys ++ [tasks: %{}, unreached: %{}]

  @spec new(Options.t(), struct) :: struct
  def new(options, reporter), do: %__MODULE__{join: options.join, reporter: reporter}

  @doc "Dials a node, unless a dial is in progress. The core resends its hello later."
  @spec dial(struct, node) :: struct
  def dial(connections, node) do
    dials = for {_task, {:dial, dialled}} <- connections.tasks, do: dialled

    cond do
      not Node.alive?() -> missed(connections, node)
      length(dials) >= @max_dials or node in dials -> connections
      true -> start(connections, {:dial, node}, {Node, :connect, [node]})
    end
  end

  @doc "Closes this node's connection to a dead node."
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

  @doc "Handles a task's result. A successful dial is also reported by `:nodeup`."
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

  @doc "Removes a crashed task."
  @spec crashed(struct, reference) :: struct
  def crashed(connections, task), do: %{connections | tasks: Map.delete(connections.tasks, task)}

  # Diagnoses an unreachable `join:` node in a separate task, so that the next dial is not
  # delayed. Other nodes are not diagnosed, or every node exit would flood the log.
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

  # Logs the reason after a grace period and then at long intervals, unless the node has connected
  # in the meantime.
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
