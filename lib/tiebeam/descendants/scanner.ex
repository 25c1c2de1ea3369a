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

  use GenServer

  alias Tiebeam.{Descendants, OTP}

  # Number of tasks that are asked at a high priority before other processes get a turn.
  @batch 256

  @typedoc """
  The descendants, each with the processes that it was started for, and whether any of them or of
  the roots owns a port or a socket.
  """
  @type result :: {%{pid => [pid]}, owns_port? :: boolean}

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
    GenServer.cast(server, {{tag, monitor}, roots})
    monitor
  end

  @doc "Asynchronously kills the descendants of processes, which may have exited."
  @spec kill_descendants([pid]) :: :ok
  def kill_descendants([]), do: :ok
  def kill_descendants(roots), do: GenServer.cast(server(), {:kill, roots})

  defp server do
    with nil <- Process.whereis(__MODULE__) do
      options = [
        name: __MODULE__,
        hibernate_after: 1_000,
        spawn_opt: [message_queue_data: :off_heap]
      ]

      case GenServer.start(__MODULE__, [], options) do
        {:ok, pid} -> pid
        {:error, {:already_started, pid}} -> pid
      end
    end
  end

  @impl true
  def init(requests) do
    exempt()
    # It must outlive the application that happened to start it.
    Process.group_leader(self(), Process.whereis(:init))
    {:ok, requests}
  end

  # The timeout fires when the mailbox is empty. At a higher priority than its callers, this process
  # would scan once for each of them.
  @impl true
  def handle_cast(request, requests), do: {:noreply, [request | requests], 0}

  @impl true
  def handle_info(_timeout, requests) do
    index = index()
    owners = port_owners()

    for {from, roots} <- requests do
      roots = MapSet.new(roots)
      found = with_priority(fn -> walk(Enum.to_list(roots), roots, index, %{}) end)
      pids = Map.keys(found)

      case from do
        {tag, monitor} ->
          owns_port? = Enum.any?(Enum.concat(roots, pids), &MapSet.member?(owners, &1))
          send(monitor, {tag, monitor, {found, owns_port?}})

        :kill ->
          Enum.each(pids, &Process.exit(&1, :kill))
          # They may have spawned others since the scan.
          kill_descendants(pids)
      end
    end

    {:noreply, []}
  end

  # Lists the processes by parent, and the tasks by caller.
  defp index do
    task = task_module()

    {children, tasks} =
      for pid <- Process.list(),
          [parent: parent, initial_call: call] <- [Process.info(pid, [:parent, :initial_call])],
          reduce: {%{}, []} do
        {children, tasks} ->
          {Map.update(children, parent, [pid], &[pid | &1]),
           if(elem(call, 0) == task, do: [pid | tasks], else: tasks)}
      end

    calls = Enum.flat_map(Enum.chunk_every(tasks, @batch), &calls/1)

    %{
      children: children,
      tasks: Enum.group_by(calls, &elem(&1, 0), &elem(&1, 1)),
      global: MapSet.new(:global.registered_names(), &:global.whereis_name/1)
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

    with_priority(fn ->
      for task <- tasks, caller <- Descendants.callers(task), do: {caller, task}
    end)
  end

  # A process answers at the priority of the one that asks. At a normal one, each answer would
  # queue behind all processes that compute.
  defp with_priority(fun) do
    Process.flag(:priority, :high)
    tap(fun.(), fn _result -> Process.flag(:priority, :normal) end)
  end

  defp walk([], _roots, _index, found), do: found

  defp walk([origin | rest], roots, index, found) do
    [children, tasks] =
      for started <- [index.children, index.tasks],
          do: started |> Map.get(origin, []) |> Enum.reject(&(&1 in roots or exempt?(&1)))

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

  defp port_owners do
    ports = for port <- Port.list(), {_key, pid} <- [Port.info(port, :connected)], do: pid

    sockets =
      for socket <- :socket.which_sockets(),
          {:ok, pid} <- [:socket.getopt(socket, {:otp, :controlling_process})],
          do: pid

    MapSet.new(ports ++ sockets)
  end
end
