defmodule Tiebeam.DynamicSupervisor.Partition do
  @moduledoc false
  # Runs one partition of a supervisor on its owner node, as a slot runner of
  # `Tiebeam.Placement.Manager`. Applies the rules in `tiebeam_core::placement::supervision`.
  #
  # It never blocks once it has loaded its children. Blocking work runs in a `Runner` per child,
  # and a `Writer` accesses the store: `Store`, or `Replica` without voters.
  #
  # | ring request for an id, in both languages | reply, in `{:answer, answer}` |
  # |---|---|
  # | `{:start_child, description}` | the result of `start_child/3` |
  # | `{:terminate_child, pid or nil}` | the result of `terminate_child/3` |
  # | `{:locate, nil}` | `{:ok, pid, metadata}`, `:restarting` or `{:error, :not_found}` |

  use GenServer

  alias Tiebeam.Descendants
  alias Tiebeam.DynamicSupervisor.{Names, Store, Writer}
  alias Tiebeam.DynamicSupervisor.Partition.{Lifecycle, Requests, State, Sync}

  # Backoff before the children are loaded again, in milliseconds.
  @retry 100

  # Without voters, a child may appear because another node also owns the partition. Its start is
  # delayed by this many milliseconds, so that the other node's claim, name or state can arrive.
  @merge_delay 1_000

  @doc "Starts the process, linked to the calling manager, and does not wait for the children."
  @spec start_link(State.t(), Tiebeam.Ring.partition(), Tiebeam.Leader.token() | nil) :: pid
  def start_link(state, partition, token) do
    place = {state.cluster, state.name, partition}

    state = %{
      state
      | manager: self(),
        place: place,
        writer: %Writer{store: state.store, place: place}
    }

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
    state |> Sync.reconcile(children, states, 0) |> continue()
  end

  # Without a quorum, retries until the partition is lost or released.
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
    do: state |> Requests.request(id, request, from) |> continue()

  @impl true
  def handle_cast(_request, state), do: {:noreply, state}

  @impl true
  def handle_info({:release, :lost}, %{store: Store} = state), do: {:stop, :shutdown, state}
  def handle_info({:release, reason}, state), do: state |> Lifecycle.release(reason) |> continue()

  def handle_info({:started, runner, result, metadata}, state)
      when is_map_key(state.runners, runner),
      do: state |> Lifecycle.started(state.runners[runner], result, metadata) |> continue()

  def handle_info({:handoff, runner, result}, state) when is_map_key(state.runners, runner),
    do: state |> Sync.handed_off(state.runners[runner], result) |> continue()

  def handle_info({:EXIT, runner, reason}, state) when is_map_key(state.runners, runner) do
    {id, runners} = Map.pop!(state.runners, runner)

    %{state | runners: runners, starting: MapSet.delete(state.starting, id)}
    |> Lifecycle.exited(id, reason)
    |> continue()
  end

  def handle_info({:EXIT, pid, {:shutdown, result}}, %{writer: %{running: {pid, write}}} = state),
    do: put_in(state.writer.running, nil) |> Sync.written(write, result) |> continue()

  def handle_info({:EXIT, pid, reason}, %{writer: %{running: {pid, _write}}} = state),
    do: {:stop, reason, state}

  def handle_info({:timeout, timer, {kind, id}}, state) do
    case state.entries do
      %{^id => %{timer: ^timer}} -> state |> Lifecycle.expired(kind, id) |> continue()
      _stale -> {:noreply, state}
    end
  end

  def handle_info(:abort_starts, state) do
    for id <- state.starting, do: Descendants.kill(state.entries[id].runner)
    {:noreply, state}
  end

  def handle_info(:out_of_time, state) do
    for write <- Writer.pending(state.writer),
        do: Sync.report_unwritten(state, write, "timed out")

    {:noreply, state}
  end

  # Only a `Replica` sends these two messages.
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

    for {_id, entry} <- state.entries,
        {from, _request} <- entry.waiting,
        do: Requests.refuse(from)

    for {_id, %{caller: {from, _reply}}} <- state.entries,
        do: Requests.answer(state, from, {:error, :unknown})

    refuse_mailbox()
  end

  defp refuse_mailbox do
    receive do
      {:"$gen_call", from, _request} ->
        Requests.refuse(from)
        refuse_mailbox()
    after
      0 -> :ok
    end
  end

  # Runs pending starts and writes. The store is reread only after all local writes have
  # completed.
  defp continue(state) do
    state = Lifecycle.start_queued(state)
    state = %{state | writer: Writer.run(state.writer)}

    cond do
      state.writer.running != nil ->
        {:noreply, state}

      state.ownership != :owned ->
        if state.runners == %{}, do: {:stop, :shutdown, state}, else: {:noreply, state}

      state.stale? ->
        {children, states} = load(state, nil)
        %{state | stale?: false} |> Sync.reconcile(children, states, @merge_delay) |> continue()

      true ->
        {:noreply, state}
    end
  end
end
