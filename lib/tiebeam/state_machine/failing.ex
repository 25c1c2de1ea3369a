defmodule Tiebeam.StateMachine.Failing do
  @moduledoc false
  # Lists a replica as failing work while it is down or keeps crashing, so that every member shows
  # it. A replica may be busy or gone, so another process polls its status, and holds the entry.

  alias Tiebeam.{Placement, Registry, Table}
  alias Tiebeam.Descendants.Scanner

  # In milliseconds. A single restart is over sooner.
  @interval 1_000

  @doc "Follows the calling replica. If that leaves a failure behind, follows its successors too."
  @spec start(Tiebeam.name(), GenServer.name()) :: pid
  def start(cluster, process) do
    replica = self()

    spawn(fn ->
      Scanner.exempt()
      poll(cluster, process, replica, nil)
    end)
  end

  # `listed` is the name of this process's entry.
  defp poll(cluster, process, replica, listed) do
    alive? = Process.alive?(replica)
    sleep()
    current = Table.if_running(nil, fn -> publish(cluster, process) end)
    if listed not in [nil, current], do: Placement.Failing.delete(cluster, listed)
    if alive? or current != nil, do: poll(cluster, process, replica, current)
  end

  defp sleep do
    receive do
      _registry_reply -> sleep()
    after
      @interval -> :ok
    end
  end

  defp publish(cluster, process) do
    with {machine, reason, crashes} <- Table.Machines.failure(cluster, process) do
      name = {:state_machine, machine, 0, node()}
      first = %{since: System.os_time(:millisecond), missing_code: false}
      {holder, old} = Registry.lookup(cluster, name, scope: :tiebeam_failing) || {self(), first}
      new = Map.merge(old, %{reason: reason, failures: max(crashes, 1)})

      if holder == self() do
        if new != old, do: Placement.Failing.put(cluster, name, new)
        name
      end
    end
  end
end
