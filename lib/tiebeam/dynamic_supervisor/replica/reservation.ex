defmodule Tiebeam.DynamicSupervisor.Replica.Reservation do
  @moduledoc false
  # Tells a partition without voters which children its previous owner has yet to release.
  #
  # A child's name reserves it until its state is stored. But the name of a child that finishes
  # disappears before its tombstone is written. A detached partition therefore also joins the group
  # `{:tiebeam, :reservation, name, partition}`, with a 32-bit hash of each remaining id.

  alias Tiebeam.DynamicSupervisor.{Child, Config, Names, Replica, Store}
  alias Tiebeam.DynamicSupervisor.Replica.Mirror
  alias Tiebeam.{Group, Table}

  # The number of hashes that fit into the metadata. Further children have only their names.
  @max_ids 1_000

  @doc "Lists the children that a partition still has, until its process exits."
  @spec put(Store.t(), [Store.id()]) :: :done
  def put(%{partition_id: {cluster, _name, _partition} = partition_id, owner: owner}, ids) do
    hashes = for id <- Enum.take(ids, @max_ids), into: <<>>, do: <<hash(id)::32>>
    Table.if_running(:ok, fn -> Group.join(cluster, group(partition_id), owner, hashes) end)
    :done
  end

  @doc "Returns the previous owners that may still run a child."
  @spec holders(Store.t(), Store.id()) :: [pid]
  def holders(%{partition_id: {cluster, _name, _partition} = partition_id}, id) do
    for {owner, hashes} when is_binary(hashes) <- Group.lookup(cluster, group(partition_id)),
        hashes = for(<<hash::32 <- hashes>>, do: hash),
        hash(id) in hashes or length(hashes) >= @max_ids,
        do: owner
  end

  @doc "Returns the ids whose names are taken."
  @spec running(Config.t(), [Store.id()]) :: [Store.id()]
  def running(config, ids), do: Enum.filter(ids, &running?(config, &1))

  @doc """
  Loads children from the replica. Only those count as released that were so before the load: an
  entry that is read earlier may lack the child's state or tombstone.
  """
  @spec load(Config.t(), Store.partition_id(), [Store.id()] | nil) :: Store.reply()
  def load(config, partition_id, ids) do
    known = ids || stored_ids(partition_id)
    stopped = MapSet.new(known -- running(config, known))
    listed = listed(partition_id)

    with {:loaded, on_late_peers, children, batches} <-
           Replica.request(partition_id, {:load, ids}) do
      saved = for {_key, states} <- batches, {id, _, _} <- states, into: MapSet.new(), do: id

      reserved =
        for {id, {_bytes, restart, _failed_on, _generation, _supersedes}} <- children,
            id not in stopped or running?(config, id) or
              (restart != :permanent and id not in saved and hash(id) in listed),
            do: id

      {:loaded, on_late_peers ++ reserved, children, batches}
    end
  end

  defp stored_ids({cluster, name, partition}),
    do: Table.if_running([], fn -> cluster |> Mirror.fetch!(name) |> Mirror.ids(partition) end)

  defp listed({cluster, _name, _partition} = partition_id) do
    owners = Table.if_running([], fn -> Group.lookup(cluster, group(partition_id)) end)

    for {_owner, hashes} when is_binary(hashes) <- owners,
        <<hash::32 <- hashes>>,
        into: MapSet.new(),
        do: hash
  end

  defp running?(config, id), do: Names.taken?(config, Child.decode_id(id))
  defp group({_cluster, name, partition}), do: {:tiebeam, :reservation, name, partition}
  defp hash(id), do: :erlang.phash2(id, 0x100000000)
end
