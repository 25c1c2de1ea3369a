defmodule Tiebeam.Registry.Conflicts.Loser do
  @moduledoc false
  # Stops a process that lost a name conflict and must not run without the name.
  #
  # | process | how it is stopped |
  # |---|---|
  # | a supervised child | by `Tiebeam.Registry.Conflicts.SupervisedChild`, according to its `:shutdown` |
  # | another process that traps exits | gracefully, with the reason; killed after a timeout |
  # | any other process | by an exit signal with the reason |

  require Logger

  alias Tiebeam.Registry.Conflicts.SupervisedChild

  # Shutdown timeout for a process that traps exits, in milliseconds: OTP's default for workers.
  # Supervisors have no timeout.
  @shutdown_timeout 5_000

  @doc """
  Asynchronously stops a process whose name now has another holder, or none. A replacement is
  routine, so only a conflict is logged.
  """
  @spec stop(Tiebeam.name(), pid, Tiebeam.Registry.name(), winner :: pid | nil, boolean) :: :ok
  def stop(cluster, pid, name, winner, replaced? \\ false) do
    spawn(__MODULE__, :run, [cluster, pid, name, winner, replaced?])
    :ok
  rescue
    # The process table is full, and the cluster server cannot wait for a graceful stop.
    SystemLimitError ->
      Process.exit(pid, {:shutdown, {:name_conflict, name, winner}})
      :ok
  end

  @doc false
  def run(cluster, pid, name, winner, replaced? \\ false) do
    unless replaced? do
      Logger.info(
        "#{inspect(cluster)}: #{inspect(pid)} lost the name #{inspect(name)} in a conflict " <>
          "and is being stopped; #{describe_winner(winner)}"
      )
    end

    # Supervisors treat this reason as a normal exit.
    stop(pid, {:shutdown, {:name_conflict, name, winner}})
  end

  defp describe_winner(nil), do: "the name has no holder"
  defp describe_winner(winner), do: "the holder is #{inspect(winner)}"

  defp stop(pid, reason) when node(pid) != node(), do: signal(pid, reason)

  defp stop(pid, {:shutdown, {:name_conflict, _name, winner}} = reason) do
    unless stopped_by_supervisor?(pid, winner) do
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

  defp stopped_by_supervisor?(pid, winner) do
    stopped = SupervisedChild.stop(SupervisedChild.supervisor(pid), pid)

    with {:ok, child} <- stopped,
         {:error, reason} <- SupervisedChild.restart(child, winner) do
      Logger.warning(
        "failed to restart child #{inspect(child.id)} " <>
          "after it lost its name: #{Exception.format_exit(reason)}"
      )
    end

    stopped != :unsupervised
  end
end
