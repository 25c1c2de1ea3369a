defmodule Support.Names do
  @moduledoc "Registered processes that record their messages. Runs on the node under test."

  @doc """
  Starts a process for each name and registers it. Returns `{name, pid, reply}` in the order of
  the names.
  """
  def register(cluster, names, options \\ []) do
    recorder = recorder()

    for name <- names do
      pid = spawn(fn -> hold(recorder) end)
      {name, pid, Tiebeam.Registry.register(cluster, name, pid, node(), options)}
    end
  end

  @doc "Starts a subscriber, whose messages `events/0` returns too."
  def subscribe(cluster, options \\ []) do
    {recorder, caller} = {recorder(), self()}

    subscriber =
      spawn(fn ->
        send(caller, {self(), Tiebeam.Registry.subscribe(cluster, options)})
        hold(recorder)
      end)

    receive do: ({^subscriber, :ok} -> subscriber)
  end

  @doc "Returns the messages of the processes, as `{pid, event}`, in order."
  def events do
    send(recorder(), {:events, self()})

    receive do
      {:events, events} -> events
    end
  end

  def alive(pids), do: Enum.filter(pids, &Process.alive?/1)

  @doc "Returns the processes of the names as this node sees them."
  def view(cluster, names), do: for(name <- names, do: Tiebeam.Registry.whereis(cluster, name))

  @doc """
  Joins groups, and calls the cluster server of `node` after each join. Returns the groups that it
  did not know yet.
  """
  def overtaken_joins(cluster, node, count) do
    for group <- 1..count,
        :ok = Tiebeam.Group.join(cluster, group, self()),
        GenServer.call({:tiebeam, node}, {:members, group}, 30_000) != [self()],
        do: group
  end

  @doc """
  Joins a group and replaces a holder while the process table is full. Returns both replies, and
  the holder's exit reason.
  """
  def at_process_limit(cluster) do
    # The first round loads the code.
    for full? <- [false, true] do
      {holder, monitor} = spawn_monitor(Process, :sleep, [:infinity])
      :ok = Tiebeam.Registry.register(cluster, full?, holder, nil, on_conflict: :exit)
      fillers = if full?, do: fill_process_table([]), else: []
      joined = Tiebeam.Group.join(cluster, full?, self())
      replaced = Tiebeam.Registry.register(cluster, full?, self(), nil, replace: true)
      reason = receive do: ({:DOWN, ^monitor, :process, _pid, reason} -> reason)
      for pid <- fillers, do: Process.exit(pid, :kill)
      {joined, replaced, reason}
    end
    |> List.last()
  end

  defp fill_process_table(pids) do
    if :erlang.system_info(:process_count) < :erlang.system_info(:process_limit),
      do: fill_process_table([spawn(Process, :sleep, [:infinity]) | pids]),
      else: pids
  end

  @doc "A function for `:resolve`: keeps the process on the node whose name comes last."
  def last_node(_scope, _name, {one, _}, {other, _}), do: Enum.max_by([one, other], &node/1)

  def neither(_scope, _name, _one, _other), do: nil

  defp hold(recorder) do
    receive do
      {:tiebeam, _cluster, event} -> send(recorder, {:event, self(), event})
    end

    hold(recorder)
  end

  defp recorder do
    case Process.whereis(__MODULE__) do
      nil ->
        pid = spawn(fn -> record([]) end)
        Process.register(pid, __MODULE__)
        pid

      pid ->
        pid
    end
  end

  defp record(events) do
    receive do
      {:event, pid, event} ->
        record([{pid, event} | events])

      {:events, caller} ->
        send(caller, {:events, Enum.reverse(events)})
        record(events)
    end
  end
end
