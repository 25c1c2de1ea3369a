defmodule Support.Starts do
  @moduledoc "The ways in which applications start named processes. Runs on the node under test."

  import Support.Eventually

  def start(name), do: Agent.start(Map, :new, [], name: name)

  @doc "Stops a holder on another node, sees it exit, and starts its successor here."
  def replace(node, name, lookup?) do
    {:ok, holder} = :erpc.call(node, __MODULE__, :start, [name])
    if lookup?, do: eventually(fn -> GenServer.whereis(name) == holder end)
    :ok = Agent.stop(holder)
    start(name)
  end

  @doc "A child that every node supervises: the first runs the process, and the others link to it."
  def child_spec(name), do: %{id: name, start: {__MODULE__, :start_or_link, [name]}}

  def start_or_link(name) do
    with {:error, {:already_started, pid}} <- Agent.start_link(Map, :new, [], name: name) do
      Process.link(pid)
      {:ok, pid}
    end
  end

  @doc "Increments an agent's counter in two steps, under a registry's lock."
  def increment(registry, agent, times) do
    for _ <- 1..times do
      Tiebeam.GlobalRegistry.lock(registry, :counter, fn ->
        count = Agent.get(agent, & &1)
        Agent.update(agent, fn _count -> count + 1 end)
      end)
    end
  end
end
