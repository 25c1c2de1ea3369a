defmodule Tiebeam.DynamicSupervisor.Partition.Processes do
  @moduledoc false
  # Tracks a partition's runners and their children, and suspends or kills them.

  alias Tiebeam.Descendants
  alias Tiebeam.DynamicSupervisor.{Child, Names, Runner}
  alias Tiebeam.DynamicSupervisor.Partition.{Core, State}

  # How long a child that cannot be suspended has to hand off its state and exit, in milliseconds.
  # It must be gone before another node can acquire the claim, even with the shortest session TTL.
  @interrupt_timeout 50

  @spec start(State.t(), Core.id(), Runner.start()) :: State.t()
  def start(state, id, start) do
    runner = Runner.start_link(state.config, state.store, id, start)
    process = %{runner: runner, pid: nil, registrar: nil, hands_off?: false, interrupted?: false}
    processes = Map.put(state.processes, id, process)
    %{state | processes: processes, runners: Map.put(state.runners, runner, id)}
  end

  @spec started(State.t(), Core.id(), pid, hands_off? :: boolean) :: State.t()
  def started(state, id, pid, hands_off?),
    do: update_in(state.processes[id], &%{&1 | pid: pid, hands_off?: hands_off?})

  @doc "Returns the running children that have a handoff state."
  @spec stateful(State.t()) :: [Tiebeam.DynamicSupervisor.id()]
  def stateful(state),
    do: for({id, %{hands_off?: true}} <- state.processes, do: Child.decode_id(id))

  @spec register(State.t(), Core.id()) :: State.t()
  def register(state, id) do
    update_in(state.processes[id], fn %{pid: pid, runner: runner} = process ->
      %{process | registrar: Names.register(state.config, Child.decode_id(id), pid, runner)}
    end)
  end

  @doc "Registers the names that a restart of the cluster has lost."
  @spec restore_names(State.t()) :: State.t()
  def restore_names(state) do
    for {id, %{registrar: registrar}} when registrar != nil <- state.processes,
        Names.whereis(state.config, Child.decode_id(id)) == nil,
        reduce: state,
        do: (state -> register(state, id))
  end

  @doc "Classifies a runner's exit. Returns the child's exit reason, too."
  @spec classify(State.t(), runner :: pid, reason :: term) :: {Child.exit(), reason :: term}
  def classify(%{config: config} = state, runner, reason) do
    id = state.runners[runner]
    process = state.processes[id]

    case reason do
      {:shutdown, {:exited, reason}} ->
        cond do
          process.interrupted? -> {:interrupted, reason}
          Names.displaced?(config, Child.decode_id(id)) -> {:displaced, reason}
          true -> {Child.classify(reason), reason}
        end

      # A runner that was killed may leave its child behind.
      reason ->
        Names.kill_leftover(process.pid)
        {if(process.pid || process.interrupted?, do: :interrupted, else: :start_failed), reason}
    end
  end

  @spec pop(State.t(), runner :: pid) :: {Core.id(), State.t()}
  def pop(state, runner) do
    {id, runners} = Map.pop!(state.runners, runner)
    {id, %{state | runners: runners, processes: Map.delete(state.processes, id)}}
  end

  @spec suspend(State.t()) :: State.t()
  def suspend(state) do
    Enum.reduce(state.processes, %{state | suspended: []}, fn {id, %{runner: runner}}, state ->
      if Descendants.suspendable?(runner) do
        %{state | suspended: Descendants.suspend(runner) ++ state.suspended}
      else
        Runner.interrupt(runner)
        Process.send_after(self(), {:interrupt_timeout, runner}, @interrupt_timeout)
        put_in(state.processes[id].interrupted?, true)
      end
    end)
  end

  @spec resume(State.t()) :: State.t()
  def resume(state) do
    Descendants.resume(state.suspended)
    %{state | suspended: nil}
  end

  @doc "Kills a child. Its runner survives if it can, to tell callers which calls to retry."
  @spec kill(State.t(), Core.id()) :: State.t()
  def kill(state, id) do
    case state.processes do
      %{^id => %{pid: pid}} when is_pid(pid) and node(pid) != node() -> Process.exit(pid, :kill)
      %{^id => process} -> Descendants.kill(process.pid || process.runner)
      _exited -> :ok
    end

    state
  end

  @spec kill_all(State.t()) :: State.t()
  def kill_all(state), do: state.processes |> Map.keys() |> Enum.reduce(state, &kill(&2, &1))
end
