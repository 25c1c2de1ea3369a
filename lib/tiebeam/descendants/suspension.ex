defmodule Tiebeam.Descendants.Suspension do
  @moduledoc false
  # Suspends a child and its descendants for one lease. This is a value in the lease's holder,
  # the child's `Tiebeam.Placement.Runner` or `Tiebeam.Registry.Strong.Guard`, whose messages
  # advance it.
  #
  # A process has settled when it is suspended between messages, as in release handling, or waits
  # in a `Tiebeam.Descendants.FencedCall`. A process that handles no system messages, such as a
  # task, has to be in such a call or exit.
  #
  # A callback may need the processes that its own process has started, so they are suspended one
  # generation at a time. Tasks come first, because they may need a server of their own
  # generation. Any other suspended server is resumed briefly when an unsettled process calls it,
  # during the first three quarters of the time until the deadline.
  #
  # Links and monitors lead to most descendants, at a cost that depends only on the child. When
  # those have settled, `Tiebeam.Descendants.Scanner` looks for the others in the background.
  #
  # An idle server is suspended on its next turn. Before then, it can handle only a `GenServer`
  # timeout that has expired meanwhile. If the whole VM was paused until its session may have
  # expired, the time until the deadline counts from when the VM wakes.
  #
  # The holder must have a high priority. It then needs only its own timer to reach a verdict at
  # the deadline. Polls merely save the state of more processes, and wait in the normal run queue.

  alias Tiebeam.{Descendants, OTP}
  alias Tiebeam.Descendants.{FencedCall, PollTimer, Scanner, Suspender}

  # How often unsettled processes are inspected, in milliseconds. A process has that long to settle
  # if it is found at or after the deadline.
  @poll_interval 10

  # How many calls are followed from an unsettled process: it may wait for a task or a shared
  # server.
  @max_depth 2

  # Inspecting a process that computes costs one of its time slices. Beyond this many descendants,
  # only the steps that exclusion needs are taken.
  @few 50

  @enforce_keys [:settle_until, :deadline, :monitor]
  defstruct @enforce_keys ++
              [:timer, :overtaken, phase: :suspended, processes: %{}, pending: %{}, ports: []]

  @typedoc """
  - `processes` - those found so far, and whether each handles system messages.
  - `pending` - the unsettled ones, by monitor.
  - `ports` - their ports and sockets, which can only be closed.
  - `monitor` - that of the `Tiebeam.Descendants.Suspender`.
  - `overtaken` - the server that may be suspended ahead of its backlog: see `overtake/2`.
  """
  @type t :: %__MODULE__{
          phase: {:settling, poll :: reference} | {:scanning, monitor :: reference} | :suspended,
          settle_until: integer,
          deadline: integer,
          timer: reference | nil,
          monitor: reference,
          overtaken: pid | nil,
          processes: %{pid => boolean},
          pending: %{reference => {pid, :server | :active_server | :plain}},
          ports: [port | :socket.socket()]
        }

  @typedoc """
  `:busy` means that at the deadline something still ran, or owned a port or a socket. `:expired`
  means that the work must be given up after the deadline, so none of it may run again.
  """
  @type outcome :: :ok | :busy | :expired

  @doc "Whether a message is for `handle/2`."
  defguard is_message(message)
           when elem(message, 0) == :suspension or
                  (is_tuple(elem(message, 0)) and elem(elem(message, 0), 0) == :suspension)

  @doc "Begins to suspend `child` and all descendants. `deadline` is in monotonic milliseconds."
  @spec start(child :: pid | nil, server? :: boolean, deadline :: integer) :: t
  def start(child, server?, deadline) do
    first = for pid <- List.wrap(child), into: %{}, do: {pid, server? or OTP.suspendable?(pid)}

    suspension = %__MODULE__{
      # What runs again needs the rest of the margin to finish its callback.
      settle_until: deadline - div(max(deadline - now(), 0), 4),
      deadline: deadline,
      monitor: :erlang.monitor(:process, Suspender.server(), tag: :suspension)
    }

    if child, do: hold(suspension, first), else: advance(suspension)
  end

  @doc """
  Suspends the child after its current callback, instead of after its backlog.

  A child that must be stopped anyway, for a port or a task, hands off a state without that
  backlog. Such a child therefore works on for as long as the deadline allows.
  """
  @spec overtake(t, child :: pid) :: t
  def overtake(suspension, child) do
    if only_servers?([child]), do: Suspender.overtake(child)
    # An earlier suspension's request to resume may still be queued, and undo the first attempt.
    message = {:suspension, suspension.deadline, :overtake}
    Process.send_after(self(), message, max(suspension.settle_until, now()), abs: true)
    %{suspension | overtaken: child}
  end

  defp only_servers?([]), do: true

  defp only_servers?(generation) do
    links = Enum.flat_map(generation, &Descendants.owned_links/1)

    length(links) <= @few and
      Enum.all?(links, &(is_pid(&1) and (OTP.suspendable?(&1) or OTP.file?(&1)))) and
      only_servers?(links)
  end

  @doc "Handles a message about the suspension, and ignores one about an earlier suspension."
  @spec handle(t, message :: tuple) :: {outcome, t}
  def handle(suspension, {{:suspension, monitor}, :ok})
      when is_map_key(suspension.pending, monitor),
      do: {:ok, settle(suspension, [monitor])}

  def handle(suspension, {:suspension, monitor, :process, _pid, _reason})
      when is_map_key(suspension.pending, monitor),
      do: {:ok, settle(suspension, [monitor])}

  def handle(%{phase: {:settling, poll}} = suspension, {:suspension, poll, :poll}),
    do: {:ok, suspension |> schedule_poll(poll) |> check()}

  def handle(%{deadline: deadline} = suspension, {:suspension, deadline, :check}),
    do: {:ok, check(suspension)}

  def handle(%{deadline: deadline} = suspension, {:suspension, deadline, {:overdue, monitor}}) do
    if suspension.ports != [] or is_map_key(suspension.pending, monitor),
      do: {:busy, suspension},
      else: {:ok, check(suspension)}
  end

  def handle(%{phase: {:scanning, scan}} = suspension, {:suspension, scan, {found, ports}}) do
    case next_generation(found) do
      next when next != %{} -> {:ok, hold(suspension, next)}
      _none -> {:ok, put_ports(%{suspension | phase: :suspended}, ports)}
    end
  end

  def handle(
        %{phase: {:scanning, scan}} = suspension,
        {:suspension, scan, :process, _pid, _reason}
      ),
      do: {:ok, advance(suspension)}

  def handle(%{deadline: deadline} = suspension, {:suspension, deadline, {:woken, pid}})
      when is_map_key(suspension.processes, pid) do
    suspension = hold(suspension, Map.take(suspension.processes, [pid]))
    {:ok, if(pid == suspension.overtaken, do: overtake(suspension, pid), else: suspension)}
  end

  def handle(%{deadline: deadline} = suspension, {:suspension, deadline, :overtake})
      when suspension.overtaken != nil do
    if not settled?(suspension, suspension.overtaken),
      do: Suspender.overtake(suspension.overtaken)

    {:ok, suspension}
  end

  def handle(%{deadline: deadline} = suspension, {:suspension, deadline, {:timeout, pid}}) do
    expiry = FencedCall.expiry(pid)
    {if(expiry != nil and expiry <= now(), do: :expired, else: :ok), suspension}
  end

  # Nothing holds the calls back any more.
  def handle(%{monitor: monitor} = suspension, {:suspension, monitor, :process, _pid, _reason}),
    do: {:expired, suspension}

  def handle(suspension, _message), do: {:ok, suspension}

  @doc """
  Returns when the verdict is due. That precedes the deadline by a millisecond for each descendant,
  within the last quarter of the margin, because killing them takes time on a busy node.
  """
  @spec due(t) :: integer
  def due(suspension) do
    descendants = max(map_size(suspension.processes) - 1, 0)
    max(suspension.deadline - descendants, suspension.settle_until)
  end

  @doc "Returns whether there are too many processes for a graceful stop within the margin."
  @spec large?(t) :: boolean
  def large?(suspension), do: map_size(suspension.processes) > @few

  @doc "Returns whether none of the processes found so far can act."
  @spec settled?(t) :: boolean
  def settled?(suspension), do: suspension.pending == %{} and suspension.ports == []

  @doc "Returns whether one of `pids/1` has settled."
  @spec settled?(t, pid | nil) :: boolean
  def settled?(suspension, pid), do: not List.keymember?(Map.values(suspension.pending), pid, 0)

  @doc "Returns whether only ports or sockets keep the processes from having settled."
  @spec only_ports?(t) :: boolean
  def only_ports?(suspension),
    do: suspension.ports != [] and Enum.all?(Map.values(suspension.pending), &suspends_next?/1)

  @doc "Closes the ports and sockets, and kills any descendants that have not been found."
  @spec close_ports(t) :: t
  def close_ports(suspension) do
    Enum.each(suspension.ports, &close/1)

    # Without the scan, only linked processes and ports are known.
    if suspension.phase != :suspended do
      Scanner.kill_descendants(pids(suspension))
      for pid <- pids(suspension), socket <- :socket.which_sockets(pid), do: close(socket)
    end

    %{suspension | ports: []}
  end

  defp close(port) when is_port(port) do
    Port.close(port)
  rescue
    ArgumentError -> :already_closed
  end

  defp close(socket), do: :socket.close(socket)

  @doc "Returns the processes found so far."
  @spec pids(t | nil) :: [pid]
  def pids(nil), do: []
  def pids(suspension), do: Map.keys(suspension.processes)

  @doc "Adds processes to `pids/1`, without suspending them."
  @spec add(t, [pid]) :: t
  def add(suspension, pids),
    do: update_in(suspension.processes, &Map.merge(Map.from_keys(pids, false), &1))

  @doc "Resumes the processes that no other lease keeps suspended."
  @spec resume(t | nil) :: :ok
  def resume(nil), do: :ok

  def resume(suspension) do
    cancel_scan(suspension)
    cancel_timer(suspension)
    Enum.each([suspension.monitor | Map.keys(suspension.pending)], &Process.demonitor/1)
    Suspender.release()
  end

  defp hold(suspension, generation) do
    pending =
      Map.new(generation, fn {pid, server?} ->
        kind = kind(pid, server?)
        {:erlang.monitor(:process, pid, tag: :suspension), {pid, kind}}
      end)

    holds =
      for {monitor, {pid, kind}} <- pending,
          do: {pid, if(kind != :plain, do: {:suspension, monitor})}

    Suspender.hold(holds, {suspension.settle_until, suspension.deadline})

    %{suspension | processes: Map.merge(suspension.processes, generation)}
    |> await(pending)
    |> check_at(max(suspension.settle_until, now() + @poll_interval))
  end

  # A server that is runnable without a message is in a callback, or about to handle its timeout.
  defp kind(pid, true = _server?) do
    case Process.info(pid, [:status, :message_queue_len]) do
      [status: :runnable, message_queue_len: 0] -> :active_server
      _other -> :server
    end
  end

  defp kind(_pid, false), do: :plain

  defp await(%{phase: {:settling, _poll}} = suspension, pending) when suspension.pending != %{},
    do: %{suspension | pending: Map.merge(suspension.pending, pending)}

  # A process that runs again may start others, which a scan in progress would miss.
  defp await(suspension, pending) do
    cancel_scan(suspension)
    schedule_poll(%{suspension | pending: pending}, make_ref())
  end

  defp schedule_poll(suspension, poll) do
    PollTimer.start({:suspension, poll, :poll}, @poll_interval)
    %{suspension | phase: {:settling, poll}}
  end

  defp check_at(suspension, time) do
    message = {:suspension, suspension.deadline, :check}
    %{cancel_timer(suspension) | timer: Process.send_after(self(), message, time, abs: true)}
  end

  defp cancel_timer(suspension) do
    if suspension.timer, do: Process.cancel_timer(suspension.timer, async: true, info: false)
    %{suspension | timer: nil}
  end

  defp settle(suspension, []), do: suspension

  defp settle(suspension, monitors) do
    Enum.each(monitors, &Process.demonitor/1)
    suspension = %{suspension | pending: Map.drop(suspension.pending, monitors)}
    if suspension.pending == %{}, do: advance(suspension), else: suspension
  end

  # No known process will run user code again.
  defp advance(%{processes: processes} = suspension) do
    related = &(Descendants.owned_links(&1) ++ Descendants.awaited_tasks(&1))
    all = Descendants.owned_links(self()) ++ Descendants.inspect_each(pids(suspension), related)
    {ports, pids} = Enum.split_with(all, &is_port/1)

    case next_generation(for pid <- pids, not is_map_key(processes, pid), do: {pid, []}) do
      next when next != %{} -> hold(suspension, next)
      _none -> suspension |> scan() |> put_ports(ports)
    end
  end

  defp scan(suspension) when suspension.pending == %{} do
    monitor = Scanner.request([self() | pids(suspension)], :suspension)
    cancel_timer(%{suspension | phase: {:scanning, monitor}})
  end

  defp scan(suspension), do: suspension

  defp put_ports(suspension, []), do: %{suspension | ports: []}
  defp put_ports(suspension, ports), do: check_at(%{suspension | ports: ports}, due(suspension))

  defp next_generation(found) do
    classify = fn {pid, origins} ->
      if Scanner.exempt?(pid) or OTP.file?(pid),
        do: [],
        else: [{pid, {origins, OTP.suspendable?(pid)}}]
    end

    many? = Enum.count(found) > @few
    {busy, others} = Enum.split_with(found, fn {pid, _origins} -> many? and computing?(pid) end)
    busy = for {pid, origins} <- busy, do: {pid, {origins, false}}
    found = Map.new(busy ++ Descendants.inspect_each(others, classify))

    oldest =
      for {pid, {origins, server?}} <- found,
          not Enum.any?(origins, &is_map_key(found, &1)),
          do: {pid, server?}

    case Enum.split_with(oldest, fn {_pid, server?} -> server? end) do
      {servers, []} -> Map.new(servers)
      {_servers, tasks} -> Map.new(tasks)
    end
  end

  defp computing?(pid),
    do: not OTP.proc_lib?(pid) and Process.info(pid, :status) == {:status, :runnable}

  defp check(suspension),
    do: if(now() < suspension.settle_until, do: assist(suspension), else: judge(suspension))

  # Lets callers finish, for as long as their callees may run again.
  defp assist(suspension) do
    settled =
      for {monitor, {pid, _kind} = process} <- suspension.pending,
          now() < suspension.settle_until,
          reduce: [] do
        settled ->
          if fenced?(process, suspension.deadline) do
            [monitor | settled]
          else
            serve_callees(pid, @max_depth)
            settled
          end
      end

    settle(suspension, settled)
  end

  # Decides whether the child can still act, once its callees may no longer be resumed. A pending
  # process is *fenced* (it waits in a fenced call, or is exempt), *idle* (a server that suspends
  # on its next turn), or else *running*. The first running process decides, so the rest are not
  # inspected. The fenced processes found until then settle.
  #
  # | pending processes       | ports | before `due/1`          | from `due/1` on     |
  # |-------------------------|-------|-------------------------|---------------------|
  # | at least one running    | any   | check again             | `:overdue`          |
  # | all fenced or idle      | no    | advance and check again | advance             |
  # | all fenced or idle      | yes   | advance and check again | advance, `:overdue` |
  # | none                    | no    | check again             | nothing             |
  # | none                    | yes   | check again             | `:overdue`          |
  #
  # To advance is to look for further descendants. `settle/2` does so when nothing is left
  # pending, but idle servers stay pending until they reply, hence `only_idle?`. Advancing may
  # replace or cancel the next check. `handle/2` turns `:overdue` into `:busy` if a port remains
  # or the running process is still pending, and otherwise checks again.
  defp judge(%{deadline: deadline} = suspension) do
    {settled, running} =
      Enum.reduce_while(suspension.pending, {[], nil}, fn {monitor, process}, {settled, nil} ->
        cond do
          fenced?(process, deadline) -> {:cont, {[monitor | settled], nil}}
          suspends_next?(process) -> {:cont, {settled, nil}}
          true -> {:halt, {settled, monitor}}
        end
      end)

    due? = now() >= due(suspension)

    # A server may reply during this check, so the verdict waits behind what has arrived.
    if due? and (running != nil or suspension.ports != []),
      do: send(self(), {:suspension, deadline, {:overdue, running}})

    only_idle? = running == nil and length(settled) < map_size(suspension.pending)
    suspension = if due?, do: suspension, else: check_at(suspension, due(suspension))
    suspension = settle(suspension, settled)
    if only_idle?, do: advance(suspension), else: suspension
  end

  defp fenced?({pid, kind}, deadline) do
    expiry = FencedCall.expiry(pid)

    if expiry != nil and expiry > now() do
      message = {:suspension, deadline, {:timeout, pid}}
      Process.send_after(self(), message, max(expiry, deadline), abs: true)
      true
    else
      # The scan may have found a helper before its first instruction.
      kind == :plain and Scanner.exempt?(pid)
    end
  end

  defp serve_callees(_pid, 0), do: :ok

  defp serve_callees(pid, depth) do
    for callee <- OTP.awaited(pid) do
      if node(callee) != node() or Suspender.times(callee),
        do: Suspender.serve(callee, pid),
        else: serve_callees(callee, depth - 1)
    end
  end

  # Waking an idle server can take longer than the margin, behind thousands of other processes.
  defp suspends_next?({pid, kind}), do: kind == :server and OTP.suspends_next?(pid)

  defp cancel_scan(%{phase: {:scanning, monitor}}), do: Process.demonitor(monitor)
  defp cancel_scan(_suspension), do: true

  defp now, do: System.monotonic_time(:millisecond)
end
