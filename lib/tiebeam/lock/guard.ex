defmodule Tiebeam.Lock.Guard do
  @moduledoc false
  # Holds the lock of one `Tiebeam.Lock.trans/4` on behalf of its caller. It kills the caller's
  # work when the lease ends or the lock is lost.
  #
  # The work is the caller, and the processes that it has started since the grant and is linked to
  # or awaits, recursively. Earlier ones may be anything, even the cluster's own supervisor.

  require Logger

  alias Tiebeam.{Descendants, Table}
  alias Tiebeam.Descendants.Scanner

  # `earlier` has the caller's links and monitors at the grant. `suspended?` is what the cluster
  # last reported about the lock.
  @enforce_keys [:cluster, :name, :caller]
  defstruct @enforce_keys ++ [:token, :earlier, suspended?: false]

  @doc "Starts a guard for the caller, which must later `stop/1` it."
  @spec start(Tiebeam.name(), Tiebeam.Lock.name()) :: pid
  def start(cluster, name) do
    guard = %__MODULE__{cluster: cluster, name: name, caller: self()}
    # It must be scheduled ahead of the processes that it may have to stop.
    :erlang.spawn_opt(fn -> init(guard) end, priority: :high)
  end

  @doc "Begins to guard the caller, because the guard has been granted the lock."
  @spec enter(pid, Tiebeam.Lock.token()) :: term
  def enter(guard, token),
    do: send(guard, {:enter, token, Process.info(self(), [:links, :monitors])})

  @doc "Ends the guarding. Returns only if the lock has covered all of the caller's work."
  @spec leave(pid) :: :ok
  def leave(guard) do
    monitor = :erlang.monitor(:process, guard, alias: :reply_demonitor)
    send(guard, {:leave, monitor})

    receive do
      {^monitor, :ok} -> :ok
      {:DOWN, ^monitor, :process, _guard, reason} -> exit(reason)
    end
  end

  @doc "Stops the guard, which releases its lock or withdraws its request."
  @spec stop(pid) :: true
  def stop(guard), do: Process.exit(guard, :kill)

  defp init(%{caller: caller} = guard) do
    Scanner.exempt()
    Process.monitor(caller)

    receive do
      {:enter, token, related} ->
        earlier = related[:links] ++ Keyword.get_values(related[:monitors], :process)
        guard = %{guard | token: token, earlier: earlier}
        if monitor_tables(guard), do: run(guard), else: kill(guard)

      {:DOWN, _monitor, :process, ^caller, _reason} ->
        :ok
    end
  end

  # Work goes on early in the lease's margin. A short function thus finishes, so that a supervised
  # child that called it can be suspended between messages, and keeps its state.
  #
  # A notification with a lower token is about a grant whose reply was lost.
  defp run(%{caller: caller, token: token} = guard) do
    receive do
      {:tiebeam, _cluster, {status, :lock, _name, current}} when current >= token ->
        if status == :lost,
          do: kill(guard),
          else: run(%{guard | token: current, suspended?: status == :suspended})

      # After a stall of the VM, the function may have finished ahead of the notification.
      {:leave, from} ->
        if remaining(guard) > 0 do
          send(from, {from, :ok})
          receive do: ({:DOWN, _monitor, :process, ^caller, _reason} -> :ok)
        else
          kill(guard)
        end

      {:DOWN, _monitor, :process, ^caller, _reason} ->
        :ok

      {:DOWN, _monitor, :process, _table_owner, _reason} ->
        if monitor_tables(guard), do: run(guard), else: kill(guard)
    after
      if(guard.suspended?, do: div(remaining(guard), 3), else: :infinity) -> kill(guard)
    end
  end

  defp remaining(guard),
    do: Table.if_running(0, fn -> Table.Raft.exclusive_for(guard.cluster, guard.token) end)

  # The cluster may be killed, and report nothing.
  defp monitor_tables(guard),
    do: Table.if_running(nil, fn -> Table.monitor(Table.leases_of(guard.cluster)) end)

  # Returns the work, the caller first.
  defp walk([], work, _guard), do: work

  defp walk(generation, work, guard) do
    work = work ++ generation
    found = Descendants.inspect_each(generation, &children(&1, guard.caller))
    walk((Enum.uniq(found) -- work) -- guard.earlier, work, guard)
  end

  # A stream of tasks awaits them in a helper process, which is not among their callers.
  defp children(pid, caller) do
    tasks =
      for {:monitors, monitors} <- [Process.info(pid, :monitors)],
          {:process, task} when is_pid(task) and node(task) == node() <- monitors,
          Enum.any?(Descendants.callers(task), &(&1 in [pid, caller])),
          do: task

    Enum.filter(Descendants.owned_links(pid), &is_pid/1) ++ tasks
  end

  defp kill(%{name: name} = guard) do
    work = walk([guard.caller], [], guard)
    Descendants.kill_together(work, {:lock_lost, name})
    # This waits for the signals, because the guard's exit releases a lock that is still held.
    Enum.each(work, &Process.alive?/1)
    Process.flag(:priority, :normal)

    Logger.warning(
      "#{inspect(guard.cluster)}: stopped #{inspect(guard.caller)}: it lost the lock " <>
        "#{inspect(name)} inside Tiebeam.Lock.trans/4"
    )
  end
end
