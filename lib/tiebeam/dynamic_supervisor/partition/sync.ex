defmodule Tiebeam.DynamicSupervisor.Partition.Sync do
  @moduledoc false
  # Synchronizes a partition's children and their handed-off states with its store.

  import Tiebeam.DynamicSupervisor.Partition.State,
    only: [drop_state: 3, now: 0, update: 3, write: 2]

  alias Tiebeam.{Native, Registry}
  alias Tiebeam.DynamicSupervisor.{Child, Entry, Names, Replica, Report, Runner, Store, Writer}
  alias Tiebeam.DynamicSupervisor.Partition.{Lifecycle, Requests, State}

  @spec written(State.t(), Writer.write(), result :: term) :: State.t()
  def written(state, {:create, %{id: id}, _process}, {:ok, child}) do
    {from, reply} = state.entries[id].caller

    state
    |> Requests.answer(from, reply)
    |> update(id, child: child, stored?: true, locked?: false, caller: nil)
    |> Lifecycle.settle(id)
  end

  # The write may still have been applied.
  def written(state, {:create, %{id: id}, _process}, error) do
    {from, _reply} = state.entries[id].caller

    state
    |> update(id, locked?: false, caller: {from, error})
    |> write({:delete, id})
    |> Lifecycle.remove(id)
  end

  def written(state, {:terminate, id}, :ok),
    do: state |> update(id, locked?: false) |> Lifecycle.remove(id)

  def written(state, {:terminate, id}, error) do
    {from, _reply} = state.entries[id].caller

    state
    |> Requests.answer(from, error)
    |> update(id, locked?: false, caller: nil)
    |> Lifecycle.settle(id)
  end

  def written(state, write, result) do
    with {:error, reason} <- result, do: report_unwritten(state, write, inspect(reason))

    with {:states, save, _drop} <- write do
      for {_id, %{runner: runner}} when runner != nil <- Map.take(state.entries, Map.keys(save)),
          do: Runner.stored(runner)
    end

    state
  end

  @spec report_unwritten(State.t(), Writer.write(), why :: String.t()) :: term
  def report_unwritten(state, {:states, save, _drop}, why) do
    for {id, _state} <- save,
        do:
          Report.state_dropped(
            state.place,
            id,
            :not_stored,
            "failed to store it for the next node: #{why}"
          )
  end

  def report_unwritten(state, {kind, id}, _why) when kind in [:delete, :give_up],
    do: Report.not_deleted(state.place, id)

  def report_unwritten(_state, _write, _why), do: :ok

  @doc "Reconciles with the store, at startup and after another replica changes it."
  @spec reconcile(State.t(), [Child.t()], Store.states(), delay :: non_neg_integer) :: State.t()
  def reconcile(state, children, states, delay) do
    stored = Map.new(children, &{&1.id, &1})
    state = Enum.reduce(Map.keys(state.entries), state, &compare(&2, &1, stored[&1]))

    state =
      children
      |> Enum.reject(&is_map_key(state.entries, &1.id))
      |> Enum.reduce(state, &adopt(&2, &1, delay))

    Enum.reduce(states, state, fn {id, handed}, state -> offer(state, id, handed) end)
  end

  # Stops a child that other nodes have terminated or replaced.
  defp compare(state, id, stored) do
    entry = state.entries[id]

    cond do
      not entry.stored? or entry.stop == :remove or Child.same?(entry.child, stored) ->
        state

      stored == nil and entry.status == :running and Replica.keep(state.place, entry.child) ->
        state

      true ->
        Lifecycle.remove(state, id)
    end
  end

  defp adopt(state, %{id: id} = child, delay) do
    # This process may have replaced one that was killed.
    Names.kill_leftover(Names.whereis(state.place, id))

    if child.restart == :temporary,
      do: write(state, {:give_up, id}),
      else: Lifecycle.back_off(put_in(state.entries[id], %Entry{child: child}), id, delay)
  end

  # Handles a stored state. Without voters, it may come from a second copy.
  defp offer(state, id, {_arguments, age} = handed) do
    entry = state.entries[id]
    current = entry && Entry.age(entry, now())

    cond do
      entry == nil ->
        drop_state(state, id, handed)

      entry.state == handed or entry.stop == :remove or not entry.stored? ->
        state

      current == nil or Native.child_replaces(age, current) ->
        if current, do: Report.conflict(state.place, id)
        state = update(state, id, state: handed, state_stored?: true)

        if entry.runner,
          do: Lifecycle.stop(state, id, :replace),
          else: Lifecycle.enqueue(state, id)

      true ->
        Report.conflict(state.place, id)
        drop_state(state, id, handed)
    end
  end

  @doc """
  Records a handoff. The state stays in memory until the partition is released, because after a
  name conflict the child restarts here.
  """
  @spec handed_off(State.t(), Registry.name(), {:ok, [term]} | {:error, String.t()}) :: State.t()
  def handed_off(state, id, {:ok, arguments}) do
    case state.entries[id] do
      %{stop: stop} when stop in [:remove, :replace] ->
        state

      entry ->
        state
        |> update(id, state: {arguments, Entry.age(entry, now())}, state_stored?: false)
        |> save(id)
    end
  end

  def handed_off(state, id, {:error, details}) do
    Report.state_dropped(state.place, id, :handoff_failed, details)
    state
  end

  @spec save(State.t(), Registry.name()) :: State.t()
  def save(state, id) do
    case state.entries[id] do
      %{state: {_arguments, _age} = handed, state_stored?: false}
      when state.ownership != :owned ->
        update(%{state | writer: Writer.save_state(state.writer, id, handed)}, id,
          state_stored?: true
        )

      _entry ->
        state
    end
  end
end
