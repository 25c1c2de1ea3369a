defmodule Tiebeam.Placement.Manager.Workers do
  @moduledoc false
  # What the manager of a pool or singleton does for its `Tiebeam.Placement.Worker`. The runner
  # reads no messages while its child starts, so the manager enforces the deadlines of that phase.
  #
  # A child that is stopped without a lease leaves its casts to this node's next child, unless
  # another node takes the slot first. `state.left_casts` is `{slot, casts}` meanwhile.

  import Tiebeam.Placement.Manager.State, only: [describe: 2, log: 2]

  alias Tiebeam.{Descendants, Loss, Native, Shutdown, Table}
  alias Tiebeam.Placement.{Lease, Manager, Strong}
  alias Tiebeam.Placement.Gate.Mailbox
  alias Tiebeam.Placement.Manager.{CrashLoops, Groups, Runners, State}

  # How long a released pool waits for a worker that is still starting, in milliseconds.
  @abort_delay 5_000

  @doc "Enforces the release that a runner has just been sent."
  @spec release(State.t(), Native.slot(), reason :: atom) :: State.t()
  def release(%{manager: %{kind: :ring}} = state, _slot, _reason), do: state

  def release(%{manager: manager} = state, slot, reason) do
    {runner, _status} = state.slots[slot]

    if state.suspended && (reason == :lost or Mailbox.count_casts(state.children[runner]) == 0),
      do: log(state, "#{describe(state, slot)} was killed while suspended: #{inspect(reason)}")

    cond do
      # The runner of a child that has started saves its casts, and tells callers which calls to retry.
      is_map_key(state.children, runner) ->
        :ok

      # Another node may be about to acquire the claim.
      state.suspended || (reason == :lost and manager.claims == Strong) ->
        Descendants.kill_all([runner])

      manager.kind == :pool ->
        delay = manager.release_timeout || @abort_delay
        Process.send_after(self(), {:abort_start, runner, nil}, delay)

      reason in [:shutdown, :step_down] ->
        progress = Shutdown.Progress.watch(Shutdown.plan(manager.cluster), :exit)

        Process.send_after(
          self(),
          {:start_stalled, runner, progress},
          Shutdown.Progress.timeout(progress)
        )

      true ->
        :ok
    end

    state
  end

  @doc "Reports the casts that no next child will handle."
  @spec drop_casts(State.t(), Loss.cause()) :: State.t()
  def drop_casts(%{manager: manager} = state, cause) do
    with {_slot, casts} <- state.left_casts,
         do:
           Loss.report(
             manager.cluster,
             {manager.kind, manager.name},
             :casts,
             length(casts),
             cause
           )

    %{state | left_casts: nil}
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
  def handle_info(state, {:listed, runner, child}) when is_map_key(state.runners, runner) do
    # No caller has found the child yet. A pool's casts bypass its runner.
    with {_slot, casts} <- state.left_casts do
      if state.manager.kind == :pool,
        do: Enum.each(casts, &GenServer.cast(elem(child, 1), &1)),
        else: send(runner, {:resend, casts})
    end

    %{state | listed: Map.put(state.listed, runner, child), left_casts: nil}
  end

  def handle_info(state, {:casts_left, runner, casts}) do
    state = drop_casts(state, :lease_lost)
    slot = state.runners[runner] || state.detached[runner]
    handle_info(%{state | left_casts: {slot, casts}}, {__MODULE__, :check_owner})
  end

  def handle_info(%{left_casts: {slot, _casts}} = state, {__MODULE__, :check_owner} = message) do
    %{cluster: cluster, kind: kind, name: name} = state.manager

    case Table.if_running(nil, fn -> Manager.holder(cluster, kind, name, slot) end) do
      {pid, _token} when node(pid) != node() ->
        drop_casts(state, :lease_lost)

      _none_or_this_node ->
        Process.send_after(self(), message, Lease.poll_interval())
        state
    end
  end

  def handle_info(state, {:kept, runner, child, metadata}) do
    if state.slots[state.runners[runner]] == {runner, :open},
      do: Groups.join_workers(put_in(state.workers[child], {:to_join, metadata})),
      else: state
  end

  def handle_info(state, {:killed, runner}) when is_map_key(state.runners, runner) do
    option = if state.manager.release_timeout, do: ":release_timeout", else: "its :shutdown"

    log(
      state,
      "#{describe(state, state.runners[runner])} was killed: timed out while stopping; raise " <>
        "#{option} to give it longer"
    )

    state
  end

  def handle_info(state, {:start_stalled, runner, progress})
      when is_map_key(state.runners, runner) and not is_map_key(state.children, runner) do
    Shutdown.stalled(state.manager.cluster, Shutdown.Progress.stalled(progress))
    Runners.kill(state, state.runners[runner], false)
  end

  def handle_info(state, {:retrying, runner, reason}) when is_map_key(state.runners, runner) do
    slot = state.runners[runner]
    state |> CrashLoops.failed(slot, reason) |> CrashLoops.record(slot, :starting)
  end

  def handle_info(%{slots: %{0 => {runner, :open}}} = state, {:interrupted, runner}) do
    log(
      state,
      "#{describe(state, 0)} was stopped: the lease ran out, and its child was busy, or had a " <>
        "task, a port or a socket; it restarts if the lease is confirmed"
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
