defmodule Tiebeam.Placement.Wait do
  @moduledoc false
  # Waits for the owner of a partition, or for a worker of a pool.

  alias Tiebeam.Descendants.FencedCall
  alias Tiebeam.Table

  # A call's default timeout, and the polling interval. Both in milliseconds.
  @timeout 5_000
  @poll_interval 20

  @typedoc "Looks for a receiver, within the given number of milliseconds."
  @type attempt(result) :: (non_neg_integer -> :wait | result)

  @doc "Repeats `attempt` while it returns `:wait`. Returns `:wait` if that times out."
  @spec poll(attempt(result)) :: :wait | result when result: term
  def poll(attempt) do
    deadline = now() + @timeout
    FencedCall.run(fn -> poll(attempt, deadline) end)
  end

  defp poll(attempt, deadline) do
    remaining = max(deadline - now(), 0)

    with :wait when remaining > 0 <- attempt.(remaining) do
      Process.sleep(min(remaining, @poll_interval))
      FencedCall.await_lease()
      poll(attempt, deadline)
    end
  end

  @doc """
  Like `poll/1`, for a cast. A timeout begins an outage, during which no cast of this node waits:
  its sender would otherwise handle one request per timeout. See `Tiebeam.Table.Managers` for what
  ends it.
  """
  @spec once(Tiebeam.name(), Table.Managers.target(), attempt(result)) :: :wait | result
        when result: term
  def once(cluster, target, attempt) do
    if Table.Managers.outage?(cluster, target),
      do: :wait,
      else: with(:wait <- poll(attempt), do: begin_outage(cluster, target, attempt))
  end

  # Looks once more, because a receiver that has just appeared has found no outage to end.
  defp begin_outage(cluster, target, attempt) do
    Table.Managers.begin_outage(cluster, target)
    result = attempt.(0)
    if result != :wait, do: Table.Managers.end_outage(cluster, target)
    result
  end

  defp now, do: System.monotonic_time(:millisecond)
end
