defmodule Tiebeam.StateMachine.Watcher do
  @moduledoc false
  # Records how a replica exits, which a killed replica cannot do itself.

  alias Tiebeam.Table

  @doc "Watches the calling replica."
  @spec start(Tiebeam.name(), GenServer.name()) :: :ok
  def start(cluster, process) do
    {replica, [parent | _]} = {self(), Process.get(:"$ancestors")}
    Tiebeam.StateMachine.Failing.start(cluster, process)
    {watcher, monitor} = spawn_monitor(fn -> watch(cluster, process, replica, parent) end)

    # A monitor that is set after the exit gets no reason.
    receive do
      {^watcher, :watching} -> Process.demonitor(monitor, [:flush])
      {:DOWN, ^monitor, :process, _watcher, _reason} -> true
    end

    :ok
  end

  defp watch(cluster, process, replica, parent) do
    started = Table.Machines.now()
    parent = GenServer.whereis(parent) || replica
    [replica_monitor, parent_monitor] = Enum.map([replica, parent], &Process.monitor/1)
    send(replica, {self(), :watching})
    reason = await_exit(replica_monitor)

    if orderly?(reason) or exited_with?(parent, parent_monitor, reason),
      do: Table.Machines.stopped(cluster, process, replica),
      else: Table.Machines.crashed(cluster, process, replica, started, reason)
  end

  defp orderly?(reason), do: reason in [:normal, :shutdown] or match?({:shutdown, _}, reason)

  # A replica that exits with its owner, such as a singleton, may next run on another node.
  defp exited_with?(parent, monitor, reason),
    do: not Process.alive?(parent) and await_exit(monitor) == reason

  defp await_exit(monitor), do: receive(do: ({:DOWN, ^monitor, :process, _pid, reason} -> reason))
end
