defmodule Tiebeam.DynamicSupervisor.Versions do
  @moduledoc false
  # The children of a supervisor without voters, as a last-writer-wins map that nodes can merge in
  # any order. For each child the highest version wins. A version is `{born, turn, node}`:
  #
  # | part | meaning |
  # |---|---|
  # | `born` | time of the child's first start, in milliseconds; higher for a later child with the same id |
  # | `turn` | a counter that grows with each change, or `:ended`, which sorts above all numbers and is final |
  # | `node` | the writing node, as a tie-breaker between the sides of a netsplit |
  #
  # A value is `{child, state}`, where `state` is the handed-off arguments or `nil`. A `nil` value
  # is a tombstone. A tombstone with a numeric `turn` is not final: a node that still runs the
  # child may supersede it.

  # Maximum number of tombstones, at about 200 bytes each. Bounds how many deletions during a
  # netsplit reach the other side.
  @max_gone 100_000

  defstruct partitions: %{}, size: 0, gone: :queue.new(), remembered: 0

  @type id :: Tiebeam.Registry.name()
  @type partition :: Tiebeam.Ring.partition()
  @type version :: {born :: integer, turn :: non_neg_integer | :ended, node}
  @type value :: {child :: map, state :: [term] | nil} | nil
  @type entry :: {id, version, value}

  @typedoc "`size` is the number of children. `gone` queues the tombstones, oldest first."
  @type t :: %__MODULE__{
          partitions: %{partition => %{id => {version, value}}},
          size: non_neg_integer,
          gone: :queue.queue({partition, id}),
          remembered: non_neg_integer
        }

  @doc "Returns the entry for a child created at `now`, in milliseconds."
  @spec begin(t, partition, id, value, now :: integer) :: entry
  def begin(versions, partition, id, value, now) do
    born =
      case versions.partitions do
        %{^partition => %{^id => {{born, _turn, _node}, _value}}} -> max(now, born + 1)
        _ -> now
      end

    {id, {born, 0, node()}, value}
  end

  @doc """
  Returns a list with the entry that updates a child, or `[]` if the child is unknown or
  permanently deleted. A `step` of `:ended` deletes it permanently. Among concurrent changes, the
  greatest `step` wins.
  """
  @spec change(t, partition, id, (value -> value), step :: pos_integer | :ended) :: [entry]
  def change(versions, partition, id, change, step \\ 1) do
    case versions.partitions do
      %{^partition => %{^id => {{born, last, _node}, value}}} when last != :ended ->
        [{id, {born, if(step == :ended, do: :ended, else: last + step), node()}, change.(value)}]

      _ ->
        []
    end
  end

  @doc "Merges the entries that are newer. Returns whether anything changed."
  @spec merge(t, partition, [entry]) :: {changed? :: boolean, t}
  def merge(versions, partition, entries) do
    Enum.reduce(entries, {false, versions}, fn {id, version, value}, {changed?, versions} ->
      case versions.partitions do
        %{^partition => %{^id => {last, _value}}} when last >= version -> {changed?, versions}
        _ -> {true, put(versions, partition, id, version, value)}
      end
    end)
  end

  defp put(versions, partition, id, version, value) do
    known = Map.get(versions.partitions, partition, %{})
    was = match?(%{^id => {_version, {_child, _state}}}, known)
    known = Map.put(known, id, {version, value})
    versions = %{versions | partitions: Map.put(versions.partitions, partition, known)}

    case {was, value != nil} do
      {false, true} -> %{versions | size: versions.size + 1}
      {true, false} -> remember(%{versions | size: versions.size - 1}, partition, id)
      {false, false} -> remember(versions, partition, id)
      {true, true} -> versions
    end
  end

  defp remember(%{remembered: @max_gone} = versions, partition, id) do
    {{:value, {oldest_partition, oldest}}, gone} = :queue.out(versions.gone)

    partitions =
      Map.update!(versions.partitions, oldest_partition, fn known ->
        if match?(%{^oldest => {_version, nil}}, known),
          do: Map.delete(known, oldest),
          else: known
      end)

    remember(
      %{versions | partitions: partitions, gone: gone, remembered: @max_gone - 1},
      partition,
      id
    )
  end

  defp remember(versions, partition, id),
    do: %{
      versions
      | gone: :queue.in({partition, id}, versions.gone),
        remembered: versions.remembered + 1
    }

  @doc "Returns all entries of a partition."
  @spec entries(t, partition) :: [entry]
  def entries(versions, partition),
    do:
      for(
        {id, {version, value}} <- Map.get(versions.partitions, partition, %{}),
        do: {id, version, value}
      )

  @doc "Returns the children of a partition."
  @spec children(t, partition) :: [entry]
  def children(versions, partition),
    do:
      for(
        {_id, _version, value} = entry when value != nil <- entries(versions, partition),
        do: entry
      )

  @doc "Returns the children of all partitions."
  @spec all(t) :: [entry]
  def all(versions), do: Enum.flat_map(Map.keys(versions.partitions), &children(versions, &1))

  @doc """
  Returns a digest of the children in each non-empty partition. Nodes with equal digests have the
  same children. Tombstones are excluded, because nodes evict them at different times.
  """
  @spec digests(t) :: %{partition => non_neg_integer}
  def digests(versions) do
    for partition <- Map.keys(versions.partitions),
        children = children(versions, partition),
        children != [],
        into: %{},
        do:
          {partition,
           :erlang.phash2(Map.new(children, fn {id, version, _value} -> {id, version} end))}
  end
end
