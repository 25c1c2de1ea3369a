defmodule Tiebeam.DynamicSupervisor.Partition.Processes do
  @moduledoc false
  # Tracks a partition's runners and their children, and suspends or kills them.

  alias Tiebeam.{Descendants, Table}
  alias Tiebeam.DynamicSupervisor.{Child, Names, Runner}
  alias Tiebeam.DynamicSupervisor.Partition.{Core, State}
  alias Tiebeam.Placement.Gate.Mailbox
  alias Tiebeam.Placement.Manager.Tree

  @spec start(State.t(), Core.id(), Runner.start()) :: State.t()
  def start(state, id, start) do
    runner = Runner.start_link(state.config, state.store, id, start)

    process = %{
      runner: runner,
      pid: nil,
      kind: nil,
      registrar: nil,
      hands_off?: false,
      drained?: false,
      facts: %{}
    }

    processes = Map.put(state.processes, id, process)
    %{state | processes: processes, runners: Map.put(state.runners, runner, id)}
  end

  @spec started(State.t(), Core.id(), pid, hands_off? :: boolean, State.kind()) :: State.t()
  def started(state, id, pid, hands_off?, kind) do
    state = %{state | casts: Map.delete(state.casts, id)}
    update_in(state.processes[id], &%{&1 | pid: pid, kind: kind, hands_off?: hands_off?})
  end

  @doc "Returns the children that have started, and the runners of the others."
  @spec list(State.t()) :: [Tree.entry()]
  def list(state) do
    Enum.map(state.processes, fn
      {_id, %{kind: nil, runner: runner}} ->
        {:starting, runner}

      {id, %{pid: pid, kind: {type, modules}}} ->
        Tree.child({Child.decode_id(id), pid, type, modules}, state.suspended != nil)
    end)
  end

  @doc "Returns the running children that have a handoff state."
  @spec stateful(State.t()) :: [Tiebeam.DynamicSupervisor.id()]
  def stateful(state),
    do: for({id, %{hands_off?: true}} <- state.processes, do: Child.decode_id(id))

  @doc "Counts the casts in the children's mailboxes. A runner reports those of a drained child."
  @spec count_casts(State.t()) :: non_neg_integer
  def count_casts(state) do
    for {_id, %{drained?: false, pid: pid}} <- state.processes,
        reduce: 0,
        do: (count -> count + Mailbox.count_casts(pid))
  end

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
        facts = Map.put(process.facts, :displaced, Names.displaced?(config, Child.decode_id(id)))

        {Runner.classify(reason, facts),
         if(facts[:interrupted], do: :lease_expired, else: reason)}

      # A runner that was killed may leave its child behind.
      reason ->
        Descendants.kill_and_wait(process.pid)
        facts = if process.pid, do: %{interrupted: true}, else: %{phase: :start}
        {Runner.classify(reason, Map.merge(facts, process.facts)), reason}
    end
  end

  @spec pop(State.t(), runner :: pid) :: {Core.id(), State.t()}
  def pop(state, runner) do
    {id, runners} = Map.pop!(state.runners, runner)
    {id, %{state | runners: runners, processes: Map.delete(state.processes, id)}}
  end

  @doc "Suspends all children. The caller receives `{:abort_starts, deadline}` at the deadline."
  @spec suspend(State.t()) :: State.t()
  def suspend(state) do
    deadline = Table.Raft.suspension_deadline(state.config.cluster)
    notify_runners(state, {:suspend, deadline})
    Process.send_after(self(), {:abort_starts, deadline}, deadline, abs: true)
    %{state | suspended: deadline}
  end

  @spec abort_starts(State.t()) :: State.t()
  def abort_starts(state) do
    for {id, %{pid: nil}} <- state.processes,
        reduce: state,
        do: (state -> put_in(kill(state, id).processes[id].facts, %{interrupted: true}))
  end

  @spec resume(State.t()) :: State.t()
  def resume(state) do
    notify_runners(state, {:resume, nil})
    %{state | suspended: nil}
  end

  # Each gets a turn before the next wakes, or else all their heaps would grow together.
  defp notify_runners(state, message) do
    for {runner, _id} <- state.runners do
      send(runner, message)
      :erlang.yield()
    end
  end

  @doc "Kills a child. Its runner survives if it can, to tell callers which calls to retry."
  @spec kill(State.t(), Core.id()) :: State.t()
  def kill(state, id) do
    with %{^id => process} <- state.processes,
         do: Descendants.kill_all([process.pid || process.runner])

    state
  end

  @spec kill_all(State.t()) :: State.t()
  def kill_all(state), do: state.processes |> Map.keys() |> Enum.reduce(state, &kill(&2, &1))
end
