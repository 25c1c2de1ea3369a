defmodule Tiebeam.Ring.PartitionKey do
  @moduledoc false
  # Finds the placeholder key by which a partition is called: the first `{:"$tiebeam_partition", n}`
  # that hashes to it. An owner thus gets an ordinary call, and checks the partition count as usual.
  # `placement/ring/partition_key.rs` finds the same keys in Rust.

  alias Tiebeam.Placement

  @type t :: {:"$tiebeam_partition", non_neg_integer}

  @doc "Returns a partition's key."
  @spec find(Tiebeam.Ring.partition(), count :: pos_integer) :: t
  def find(partition, count) when partition < count, do: elem(cached(count), partition)

  @doc "Returns the keys of all partitions, in order."
  @spec all(count :: pos_integer) :: [t]
  def all(count), do: Tuple.to_list(cached(count))

  # The keys depend only on the count, which is at most 4,096. That limits the terms, and none is
  # ever replaced by a different one.
  defp cached(count) do
    with nil <- :persistent_term.get({__MODULE__, count}, nil) do
      keys = List.to_tuple(search(count))
      :persistent_term.put({__MODULE__, count}, keys)
      keys
    end
  end

  defp search(count) do
    keys =
      Enum.reduce_while(candidates(), %{}, fn key, keys ->
        keys = Map.put_new(keys, Placement.partition(key, count), key)
        {if(map_size(keys) == count, do: :halt, else: :cont), keys}
      end)

    for partition <- 0..(count - 1), do: Map.fetch!(keys, partition)
  end

  defp candidates, do: Stream.unfold(0, &{{:"$tiebeam_partition", &1}, &1 + 1})
end
