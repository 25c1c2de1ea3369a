defmodule Tiebeam.Lock.Sleepers do
  @moduledoc false
  # Finds processes that have stayed in one sleep. After a pause, such a sleep may have lost its
  # timeout (see `Tiebeam.Lock.Pauser`). Nothing wakes it then, and nothing tells it from a long one.

  @sleeps [{Process, :sleep, 1}, {:timer, :sleep, 1}]

  @type sample :: [{pid, reductions :: non_neg_integer}]

  @doc "Samples those of the processes that are waiting."
  @spec sample([pid]) :: sample
  def sample(pids) do
    for pid <- pids,
        [status: :waiting, reductions: count] <- [Process.info(pid, [:status, :reductions])],
        do: {pid, count}
  end

  @doc "Returns the processes that have slept ever since the sample."
  @spec still_asleep(sample) :: [pid]
  def still_asleep(sample) do
    # A request for the current function adds to the reductions, so it comes last.
    for {pid, _count} = waiting <- sample,
        sample([pid]) == [waiting],
        {:current_function, function} when function in @sleeps <-
          [Process.info(pid, :current_function)],
        do: pid
  end
end
