defmodule Tiebeam.Ring.Report do
  @moduledoc false
  # Logs the batched notices of a ring, and counts its losses: see
  # `Tiebeam.Placement.Manager.Notices`.

  alias Tiebeam.{Loss, Table}
  alias Tiebeam.Ring.Config
  alias Tiebeam.Server.Reporter

  @spec log(Config.t(), key :: term, count :: pos_integer, items :: [term]) :: :ok
  def log(%{cluster: cluster, name: name}, key, count, items) do
    with {:lost, what, cause} <- key, do: Loss.count(cluster, {:ring, name}, what, count, cause)
    text = "#{inspect(cluster)}: the ring #{inspect(name)} #{text(key, count, items)}"
    Reporter.log(Table.Config.reporter(cluster), :warning, text)
  end

  defp text(:failed_callback, count, [first | _]),
    do: "had #{count} failures in its handler, the first in #{first}"

  defp text(:declined, count, [first | _]),
    do: "declined #{count} moves that would cost a partition its state: #{first}"

  defp text(:unportable, count, [first | _]),
    do: "handed off #{count} partitions with a value that may fail at its next use: #{first}"

  defp text(:unanswered, count, _partitions),
    do: "stopped #{count} partitions with unanswered calls, which fail"

  defp text(:interrupted, count, _partitions) do
    "stopped #{count} partitions that could not be suspended when the lease ran out; they restart " <>
      "if it is confirmed, with their states if they have handoff/1 and were between messages"
  end

  defp text({:lost, what, cause}, count, items) do
    {partitions, details} = Enum.unzip(items)
    explanation = Enum.join([Loss.explain(cause) | List.wrap(Enum.find(details, & &1))], ": ")

    case what do
      :casts ->
        "dropped #{count} casts: #{explanation}"

      :states ->
        "dropped the states of #{count} partitions, such as #{Enum.join(partitions, ", ")}: " <>
          explanation
    end
  end
end
