defmodule Tiebeam.Ring.Report do
  @moduledoc false
  # Logs the batched notices of a ring: see `Tiebeam.Placement.Manager.Notices`.

  alias Tiebeam.Placement.Manager.Casts
  alias Tiebeam.Ring.Config
  alias Tiebeam.Server.Reporter
  alias Tiebeam.Table

  @spec log(Config.t(), key :: term, count :: pos_integer, items :: [term]) :: :ok
  def log(%{cluster: cluster, name: name}, key, count, items) do
    text = "#{inspect(cluster)}: the ring #{inspect(name)} #{text(key, count, items)}"
    Reporter.log(Table.Config.reporter(cluster), :warning, text)
  end

  defp text(:failed_callback, count, [first | _]),
    do: "had #{count} failures in its handler, the first in #{first}"

  defp text(:declined, count, [first | _]),
    do: "declined #{count} moves that would cost a partition its state: #{first}"

  defp text(:failed_handoff, count, [first | _]),
    do: "dropped the states of #{count} partitions, whose handoff failed: #{first}"

  defp text({:dropped_state, cause}, count, partitions) do
    "dropped the states of #{count} partitions, such as #{Enum.join(partitions, ", ")}: " <>
      explain(cause)
  end

  defp text(:interrupted, count, _partitions) do
    "stopped #{count} partitions that could not be suspended when the lease ran out; they restart " <>
      "if it is confirmed, with their states if they have handoff/1 and were between messages"
  end

  defp text(cause, count, _partitions), do: "dropped #{count} casts: #{Casts.explain(cause)}"

  defp explain(:unreadable), do: "on_own/3 keeps failing with them, and restores the others"
  defp explain(:outdated), do: "a node without a handoff has owned them since"
  defp explain(:no_handoff), do: "they were handed off, but this node's handler has no handoff/1"
  defp explain(:incomplete), do: "their previous owner failed while it stored them"
  defp explain(:lost), do: "their claims ended during an outage"
end
