defmodule Tiebeam.Registry.Loser do
  @moduledoc false
  # Ends a process that lost its name in a conflict and must not continue without it.
  #
  # | the process | how it ends |
  # |---|---|
  # | a child of a supervisor | its supervisor stops it, as its `:shutdown` says, and counts no restart |
  # | another process that traps exits | in an orderly way, with the reason; it is killed if that takes too long |
  # | any other process | by an exit signal with the reason |
  #
  # Many names may be lost at once, when a network split heals. If the children just exited, they would use up their supervisor's
  # restarts: a `:permanent` child that cannot have its name also fails to start. So a supervisor that knows its children by id is asked
  # to start such a child once more. The child's start function sees which process has the name, and a failure does not count as a
  # restart.

  require Logger

  # The time for a process that traps exits, in milliseconds: the default of a supervisor for its children. Supervisors have no limit.
  @shutdown 5_000

  @doc "Ends a process whose name now belongs to another process, or to none. Does not wait for the end."
  @spec stop(Tiebeam.name(), pid, Tiebeam.Registry.name(), kept :: pid | nil) :: :ok
  def stop(cluster, pid, name, kept) do
    spawn(__MODULE__, :run, [cluster, pid, name, kept])
    :ok
  end

  @doc false
  def run(cluster, pid, name, kept) do
    Logger.info(
      "#{inspect(cluster)}: #{inspect(pid)} is ended: its name #{inspect(name)} is #{whose(kept)}"
    )

    # Supervisors treat this reason as an orderly end.
    stop(pid, {:shutdown, {:name_conflict, name, kept}})
  end

  defp whose(nil), do: "nobody's after a conflict"
  defp whose(kept), do: "that of #{inspect(kept)} after a conflict"

  defp stop(pid, reason) when node(pid) != node(), do: signal(pid, reason)

  defp stop(pid, reason) do
    unless stopped_by_supervisor?(pid) do
      case {Process.info(pid, :trap_exit), :proc_lib.translate_initial_call(pid)} do
        {{:trap_exit, true}, {:supervisor, _module, _arity}} ->
          stop_in_order(pid, reason, :infinity)

        # This process handles no system messages, so it gets an exit signal.
        {{:trap_exit, true}, {:proc_lib, :init_p, _arity}} ->
          signal(pid, reason)

        {{:trap_exit, true}, _behaviour} ->
          stop_in_order(pid, reason, @shutdown)

        _other ->
          Process.exit(pid, reason)
      end
    end
  end

  defp stop_in_order(pid, reason, timeout) do
    GenServer.stop(pid, reason, timeout)
  catch
    :exit, _reason -> Process.exit(pid, :kill)
  end

  defp signal(pid, reason) do
    monitor = Process.monitor(pid)
    Process.exit(pid, reason)

    receive do
      {:DOWN, ^monitor, :process, _pid, _reason} -> :ok
    after
      @shutdown -> Process.exit(pid, :kill)
    end
  end

  defp stopped_by_supervisor?(pid) do
    with {:parent, parent} when is_pid(parent) and node(parent) == node() <-
           Process.info(pid, :parent),
         {:supervisor, _module, _arity} <- :proc_lib.translate_initial_call(parent) do
      stop_child(parent, pid)
    else
      _ -> false
    end
  catch
    # The supervisor has ended, and its children with it.
    :exit, _reason -> not Process.alive?(pid)
  end

  # A supervisor whose children have no ids knows them by their pids.
  defp stop_child(supervisor, pid) do
    with {:error, _reason} <- :supervisor.terminate_child(supervisor, pid) do
      case List.keyfind(:supervisor.which_children(supervisor), pid, 1) do
        {id, _pid, _type, _modules} -> stop_named_child(supervisor, id)
        nil -> false
      end
    else
      :ok -> true
    end
  end

  defp stop_named_child(supervisor, id) do
    spec = :supervisor.get_childspec(supervisor, id)
    :ok = :supervisor.terminate_child(supervisor, id)
    with {:ok, %{restart: :permanent}} <- spec, do: start_again(supervisor, id)
    true
  end

  defp start_again(supervisor, id) do
    case :supervisor.restart_child(supervisor, id) do
      {:error, {:already_started, _holder}} ->
        :ok

      {:error, reason} when reason not in [:running, :restarting] ->
        Logger.info(
          "the child #{inspect(id)}, whose name was lost, did not start again: #{Exception.format_exit(reason)}"
        )

      _started ->
        :ok
    end
  end
end
