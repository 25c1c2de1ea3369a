defmodule Tiebeam.Descendants.Suspension do
  @moduledoc false
  # Suspends a child and its descendants for one lease. This is a value in the lease's holder,
  # whose messages advance it: a `Tiebeam.Placement.Runner`, a `Tiebeam.Ring.Suspension` or a
  # `Tiebeam.Registry.Strong.Guard`. The holder supplies only how to take the state and how to stop.
  #
  # | status | the child | ends |
  # |---|---|---|
  # | `:held` | finishes its callbacks, and waits for the lease | by `resume/1`, or with `:interrupt` or `:kill` if it cannot stay suspended |
  # | `:interrupted` | hands off its state, and may stop gracefully in the rest of the margin | with `:kill`, unless only its handoff is left |
  # | `:isolated` | hands off its state; its ports are closed, and no descendant can act | with `:kill`, if that hangs |
  #
  # Thousands of handoffs do not fit into the margin, hence the last status.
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

  # How long after the deadline a child may still act, in milliseconds.
  # `Tiebeam.Table.Raft.suspension_deadline/1` leaves this much time.
  @interrupt_timeout 50

  # An outage may last any time, so a child is interrupted if a mailbox exceeds this many messages.
  @max_messages 10_000

  # How often the mailboxes are counted, and how long an isolated child's handoff may take, in
  # milliseconds.
  @patience 30_000

  @enforce_keys [:child, :settle_until, :deadline, :monitor]
  defstruct @enforce_keys ++
              [:timer, :overtaken, :spared, :graceful_until, :state?, :early?, :only_name?] ++
              [status: :held, phase: :suspended, processes: %{}, pending: %{}, ports: []]

  @typedoc """
  - `processes` - those found so far, and whether each handles system messages.
  - `pending` - the unsettled ones, by monitor.
  - `ports` - their ports and sockets, which can only be closed.
  - `monitor` - that of the `Tiebeam.Descendants.Suspender`.
  - `overtaken` - the server that may be suspended ahead of its backlog: see `overtake/2`.
  - `spared` - which processes are certainly suspended for good, and so may outlast the margin.
  """
  @type t :: %__MODULE__{
          child: pid | nil,
          status: :held | :interrupted | :isolated,
          phase: {:settling, poll :: reference} | {:scanning, monitor :: reference} | :suspended,
          settle_until: integer,
          deadline: integer,
          graceful_until: integer | nil,
          timer: reference | nil,
          monitor: reference,
          overtaken: pid | nil,
          spared: :all | :child | nil,
          state?: boolean | nil,
          early?: boolean | nil,
          only_name?: boolean | nil,
          processes: %{pid => boolean},
          pending: %{reference => {pid, :server | :active_server | :plain}},
          ports: [port | :socket.socket()]
        }

  @typedoc """
  - `:state?` - the child has a state to take.
  - `:early?` - interrupt it as soon as it is between messages, because it must be told of a loss.
  - `:only_name?` - the lease is that of a name. The child is never interrupted, and is killed only
    after the runner that it may also have has had its time.
  """
  @type option :: {:state? | :early? | :only_name?, boolean}

  @typedoc """
  With `:interrupt`, which comes at most once, the holder takes the state. It then stops the child
  if `graceful?/1`, and calls `kill/2`. It goes on passing messages to `handle/2` meanwhile. With
  `:kill`, it calls `kill/2` immediately.
  """
  @type outcome :: :ok | :interrupt | :kill

  @doc "Whether a message is for `handle/2`."
  defguard is_message(message)
           when elem(message, 0) == :suspension or
                  (is_tuple(elem(message, 0)) and elem(elem(message, 0), 0) == :suspension)

  @doc "Begins to suspend `child` and all descendants. `deadline` is in monotonic milliseconds."
  @spec start(child :: pid | nil, server? :: boolean, deadline :: integer, [option]) :: t
  def start(child, server?, deadline, options \\ []) do
    deadline = if options[:only_name?], do: deadline + @interrupt_timeout, else: deadline

    unless options[:only_name?],
      do: Process.send_after(self(), {:suspension, deadline, :mailboxes}, @patience)

    first = for pid <- List.wrap(child), into: %{}, do: {pid, server? or OTP.suspendable?(pid)}

    suspension = %__MODULE__{
      child: child,
      # What runs again needs the rest of the margin to finish its callback.
      settle_until: deadline - div(max(deadline - now(), 0), 4),
      deadline: deadline,
      monitor: :erlang.monitor(:process, Suspender.server(), tag: :suspension)
    }

    suspension = struct!(suspension, options)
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
  def handle(%{status: status} = suspension, message) when status != :held,
    do: wind_down(suspension, message)

  def handle(suspension, {{:suspension, monitor}, :ok})
      when is_map_key(suspension.pending, monitor) do
    {{pid, _kind}, pending} = Map.pop!(suspension.pending, monitor)

    if suspension.early? && pid == suspension.child,
      do: give_up(%{suspension | pending: pending}, :busy),
      else: {:ok, settle(suspension, [monitor])}
  end

  def handle(suspension, {:suspension, monitor, :process, _pid, _reason})
      when is_map_key(suspension.pending, monitor),
      do: {:ok, settle(suspension, [monitor])}

  def handle(%{phase: {:settling, poll}} = suspension, {:suspension, poll, :poll}),
    do: {:ok, suspension |> schedule_poll(poll) |> check()}

  def handle(%{deadline: deadline} = suspension, {:suspension, deadline, :check}),
    do: {:ok, check(suspension)}

  def handle(%{deadline: deadline} = suspension, {:suspension, deadline, {:overdue, monitor}}) do
    if suspension.ports != [] or is_map_key(suspension.pending, monitor),
      do: give_up(suspension, :busy),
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

  def handle(%{deadline: deadline} = suspension, {:suspension, deadline, :mailboxes} = message) do
    if settled?(suspension) and Enum.any?(pids(suspension), &overflowing?/1) do
      give_up(suspension, :overflow)
    else
      Process.send_after(self(), message, @patience)
      {:ok, suspension}
    end
  end

  def handle(%{deadline: deadline} = suspension, {:suspension, deadline, :hung}),
    do: {:kill, suspension}

  # Nothing holds the calls back any more.
  def handle(%{monitor: monitor} = suspension, {:suspension, monitor, :process, _pid, _reason}),
    do: give_up(suspension, :unfenced)

  def handle(suspension, _message), do: {:ok, suspension}

  @doc """
  Ends the suspension, because the lease is lost. A child that must be told of that has a last moment.
  """
  @spec cut_short(t) :: {outcome, t}
  def cut_short(%{early?: true} = suspension) do
    Process.send_after(self(), {:suspension, suspension.deadline, :hung}, @interrupt_timeout)
    {:ok, suspension}
  end

  def cut_short(suspension), do: {:kill, suspension}

  @doc "Returns whether the child may still run its own code to stop."
  @spec graceful?(t) :: boolean
  def graceful?(%{graceful_until: time}), do: time != nil and now() < time

  @doc """
  Sets whether an interrupted child may be running more than its handoff, and so must be killed at
  the end of the margin.
  """
  @spec put_acting(t, boolean) :: t
  def put_acting(suspension, acting?), do: %{suspension | state?: not acting?}

  @doc "Kills the child and all descendants. `reason` is as in `Tiebeam.Descendants.kill_all/2`."
  @spec kill(t, reason :: term) :: :ok
  def kill(suspension, reason \\ :kill),
    do: Descendants.kill_all(List.wrap(suspension.child) ++ pids(suspension), reason)

  @doc "Returns whether none of the processes found so far can act."
  @spec settled?(t) :: boolean
  def settled?(suspension), do: suspension.pending == %{} and suspension.ports == []

  @doc "Returns whether one of the processes has settled."
  @spec settled?(t, pid | nil) :: boolean
  def settled?(suspension, pid), do: not List.keymember?(Map.values(suspension.pending), pid, 0)

  # ---- giving up

  defp give_up(%{only_name?: true} = suspension, _cause), do: {:kill, suspension}

  defp give_up(%{child: child} = suspension, cause) do
    kill_at = due(suspension) + @interrupt_timeout
    # A graceful stop of many processes does not fit into the margin.
    graceful? = cause == :busy and now() < kill_at and map_size(suspension.processes) <= @few
    takes? = suspension.state? == true and not FencedCall.inside?(child)
    idle? = cause == :overflow or (cause == :busy and only_ports?(suspension))
    suspension = %{suspension | spared: if(takes? and idle?, do: :all)}

    cond do
      graceful? ->
        # They are killed with the child, even if they lose their links to it.
        suspension = add(suspension, Descendants.linked(self()))
        interrupt(%{suspension | graceful_until: kill_at}, kill_at)

      takes? and idle? ->
        with {:ok, suspension} <- isolate(suspension), do: {:interrupt, suspension}

      takes? and settled?(suspension, child) ->
        interrupt(suspension, now() + @interrupt_timeout)

      true ->
        {:kill, suspension}
    end
  end

  defp interrupt(%{child: child, deadline: deadline} = suspension, time) do
    suspension = spare_if_alone(suspension)

    if suspension.state? do
      Suspender.pin(child)
      if suspension.spared == nil, do: request_unlink(child, pids(suspension), deadline)
    end

    Process.send_after(self(), {:suspension, deadline, :isolate}, max(time, now()), abs: true)
    {:interrupt, %{suspension | status: :interrupted}}
  end

  # Such a child need not reply in the margin, which a garbage collection of a large heap may outlast.
  defp spare_if_alone(%{state?: true, spared: nil, child: child} = suspension) do
    alone? =
      pids(suspension) == [child] and settled?(suspension, child) and
        not FencedCall.inside?(child) and
        not Enum.any?(Descendants.owned_links(child), &is_pid/1) and
        Descendants.awaited_tasks(child) == []

    if alone?, do: %{suspension | spared: :child}, else: suspension
  end

  defp spare_if_alone(suspension), do: suspension

  # The reply shows that the child is suspended, and will survive its descendants.
  defp request_unlink(child, known, deadline) do
    holder = self()

    OTP.request_replace_state(child, fn state ->
      related = Descendants.owned_links(self()) ++ Descendants.awaited_tasks(self())
      descendants = Enum.filter(related, &is_pid/1)
      Enum.each(descendants ++ known, &Process.unlink/1)
      send(holder, {:suspension, deadline, {:unlinked, descendants}})
      state
    end)
  end

  defp wind_down(%{deadline: deadline} = suspension, {:suspension, deadline, event}) do
    case event do
      {:unlinked, pids} -> {:ok, add(%{suspension | spared: :child}, pids)}
      :isolate when suspension.state? and suspension.spared != nil -> isolate(suspension)
      overdue when overdue in [:isolate, :hung] -> {:kill, suspension}
      _settling -> {:ok, suspension}
    end
  end

  defp wind_down(suspension, _message), do: {:ok, suspension}

  defp isolate(%{child: child} = suspension) do
    Suspender.pin(child)
    Enum.each(suspension.ports, &close/1)

    if suspension.spared == :child do
      Descendants.kill_all(Enum.reject(pids(suspension) -- [child], &Scanner.exempt?/1))
      for port when is_port(port) <- Descendants.owned_links(child), do: close(port)
    end

    # Without the scan, only linked processes and ports are known.
    if suspension.phase != :suspended or suspension.spared == :child do
      Scanner.kill_descendants(pids(suspension))
      for pid <- pids(suspension), socket <- :socket.which_sockets(pid), do: close(socket)
    end

    Process.send_after(self(), {:suspension, suspension.deadline, :hung}, @patience)
    {:ok, %{suspension | status: :isolated, graceful_until: nil, ports: []}}
  end

  defp only_ports?(suspension),
    do: suspension.ports != [] and Enum.all?(Map.values(suspension.pending), &suspends_next?/1)

  defp overflowing?(pid),
    do: match?({_key, count} when count > @max_messages, Process.info(pid, :message_queue_len))

  defp close(port) when is_port(port) do
    Port.close(port)
  rescue
    ArgumentError -> :already_closed
  end

  defp close(socket), do: :socket.close(socket)

  # ---- suspending

  # The verdict precedes the deadline by a millisecond for each descendant, within the last quarter
  # of the margin, because killing them takes time on a busy node.
  defp due(suspension) do
    descendants = max(map_size(suspension.processes) - 1, 0)
    max(suspension.deadline - descendants, suspension.settle_until)
  end

  defp pids(suspension), do: Map.keys(suspension.processes)

  # Adds processes without suspending them.
  defp add(suspension, pids),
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
          if fenced?(process) do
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
  # replace or cancel the next check. `handle/2` gives up at `:overdue` if a port remains
  # or the running process is still pending, and otherwise checks again.
  defp judge(%{deadline: deadline} = suspension) do
    {settled, running} =
      Enum.reduce_while(suspension.pending, {[], nil}, fn {monitor, process}, {settled, nil} ->
        cond do
          fenced?(process) -> {:cont, {[monitor | settled], nil}}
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

  # The scan may have found a helper before its first instruction.
  defp fenced?({pid, kind}),
    do: FencedCall.inside?(pid) or (kind == :plain and Scanner.exempt?(pid))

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
