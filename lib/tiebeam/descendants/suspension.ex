defmodule Tiebeam.Descendants.Suspension do
  @moduledoc false
  # Suspends a child and its descendants for one lease. This is a value in the lease's holder,
  # the child's `Tiebeam.Placement.Runner` or `Tiebeam.Registry.Guard`, whose messages advance it.
  #
  # A process has settled when it is suspended between messages, as in release handling, or waits
  # in a `Tiebeam.Descendants.FencedCall`. A process that handles no system messages, such as a
  # task, has to be in such a call or exit.
  #
  # A callback may need the processes that its own process has started, so they are suspended one
  # generation at a time. Tasks come first, because they may need a server of their own
  # generation. Any other suspended server is resumed briefly when an unsettled process calls it.
  #
  # Links and monitors lead to most descendants, at a cost that depends only on the child. When
  # those have settled, `Tiebeam.Descendants.Scanner` looks for the others in the background.
  #
  # A holder takes each step at a high priority. Otherwise, whenever it waits for another process,
  # it would queue behind all other holders, and their heaps would grow at the same time.

  alias Tiebeam.{Descendants, OTP}
  alias Tiebeam.Descendants.{FencedCall, Scanner, Suspender}

  # How often unsettled processes are inspected, in milliseconds. An idle server has that long to
  # reply if it is asked at or after the deadline.
  @poll_interval 10

  # How many calls are followed from an unsettled process: it may wait for a task or a shared
  # server.
  @max_depth 2

  @enforce_keys [:settle_until, :deadline, :monitor]
  defstruct @enforce_keys ++ [phase: :suspended, processes: %{}, pending: %{}]

  @typedoc """
  `processes` are those found so far, and whether each handles system messages. `pending` has the
  unsettled ones by monitor, or `:port` for a port or a socket, which can only be closed. `monitor`
  is that of the `Tiebeam.Descendants.Suspender`.
  """
  @type t :: %__MODULE__{
          phase: {:settling, poll :: reference} | {:scanning, monitor :: reference} | :suspended,
          settle_until: integer,
          deadline: integer,
          monitor: reference,
          processes: %{pid => boolean},
          pending: %{(reference | :port) => {pid, server? :: boolean} | :port}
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
  def start(child, server?, deadline),
    do: Descendants.with_priority(fn -> begin(child, server?, deadline) end)

  defp begin(child, server?, deadline) do
    first = for pid <- List.wrap(child), into: %{}, do: {pid, server? or OTP.suspendable?(pid)}

    suspension = %__MODULE__{
      # What runs again needs the rest of the margin to finish its callback.
      settle_until: deadline - div(max(deadline - now(), 0), 4),
      deadline: deadline,
      monitor: :erlang.monitor(:process, Suspender.server(), tag: :suspension)
    }

    if child, do: hold(suspension, first), else: advance(suspension)
  end

  @doc "Handles a message about the suspension, and ignores one about an earlier suspension."
  @spec handle(t, message :: tuple) :: {outcome, t}
  def handle(suspension, message),
    do: Descendants.with_priority(fn -> step(suspension, message) end)

  defp step(suspension, {{:suspension, monitor}, :ok})
       when is_map_key(suspension.pending, monitor),
       do: {:ok, settle(suspension, [monitor])}

  defp step(suspension, {:suspension, monitor, :process, _pid, _reason})
       when is_map_key(suspension.pending, monitor),
       do: {:ok, settle(suspension, [monitor])}

  defp step(%{phase: {:settling, poll}} = suspension, {:suspension, poll, :poll}),
    do: {:ok, poll(suspension)}

  defp step(%{phase: {:settling, poll}} = suspension, {:suspension, poll, :overdue}),
    do: {:busy, suspension}

  defp step(%{phase: {:scanning, scan}} = suspension, {:suspension, scan, {found, owns_port?}}) do
    case next_generation(found) do
      next when next != %{} -> {:ok, hold(suspension, next)}
      _none when owns_port? -> {:ok, await(suspension, %{port: :port})}
      _none -> {:ok, %{suspension | phase: :suspended}}
    end
  end

  defp step(
         %{phase: {:scanning, scan}} = suspension,
         {:suspension, scan, :process, _pid, _reason}
       ),
       do: {:ok, advance(suspension)}

  defp step(%{deadline: deadline} = suspension, {:suspension, deadline, {:woken, pid}})
       when is_map_key(suspension.processes, pid),
       do: {:ok, hold(suspension, Map.take(suspension.processes, [pid]))}

  defp step(%{deadline: deadline} = suspension, {:suspension, deadline, {:timeout, pid}}) do
    expiry = FencedCall.expiry(pid)
    {if(expiry != nil and expiry <= now(), do: :expired, else: :ok), suspension}
  end

  # Nothing holds the calls back any more.
  defp step(%{monitor: monitor} = suspension, {:suspension, monitor, :process, _pid, _reason}),
    do: {:expired, suspension}

  defp step(suspension, _message), do: {:ok, suspension}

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
    demonitor([suspension.monitor | Map.keys(suspension.pending)])
    Descendants.with_priority(&Suspender.release/0)
  end

  defp hold(suspension, generation) do
    pending =
      Map.new(generation, fn {pid, server?} ->
        {:erlang.monitor(:process, pid, tag: :suspension), {pid, server?}}
      end)

    holds =
      for {monitor, {pid, server?}} <- pending, do: {pid, if(server?, do: {:suspension, monitor})}

    Suspender.hold(holds, {suspension.settle_until, suspension.deadline})
    await(%{suspension | processes: Map.merge(suspension.processes, generation)}, pending)
  end

  defp await(%{phase: {:settling, _poll}} = suspension, pending) when suspension.pending != %{},
    do: %{suspension | pending: Map.merge(suspension.pending, pending)}

  # A process that runs again may start others, which a scan in progress would miss.
  defp await(suspension, pending) do
    cancel_scan(suspension)
    schedule_poll(%{suspension | phase: {:settling, make_ref()}, pending: pending})
  end

  defp schedule_poll(%{phase: {:settling, poll}} = suspension) do
    Process.send_after(self(), {:suspension, poll, :poll}, @poll_interval)
    suspension
  end

  defp settle(suspension, monitors) do
    demonitor(monitors)
    suspension = %{suspension | pending: Map.drop(suspension.pending, monitors)}
    if suspension.pending == %{}, do: advance(suspension), else: suspension
  end

  # All known processes have settled.
  defp advance(%{processes: processes} = suspension) do
    known = pids(suspension)
    linked = Enum.flat_map([self() | known], &Descendants.linked_children/1)

    found =
      for pid <- linked ++ Enum.flat_map(known, &Descendants.awaited_tasks/1),
          not is_map_key(processes, pid) and not Scanner.exempt?(pid),
          into: %{},
          do: {pid, []}

    case next_generation(found) do
      next when next != %{} -> hold(suspension, next)
      _none -> %{suspension | phase: {:scanning, Scanner.request([self() | known], :suspension)}}
    end
  end

  defp next_generation(found) do
    found = Map.reject(found, fn {pid, _origins} -> OTP.file?(pid) end)
    oldest = for {pid, origins} <- found, not Enum.any?(origins, &is_map_key(found, &1)), do: pid

    case Enum.split_with(oldest, &OTP.suspendable?/1) do
      {servers, []} -> Map.from_keys(servers, true)
      {_servers, tasks} -> Map.from_keys(tasks, false)
    end
  end

  defp poll(%{phase: {:settling, poll}} = suspension) do
    settled =
      for {monitor, process} <- suspension.pending, settled?(process, suspension), do: monitor

    unsettled = Map.values(Map.drop(suspension.pending, settled))

    if now() < suspension.settle_until,
      do: for({pid, _server?} <- unsettled, do: serve_callees(pid, @max_depth))

    # Waking thousands of idle children can take longer than the margin. A server may also reply
    # during this check, so the verdict waits behind the messages that have arrived.
    if now() >= suspension.deadline and not Enum.all?(unsettled, &starved?/1),
      do: send(self(), {:suspension, poll, :overdue}),
      else: schedule_poll(suspension)

    settle(suspension, settled)
  end

  defp settled?(:port, _suspension), do: false

  defp settled?({pid, server?}, %{deadline: deadline}) do
    expiry = FencedCall.expiry(pid)

    if expiry != nil and expiry > now() do
      message = {:suspension, deadline, {:timeout, pid}}
      Process.send_after(self(), message, max(expiry, deadline), abs: true)
      true
    else
      # The scan may have found a helper before its first instruction.
      not server? and Scanner.exempt?(pid)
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

  defp starved?({pid, true}), do: OTP.starved?(pid)
  defp starved?(_task_or_port), do: false

  defp cancel_scan(%{phase: {:scanning, monitor}}), do: Process.demonitor(monitor)
  defp cancel_scan(_suspension), do: true

  defp demonitor(monitors),
    do: for(ref when is_reference(ref) <- monitors, do: Process.demonitor(ref))

  defp now, do: System.monotonic_time(:millisecond)
end
