defmodule Tiebeam.DynamicSupervisor.Partition.Lifecycle do
  @moduledoc false
  # Starts, restarts and stops a partition's children according to the core's verdicts.

  import Tiebeam.DynamicSupervisor.Partition.State,
    only: [drop_state: 3, now: 0, update: 3, write: 2]

  alias Tiebeam.{Descendants, Native, Registry, Table}
  alias Tiebeam.DynamicSupervisor.{Child, Entry, Names, Replica, Report, Runner}
  alias Tiebeam.DynamicSupervisor.Partition.{Requests, State, Sync}
  alias Tiebeam.Placement.Manager

  # How often a start checks whether the copy on another node has stopped, in milliseconds.
  @copy_poll 100

  @spec enqueue(State.t(), Registry.name()) :: State.t()
  def enqueue(state, id),
    do: update(%{state | queue: :queue.in(id, state.queue)}, id, status: :queued, timer: nil)

  @spec start_queued(State.t()) :: State.t()
  def start_queued(state) do
    with true <-
           state.ownership == :owned and MapSet.size(state.starting) < state.limits.max_starts,
         {{:value, id}, queue} <- :queue.out(state.queue) do
      %{state | queue: queue} |> expedite(id) |> start_queued()
    else
      _nothing -> state
    end
  end

  @doc "Starts a queued child immediately. Its caller may be another child's `init/1`."
  @spec expedite(State.t(), Registry.name()) :: State.t()
  def expedite(state, id) do
    cond do
      not match?(%{^id => %{status: :queued}}, state.entries) ->
        state

      MapSet.size(state.starting) >= state.limits.max_pending ->
        state

      # Without voters, the previous owner must stop its copy first.
      state.store == Replica and Names.elsewhere?(state.place, id) ->
        back_off(state, id, @copy_poll)

      true ->
        start(state, id)
    end
  end

  @spec start(State.t(), Registry.name()) :: State.t()
  def start(state, id) do
    entry = state.entries[id]
    {arguments, age} = entry.state || {nil, 0}
    runner = Runner.start_link(entry.child, arguments, state.limits)

    state = %{
      state
      | runners: Map.put(state.runners, runner, id),
        starting: MapSet.put(state.starting, id)
    }

    update(state, id, status: :starting, runner: runner, age: age || 0, timer: nil)
  end

  @spec started(State.t(), Registry.name(), result :: tuple, metadata :: term) :: State.t()
  def started(state, id, result, metadata) do
    state = %{state | starting: MapSet.delete(state.starting, id)}
    process = {elem(result, 1), metadata}
    running = [status: :running, process: process, started_at: now(), state: nil]

    case state.entries[id] do
      %{status: :stopping} ->
        update(state, id, process: process)

      %{stored?: false, caller: {from, nil}} = entry ->
        state
        |> update(id, [locked?: true, caller: {from, result}] ++ running)
        |> write({:create, entry.child, process})

      entry ->
        Names.register_later(state.store, state.place, id, process)
        timer = if entry.child.failed_on != [], do: timer(:healthy, id, 1_000 * state.max_seconds)

        state
        |> drop_state(id, entry.state)
        |> update(id, [timer: timer] ++ running)
        |> settle(id)
    end
  end

  @doc "Resumes deferred work for a child whose start or write has completed."
  @spec settle(State.t(), Registry.name()) :: State.t()
  def settle(state, id) do
    case state.entries[id] do
      %{locked?: true} -> state
      %{exit: {:exit, reason}} -> state |> update(id, exit: nil) |> exited(id, reason)
      _entry when state.ownership != :owned -> release_child(state, id)
      _entry -> Requests.wake(state, id)
    end
  end

  @spec back_off(State.t(), Registry.name(), delay :: non_neg_integer) :: State.t()
  def back_off(state, id, 0), do: enqueue(state, id)

  def back_off(state, id, delay),
    do:
      state |> update(id, status: :backoff, timer: timer(:start, id, delay)) |> Requests.wake(id)

  @spec expired(State.t(), :start | :healthy, Registry.name()) :: State.t()
  def expired(state, :start, id), do: enqueue(state, id)
  def expired(state, :healthy, id), do: state |> update(id, logged: []) |> put_failed_on(id, [])

  @spec exited(State.t(), Registry.name(), reason :: term) :: State.t()
  def exited(state, id, reason) do
    entry = state.entries[id]

    # Only a runner that was killed leaves its child behind.
    with {pid, _metadata} when reason == :killed <- entry.process, do: Names.kill_leftover(pid)

    case entry do
      %{locked?: true} -> update(state, id, exit: {:exit, reason})
      # Another replica may have a successor with the same id.
      %{stop: :remove} -> forget(%{state | stale?: state.stale? or entry.caller == nil}, id)
      %{stored?: false, caller: {from, nil}} -> not_started(state, id, from, reason)
      %{stop: :replace} when state.ownership == :owned -> state |> reset(id) |> enqueue(id)
      _entry -> decide(state, id, Child.outcome(entry.child, reason))
    end
  end

  defp not_started(state, id, from, reason) do
    case reason do
      {:shutdown, {:not_started, result}} -> Requests.answer(state, from, result)
      _aborted when state.ownership != :owned -> Requests.refuse(from)
      _killed -> Requests.answer(state, from, {:error, reason})
    end

    state |> update(id, caller: nil) |> forget(id)
  end

  defp decide(state, id, {exit, reason}) do
    entry = state.entries[id]
    # Without voters, the registry may have given the name to another copy first.
    exit =
      if state.store == Replica and Names.elsewhere?(state.place, id), do: :displaced, else: exit

    {verdict, history, failed_on} =
      Native.child_decide(entry.history, now(), exit, context(state, entry))

    state = state |> reset(id) |> update(id, history: history)

    case verdict do
      {:restart, delay} when exit in [:name_taken, :ignored] and delay >= 1_000 ->
        state
        |> log_once(id, :waiting, &Report.waiting(&1, id, exit, reason))
        |> back_off(id, delay)

      {:restart, delay} ->
        state |> put_failed_on(id, failed_on) |> back_off(id, delay)

      {:back_off, delay} ->
        state
        |> log_once(id, :waiting, &Report.waiting(&1, id, exit, reason))
        |> put_failed_on(id, failed_on)
        |> back_off(id, delay)

      {:hand_on, delay} ->
        send(state.manager, {:hand_on, self()})

        state
        |> log_once(id, :handing_on, &Report.handing_on(&1, id, reason))
        |> put_failed_on(id, failed_on)
        |> back_off(id, delay)

      :drop_state ->
        details = "no node can start the child with it: #{Exception.format_exit(reason)}"
        Report.state_dropped(state.place, id, :start_failed, details)

        state
        |> drop_state(id, entry.state)
        |> update(id, state: nil)
        |> put_failed_on(id, [])
        |> enqueue(id)

      :keep ->
        state |> update(id, status: :backoff) |> release_child(id)

      :delete ->
        state |> write({:delete, id}) |> forget(id)

      :abandon ->
        state |> write({:give_up, id}) |> forget(id)

      :give_up ->
        Report.gave_up(state.place, id, reason, state.max_restarts, state.max_seconds)
        state |> write({:give_up, id}) |> forget(id)
    end
  end

  defp context(state, %{child: child} = entry) do
    owned? = state.ownership == :owned
    sibling? = fn {id, other} -> id !== child.id and other.status == :running end

    %{
      restart: child.restart,
      max_restarts: min(state.max_restarts, 0xFFFFFFFF),
      period: 1_000 * state.max_seconds,
      me: node(),
      peers:
        if(owned?,
          do: Table.served([], fn -> Manager.peers(state.cluster, :ring, state.name) end),
          else: []
        ),
      failed_on: child.failed_on,
      ownership: state.ownership,
      uptime: Entry.uptime(entry, now()),
      has_siblings: owned? and Enum.any?(state.entries, sibling?),
      has_state: entry.state != nil
    }
  end

  defp put_failed_on(state, id, failed_on) do
    case state.entries[id] do
      %{child: %{failed_on: ^failed_on}} ->
        state

      # The write would follow the deletion.
      %{locked?: true} ->
        state

      %{child: child} ->
        child = %{child | failed_on: failed_on}
        state |> update(id, child: child) |> write({:update, child})
    end
  end

  defp log_once(state, id, kind, report) do
    logged = state.entries[id].logged
    if kind not in logged, do: report.(state.place)
    update(state, id, logged: Enum.uniq([kind | logged]))
  end

  defp reset(state, id),
    do: update(state, id, runner: nil, process: nil, started_at: nil, stop: nil, timer: nil)

  @doc "Stops a child that is not in the store, then removes its entry."
  @spec remove(State.t(), Registry.name()) :: State.t()
  def remove(state, id) do
    case state.entries[id] do
      entry when entry.runner == nil or entry.exit != nil -> forget(state, id)
      _entry -> stop(state, id, :remove)
    end
  end

  @spec stop(State.t(), Registry.name(), :remove | :replace) :: State.t()
  def stop(state, id, why) do
    %{runner: runner} = state.entries[id]
    if id in state.starting, do: Descendants.kill(runner), else: Runner.stop(runner)
    update(state, id, status: :stopping, stop: why, timer: nil)
  end

  defp forget(state, id) do
    {entry, entries} = Map.pop!(state.entries, id)
    with {from, reply} <- entry.caller, do: Requests.answer(state, from, reply)

    %{state | entries: entries}
    |> drop_state(id, entry.state)
    |> Requests.repeat(id, entry.waiting)
  end

  @spec release(State.t(), Tiebeam.Ring.reason()) :: State.t()
  def release(%{ownership: :owned} = state, reason) do
    Process.send_after(self(), :abort_starts, state.limits.starts)
    Process.send_after(self(), :out_of_time, state.limits.store)

    state = %{
      state
      | ownership: ownership(reason),
        released_at: System.monotonic_time(:millisecond)
    }

    Enum.reduce(Map.keys(state.entries), state, &release_child(&2, &1))
  end

  def release(state, reason), do: %{state | ownership: ownership(reason)}

  defp ownership(:lost), do: :lost
  defp ownership(_reason), do: :releasing

  defp release_child(state, id) do
    state = state |> Requests.wake(id) |> Sync.save(id)

    case state.entries[id] do
      %{status: :running, locked?: false, runner: runner} ->
        Runner.hand_off(
          runner,
          state.released_at,
          if(state.store == Replica, do: :once_stored, else: :at_once)
        )

        update(state, id, status: :stopping, stop: :release, timer: nil)

      _entry ->
        state
    end
  end

  defp timer(kind, id, delay), do: :erlang.start_timer(delay, self(), {kind, id})
end
