defmodule Tiebeam.Table.Rings do
  @moduledoc false
  # The partitions that keep failing to start on this node, for its health check.

  import Tiebeam.Table, only: [members_of: 1]

  alias Tiebeam.Registry.Key

  @doc "Lists a partition as failing until a monotonic time in milliseconds, or not at all."
  @spec put_failing(atom, Tiebeam.Registry.name(), non_neg_integer, until :: integer | nil) ::
          true
  def put_failing(cluster, name, partition, until) do
    key = {:failing_partition, Key.from_name(name), partition}

    if until,
      do: :ets.insert(members_of(cluster), {key, {name, until}}),
      else: :ets.delete(members_of(cluster), key)
  end

  @doc "Returns the names of the rings that have such a partition."
  @spec failing(atom) :: [Tiebeam.Registry.name()]
  def failing(cluster) do
    now = System.monotonic_time(:millisecond)
    row = {{:failing_partition, :_, :_}, {:"$1", :"$2"}}
    cluster |> members_of() |> :ets.select([{row, [{:>, :"$2", now}], [:"$1"]}]) |> Enum.uniq()
  end
end
