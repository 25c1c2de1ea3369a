defmodule Tiebeam.Placement.Runner do
  @moduledoc false
  # The parent and `Tiebeam.Placement.Gate` of one process: a supervised child, a singleton's child
  # or a pool worker. It runs everything that may block, so that its owner, a partition or a
  # manager, never does. A callback module starts the process, and reports to the owner.
  #
  # | message | direction | meaning |
  # |---|---|---|
  # | `{:drain, timeout}` | to the runner | admit no more calls, and await replies for this long |
  # | `{:try_drain, timeout}` | to the runner | the same, unless that takes this long or would cost a state |
  # | `{:backlog, runner, messages}` | to the owner | the drain is still waiting |
  # | `{:drained, runner, handoff}` | to the owner | the child's final state, or `{:kept, failure or nil}` if it runs on |
  # | `:warn_links` | to the runner | the next stop is not the application's: see `Tiebeam.Placement.Links` |
  # | `:stop` | to the runner | stop the child according to its `:shutdown` |
  # | `{:stopping, runner, timeout}` | to the owner | the child has this long to exit |
  # | `{:slow_stop, runner}` | to the owner | that takes longer than a platform may wait |
  # | `{:release, reason}` | to the runner | drain and stop the child; without a lease, kill it |
  # | `{:suspend, deadline}` | to the runner | suspend the child, or else stop it at the deadline |
  # | `{:resume, token or nil}` | to the runner | the lease is confirmed, maybe with a new token |
  # | the exit `{:shutdown, {:exited, reason}}` | to the owner | the child has exited |
  #
  # A runner reads no messages while its child starts, so its owner must then kill it instead. It
  # has a high priority from the child's start to its exit, and runs no user code in that time.
  #
  # A suspension wakes all runners of a node at once, so each hibernates after every step of it.
  # Their heaps would otherwise grow together. It does so after a timeout of 0, because with a
  # message waiting, `:hibernate` only sends it to the back of the run queue with a full heap.

  use GenServer

  require Tiebeam.Descendants.Suspension

  alias Tiebeam.{Descendants, OTP}
  alias Tiebeam.Descendants.{Scanner, Suspender, Suspension}
  alias Tiebeam.Placement.{Gate, Lease, Links}
  alias Tiebeam.Registry.Reads.Listing

  # Idle time before hibernation, in milliseconds. Each child has a runner, and most are idle.
  @hibernate_after 1_000

  # When a stop is reported as slow, in milliseconds. Some platforms kill a node after 5 s.
  @slow_stop 4_000

  # How long a warning of linked children may delay a stop, and how long it outlasts the
  # `:shutdown`, in milliseconds.
  @warning_timeout 3_000
  @warning_period 60_000

  # Stands for `:infinity` in 32 bits of milliseconds.
  @max_duration 0xFFFFFFFF - @warning_period

  # How often a drain reports the length of the mailbox, in milliseconds.
  @backlog_interval 250

  @enforce_keys [:owner, :module]
  defstruct @enforce_keys ++
              [:pid, :gate, :spec, :timeouts, :read_state, :context, :cause, :suspension] ++
              [:trial, :warned_until, status: :serving] ++
              [callers: [], warn_links?: false]

  @typedoc """
  `c:start/2` sets:

  - `pid`, `gate` - both `nil` if there is no child.
  - `spec` - the child's `:shutdown`, `:type` and `:modules`.
  - `timeouts` - how long a drain that precedes a stop waits for replies, and in total.
  - `read_state` - the call that returns the handoff state, or `nil`.
  - `context` - anything that `c:exited/2` needs.

  `cause` is why the runner stops the child, if that is not `:stop`. A `trial` is a drain that can be
  undone. It holds new calls, newest first, and suspends the child only after a flush of its mailbox.
  """
  @type t :: %__MODULE__{
          owner: pid,
          module: module,
          pid: pid | nil,
          gate: Gate.t() | nil,
          spec: map | nil,
          timeouts: {replies :: non_neg_integer, total :: non_neg_integer} | nil,
          read_state: {module, atom, [term]} | nil,
          context: term,
          cause: {:release | :interrupt, reason :: term} | :lease_expired | nil,
          suspension: Suspension.t() | nil,
          trial: %{timer: reference, held: [{term, GenServer.from()}], flushed?: boolean} | nil,
          warned_until: integer | nil,
          warn_links?: boolean,
          callers: [GenServer.from()],
          status: :serving | :draining | :drained | :stopping | {:reading | :warning, task :: pid}
        }

  @doc "Starts the child with `start_child/1`, or exits."
  @callback start(t, argument :: term) :: t

  @doc "Called after the child has exited."
  @callback exited(t, reason :: term) :: term

  @doc "Starts the runner, linked to the caller, without waiting for it."
  @spec start_link(module, argument :: term) :: pid
  def start_link(module, argument) do
    arguments = [{%__MODULE__{owner: self(), module: module}, argument}]
    :proc_lib.spawn_link(__MODULE__, :init, arguments)
  end

  @doc "Calls a start function like a supervisor does, and links to the child."
  @spec start_child((-> term)) :: DynamicSupervisor.on_start_child()
  def start_child(start) do
    case start.() do
      started when elem(started, 0) == :ok and is_pid(elem(started, 1)) ->
        Process.flag(:priority, :high)
        Process.link(elem(started, 1))
        # The child may unlink itself.
        Process.monitor(elem(started, 1))
        started

      :ignore ->
        Process.flag(:priority, :high)
        :ignore

      {:error, reason} ->
        {:error, reason}

      other ->
        {:error, other}
    end
  catch
    :exit, reason -> {:error, reason}
    :error, reason -> {:error, {reason, __STACKTRACE__}}
    :throw, value -> {:error, {{:nocatch, value}, __STACKTRACE__}}
  end

  @doc "Waits for the exit of the caller's child, and returns its reason."
  @spec await_exit(pid) :: reason :: term
  def await_exit(pid) do
    receive do
      {:EXIT, ^pid, reason} -> reason
      {:DOWN, _monitor, :process, ^pid, reason} when reason != :noproc -> reason
    end
  end

  @spec runner?(term) :: boolean
  def runner?(pid) do
    case is_pid(pid) and node(pid) == node() and Process.info(pid, :dictionary) do
      {:dictionary, dictionary} -> List.keymember?(dictionary, __MODULE__, 0)
      _no_local_process -> false
    end
  end

  @doc "Returns whether the exit of the caller's child may have spread from a stop by Tiebeam."
  @spec link_warned?(t) :: boolean
  def link_warned?(runner) do
    receive do
      {:link_warning, duration} -> link_warned?(put_warning(runner, duration))
    after
      0 -> runner.warned_until != nil and now() < runner.warned_until
    end
  end

  defp put_warning(runner, duration),
    do: %{runner | warned_until: max(runner.warned_until || now(), now() + duration)}

  defp now, do: System.monotonic_time(:millisecond)

  @impl true
  @spec init({t, term}) :: no_return
  def init({runner, argument}) do
    Process.flag(:trap_exit, true)
    Process.put(__MODULE__, true)
    %{gate: gate} = runner = runner.module.start(runner, argument)
    if gate && gate.lease && gate.observable?, do: OTP.allow_priority(runner.pid)
    # Hibernating now is cheaper than later, when the heap has left the CPU cache.
    :gen_server.enter_loop(__MODULE__, [hibernate_after: @hibernate_after], runner, :hibernate)
  end

  # It responds like a supervisor with one child, which lets the registry stop a child that has
  # lost a name conflict.
  @impl true
  def handle_call({:terminate_child, pid}, from, %{pid: pid} = runner),
    do: handle_call({:interrupt, {:shutdown, :name_conflict}}, from, runner)

  def handle_call({:terminate_child, _other}, _from, runner),
    do: {:reply, {:error, :not_found}, runner}

  def handle_call(:which_children, _from, %{spec: spec} = runner),
    do: {:reply, [{:undefined, runner.pid, spec.type, spec.modules}], runner}

  def handle_call({:interrupt, _reason} = cause, from, runner),
    do: drain_and_stop(%{runner | callers: [from | runner.callers]}, cause, runner.timeouts)

  def handle_call(request, from, %{trial: %{}} = runner),
    do: {:noreply, update_in(runner.trial.held, &[{request, from} | &1])}

  def handle_call(request, from, runner),
    do: {:noreply, %{runner | gate: Gate.handle_call(runner.gate, request, from)}}

  @impl true
  def handle_info({:EXIT, pid, reason}, %{pid: pid} = runner), do: exited(runner, reason)
  def handle_info({:EXIT, pid, reason}, %{owner: pid} = runner), do: {:stop, reason, runner}

  # A monitor that was set too late reports `:noproc`. The link carries the real reason.
  def handle_info({:DOWN, _monitor, :process, pid, reason}, %{pid: pid} = runner)
      when reason != :noproc,
      do: exited(runner, reason)

  def handle_info({:EXIT, task, reason}, %{status: {:reading, task}} = runner) do
    case reason do
      {:shutdown, {:read, handoff}} -> drained(runner, handoff)
      reason -> drained(runner, {:failed, Exception.format_exit(reason)})
    end
  end

  def handle_info({:EXIT, task, _reason}, %{status: {:warning, task}} = runner),
    do: signal(runner)

  def handle_info({:release, reason} = cause, runner) do
    # Another node may be about to start the child, and a graceful stop would run its code.
    lost? = reason == :lost and runner.gate != nil and runner.gate.lease != nil

    if lost? or runner.suspension != nil,
      do: kill_and_exit(%{runner | cause: cause}),
      else: drain_and_stop(runner, cause, runner.timeouts)
  end

  # A child that a trial has suspended must not be resumed without a lease.
  def handle_info({:suspend, _deadline} = message, %{trial: %{flushed?: flushed?}} = runner),
    do: handle_info(message, if(flushed?, do: commit(runner), else: keep(runner, nil)))

  def handle_info({:suspend, deadline}, %{suspension: nil, gate: gate} = runner) do
    server? = gate != nil and gate.observable?
    backlog? = server? and OTP.backlog?(runner.pid)
    runner = if backlog?, do: cancel_read(runner), else: runner
    active? = runner.status in [:serving, :draining]
    if runner.read_state && not active?, do: Suspender.pin(runner.pid)
    suspension = Suspension.start(runner.pid, server?, deadline, state?: runner.read_state != nil)

    if backlog? and active?,
      do: {:noreply, %{runner | suspension: Suspension.overtake(suspension, runner.pid)}, 0},
      else: {:noreply, %{runner | suspension: suspension}, 0}
  end

  def handle_info(message, runner) when Suspension.is_message(message) do
    case runner.suspension && Suspension.handle(runner.suspension, message) do
      nil ->
        {:noreply, runner, 0}

      {:ok, suspension} ->
        {:noreply, %{runner | suspension: suspension}, 0}

      {:interrupt, suspension} ->
        drain(%{runner | suspension: suspension, cause: :lease_expired}, 0)

      {:kill, suspension} ->
        kill_and_exit(%{runner | suspension: suspension, cause: :lease_expired})
    end
  end

  def handle_info({:resume, token}, runner) do
    if token && runner.gate, do: Lease.put_token(runner.gate.lease, token)
    {:noreply, resume(runner), 0}
  end

  def handle_info({:try_drain, timeout}, %{suspension: nil, status: :serving} = runner) do
    if runner.gate.held != nil or Links.may_reach_child?(runner.pid) do
      send(runner.owner, {:drained, self(), {:kept, nil}})
      {:noreply, runner}
    else
      trial = %{timer: :erlang.start_timer(timeout, self(), :trial), held: [], flushed?: false}
      advance(%{runner | trial: trial, status: :draining})
    end
  end

  def handle_info({command, timeout}, runner) when command in [:drain, :try_drain] do
    Process.send_after(self(), :backlog, @backlog_interval)
    drain(runner, timeout)
  end

  def handle_info({:timeout, timer, :trial}, %{trial: %{timer: timer}} = runner),
    do: {:noreply, keep(runner, nil)}

  def handle_info(:backlog, %{status: status} = runner)
      when status == :draining or elem(status, 0) == :reading do
    # One of the messages is the drain's own.
    with {_key, count} <-
           node(runner.pid) == node() and Process.info(runner.pid, :message_queue_len),
         do: send(runner.owner, {:backlog, self(), max(count - 1, 0)})

    Process.send_after(self(), :backlog, @backlog_interval)
    {:noreply, runner}
  end

  def handle_info(:drain_timeout, %{status: :draining} = runner), do: read_state(runner)
  def handle_info(:timeout, runner), do: {:noreply, runner, :hibernate}
  def handle_info(:stop, runner), do: stop(runner)
  def handle_info(:warn_links, runner), do: {:noreply, %{runner | warn_links?: true}}

  def handle_info({:link_warning, duration}, runner),
    do: {:noreply, put_warning(runner, duration)}

  def handle_info({:kill, child_or_task}, runner) do
    Process.exit(child_or_task, :kill)
    {:noreply, runner}
  end

  def handle_info(:slow_stop, runner) do
    send(runner.owner, {:slow_stop, self()})
    {:noreply, runner}
  end

  def handle_info(message, runner),
    do: advance(%{runner | gate: runner.gate && Gate.handle_info(runner.gate, message)})

  # ---- suspension

  defp resume(runner) when runner.suspension.status == :held do
    Suspension.resume(runner.suspension)

    if runner.suspension.overtaken && runner.status == :draining do
      replies = if Gate.idle?(runner.gate), do: 0, else: elem(runner.timeouts, 0)
      Process.send_after(self(), :drain_timeout, replies)
    end

    %{runner | suspension: nil}
  end

  defp resume(runner), do: runner

  defp shutdown(%{suspension: suspension} = runner) do
    if suspension == nil or Suspension.graceful?(suspension),
      do: runner.spec.shutdown,
      else: :brutal_kill
  end

  # ---- draining and stopping

  defp drain_and_stop(runner, cause, {replies, total}) do
    Process.send_after(self(), :stop, total)
    drain(%{runner | cause: runner.cause || cause}, replies)
  end

  defp drain(%{pid: nil} = runner, _timeout), do: exited(runner, :shutdown)
  defp drain(%{trial: %{}} = runner, timeout), do: drain(commit(runner), timeout)

  defp drain(%{status: :serving} = runner, timeout) do
    gate = Gate.stop_admitting(runner.gate)
    if not Gate.idle?(gate), do: Process.send_after(self(), :drain_timeout, timeout)
    advance(%{runner | gate: gate, status: :draining})
  end

  defp drain(%{status: :draining} = runner, 0), do: read_state(runner)
  defp drain(runner, _timeout), do: advance(runner)

  defp advance(%{status: :draining} = runner),
    do: if(Gate.idle?(runner.gate), do: read_state(runner), else: {:noreply, runner})

  defp advance(%{status: :drained} = runner) when runner.cause != nil, do: stop(runner)
  defp advance(runner), do: {:noreply, runner}

  # A suspended child would answer ahead of its backlog, so the drain continues when it resumes.
  defp read_state(runner)
       when runner.suspension.status == :held and runner.suspension.overtaken != nil,
       do: {:noreply, runner}

  defp read_state(%{trial: %{flushed?: false}, pid: pid} = runner),
    do: start_task(runner, fn -> flush(pid) end)

  defp read_state(%{read_state: {module, function, arguments}} = runner) do
    # A child must not change a state that has been taken.
    if Suspender.times(runner.pid), do: Suspender.pin(runner.pid)
    start_task(runner, fn -> apply(module, function, arguments) end)
  end

  defp read_state(%{pid: pid, gate: gate} = runner) do
    if gate.observable? and (Gate.used?(gate) or (runner.cause == nil and OTP.backlog?(pid))),
      do: start_task(runner, fn -> flush(pid) end),
      else: drained(runner, :stateless)
  end

  # The child must handle the casts that the gate has acknowledged, and a supervised one any others.
  defp flush(pid) do
    OTP.sync(pid)
    :stateless
  catch
    :exit, _reason -> :stateless
  end

  defp cancel_read(%{status: {:reading, task}} = runner) do
    Descendants.kill(task)
    %{runner | status: :draining}
  end

  defp cancel_read(runner), do: runner

  @dialyzer {:no_return, start_task: 2}
  defp start_task(runner, read) do
    task =
      spawn_link(fn ->
        Scanner.exempt()
        exit({:shutdown, {:read, read.()}})
      end)

    {:noreply, %{runner | status: {:reading, task}}}
  end

  defp drained(runner, handoff) do
    cond do
      not match?({:state, _bytes}, handoff) and Listing.exited?(runner.pid) ->
        exited(runner, await_exit(runner.pid))

      # A trial has flushed the mailbox.
      handoff == :stateless and runner.read_state != nil ->
        read_state(%{runner | trial: runner.trial && %{runner.trial | flushed?: true}})

      runner.trial != nil and match?({:failed, _text}, handoff) ->
        {:noreply, keep(runner, elem(handoff, 1))}

      true ->
        send(runner.owner, {:drained, self(), handoff})
        advance(%{commit(runner) | status: :drained})
    end
  end

  # Undoes a trial.
  defp keep(%{trial: trial} = runner, failure) do
    with {:reading, task} <- runner.status, do: Descendants.kill_and_wait(task)
    if trial.flushed?, do: OTP.request_resume(runner.pid)
    send(runner.owner, {:drained, self(), {:kept, failure}})
    admit = fn {request, from}, gate -> Gate.handle_call(gate, request, from) end
    %{runner | trial: nil, status: :serving, gate: List.foldr(trial.held, runner.gate, admit)}
  end

  # Makes a trial an ordinary drain. The callers that it has held retry when the gate exits.
  defp commit(%{trial: nil} = runner), do: runner
  defp commit(runner), do: %{runner | trial: nil, gate: Gate.stop_admitting(runner.gate)}

  defp stop(%{status: status} = runner) when status == :stopping or elem(status, 0) == :warning,
    do: {:noreply, runner}

  defp stop(runner) do
    runner = commit(runner)
    shutdown = shutdown(runner)
    with {:reading, task} <- runner.status, do: Descendants.kill(task)
    # Any number is less than an atom.
    duration = if shutdown == :brutal_kill, do: 0, else: min(shutdown, @max_duration)
    send(runner.owner, {:stopping, self(), duration + @warning_timeout})
    # A kill spreads as a crash.
    warn? = (runner.warn_links? or runner.cause != nil) and shutdown != :brutal_kill

    case if(warn?, do: Links.outside(runner.pid), else: []) do
      [] ->
        signal(runner)

      linked ->
        task = spawn_link(Links, :warn_all, [linked, duration + @warning_period])
        Process.send_after(self(), {:kill, task}, @warning_timeout)
        {:noreply, %{runner | status: {:warning, task}}}
    end
  end

  defp signal(runner) do
    shutdown = shutdown(runner)
    # Suspended descendants would run `terminate/2` on their parent's exit.
    if runner.suspension != nil and shutdown == :brutal_kill, do: kill(runner)
    Process.exit(runner.pid, if(shutdown == :brutal_kill, do: :kill, else: :shutdown))
    if is_integer(shutdown), do: Process.send_after(self(), {:kill, runner.pid}, shutdown)
    if shutdown > 5_000, do: Process.send_after(self(), :slow_stop, @slow_stop)
    suspension = runner.suspension && Suspension.put_acting(runner.suspension, true)
    {:noreply, %{runner | status: :stopping, suspension: suspension}}
  end

  defp kill_and_exit(runner) do
    kill(runner)
    exited(runner, :killed)
  end

  defp kill(runner) do
    if runner.suspension,
      do: Suspension.kill(runner.suspension),
      else: Descendants.kill_all(List.wrap(runner.pid))

    Descendants.kill_and_wait(runner.pid)
  end

  defp exited(%{status: :stopping, cause: {:interrupt, reason}} = runner, _reason),
    do: {:stop, {:shutdown, {:exited, reason}}, runner}

  defp exited(runner, reason), do: {:stop, {:shutdown, {:exited, reason}}, runner}

  @impl true
  def terminate(reason, runner) do
    # The child is still running only if the owner has exited. Nothing may stay suspended.
    if runner.suspension != nil or not match?({:shutdown, {:exited, _}}, reason), do: kill(runner)
    with {_step, task} <- runner.status, do: Descendants.kill(task)
    for from <- runner.callers, do: GenServer.reply(from, :ok)
    runner = %{runner | gate: runner.gate && Gate.close(runner.gate)}
    Process.flag(:priority, :normal)
    runner.module.exited(runner, with({:shutdown, {:exited, reason}} <- reason, do: reason))
  end
end
