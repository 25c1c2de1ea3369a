defmodule Support.Mesh do
  @moduledoc """
  Inspects `global` on a set of nodes: known nodes, names and locks.

  The test node queries them without joining, because its `connect_all` is off.
  """
  import Support.Eventually
  alias Support.{OsProcess, Target}

  @doc "Makes `from` connect to `to`."
  def dial(from, to), do: Target.on(from, :net_kernel, :connect_node, [to.node])

  @doc "Connects all targets, and waits until they have joined."
  def join([first | others] = targets) do
    for other <- others, do: true = dial(other, first)
    await_joined(targets)
  end

  @doc """
  Waits until all know each other, have the same names, and hold no lock. Returns how many
  milliseconds that took.
  """
  def await_joined(targets, timeout \\ 60_000) do
    started = System.monotonic_time(:millisecond)
    eventually(fn -> state(targets) == expected_state(targets) end, timeout)
    System.monotonic_time(:millisecond) - started
  rescue
    error in ExUnit.AssertionError ->
      ExUnit.Assertions.flunk(
        "no mesh: #{error.message}\n#{inspect(state(targets), pretty: true)}"
      )
  end

  @doc """
  Returns the partitions: lists of nodes that know each other and are connected. Returns
  `:unsettled` while the nodes do not agree, or while there are locks.
  """
  def partitions(targets) do
    all = Enum.map(targets, & &1.node)

    seen =
      for target <- targets,
          do: {target.node, Enum.sort([target.node | known(target) -- (known(target) -- all)])}

    connected =
      for target <- targets, do: {target.node, Enum.sort([target.node | connected(target, all)])}

    groups = seen |> Enum.map(&elem(&1, 1)) |> Enum.uniq() |> Enum.sort()

    if seen == connected and Enum.sort(List.flatten(groups)) == Enum.sort(all) and
         Enum.all?(targets, &(locks(&1) == [])),
       do: groups,
       else: :unsettled
  end

  @doc "Returns the partitions, once they have stayed the same for `stable_for` milliseconds."
  def await_stable(targets, stable_for \\ 1_500) do
    groups = eventually(fn -> with :unsettled <- partitions(targets), do: nil end)
    Process.sleep(stable_for)
    if partitions(targets) == groups, do: groups, else: await_stable(targets, stable_for)
  end

  @doc "Returns the nodes that `global` on the target knows."
  def known(target), do: call(target, :get_known)

  @doc "Returns the locks on the target."
  def locks(target), do: Target.on(target, :ets, :tab2list, [:global_locks])

  @doc "Returns the names on the target, as a map from names to pids."
  def names(target) do
    for name <- Target.on(target, :global, :registered_names, []),
        pid = Target.on(target, :global, :whereis_name, [name]),
        is_pid(pid),
        into: %{},
        do: {name, pid}
  end

  @doc "Calls the name server of the target."
  def call(target, request),
    do: GenServer.call({:global_name_server, target.node}, request, 20_000)

  @doc "Returns whether the target has logged that it removes a node."
  def warned?(target), do: OsProcess.output(target.process) =~ "prevent overlapping partitions"

  defp state(targets) do
    all = Enum.map(targets, & &1.node)

    for target <- targets do
      %{
        node: target.node,
        known: target |> known() |> Enum.sort(),
        connected: target |> connected(all) |> Enum.sort(),
        names: names(target),
        locks: locks(target)
      }
    end
  end

  defp expected_state([first | _] = targets) do
    all = Enum.map(targets, & &1.node)
    names = names(first)

    for %{node: node} <- targets do
      others = Enum.sort(all -- [node])
      %{node: node, known: others, connected: others, names: names, locks: []}
    end
  end

  defp connected(target, all) do
    nodes = Target.on(target, :erlang, :nodes, [])
    Enum.filter(all, &(&1 in nodes))
  end
end
