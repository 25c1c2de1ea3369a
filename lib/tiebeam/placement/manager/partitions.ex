defmodule Tiebeam.Placement.Manager.Partitions do
  @moduledoc false
  # What the manager of a `Tiebeam.Ring` does for its `Tiebeam.Ring.Partition` runners. They send it
  # `{Partitions, runner, event}`:
  #
  # | event | meaning |
  # |---|---|
  # | `{:restoring, hash}`, `:started` | it starts with a handed-off state; it is ready |
  # | `{:deferred, tag}` | it has started this call, and replies later |
  # | `{:closing, message}` | it is released, and wants the message once all calls have a reply |
  # | `:storing`, `:stored` | it needs time to store its state, and then for `on_release/3` |
  # | `{:move, result}` | its handoff for balance is over, and it asks whether to exit |
  # | `{:interrupted, result}` | it is about to be killed without a lease, with this handoff |

  alias Tiebeam.Placement.{Lease, Manager}
  alias Tiebeam.Placement.Manager.{Casts, Notices, Requests, Restores, Runners, State}
  alias Tiebeam.Ring.{Config, Partition, Suspension}
  alias Tiebeam.{Native, Table}

  # - `holders`: the `Tiebeam.Ring.Suspension` of each suspended runner, or `:interrupted`.
  # - `released`: the flag with which each runner refuses its queued calls.
  # - `timers`: the reference of each releasing runner's timer.
  # - `withheld`: replies that wait for the lease, newest first.
  defstruct holders: %{}, released: %{}, timers: %{}, withheld: [], restores: %Restores{}

  @type t :: %__MODULE__{}

  @typedoc "The events for the slot reconciler, and the new state."
  @type result :: {[Native.reconciler_event()], State.t()}

  @doc "Returns a caller whose reply the manager passes on only while the lease is valid."
  @spec checked(GenServer.from(), Lease.t()) :: GenServer.from()
  def checked({manager, tag}, lease), do: {manager, {__MODULE__, lease, tag}}

  @spec start(State.t(), Native.slot(), token :: pos_integer) :: {runner :: pid, State.t()}
  def start(%{manager: %{ring: config}} = state, slot, token) do
    {origin, state} = Restores.starting(state, slot)
    {runner, flag} = Partition.start_link(config, slot, Lease.new(config.cluster, token), origin)
    {runner, put_in(state.partitions.released[runner], flag)}
  end

  @doc "Returns whether a slot has no lease, so that callers should look for another owner."
  @spec suspended?(State.t(), slot :: term) :: boolean
  def suspended?(state, slot) do
    case state do
      %{slots: %{^slot => {runner, _status}}, partitions: %{holders: holders}} ->
        is_map_key(holders, runner)

      _other ->
        false
    end
  end

  @spec suspend(State.t(), Native.slot()) :: State.t()
  def suspend(state, slot) when not is_map_key(state.slots, slot), do: state

  def suspend(state, slot) do
    {runner, _status} = state.slots[slot]
    start = fn -> Suspension.start(runner, state.manager.ring, state.suspended) end
    update_in(state.partitions.holders, &Map.put_new_lazy(&1, runner, start))
  end

  @spec resume(State.t(), Native.slot()) :: State.t()
  def resume(state, slot) when not is_map_key(state.slots, slot), do: state

  def resume(state, slot) do
    {runner, _status} = state.slots[slot]
    send(runner, {Partition, {:resume, state.token}})

    case state.partitions.holders[runner] do
      holder when is_pid(holder) ->
        Suspension.resume(holder)
        update_in(state.partitions.holders, &Map.delete(&1, runner))

      _none_or_interrupted ->
        state
    end
  end

  @doc "Releases a partition, unless a move for balance would cost its state."
  @spec release(State.t(), Native.slot(), reason :: atom) :: result
  def release(%{manager: %{ring: config}} = state, slot, reason) do
    {runner, _status} = state.slots[slot]
    hands_off? = Config.hands_off?(config)
    holder = state.partitions.holders[runner]
    # Only a state is worth waiting for the quorum.
    if is_pid(holder) and (reason == :lost or not hands_off?), do: Suspension.kill(holder)

    # A backlog of calls must not use up the time for the handoff.
    if hands_off?, do: put_released(state, runner, 1)

    cond do
      reason != :balance ->
        {[], Runners.release(state, slot, reason)}

      not hands_off? ->
        {[], Runners.release(state, slot, :rebalance)}

      node = node_without_handoff(config) ->
        decline(state, slot, "the ring has no handoff on #{node}")

      true ->
        state = Runners.release(state, slot, :balance)
        {[], start_timer(state, runner, :too_slow, config.limits.balance)}
    end
  end

  defp node_without_handoff(config) do
    Table.if_running(nil, fn ->
      Enum.find_value(Manager.all(config.cluster, :ring, config.name), fn {pid, metadata} ->
        if metadata[:handoff] != true and metadata[:draining] != true, do: node(pid)
      end)
    end)
  end

  defp put_released(state, runner, value),
    do: :atomics.put(state.partitions.released[runner], 1, value)

  defp decline(state, slot, text) do
    put_released(state, elem(state.slots[slot], 0), 0)
    state = %{state | notices: Notices.add(state.notices, :declined, text)}
    {[{:decline, slot}, {:movable, slot}], Runners.reopen(state, slot)}
  end

  defp start_timer(state, runner, event, timeout) do
    reference = make_ref()
    Process.send_after(self(), {__MODULE__, runner, {:timer, reference, event}}, timeout)
    put_in(state.partitions.timers[runner], reference)
  end

  defp cancel_timer(state, runner),
    do: update_in(state.partitions.timers, &Map.delete(&1, runner))

  @doc "Forgets a runner that has exited. The events must follow its `:ended`."
  @spec exited(State.t(), runner :: pid, reason :: term) :: result
  def exited(%{partitions: nil} = state, _runner, _reason), do: {[], state}

  def exited(state, runner, reason) do
    slot = state.runners[runner]
    {_runner, status} = state.slots[slot]
    interrupted? = reason == :killed and suspended?(state, slot)
    state = cancel_timer(update_in(state.partitions.holders, &Map.delete(&1, runner)), runner)
    state = update_in(state.partitions.released, &Map.delete(&1, runner))

    cond do
      match?({:released, _reason}, status) ->
        {[], state}

      interrupted? ->
        state = %{state | notices: Notices.add(state.notices, :interrupted, slot)}
        {[], Runners.put_status(state, slot, {:released, :interrupted})}

      true ->
        Restores.exited(state, slot)
    end
  end

  @doc "Handles the end of a claim. A runner that is still there handles that itself."
  @spec unclaimed(State.t(), Native.slot(), :lost | :released) :: State.t()
  def unclaimed(state, slot, _cause)
      when state.manager.ring == nil or is_map_key(state.slots, slot),
      do: state

  def unclaimed(state, slot, :released), do: Restores.released(state, slot)

  def unclaimed(state, slot, :lost),
    do: state |> Restores.released(slot) |> Casts.closed(slot, nil, :lost)

  @doc "Passes on a reply to a `checked/2` caller, or withholds it."
  @spec reply(State.t(), Lease.t(), tag :: tuple, reply :: term) :: State.t()
  def reply(state, lease, {:reply, runner, number} = tag, reply) do
    cond do
      not Requests.pending?(state.requests, runner, number) ->
        state

      Lease.valid?(lease) ->
        %{state | requests: Requests.complete(state.requests, runner, number, reply)}

      true ->
        if state.partitions.withheld == [],
          do: Process.send_after(self(), {__MODULE__, nil, :poll}, Lease.poll_interval())

        update_in(state.partitions.withheld, &[{lease, tag, reply} | &1])
    end
  end

  @spec handle(State.t(), runner :: pid | nil, event :: term) :: result
  def handle(%{partitions: %{withheld: withheld}} = state, nil, :poll) do
    retry = fn {lease, tag, reply}, state -> reply(state, lease, tag, reply) end
    {[], List.foldr(withheld, put_in(state.partitions.withheld, []), retry)}
  end

  def handle(state, runner, event) when is_map_key(state.runners, runner),
    do: handle(state, runner, state.runners[runner], event)

  def handle(state, _exited, _event), do: {[], state}

  defp handle(state, _runner, slot, {:restoring, hash}),
    do: {[], Restores.restoring(state, slot, hash)}

  defp handle(state, _runner, slot, :started),
    do: {[{:started, slot}], Restores.started(state, slot)}

  defp handle(state, runner, _slot, {:deferred, {:reply, runner, number}}),
    do: {[], %{state | requests: Requests.defer(state.requests, runner, number)}}

  defp handle(%{requests: requests} = state, runner, slot, {:closing, message}) do
    events = if Requests.answered?(requests, runner), do: [], else: [{:prolong, slot}]
    {events, %{state | requests: Requests.when_answered(requests, runner, message)}}
  end

  defp handle(state, runner, slot, :storing),
    do: handle(state, runner, slot, {:storing, state.manager.ring.limits.store})

  defp handle(%{manager: %{ring: %{limits: limits}}} = state, runner, slot, {:storing, left}) do
    if left > 0 and not suspended?(state, slot) do
      event = {:storing, left - limits.prolong}
      {[{:prolong, slot}], start_timer(state, runner, event, limits.prolong)}
    else
      {[], state}
    end
  end

  defp handle(state, runner, slot, :stored), do: {[{:prolong, slot}], cancel_timer(state, runner)}

  defp handle(state, runner, slot, {:move, result}) do
    {_runner, status} = state.slots[slot]
    send(runner, {Partition, {:move, result == :ok and status != :open}})

    case {result, status} do
      {:ok, {:released, _reason}} -> handle(state, runner, slot, :stored)
      {{:error, text}, {:released, :balance}} -> decline(cancel_timer(state, runner), slot, text)
      _declined_or_released_again -> {[], state}
    end
  end

  defp handle(state, runner, slot, {:timer, reference, event}) do
    if state.partitions.timers[runner] == reference,
      do: handle(cancel_timer(state, runner), runner, slot, event),
      else: {[], state}
  end

  defp handle(state, runner, slot, :too_slow) do
    if state.slots[slot] == {runner, {:released, :balance}},
      do: decline(state, slot, "partition #{slot} is too busy; raise :release_timeout"),
      else: {[], state}
  end

  defp handle(state, runner, slot, {:interrupted, result}) do
    state = put_in(state.partitions.holders[runner], :interrupted)
    state = %{state | requests: Requests.refuse_unstarted(state.requests, runner)}

    case result do
      {:ok, bytes} ->
        {[], Restores.keep(state, slot, bytes)}

      {:error, text} ->
        {[], %{state | notices: Notices.add(state.notices, :failed_handoff, text)}}

      false ->
        {[], state}
    end
  end
end
