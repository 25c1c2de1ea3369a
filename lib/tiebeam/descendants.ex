defmodule Tiebeam.Descendants do
  @moduledoc false
  # The local processes that a process has started. The cost of these functions depends only on
  # that process. `Tiebeam.Descendants.Scanner` also finds the ones that it neither is linked to nor
  # awaits, which takes a scan of the VM.

  alias Tiebeam.Descendants.Scanner
  alias Tiebeam.OTP

  # Maximum number of processes that are inspected one after another, and at the same time.
  @max_serial 8
  @max_concurrent 512

  @doc """
  Kills a process and its linked descendants, even if they trap exits. Other linked processes
  receive the usual exit signal.
  """
  @spec kill(pid) :: :ok
  def kill(pid) do
    kill_linked([pid], :kill)
    :ok
  end

  @doc """
  Like `kill/1`, but then kills all other descendants too, in the background. `reason` is as in
  `kill_together/2`.
  """
  @spec kill_all([pid], reason :: term) :: :ok
  def kill_all(pids, reason \\ :kill), do: Scanner.kill_descendants(kill_linked(pids, reason))

  defp kill_linked(roots, reason) do
    with_priority(fn ->
      {pids, ports} = walk(Enum.uniq(roots))
      kill_together(pids, reason)
      # A killed process closes its ports only after a turn in the run queue.
      Enum.each(ports, &:erlang.exit(&1, :killed))
      pids
    end)
  end

  @doc """
  Kills processes so that no server among them handles the exit of another: none runs
  `terminate/2`, or restarts a child. The first exits with `reason`, unless it traps exits.
  """
  @spec kill_together([pid], reason :: term) :: :ok
  def kill_together(pids, reason \\ :kill)
  def kill_together([], _reason), do: :ok

  def kill_together([first | rest] = pids, reason) do
    with_priority(fn ->
      # No order of signals suffices, because each exit spreads over links in both directions.
      for pid <- rest, traps_exits?(pid) and OTP.suspendable?(pid), do: OTP.block(pid)
      if reason != :kill and not traps_exits?(first), do: Process.exit(first, reason)
      Enum.each(pids, &Process.exit(&1, :kill))
    end)
  end

  defp traps_exits?(pid),
    do: node(pid) == node() and Process.info(pid, :trap_exit) == {:trap_exit, true}

  # Returns the processes with their linked descendants, and the ports of all. Parents come first,
  # because a process that is no server could restart its children.
  defp walk(pids, seen \\ %{})
  defp walk([], _seen), do: {[], []}

  defp walk(pids, seen) do
    seen = Map.merge(seen, Map.from_keys(pids, true))
    {ports, children} = pids |> inspect_each(&owned_links/1) |> Enum.split_with(&is_port/1)
    {descendants, more_ports} = walk(Enum.reject(children, &is_map_key(seen, &1)), seen)
    {pids ++ descendants, ports ++ more_ports}
  end

  @doc "Like `kill/1`, but waits for the exit. Ignores `nil` and remote processes."
  @spec kill_and_wait(pid | nil) :: :ok
  def kill_and_wait(pid) when is_pid(pid) and node(pid) == node() do
    monitor = Process.monitor(pid)
    kill(pid)
    receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> :ok)
  end

  def kill_and_wait(_pid), do: :ok

  @doc "Returns the processes that a process spawned and is still linked to, recursively."
  @spec linked(pid) :: [pid]
  def linked(pid) do
    {[^pid | descendants], _ports} = walk([pid])
    descendants
  end

  @doc """
  Returns the linked processes that a process has spawned, and the linked ports that it owns, which
  include most sockets.
  """
  @spec owned_links(pid) :: [pid | port]
  def owned_links(pid) do
    for {:links, links} <- [node(pid) == node() and Process.info(pid, :links)],
        link when node(link) == node() <- links,
        owns?(pid, link),
        do: link
  end

  defp owns?(pid, port) when is_port(port), do: Port.info(port, :connected) == {:connected, pid}
  defp owns?(pid, child), do: Process.info(child, :parent) == {:parent, pid}

  @doc """
  Like `Enum.flat_map/2` in any order, for a function that inspects another process. Many are
  inspected concurrently: on a busy node, each wait for a reply costs a time slice.
  """
  @spec inspect_each([item], (item -> [result])) :: [result] when item: term, result: term
  def inspect_each(items, fun) when length(items) <= @max_serial, do: Enum.flat_map(items, fun)

  def inspect_each(items, fun) do
    for batch <- Enum.chunk_every(items, @max_concurrent),
        result <- inspect_concurrently(batch, fun),
        do: result
  end

  @dialyzer {:no_return, inspect_concurrently: 2}
  defp inspect_concurrently(items, fun) do
    tag = make_ref()

    for item <- items do
      inspect = fn ->
        Scanner.exempt()
        exit({:inspected, fun.(item)})
      end

      :erlang.spawn_opt(inspect, priority: :high, monitor: [tag: tag])
    end

    collect(tag, length(items), [])
  end

  defp collect(_tag, 0, results), do: results

  defp collect(tag, count, results) do
    receive do
      {^tag, _monitor, :process, _pid, {:inspected, new}} ->
        collect(tag, count - 1, new ++ results)

      {^tag, _monitor, :process, _pid, reason} ->
        exit(reason)
    end
  end

  @doc "Returns the tasks that a process may await, under any supervisor."
  @spec awaited_tasks(pid) :: [pid]
  def awaited_tasks(pid) do
    for {:monitors, monitors} <- [node(pid) == node() and Process.info(pid, :monitors)],
        {:process, task} when is_pid(task) and node(task) == node() <- monitors,
        pid in callers(task),
        do: task
  end

  @doc """
  Returns the processes that a local task was started for, as documented in `Task`, up to those of
  `detached_callers/0`.
  """
  @spec callers(pid) :: [pid]
  def callers(pid) do
    case dictionary_value(pid, :"$callers") do
      [_ | _] = callers -> if List.improper?(callers), do: [], else: attached(callers)
      _none -> []
    end
  end

  defp attached([pid, pid | _detached]), do: []
  defp attached([pid | rest]), do: [pid | attached(rest)]
  defp attached([]), do: []

  @doc """
  Returns `$callers` for a process that works for the caller, but whose tasks are no longer the
  caller's descendants once it has exited. Libraries expect only pids in that list, so the caller's
  pid is repeated as the mark.
  """
  @spec detached_callers :: [pid, ...]
  def detached_callers, do: [self(), self() | Process.get(:"$callers", [])]

  @doc """
  Runs a short function at a high priority. A process answers `Process.info/2` at the priority of
  the one that asks. At a normal one, each answer would queue behind all runnable processes.
  """
  @spec with_priority((-> result)) :: result when result: term
  def with_priority(fun) do
    priority = Process.flag(:priority, :high)
    tap(fun.(), fn _result -> Process.flag(:priority, priority) end)
  end

  @doc "Returns a value from the dictionary of a local process, or `nil`."
  @spec dictionary_value(pid, key :: atom) :: term
  if String.to_integer(System.otp_release()) >= 27 do
    def dictionary_value(pid, key) do
      case :erlang.process_info(pid, {:dictionary, key}) do
        {_item, value} when value != :undefined -> value
        _exited_or_missing -> nil
      end
    end
  else
    def dictionary_value(pid, key) do
      with {:dictionary, dictionary} <- Process.info(pid, :dictionary),
           {_key, value} <- List.keyfind(dictionary, key, 0),
           do: value
    end
  end

  @doc """
  Lets the caller outlive the application that happened to start it, whose stop kills the processes
  of its group leader.
  """
  @spec leave_application :: true
  def leave_application, do: Process.group_leader(self(), Process.whereis(:init))
end
