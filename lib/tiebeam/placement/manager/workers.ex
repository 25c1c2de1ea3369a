defmodule Tiebeam.Placement.Manager.Workers do
  @moduledoc false
  # What the manager of a pool or singleton does for its `Tiebeam.Placement.Worker`. The runner
  # reads no messages while its child starts, so the manager enforces the deadlines of that phase.

  import Tiebeam.Placement.Manager.State, only: [describe: 2, log: 2]

  alias Tiebeam.{Descendants, Native}
  alias Tiebeam.Placement.{Flush, Strong, Worker}
  alias Tiebeam.Placement.Manager.{CrashLoops, Runners, State}

  # How long a released pool waits for a worker that is still starting, in milliseconds.
  @abort_delay 5_000

  @doc "Enforces the release that a runner has just been sent."
  @spec release(State.t(), Native.slot(), reason :: atom) :: State.t()
  def release(%{manager: %{kind: :ring}} = state, _slot, _reason), do: state

  def release(%{manager: manager} = state, slot, reason) do
    {runner, _status} = state.slots[slot]

    if state.suspended,
      do: log(state, "#{describe(state, slot)} was killed while suspended: #{inspect(reason)}")

    # Another node may be about to acquire the claim. The runner survives if it can, to tell callers
    # which calls to retry.
    if state.suspended || (reason == :lost and manager.claims == Strong),
      do: Descendants.kill_all(List.wrap(Map.get(state.children, runner, runner)))

    if child = state.children[runner],
      do: Flush.watch(runner, child, Worker.flush_times(manager.kind, manager.release_timeout))

    if manager.kind == :pool and manager.release_timeout == nil,
      do: Process.send_after(self(), {:abort_start, runner, nil}, @abort_delay)

    state
  end

  @doc "Gives a suspended singleton's start until the deadline."
  @spec suspend(State.t()) :: State.t()
  def suspend(%{suspended: deadline} = state) do
    with %{manager: %{kind: :singleton}, slots: %{0 => {runner, _status}}} <- state,
         do: Process.send_after(self(), {:abort_start, runner, deadline}, deadline, abs: true)

    state
  end

  @doc "Starts an interrupted singleton again, if its lease is confirmed."
  @spec restart(State.t()) :: State.t()
  def restart(%{interrupted?: true, suspended: nil} = state),
    do: Runners.start(state, 0, state.token)

  def restart(state), do: state

  @doc "Handles the messages about workers, and ignores all others."
  @spec handle_info(State.t(), message :: term) :: State.t()
  def handle_info(state, {:listed, runner, child}) when is_map_key(state.runners, runner),
    do: put_in(state.listed[runner], child)

  def handle_info(state, {:retrying, runner, reason}) when is_map_key(state.runners, runner) do
    slot = state.runners[runner]
    state |> CrashLoops.failed(slot, reason) |> CrashLoops.record(slot, :starting)
  end

  def handle_info(%{slots: %{0 => {runner, :open}}} = state, {:interrupted, runner}) do
    log(
      state,
      "#{describe(state, 0)} was stopped: the lease ran out, and its child was busy, or had a " <>
        "task, a port or a socket, or a call that timed out; it restarts if the lease is confirmed"
    )

    Runners.put_status(state, 0, :interrupted)
  end

  def handle_info(%{suspended: deadline} = state, {:abort_start, runner, deadline})
      when is_map_key(state.runners, runner) and not is_map_key(state.children, runner) do
    Descendants.kill_all([runner])
    handle_info(state, {:interrupted, runner})
  end

  def handle_info(%{stopping?: true} = state, {:slow_stop, runner})
      when is_map_key(state.runners, runner) do
    log(
      state,
      "still waiting for #{describe(state, state.runners[runner])} to exit; the platform must " <>
        "wait for the whole :shutdown before it kills this node"
    )

    state
  end

  def handle_info(state, _message), do: state
end
