defmodule Tiebeam.DynamicSupervisor.Partition do
  @moduledoc false
  # The process of a supervisor's partition on its owner: the runner of a slot, as
  # `Tiebeam.Placement.Manager` calls it. It carries out the rules of `tiebeam_core::placement::supervision`.
  #
  # Once it has loaded its children it never waits. A `Runner` for each child does what may block,
  # and a `Writer` talks to the store: `Store`, or `Replica` without voters.
  #
  # | ring request for an id, in both languages | answer, in `{:answer, answer}` |
  # |---|---|
  # | `{:start_child, description}` | that of `start_child/3` |
  # | `{:terminate_child, pid or nil}` | that of `terminate_child/3` |
  # | `{:locate, nil}` | `{:ok, pid, metadata}`, `:restarting` or `{:error, :not_found}` |

  use GenServer

  alias Tiebeam.{Descendants, Native, Registry, Table}
  alias Tiebeam.DynamicSupervisor.{Child, Entry, Names, Replica, Report, Runner, Store, Writer}
  alias Tiebeam.Placement.Manager
  alias Tiebeam.Server.Calls

  # Backoff before the children are loaded again, in milliseconds.
  @retry 100

  # Without voters, a child may appear in a partition because another node owns that, too. It is
  # started after this many milliseconds, in which that node's claim, name or state can arrive.
  @merge_delay 1_000

  @enforce_keys [:cluster, :name, :store, :max_restarts, :max_seconds, :limits]
  defstruct @enforce_keys ++
              [:manager, :place, :writer, :released_at, ownership: :owned, stale?: false] ++
              [entries: %{}, runners: %{}, queue: :queue.new(), starting: MapSet.new()]

  @typedoc """
  `runners` has the id for each runner, `queue` the ids that wait for a start, and `starting` those
  whose start is running. `stale?` says that another node has changed the children.
  """
  @type t :: %__MODULE__{
          cluster: Tiebeam.name(),
          name: Registry.name(),
          store: module,
          max_restarts: non_neg_integer,
          max_seconds: pos_integer,
          limits: Native.child_limits(),
          manager: pid | nil,
          place: Store.place() | nil,
          writer: Writer.t() | nil,
          released_at: integer | nil,
          ownership: :owned | :releasing | :lost,
          stale?: boolean,
          entries: %{Registry.name() => Entry.t()},
          runners: %{pid => Registry.name()},
          queue: :queue.queue(Registry.name()),
          starting: MapSet.t(Registry.name())
        }

  @doc "Starts the process, linked to the calling manager, and does not wait for the children."
  @spec start_link(t, Tiebeam.Ring.partition(), Tiebeam.Leader.token() | nil) :: pid
  def start_link(state, partition, token) do
    place = {state.cluster, state.name, partition}
    state = %{state | manager: self(), place: place, writer: %Writer{store: state.store, place: place}}
    {:ok, pid} = GenServer.start_link(__MODULE__, {state, token})
    pid
  end

  @impl true
  def init({state, token}), do: {:ok, state, {:continue, {:load, token}}}

  @impl true
  def handle_continue({:load, token}, state) do
    {children, states} = load(state, token)
    Process.flag(:trap_exit, true)
    send(state.manager, {:started, self()})
    state |> reconcile(children, states, 0) |> continue()
  end

  # Without a quorum this lasts until the partition is lost or released.
  defp load(state, token) do
    case state.store.load(state.place, token) do
      {:ok, children, states} ->
        {children, states}

      {:error, _reason} ->
        Process.sleep(@retry)
        load(state, token)
    end
  end

  @impl true
  def handle_call({:ring_call, _partition, id, request}, from, state),
    do: state |> request(id, request, from) |> continue()

  @impl true
  def handle_cast(_request, state), do: {:noreply, state}

  @impl true
  def handle_info({:release, :lost}, %{store: Store} = state), do: {:stop, :shutdown, state}
  def handle_info({:release, reason}, state), do: state |> release(reason) |> continue()

  def handle_info({:started, runner, result, metadata}, state) when is_map_key(state.runners, runner),
    do: state |> started(state.runners[runner], result, metadata) |> continue()

  def handle_info({:handoff, runner, result}, state) when is_map_key(state.runners, runner),
    do: state |> handed_off(state.runners[runner], result) |> continue()

  def handle_info({:EXIT, runner, reason}, state) when is_map_key(state.runners, runner) do
    {id, runners} = Map.pop!(state.runners, runner)

    %{state | runners: runners, starting: MapSet.delete(state.starting, id)}
    |> exited(id, reason)
    |> continue()
  end

  def handle_info({:EXIT, pid, {:shutdown, result}}, %{writer: %{running: {pid, write}}} = state),
    do: put_in(state.writer.running, nil) |> written(write, result) |> continue()

  def handle_info({:EXIT, pid, reason}, %{writer: %{running: {pid, _write}}} = state),
    do: {:stop, reason, state}

  def handle_info({:timeout, timer, {kind, id}}, state) do
    case state.entries do
      %{^id => %{timer: ^timer}} -> state |> expired(kind, id) |> continue()
      _stale -> {:noreply, state}
    end
  end

  def handle_info(:abort_starts, state) do
    for id <- state.starting, do: Descendants.kill(state.entries[id].runner)
    {:noreply, state}
  end

  def handle_info(:out_of_time, state) do
    for write <- Writer.pending(state.writer), do: report_unwritten(state, write, "timed out")
    {:noreply, state}
  end

  # Only a `Replica` sends this and the next.
  def handle_info(:children_changed, state), do: continue(%{state | stale?: true})

  def handle_info(:check_names, %{store: store, place: place} = state) do
    for {id, %{status: :running, process: {pid, _metadata} = process}} <- state.entries,
        Names.whereis(place, id) != pid,
        do: spawn(fn -> Names.register(store, place, id, process) end)

    {:noreply, state}
  end

  def handle_info(_message, state), do: {:noreply, state}

  # No child may outlive its partition.
  @impl true
  def terminate(_reason, state) do
    for {runner, _id} <- state.runners, do: Descendants.kill(runner)
    for {_id, entry} <- state.entries, {from, _request} <- entry.waiting, do: refuse(from)
    refuse_mailbox()
  end

  defp refuse_mailbox do
    receive do
      {:"$gen_call", from, _request} ->
        refuse(from)
        refuse_mailbox()
    after
      0 -> :ok
    end
  end

  # Does what has become possible. The store is reread only when it has all of this node's changes.
  defp continue(state) do
    state = start_queued(state)
    state = %{state | writer: Writer.run(state.writer)}

    cond do
      state.writer.running != nil ->
        {:noreply, state}

      state.ownership != :owned ->
        if state.runners == %{}, do: {:stop, :shutdown, state}, else: {:noreply, state}

      state.stale? ->
        {children, states} = load(state, nil)
        %{state | stale?: false} |> reconcile(children, states, @merge_delay) |> continue()

      true ->
        {:noreply, state}
    end
  end

  ## Requests

  defp request(%{ownership: ownership} = state, _id, _request, from) when ownership != :owned do
    refuse(from)
    state
  end

  defp request(state, id, {:start_child, description} = request, from) do
    case {Child.parse(description), state.entries[id]} do
      {:error, _entry} -> bad_request(state, request, from)
      {{:ok, child}, nil} -> start_new(state, %{child | id: id}, from)
      {{:ok, child}, entry} -> start_existing(state, entry, child, {from, request})
    end
  end

  defp request(state, id, {:terminate_child, pid} = request, from) do
    case state.entries[id] do
      %{} = entry when entry.locked? or not entry.stored? or entry.status == :stopping ->
        wait(state, id, {from, request})

      %{} = entry when pid == nil or elem(entry.process, 0) == pid ->
        state |> update(id, locked?: true, caller: {from, :ok}) |> write({:terminate, id})

      _other ->
        answer(state, from, {:error, :not_found})
    end
  end

  defp request(state, id, {:locate, _options}, from) do
    case state.entries[id] do
      nil -> answer(state, from, {:error, :not_found})
      %{status: :running, exit: nil, process: {pid, metadata}} -> answer(state, from, {:ok, pid, metadata})
      _entry -> state |> expedite(id) |> answer(from, :restarting)
    end
  end

  defp request(state, _id, request, from), do: bad_request(state, request, from)

  # A child is stored only after it has started, so one that cannot start leaves no trace.
  defp start_new(state, child, from) do
    if MapSet.size(state.starting) < state.limits.max_pending do
      entry = %Entry{child: child, stored?: false, caller: {from, nil}}
      start(put_in(state.entries[child.id], entry), child.id)
    else
      answer(state, from, {:error, {:busy, state.limits.max_pending}})
    end
  end

  defp start_existing(state, %{child: %{id: id}} = entry, child, {from, _request} = waiter) do
    cond do
      entry.locked? or entry.status in [:queued, :starting, :stopping] or exiting?(entry) ->
        state |> expedite(id) |> wait(id, waiter)

      Child.default_id_clash?(entry.child, child) ->
        answer(state, from, {:error, {:duplicate_id, Child.explain_ids(child)}})

      entry.status == :running ->
        answer(state, from, {:error, {:already_started, elem(entry.process, 0)}})

      true ->
        answer(state, from, {:error, :already_present})
    end
  end

  defp exiting?(%{process: {pid, _metadata}}), do: node(pid) == node() and not Process.alive?(pid)
  defp exiting?(_entry), do: false

  defp wait(state, id, {from, _request} = waiter) do
    waiting = state.entries[id].waiting

    if length(waiting) < state.limits.max_pending,
      do: update(state, id, waiting: [waiter | waiting]),
      else: answer(state, from, {:error, {:busy, state.limits.max_pending}})
  end

  # Repeats the requests that have waited for a change of the child.
  defp wake(state, id), do: state |> update(id, waiting: []) |> repeat(id, state.entries[id].waiting)

  defp repeat(state, id, waiting),
    do: List.foldr(waiting, state, fn {from, request}, state -> request(state, id, request, from) end)

  # The tuple keeps answers of children apart from errors of the ring.
  defp answer(state, from, answer) do
    Calls.send_reply(from, {:answer, answer})
    state
  end

  defp bad_request(state, request, from) do
    Calls.send_reply(from, {:error, {:bad_request, request}})
    state
  end

  # The caller repeats its request at the next owner.
  defp refuse(from), do: Calls.send_reply(from, {:error, {:not_owner, nil}})

  ## Starts

  defp enqueue(state, id),
    do: update(%{state | queue: :queue.in(id, state.queue)}, id, status: :queued, timer: nil)

  defp start_queued(state) do
    with true <- state.ownership == :owned and MapSet.size(state.starting) < state.limits.max_starts,
         {{:value, id}, queue} <- :queue.out(state.queue) do
      %{state | queue: queue} |> expedite(id) |> start_queued()
    else
      _nothing -> state
    end
  end

  # Starts a queued child at once. Its caller may be another child's `init/1`.
  defp expedite(state, id) do
    cond do
      not match?(%{^id => %{status: :queued}}, state.entries) -> state
      MapSet.size(state.starting) >= state.limits.max_pending -> state
      # Without voters, the node that has lost the partition first has to stop its copy.
      state.store == Replica and Names.elsewhere?(state.place, id) -> back_off(state, id, @retry)
      true -> start(state, id)
    end
  end

  defp start(state, id) do
    entry = state.entries[id]
    {arguments, age} = entry.state || {nil, 0}
    runner = Runner.start_link(entry.child, arguments, state.limits)
    state = %{state | runners: Map.put(state.runners, runner, id), starting: MapSet.put(state.starting, id)}
    update(state, id, status: :starting, runner: runner, age: age || 0, timer: nil)
  end

  defp started(state, id, result, metadata) do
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
        state |> drop_state(id, entry.state) |> update(id, [timer: timer] ++ running) |> settle(id)
    end
  end

  # Continues with a child whose start or write has ended.
  defp settle(state, id) do
    case state.entries[id] do
      %{locked?: true} -> state
      %{exit: {:exit, reason}} -> state |> update(id, exit: nil) |> exited(id, reason)
      _entry when state.ownership != :owned -> release_child(state, id)
      _entry -> wake(state, id)
    end
  end

  defp back_off(state, id, 0), do: enqueue(state, id)

  defp back_off(state, id, delay),
    do: state |> update(id, status: :backoff, timer: timer(:start, id, delay)) |> wake(id)

  defp expired(state, :start, id), do: enqueue(state, id)
  defp expired(state, :healthy, id), do: state |> update(id, logged: []) |> put_failed_on(id, [])

  ## Exits

  defp exited(state, id, reason) do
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
      {:shutdown, {:not_started, result}} -> answer(state, from, result)
      _aborted when state.ownership != :owned -> refuse(from)
      _killed -> answer(state, from, {:error, reason})
    end

    state |> update(id, caller: nil) |> forget(id)
  end

  defp decide(state, id, {exit, reason}) do
    entry = state.entries[id]
    # Without voters, the registry may have given the name to another copy first.
    exit = if state.store == Replica and Names.elsewhere?(state.place, id), do: :displaced, else: exit
    {verdict, history, failed_on} = Native.child_decide(entry.history, now(), exit, context(state, entry))
    state = state |> reset(id) |> update(id, history: history)

    case verdict do
      {:restart, delay} when exit in [:name_taken, :ignored] and delay >= 1_000 ->
        state |> log_once(id, :waiting, &Report.waiting(&1, id, exit, reason)) |> back_off(id, delay)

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
        state |> drop_state(id, entry.state) |> update(id, state: nil) |> put_failed_on(id, []) |> enqueue(id)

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
        if(owned?, do: Table.served([], fn -> Manager.peers(state.cluster, :ring, state.name) end), else: []),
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

  # Stops a child that the store does not have, and then forgets it.
  defp remove(state, id) do
    case state.entries[id] do
      entry when entry.runner == nil or entry.exit != nil -> forget(state, id)
      _entry -> stop(state, id, :remove)
    end
  end

  defp stop(state, id, why) do
    %{runner: runner} = state.entries[id]
    if id in state.starting, do: Descendants.kill(runner), else: Runner.stop(runner)
    update(state, id, status: :stopping, stop: why, timer: nil)
  end

  defp forget(state, id) do
    {entry, entries} = Map.pop!(state.entries, id)
    with {from, reply} <- entry.caller, do: answer(state, from, reply)
    %{state | entries: entries} |> drop_state(id, entry.state) |> repeat(id, entry.waiting)
  end

  ## The store

  defp write(state, write), do: %{state | writer: Writer.push(state.writer, write)}
  defp drop_state(state, id, handed), do: %{state | writer: Writer.drop_state(state.writer, id, handed)}

  defp written(state, {:create, %{id: id}, _process}, {:ok, child}) do
    {from, reply} = state.entries[id].caller

    state
    |> answer(from, reply)
    |> update(id, child: child, stored?: true, locked?: false, caller: nil)
    |> settle(id)
  end

  # The write may have succeeded all the same.
  defp written(state, {:create, %{id: id}, _process}, error) do
    {from, _reply} = state.entries[id].caller
    state |> update(id, locked?: false, caller: {from, error}) |> write({:delete, id}) |> remove(id)
  end

  defp written(state, {:terminate, id}, :ok), do: state |> update(id, locked?: false) |> remove(id)

  defp written(state, {:terminate, id}, error) do
    {from, _reply} = state.entries[id].caller
    state |> answer(from, error) |> update(id, locked?: false, caller: nil) |> settle(id)
  end

  defp written(state, write, result) do
    with {:error, reason} <- result, do: report_unwritten(state, write, inspect(reason))

    with {:states, save, _drop} <- write do
      for {_id, %{runner: runner}} when runner != nil <- Map.take(state.entries, Map.keys(save)),
          do: Runner.stored(runner)
    end

    state
  end

  defp report_unwritten(state, {:states, save, _drop}, why) do
    for {id, _state} <- save,
        do: Report.state_dropped(state.place, id, :not_stored, "failed to store it for the next node: #{why}")
  end

  defp report_unwritten(state, {kind, id}, _why) when kind in [:delete, :give_up],
    do: Report.not_deleted(state.place, id)

  defp report_unwritten(_state, _write, _why), do: :ok

  # Follows the store: at the beginning, and after another replica has changed it.
  defp reconcile(state, children, states, delay) do
    stored = Map.new(children, &{&1.id, &1})
    state = Enum.reduce(Map.keys(state.entries), state, &compare(&2, &1, stored[&1]))

    state =
      children |> Enum.reject(&is_map_key(state.entries, &1.id)) |> Enum.reduce(state, &adopt(&2, &1, delay))

    Enum.reduce(states, state, fn {id, handed}, state -> offer(state, id, handed) end)
  end

  # Stops a child that other nodes have terminated or replaced.
  defp compare(state, id, stored) do
    entry = state.entries[id]

    cond do
      not entry.stored? or entry.stop == :remove or Child.same?(entry.child, stored) -> state
      stored == nil and entry.status == :running and Replica.keep(state.place, entry.child) -> state
      true -> remove(state, id)
    end
  end

  defp adopt(state, %{id: id} = child, delay) do
    # This process may have replaced one that was killed.
    Names.kill_leftover(Names.whereis(state.place, id))

    if child.restart == :temporary,
      do: write(state, {:give_up, id}),
      else: back_off(put_in(state.entries[id], %Entry{child: child}), id, delay)
  end

  ## States

  # Handles a state in the store. Without voters it may be that of a second copy.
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
        if entry.runner, do: stop(state, id, :replace), else: enqueue(state, id)

      true ->
        Report.conflict(state.place, id)
        drop_state(state, id, handed)
    end
  end

  # The state stays in memory until the release: after a name conflict, the child restarts here.
  defp handed_off(state, id, {:ok, arguments}) do
    case state.entries[id] do
      %{stop: stop} when stop in [:remove, :replace] ->
        state

      entry ->
        state |> update(id, state: {arguments, Entry.age(entry, now())}, state_stored?: false) |> save(id)
    end
  end

  defp handed_off(state, id, {:error, details}) do
    Report.state_dropped(state.place, id, :handoff_failed, details)
    state
  end

  defp save(state, id) do
    case state.entries[id] do
      %{state: {_arguments, _age} = handed, state_stored?: false} when state.ownership != :owned ->
        update(%{state | writer: Writer.save_state(state.writer, id, handed)}, id, state_stored?: true)

      _entry ->
        state
    end
  end

  ## The release

  defp release(%{ownership: :owned} = state, reason) do
    Process.send_after(self(), :abort_starts, state.limits.starts)
    Process.send_after(self(), :out_of_time, state.limits.store)
    state = %{state | ownership: ownership(reason), released_at: System.monotonic_time(:millisecond)}
    Enum.reduce(Map.keys(state.entries), state, &release_child(&2, &1))
  end

  defp release(state, reason), do: %{state | ownership: ownership(reason)}

  defp ownership(:lost), do: :lost
  defp ownership(_reason), do: :releasing

  defp release_child(state, id) do
    state = state |> wake(id) |> save(id)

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

  defp update(state, id, fields), do: update_in(state.entries[id], &struct!(&1, fields))
  defp timer(kind, id, delay), do: :erlang.start_timer(delay, self(), {kind, id})
  defp now, do: div(Native.now(), 1_000)
end
