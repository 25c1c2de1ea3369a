defmodule Tiebeam.Placement.Manager.CrashLoops do
  @moduledoc false
  # Reports a singleton, a pool's worker or a ring's partitions while they keep failing on this
  # node, as `tiebeam_core::placement::crash_loop` decides. `crash_loops` in the manager's state has
  # an entry for each slot that has failed recently.

  import Tiebeam.Placement.Manager.State, only: [is_dynamic_supervisor: 1]

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Placement.Failing
  alias Tiebeam.Placement.Manager.State

  @new %{loop: nil, reason: nil, stored_state?: false, timer: nil, since: nil}

  @facts %{
    phase: :run,
    has_state: false,
    interrupted: false,
    displaced: false,
    missing_code: false,
    link_warned: false
  }

  # The longest delay of a timer, in milliseconds.
  @max_delay 0xFFFFFFFF

  @doc "Records an exit that no release has caused, or a failed start."
  @spec exited(State.t(), Native.slot(), reason :: term) :: State.t()
  def exited(state, _slot, _reason) when is_dynamic_supervisor(state.manager), do: state

  def exited(state, slot, {:shutdown, {step, reason}}) when step in [:exited, :stopped] do
    if finished?(state, slot, reason),
      do: record(state, slot, :finished),
      else: failed(state, slot, reason)
  end

  def exited(state, slot, {:shutdown, {:child_not_started, reason}}),
    do: failed(state, slot, reason)

  def exited(state, slot, reason), do: failed(state, slot, reason)

  defp finished?(state, slot, reason) do
    {runner, _status} = state.slots[slot]

    case state.listed[runner] do
      # A supervisor exits like this when it exceeds its restart limit.
      {_id, _pid, :supervisor, _modules} when reason == :shutdown -> false
      _child -> Native.classify_exit(reason, @facts) in [:normal, :shutdown]
    end
  end

  @doc "Records a crash or a failed start."
  @spec failed(State.t(), Native.slot(), reason :: term) :: State.t()
  def failed(state, slot, reason) do
    entry = Map.get(state.crash_loops, slot, @new)
    stored_state? = match?(%{restores: %{starts: %{^slot => %{state?: true}}}}, state.partitions)
    entry = %{entry | reason: Failing.format(reason), stored_state?: stored_state?}
    step(state, slot, entry, :failed)
  end

  @spec record(State.t(), Native.slot(), Native.crash_loop_event()) :: State.t()
  def record(state, slot, event) do
    case state.crash_loops do
      %{^slot => entry} -> step(state, slot, entry, event)
      _healthy -> state
    end
  end

  @doc "Leaves the entries to the next manager. Exceeding the restart limit is part of a loop."
  @spec save(State.t()) :: term
  def save(%{manager: %{cluster: cluster, kind: kind, name: name}, crash_loops: entries}),
    do:
      Table.if_running(true, fn -> Table.Managers.put_failures(cluster, kind, name, entries) end)

  @spec restore(State.t()) :: State.t()
  def restore(%{manager: %{cluster: cluster, kind: kind, name: name}} = state) do
    entries = Table.if_running(%{}, fn -> Table.Managers.take_failures(cluster, kind, name) end)

    Enum.reduce(entries, state, fn {slot, entry}, state ->
      step(state, slot, %{entry | timer: nil}, :woke)
    end)
  end

  defp step(%{manager: manager} = state, slot, entry, event) do
    now = now()
    if entry.timer, do: Process.cancel_timer(entry.timer, async: true, info: false)
    loop = Native.crash_loop_step(entry.loop, now, event, manager.cooldown || 0)
    entry = publish(%{entry | loop: loop}, manager, slot, event)

    if loop do
      delay = loop.deadline && min(loop.deadline - now, @max_delay)
      timer = delay && Process.send_after(self(), {__MODULE__, slot}, delay)
      put_in(state.crash_loops[slot], %{entry | timer: timer})
    else
      %{state | crash_loops: Map.delete(state.crash_loops, slot)}
    end
  end

  # `since` is set while the slot is listed.
  defp publish(%{loop: %{is_failing: true} = loop} = entry, manager, slot, event) do
    since = entry.since || System.os_time(:millisecond)
    metadata = %{reason: entry.reason, since: since, failures: loop.failures, missing_code: false}
    metadata = if entry.stored_state?, do: Map.put(metadata, :stored_state, true), else: metadata

    if entry.since == nil or event in [:failed, :woke],
      do: Failing.put(manager.cluster, name(manager, slot), metadata)

    %{entry | since: since}
  end

  defp publish(entry, manager, slot, _event) do
    if entry.since, do: Failing.delete(manager.cluster, name(manager, slot))
    %{entry | since: nil}
  end

  defp name(manager, slot), do: {manager.kind, manager.name, slot, node()}

  defp now do
    uptime = System.monotonic_time() - :erlang.system_info(:start_time)
    System.convert_time_unit(uptime, :native, :millisecond)
  end
end
