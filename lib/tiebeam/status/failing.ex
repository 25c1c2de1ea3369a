defmodule Tiebeam.Status.Failing do
  @moduledoc false
  # Reads the work that keeps failing on any node, or did so on one that has just crashed.

  alias Tiebeam.{Codec, Table}
  alias Tiebeam.Registry.Reads.Scan
  alias Tiebeam.Status.Names

  @kinds [:singleton, :pool, :ring, :child, :state_machine]

  @max_integer 0x7FFF_FFFF_FFFF_FFFF

  @typedoc "A child's name is that of its supervisor."
  @type entry :: {kind :: atom, name :: term, id_or_slot :: term, node, metadata :: map}

  @spec entries(Tiebeam.name()) :: [entry]
  def entries(cluster) do
    children = Enum.map(Scan.failing(cluster), &Tuple.insert_at(&1, 0, :child))
    listed = Scan.failing_work(cluster) ++ children

    # The table has the orphans a little longer than the core does.
    case orphans(cluster) do
      [] -> listed
      orphans -> Enum.uniq_by(listed ++ orphans, &identity/1)
    end
  end

  defp orphans(cluster) do
    for {name, node, metadata} <- Table.Status.get(cluster).orphaned_failures,
        {:ok, %{reason: reason} = metadata} when is_binary(reason) <- [Codec.decode(metadata)],
        {:ok, name} <- [Codec.decode(name)],
        entry <- entry(name, node, metadata),
        do: entry
  end

  @doc "Parses a name of the scope `:tiebeam_failing`. Returns no entry for an unknown form."
  @spec entry(name :: term, node, metadata :: map) :: [entry]
  def entry({supervisor, id}, node, metadata), do: [{:child, supervisor, id, node, metadata}]

  def entry({kind, name, slot, _node}, node, metadata) when is_atom(kind),
    do: [{kind, name, slot, node, metadata}]

  def entry(_name, _node, _metadata), do: []

  defp identity({:child, supervisor, id, _node, _metadata}), do: {supervisor, id}
  defp identity({kind, name, slot, node, _metadata}), do: {kind, name, slot, node}

  @doc "Converts entries to the core's `health::failing::Failure`."
  @spec failures([entry]) :: [map]
  def failures(entries) do
    for {kind, name, id, node, %{since: since, failures: failures} = metadata} <- entries,
        kind in @kinds and since in 0..@max_integer and failures in 0..@max_integer do
      %{
        kind: kind,
        name: Names.text(name),
        id: if(kind in [:child, :ring], do: Names.text(id)),
        node: Atom.to_string(node),
        reason: metadata.reason,
        since: since,
        failures: failures,
        has_state: metadata[:stored_state] == true
      }
    end
  end
end
