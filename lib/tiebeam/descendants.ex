defmodule Tiebeam.Descendants do
  @moduledoc false
  # The local processes that a process has started. The cost of these functions depends only on
  # that process. `Tiebeam.Descendants.Scanner` also finds the ones that it neither is linked to nor
  # awaits, which takes a scan of the VM.

  alias Tiebeam.Descendants.Scanner
  alias Tiebeam.OTP

  @doc """
  Kills a process and its linked descendants, even if they trap exits. Other linked processes
  receive the usual exit signal.
  """
  @spec kill(pid) :: :ok
  def kill(pid), do: kill_together(with_linked([pid]))

  @doc """
  Like `kill/1`, but then kills all other descendants too, in the background. `reason` is as in
  `kill_together/2`.
  """
  @spec kill_all([pid], reason :: term) :: :ok
  def kill_all(pids, reason \\ :kill) do
    pids = with_linked(pids)
    kill_together(pids, reason)
    Scanner.kill_descendants(pids)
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
      ports = Enum.flat_map(pids, &ports/1)
      # No order of signals suffices, because each exit spreads over links in both directions.
      for pid <- rest, traps_exits?(pid) and OTP.suspendable?(pid), do: OTP.block(pid)
      if reason != :kill and not traps_exits?(first), do: Process.exit(first, reason)
      Enum.each(pids, &Process.exit(&1, :kill))
      # A killed process closes its ports only after a turn in the run queue.
      Enum.each(ports, &:erlang.exit(&1, :killed))
    end)
  end

  defp traps_exits?(pid),
    do: node(pid) == node() and Process.info(pid, :trap_exit) == {:trap_exit, true}

  # Parents come first, because a process that is no server could restart its children.
  defp with_linked(pids),
    do: with_priority(fn -> pids |> Enum.flat_map(&[&1 | linked(&1)]) |> Enum.uniq() end)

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
  def linked(pid), do: Enum.flat_map(linked_children(pid), &[&1 | linked(&1)])

  @doc "Returns the processes that a process spawned and is still linked to."
  @spec linked_children(pid) :: [pid]
  def linked_children(pid) do
    for {:links, links} <- [node(pid) == node() and Process.info(pid, :links)],
        link when is_pid(link) and node(link) == node() <- links,
        Process.info(link, :parent) == {:parent, pid},
        do: link
  end

  @doc "Returns the ports that a process owns and is linked to, which includes most sockets."
  @spec ports(pid) :: [port]
  def ports(pid) do
    for {:links, links} <- [node(pid) == node() and Process.info(pid, :links)],
        link when is_port(link) <- links,
        Port.info(link, :connected) == {:connected, pid},
        do: link
  end

  @doc "Returns the tasks that a process may await, under any supervisor."
  @spec awaited_tasks(pid) :: [pid]
  def awaited_tasks(pid) do
    for {:monitors, monitors} <- [node(pid) == node() and Process.info(pid, :monitors)],
        {:process, task} when is_pid(task) and node(task) == node() <- monitors,
        pid in callers(task),
        do: task
  end

  @doc "Returns the processes that a local task was started for, as documented in `Task`."
  @spec callers(pid) :: [pid]
  def callers(pid) do
    case dictionary_value(pid, :"$callers") do
      [_ | _] = callers -> if List.improper?(callers), do: [], else: callers
      _none -> []
    end
  end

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
