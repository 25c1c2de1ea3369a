defmodule Tiebeam.Lock.Pauser do
  @moduledoc false
  # Pauses processes in the midst of their code, with `:erlang.suspend_process/2`. A process stays
  # paused until all callers that have paused it have resumed it or exited.
  #
  # OTP 28 also pauses the timeout of a `receive`, and then loses it in two cases:
  #
  # - Two processes suspend the receiver. So one server, started on demand, does it for all callers.
  # - The timeout is due within a millisecond. See `pause_at_wakeup/2`.

  use GenServer

  alias Tiebeam.Descendants
  alias Tiebeam.Descendants.{Scanner, SharedServer}

  # A process that waits for this many polls between two turns has a timeout of over a millisecond.
  @min_idle_polls 2

  @doc "Whether this release of OTP pauses timeouts, and so can lose one."
  @spec may_lose_timeouts? :: boolean
  def may_lose_timeouts?, do: String.to_integer(System.otp_release()) >= 28

  @doc "Pauses processes. One that is in a dirty NIF pauses when that returns."
  @spec pause([pid]) :: :ok
  def pause([]), do: :ok
  def pause(pids), do: call({:pause, pids})

  @doc """
  Pauses each process just after it has woken, when it has no timeout that is about to expire.
  Polls every millisecond, and leaves the rest running once `continue?` returns `false`.
  """
  @spec pause_at_wakeup([pid], (-> boolean)) :: :ok
  def pause_at_wakeup(pids, continue?), do: poll(for(pid <- pids, do: {pid, nil, 0}), continue?)

  defp poll([], _continue?), do: :ok

  defp poll(processes, continue?) do
    {awake, waiting} = processes |> Enum.map(&observe/1) |> Enum.split_with(&is_pid/1)
    pause(awake)

    if continue?.() do
      # A relative timeout of one millisecond would skip every other tick.
      tick = System.monotonic_time(:millisecond) + 1
      timer = :erlang.start_timer(tick, self(), :poll, abs: true)
      receive do: ({:timeout, ^timer, :poll} -> poll(waiting, continue?))
    else
      :ok
    end
  end

  # Returns the pid if the process may be paused now.
  defp observe({pid, previous, idle_polls}) do
    case Process.info(pid, [:status, :reductions]) do
      [status: :waiting, reductions: ^previous] -> {pid, previous, idle_polls + 1}
      [status: :waiting, reductions: count] when idle_polls < @min_idle_polls -> {pid, count, 0}
      _woken -> pid
    end
  end

  @doc "Ends the caller's pauses."
  @spec resume :: :ok
  def resume, do: call(:resume)

  defp call(request),
    do: GenServer.call(SharedServer.ensure_started(__MODULE__), request, :infinity)

  # `callers` maps each caller to its monitor and its processes. `counts` has the number of callers
  # of each paused process.
  @impl true
  def init([]) do
    Scanner.exempt()
    Descendants.leave_application()
    {:ok, %{callers: %{}, counts: %{}}}
  end

  @impl true
  def handle_call({:pause, pids}, {caller, _tag}, state) do
    {monitor, earlier} = state.callers[caller] || {Process.monitor(caller), MapSet.new()}
    added = MapSet.difference(MapSet.new(pids), earlier)

    for pid <- added,
        not is_map_key(state.counts, pid),
        do: if_alive(fn -> :erlang.suspend_process(pid, [:asynchronous]) end)

    counts = Enum.reduce(added, state.counts, &Map.update(&2, &1, 1, fn count -> count + 1 end))
    callers = Map.put(state.callers, caller, {monitor, MapSet.union(earlier, added)})
    # This waits for the signals, so that the caller inspects paused processes.
    Enum.each(added, &Process.alive?/1)
    {:reply, :ok, %{state | callers: callers, counts: counts}}
  end

  def handle_call(:resume, {caller, _tag}, state), do: {:reply, :ok, release(state, caller)}

  @impl true
  def handle_info({:DOWN, _monitor, :process, caller, _reason}, state),
    do: {:noreply, release(state, caller)}

  def handle_info(_message, state), do: {:noreply, state}

  defp release(state, caller) when is_map_key(state.callers, caller) do
    {{monitor, pids}, callers} = Map.pop!(state.callers, caller)
    Process.demonitor(monitor, [:flush])
    %{state | callers: callers, counts: Enum.reduce(pids, state.counts, &decrement/2)}
  end

  defp release(state, _caller), do: state

  defp decrement(pid, counts) do
    if counts[pid] == 1 do
      if_alive(fn -> :erlang.resume_process(pid) end)
      Map.delete(counts, pid)
    else
      Map.update!(counts, pid, &(&1 - 1))
    end
  end

  defp if_alive(fun) do
    fun.()
  rescue
    ArgumentError -> false
  end
end
