defmodule Support.Departure do
  @moduledoc "Records what a subscriber can still look up when it learns that a member is gone."

  alias Tiebeam.{Group, Registry}

  @doc "Registers `count` names for one process, and joins it to a tenth as many groups."
  def populate(cluster, count) do
    pid = spawn(Process, :sleep, [:infinity])
    for n <- 1..count, do: :ok = Registry.register(cluster, {node(), n}, pid)
    for n <- 1..div(count, 10), do: :ok = Group.join(cluster, {node(), n}, pid)
    :ok
  end

  @doc "Returns the number of names and of groups that `populate/2` has created on a node."
  def listed(cluster, node) do
    count = &Enum.count(&1, fn name -> match?({^node, _n}, name) end)
    {count.(Registry.names(cluster)), count.(Group.groups(cluster))}
  end

  @doc "Starts a subscriber that waits for the departure of a node."
  def observe(cluster, node) do
    {:ok, observer} = Agent.start(fn -> Tiebeam.subscribe(cluster) end)

    Agent.cast(observer, fn :ok ->
      # It must not be slower than the purge.
      Process.flag(:priority, :max)

      receive do
        {:tiebeam, ^cluster, {:member, change, %{node: ^node}}} when change in [:down, :left] ->
          {change, listed(cluster, node)}
      end
    end)

    observer
  end

  @doc "Returns the event's kind, and the result of `listed/2` at that time."
  def result(observer), do: Agent.get(observer, & &1, 60_000)
end
