defmodule Tiebeam.Descendants.Scanner do
  @moduledoc false
  # Finds all local descendants of a process, in the background. Only a scan of the whole VM shows
  # an unlinked process or a task under a shared supervisor. An expired lease affects thousands of
  # children at once, so one process serves all waiting requests from one scan. It is started on
  # demand.
  #
  # A process's parent and initial call can be read without scheduling it, and rule out most. Only
  # tasks and the descendants themselves are asked for more.
  #
  # A named process that is not linked to its parent counts as a shared service, not a descendant.
  #
  # A task costs the scan 20 times as much as another process, and on Elixir 1.14 so does a server.
  # The scan runs at normal priority, and needs a dirty CPU scheduler beyond about 30,000 processes.

  use GenServer

  alias Tiebeam.{Descendants, OTP}
  alias Tiebeam.Descendants.SharedServer

  # Number of tasks that are asked at a high priority before other processes get a turn.
  @batch 256

  @typedoc """
  The descendants, each with the processes that it was started for, and the ports and sockets
  that they or the roots own.
  """
  @type result :: {%{pid => [pid]}, [port | :socket.socket()]}

  @doc "Excludes the caller, a helper that runs no user code, from its parent's descendants."
  @spec exempt :: term
  def exempt, do: Process.put(__MODULE__, :exempt)

  @spec exempt?(pid) :: boolean
  def exempt?(pid), do: Descendants.dictionary_value(pid, __MODULE__) != nil

  @doc """
  Requests the descendants of `roots`, and returns a monitor of the scanner with this `tag`. The
  caller receives `{tag, monitor, result}`, which removes the monitor.
  """
  @spec request([pid], tag :: atom) :: reference
  def request(roots, tag) do
    server = server()
    monitor = :erlang.monitor(:process, server, tag: tag, alias: :reply_demonitor)
    GenServer.cast(server, {{tag, monitor}, roots, sequence_number()})
    monitor
  end

  @doc "Asynchronously kills the descendants of processes, which may have exited."
  @spec kill_descendants([pid]) :: :ok
  def kill_descendants([]), do: :ok
  def kill_descendants(roots), do: GenServer.cast(server(), {:kill, roots, sequence_number()})

  defp server, do: SharedServer.ensure_started(__MODULE__)

  @impl true
  def init([]) do
    exempt()
    Process.flag(:priority, :normal)
    Descendants.leave_application()
    {:ok, nil}
  end

  # A scan serves all requests that were made before it began. They stay in the mailbox until their
  # turn, and the index is in ETS, because garbage collections would multiply their size. At a higher
  # priority than its callers, this process would scan once for each of them.
  @impl true
  def handle_cast({_from, _roots, made} = request, index)
      when index == nil or index.began < made do
    delete(index)
    handle_cast(request, index())
  end

  def handle_cast({from, roots, _made}, index) do
    roots = MapSet.new(roots)
    found = Descendants.with_priority(fn -> walk(Enum.to_list(roots), roots, index, %{}) end)
    pids = Map.keys(found)

    case from do
      {tag, monitor} ->
        ports = Enum.flat_map(Enum.concat(roots, pids), &Map.get(index.ports, &1, []))
        send(monitor, {tag, monitor, {found, ports}})

      :kill ->
        Descendants.kill_together(pids)
        # They may have spawned others since the scan.
        kill_descendants(pids)
    end

    {:noreply, index, 0}
  end

  # The timeout fires when the mailbox is empty.
  @impl true
  def handle_info(_timeout, index) do
    delete(index)
    {:noreply, nil}
  end

  defp delete(nil), do: :ok
  defp delete(index), do: Enum.each([index.children, index.tasks], &:ets.delete/1)

  defp sequence_number, do: System.unique_integer([:monotonic])

  # Lists the processes by parent, and the tasks by caller.
  defp index do
    began = sequence_number()
    task = task_module()
    [children, calls] = for _table <- 1..2, do: :ets.new(__MODULE__, [:duplicate_bag, :private])

    tasks =
      for pid <- Process.list(),
          [parent: parent, initial_call: call] <- [Process.info(pid, [:parent, :initial_call])],
          reduce: [] do
        tasks ->
          :ets.insert(children, {parent, pid})
          if elem(call, 0) == task, do: [pid | tasks], else: tasks
      end

    for batch <- Enum.chunk_every(tasks, @batch), do: :ets.insert(calls, calls(batch))

    %{
      began: began,
      children: children,
      tasks: calls,
      global: MapSet.new(:global.registered_names(), &:global.whereis_name/1),
      ports: ports_by_owner()
    }
  end

  # Older versions of Elixir start tasks with `:proc_lib`, so servers cannot be ruled out there.
  defp task_module do
    {:ok, task} = Task.start(Process, :sleep, [:infinity])
    {:initial_call, {module, _function, _arity}} = Process.info(task, :initial_call)
    Process.exit(task, :kill)
    module
  end

  defp calls(tasks) do
    :erlang.yield()

    Descendants.with_priority(fn ->
      for task <- tasks, caller <- Descendants.callers(task), do: {caller, task}
    end)
  end

  defp walk([], _roots, _index, found), do: found

  defp walk([origin | rest], roots, index, found) do
    [children, tasks] =
      for started <- [index.children, index.tasks] do
        for {_origin, pid} <- :ets.lookup(started, origin),
            not (pid in roots or exempt?(pid)),
            do: pid
      end

    pids = Enum.uniq(tasks ++ Enum.reject(children, &shared?(&1, origin, index.global)))
    new = Enum.reject(pids, &is_map_key(found, &1))
    found = Enum.reduce(pids, found, &Map.update(&2, &1, [origin], fn all -> [origin | all] end))
    walk(new ++ rest, roots, index, found)
  end

  # A `Registry` links to the servers that it names.
  defp shared?(pid, parent, global) do
    with [links: links, registered_name: name] <- Process.info(pid, [:links, :registered_name]) do
      other? =
        &(is_pid(&1) and node(&1) == node() and Process.info(&1, :parent) != {:parent, pid})

      parent not in links and
        (name != [] or pid in global or (Enum.any?(links, other?) and OTP.suspendable?(pid)))
    end
  end

  defp ports_by_owner do
    ports = for port <- Port.list(), {_key, pid} <- [Port.info(port, :connected)], do: {pid, port}

    sockets =
      for socket <- :socket.which_sockets(),
          {:ok, pid} <- [:socket.getopt(socket, {:otp, :controlling_process})],
          do: {pid, socket}

    Enum.group_by(ports ++ sockets, &elem(&1, 0), &elem(&1, 1))
  end
end
