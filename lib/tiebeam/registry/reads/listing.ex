defmodule Tiebeam.Registry.Reads.Listing do
  @moduledoc false
  # Drops exited local processes from a listing, because the server may still have their rows.
  #
  # `Process.alive?/1` also sees a kill that the caller has just sent. To do so, it waits until a
  # process with any pending signal is scheduled, which on a saturated node takes one pass of the
  # run queue per process. A listing therefore has a budget for waiting. Once that is spent, it
  # uses `Tiebeam.Native.exists?/1`, which never waits.
  #
  # Only waits for live processes are charged. Neither a long list nor a mass exit spends the
  # budget.

  alias Tiebeam.Native

  # How long a listing may wait for busy processes, in microseconds.
  @budget 10_000

  # A check that takes at most this many microseconds did not wait.
  @no_wait 5

  # Reading the clock costs more than a check. After this many checks without a wait, it is read
  # only once per `@stride` checks, which may all wait before the budget is charged.
  @calm 32
  @stride 8

  # With at most this many runnable processes, a long pause may be preemption by the OS. A killed
  # process may not have run yet, so one such pause does not spend the whole budget.
  @short_queue 32

  @typedoc "The remaining time for waiting, in microseconds."
  @type budget :: integer

  @doc "Returns the budget of a new listing."
  @spec budget :: budget
  def budget, do: @budget

  @doc "Filters a whole listing, and keeps its order. `pid_of` extracts the process from a row."
  @spec filter([row], (row -> pid)) :: [row] when row: term
  def filter(rows, pid_of), do: elem(filter(rows, pid_of, @budget), 0)

  @doc "Filters one chunk of a listing. Also returns the budget for the next chunk."
  @spec filter([row], (row -> pid), budget) :: {[row], budget} when row: term
  def filter([], _pid_of, budget), do: {[], budget}

  def filter(rows, pid_of, budget) do
    {exited, budget} = check(rows, pid_of, budget, now(), 0, [])
    {drop(rows, exited), budget}
  end

  # Both lists have the same order. `--` would build a search tree.
  defp drop(rows, []), do: rows
  defp drop([row | rows], [row | exited]), do: drop(rows, exited)
  defp drop([row | rows], exited), do: [row | drop(rows, exited)]

  @doc """
  Returns whether a local process has exited. Remote processes count as alive. It may wait for the
  process, so check many with `filter/2`.
  """
  @spec exited?(pid) :: boolean
  def exited?(pid), do: node(pid) == node() and not Process.alive?(pid)

  @doc "Returns `false` for an exited local process. Misses a pending kill, but never waits."
  @spec exists?(pid) :: boolean
  def exists?(pid), do: node(pid) != node() or Native.exists?(pid)

  # Collecting the live rows instead would cause garbage collections, which look like waits.
  # `calm` counts the checks since the last wait or exited process.
  defp check([], _pid_of, budget, _since, _calm, exited), do: {Enum.reverse(exited), budget}

  defp check(rows, pid_of, budget, _since, _calm, exited) when budget <= 0,
    do: {Enum.reverse(exited, Enum.reject(rows, &exists?(pid_of.(&1)))), budget}

  defp check([row | rows], pid_of, budget, since, calm, exited) do
    pid = pid_of.(row)

    cond do
      node(pid) != node() ->
        check(rows, pid_of, budget, since, calm, exited)

      not Process.alive?(pid) ->
        check(rows, pid_of, budget, now(), 0, [row | exited])

      calm > @calm and rem(calm, @stride) != 0 ->
        check(rows, pid_of, budget, since, calm + 1, exited)

      true ->
        now = now()

        if now - since <= @no_wait,
          do: check(rows, pid_of, budget, now, calm + 1, exited),
          else: check(rows, pid_of, charge(budget, now - since), now, 0, exited)
    end
  end

  defp charge(budget, elapsed) do
    if :erlang.statistics(:total_run_queue_lengths) <= @short_queue,
      do: budget - min(elapsed, div(@budget, 2)),
      else: budget - elapsed
  end

  defp now, do: :erlang.monotonic_time(:microsecond)
end
