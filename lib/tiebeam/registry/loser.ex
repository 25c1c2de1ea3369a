defmodule Tiebeam.Registry.Loser do
  @moduledoc false
  # Stops a process that lost a name conflict and must not run without the name.
  #
  # | process | how it is stopped |
  # |---|---|
  # | a supervised child | by its supervisor, according to its `:shutdown`, without counting a restart |
  # | another process that traps exits | gracefully, with the reason; killed after a timeout |
  # | any other process | by an exit signal with the reason |
  #
  # Many names can be lost together when a netsplit heals. If the children simply exited, they
  # would exhaust their supervisor's restart intensity, because a `:permanent` child that cannot
  # register its name also fails to start. A supervisor with child ids is therefore asked to
  # restart such a child once. The child's start function sees the current holder, and a failure
  # does not count as a restart.

  require Logger

  # Shutdown timeout for a process that traps exits, in milliseconds: OTP's default for workers.
  # Supervisors have no timeout.
  @shutdown_timeout 5_000

  @doc "Asynchronously stops a process whose name now has another holder, or none."
  @spec stop(Tiebeam.name(), pid, Tiebeam.Registry.name(), winner :: pid | nil) :: :ok
  def stop(cluster, pid, name, winner) do
    spawn(__MODULE__, :run, [cluster, pid, name, winner])
    :ok
  end

  @doc false
  def run(cluster, pid, name, winner) do
    Logger.info(
      "#{inspect(cluster)}: #{inspect(pid)} lost the name #{inspect(name)} in a conflict " <>
        "and is being stopped; #{describe_winner(winner)}"
    )

    # Supervisors treat this reason as a normal exit.
    stop(pid, {:shutdown, {:name_conflict, name, winner}})
  end

  defp describe_winner(nil), do: "the name has no holder"
  defp describe_winner(winner), do: "the holder is #{inspect(winner)}"

  defp stop(pid, reason) when node(pid) != node(), do: signal(pid, reason)

  defp stop(pid, reason) do
    unless stopped_by_supervisor?(pid) do
      case {Process.info(pid, :trap_exit), Tiebeam.OTP.initial_call(pid)} do
        {{:trap_exit, true}, {:supervisor, _module, _arity}} ->
          stop_gracefully(pid, reason, :infinity)

        # This process handles no system messages, so it gets an exit signal.
        {{:trap_exit, true}, {:proc_lib, :init_p, _arity}} ->
          signal(pid, reason)

        {{:trap_exit, true}, _behaviour} ->
          stop_gracefully(pid, reason, @shutdown_timeout)

        _other ->
          Process.exit(pid, reason)
      end
    end
  end

  defp stop_gracefully(pid, reason, timeout) do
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
      @shutdown_timeout -> Process.exit(pid, :kill)
    end
  end

  defp stopped_by_supervisor?(pid) do
    with {:parent, parent} when is_pid(parent) and node(parent) == node() <-
           Process.info(pid, :parent),
         {:supervisor, _module, _arity} <- Tiebeam.OTP.initial_call(parent) do
      stop_child(parent, pid)
    else
      _ -> false
    end
  catch
    # The supervisor has exited, along with its children.
    :exit, _reason -> not Process.alive?(pid)
  end

  # A supervisor without child ids identifies its children by pid.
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
    with {:ok, %{restart: :permanent}} <- spec, do: restart_child(supervisor, id)
    true
  end

  defp restart_child(supervisor, id) do
    case :supervisor.restart_child(supervisor, id) do
      {:error, {:already_started, _holder}} ->
        :ok

      {:error, reason} when reason not in [:running, :restarting] ->
        Logger.info(
          "failed to restart child #{inspect(id)} " <>
            "after it lost its name: #{Exception.format_exit(reason)}"
        )

      _started ->
        :ok
    end
  end
end
