defmodule Tiebeam.Server.Connections do
  @moduledoc false
  # Connects to nodes, and disconnects dead ones. Both can block for seconds, so they run in
  # tasks.

  alias Tiebeam.{Native, Options}
  alias Tiebeam.Net.{Connection, Diagnosis, Naming}
  alias Tiebeam.Server.Reporter

  # Maximum number of concurrent dials. Dialling an unresponsive host occupies a process for
  # seconds. Nodes beyond the limit are dialled at their next hello.
  @max_dials 16

  # Maximum number of concurrent disconnects, one process each. They take microseconds on a
  # healthy VM. Members beyond the limit are left to OTP's net tick timeout.
  @max_evictions 256

  # Minimum interval between identical warnings, in microseconds.
  @log_interval 600_000_000

  # `tasks` are `{:dial | :explain | :evict, node}`. `unreachable` maps `join` nodes to their
  # outage, the last logged reason, and when it was logged. An outage is `nil`, or the kind of
  # failure and when it began.
  @enforce_keys [:join, :reporter]
  defstruct @enforce_keys ++ [tasks: %{}, unreachable: %{}]

  @spec new(Options.t(), struct) :: struct
  def new(options, reporter), do: %__MODULE__{join: options.join, reporter: reporter}

  @doc "Dials a node, unless a dial is in progress. The core resends its hello later."
  @spec dial(struct, node) :: struct
  def dial(connections, node) do
    dials = for {_task, {:dial, dialled}} <- connections.tasks, do: dialled

    cond do
      not Node.alive?() -> dial_failed(connections, node)
      length(dials) >= @max_dials or node in dials -> connections
      true -> start(connections, {:dial, node}, {Naming, :connect, [{Node, :connect, []}, node]})
    end
  end

  @doc "Closes this node's connection to a dead node."
  @spec evict(struct, node) :: struct
  def evict(connections, node), do: evict(connections, node, {:erlang, :disconnect_node, [node]})

  @doc "Makes `observer` close its connection to a dead node."
  @spec evict_at(struct, node, node) :: struct
  def evict_at(connections, observer, node),
    do: evict(connections, node, {Connection, :disconnect_at, [observer, node]})

  defp evict(connections, node, mfa) do
    evictions = Enum.count(connections.tasks, &match?({_task, {:evict, _node}}, &1))
    if evictions < @max_evictions, do: start(connections, {:evict, node}, mfa), else: connections
  end

  defp start(connections, purpose, {module, function, arguments}) do
    task = Task.async(module, function, arguments)
    %{connections | tasks: Map.put(connections.tasks, task.ref, purpose)}
  end

  @doc "Handles a task's result. A successful dial is also reported by `:nodeup`."
  @spec handle_result(struct, reference, term) :: struct
  def handle_result(connections, task, result) do
    Process.demonitor(task)
    {purpose, tasks} = Map.pop!(connections.tasks, task)
    connections = %{connections | tasks: tasks}

    case purpose do
      {:dial, node} when result == false -> dial_failed(connections, node)
      {:dial, node} -> dial_succeeded(connections, node)
      {:explain, node} -> log_diagnosis(connections, node, result)
      {:evict, _node} -> connections
    end
  end

  @doc "Removes a crashed task."
  @spec crashed(struct, reference) :: struct
  def crashed(connections, task), do: %{connections | tasks: Map.delete(connections.tasks, task)}

  # Diagnoses an unreachable `join:` node in a separate task, so that the next dial is not
  # delayed. Other nodes are not diagnosed, or every node exit would flood the log.
  defp dial_failed(connections, node) do
    if node in connections.join and {:explain, node} not in Map.values(connections.tasks) do
      diagnosis = {Diagnosis, :diagnose, [connections.reporter.cluster, node]}
      start(connections, {:explain, node}, diagnosis)
    else
      connections
    end
  end

  # Warns once a failure has lasted, and then at long intervals. The node may have connected in
  # the meantime.
  defp log_diagnosis(connections, node, {failure, reason}) do
    now = Native.now()
    {outage, logged_reason, logged_at} = Map.get(connections.unreachable, node, {nil, nil, 0})
    previous = with {kind, since} <- outage, do: {kind, max(now - since, 0)}
    {lasted?, age} = Native.outage_record(previous, failure)
    since = now - age

    cond do
      node in Node.list(:connected) ->
        dial_succeeded(connections, node)

      Diagnosis.repeated?(connections.reporter.cluster, node, reason) ->
        connections

      lasted? and (reason != logged_reason or now - logged_at >= @log_interval) ->
        Reporter.publish(connections.reporter, {:unreached, node, reason})
        put_unreachable(connections, node, {{failure, since}, reason, now})

      true ->
        if outage == nil, do: Reporter.publish(connections.reporter, {:unreached, node, nil})
        put_unreachable(connections, node, {{failure, since}, logged_reason, logged_at})
    end
  end

  defp dial_succeeded(%{unreachable: unreachable} = connections, node)
       when is_map_key(unreachable, node) do
    {_outage, logged_reason, logged_at} = unreachable[node]
    put_unreachable(connections, node, {nil, logged_reason, logged_at})
  end

  defp dial_succeeded(connections, _node), do: connections

  defp put_unreachable(connections, node, state),
    do: %{connections | unreachable: Map.put(connections.unreachable, node, state)}
end
