defmodule Support.Contenders do
  @moduledoc """
  Processes with `:via` names, one for each way of losing a name conflict. Runs on the node under
  test.
  """

  alias Tiebeam.Registry

  @doc """
  Starts one process for each name; the name says which kind. Returns the processes in the order
  of the names.
  """
  def start(cluster, names) do
    run_detached(fn ->
      for name <- names do
        {:ok, pid} = start_one(name, {:via, Registry, {cluster, name}})
        pid
      end
    end)
  end

  defp start_one({:plain, _}, via), do: Agent.start(fn -> :ok end, name: via)
  defp start_one({:traps_exits, _}, via), do: Agent.start(&trap_exits/0, name: via)

  defp start_one({:supervisor, _}, via),
    do: Supervisor.start_link(children(1), strategy: :one_for_one, name: via)

  defp start_one({:notify, _}, {:via, Registry, {cluster, name}}),
    do:
      Agent.start(fn -> :ok end,
        name: {:via, Registry, {cluster, :default, name, nil, on_conflict: :notify}}
      )

  defp trap_exits, do: Process.flag(:trap_exit, true)

  defp children(count),
    do: for(n <- 1..count, do: %{id: n, start: {Agent, :start_link, [&trap_exits/0]}})

  @doc """
  Starts a supervisor with a child for each name, all of one restart type; with `:dynamic` a
  dynamic supervisor. The supervisor has the default restart limit: three in five seconds.
  """
  def supervise(cluster, :dynamic, names) do
    run_detached(fn ->
      {:ok, supervisor} = DynamicSupervisor.start_link([])

      for name <- names,
          do:
            {:ok, _} = DynamicSupervisor.start_child(supervisor, child(cluster, :permanent, name))

      supervisor
    end)
  end

  def supervise(cluster, restart, names) do
    run_detached(fn ->
      children = for name <- names, do: child(cluster, restart, name)
      {:ok, supervisor} = Supervisor.start_link(children, strategy: :one_for_one)
      supervisor
    end)
  end

  defp child(cluster, restart, name) do
    options = [name: {:via, Registry, {cluster, name}}]

    %{
      id: name,
      restart: restart,
      start: {Agent, :start_link, [Function, :identity, [:ok], options]}
    }
  end

  # Runs `start` in a separate process, which survives the call, and an exit of the linked
  # supervisors.
  defp run_detached(start) do
    caller = self()

    spawn(fn ->
      trap_exits()
      send(caller, {:started, start.()})
      Process.sleep(:infinity)
    end)

    receive do
      {:started, started} -> started
    end
  end
end
