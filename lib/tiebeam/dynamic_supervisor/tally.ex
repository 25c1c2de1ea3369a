defmodule Tiebeam.DynamicSupervisor.Tally do
  @moduledoc false
  # Counts, for each start module, the handoff states that a supervisor has written or read on this
  # node, and those that it could not read: the core's `Tally`.

  # Modules are hashed to a pair of counters, and share it on collision.
  @buckets 1_024

  @opaque t :: :counters.counters_ref()

  @spec new :: t
  def new, do: :counters.new(2 * @buckets, [])

  @spec add(t, module, :good | :unreadable) :: :ok
  def add(tally, module, kind), do: :counters.add(tally, index(module, kind), 1)

  @spec get(t, module, :good | :unreadable) :: non_neg_integer
  def get(tally, module, kind), do: :counters.get(tally, index(module, kind))

  defp index(module, :good), do: 1 + :erlang.phash2(module, @buckets)
  defp index(module, :unreadable), do: @buckets + index(module, :good)
end
