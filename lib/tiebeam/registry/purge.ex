defmodule Tiebeam.Registry.Purge do
  @moduledoc false
  # Deletes the rows of a node that is gone, one batch per server turn. All at once, they would
  # delay probes and Raft messages beyond the lease. The core lists the keys, which avoids a scan.

  alias Tiebeam.{Codec, Table}
  alias Tiebeam.Registry.{Key, Scopes}

  # Rows per batch: about a millisecond of work, and a small part of the server's heap.
  @batch 256

  # The table `rewritten` holds the keys that have a newer row, which may belong to the same node
  # again. `names` and `memberships` count the deleted rows.
  @enforce_keys [:cluster, :node, :reason, :keys, :started, :rewritten]
  defstruct @enforce_keys ++ [names: 0, memberships: 0]

  @type t :: %__MODULE__{}
  @type key :: Scopes.key() | {scope :: atom, group :: term, pid}

  @typedoc """
  The NIF packs the keys, to keep them off the server's heap: the scope as text, the name, and the
  pid of a member or nothing, each after its size in 32 bits.
  """
  @type keys :: binary | [key]

  @spec new(Tiebeam.name(), node, reason :: atom, keys) :: t
  def new(cluster, node, reason, keys) do
    %__MODULE__{
      cluster: cluster,
      node: node,
      reason: reason,
      keys: keys,
      started: System.monotonic_time(),
      rewritten: :ets.new(__MODULE__, [:private])
    }
  end

  @doc "Deletes the next batch. Returns the events for subscribers."
  @spec next(t) :: {[tuple], t}
  def next(purge) do
    {batch, keys} = split(purge.keys, @batch, [])
    Enum.flat_map_reduce(batch, %{purge | keys: keys}, &take(&2, &1, true))
  end

  @spec done?(t) :: boolean
  def done?(purge), do: purge.keys in [[], ""]

  defp split(keys, count, []) when is_list(keys), do: Enum.split(keys, count)
  defp split(keys, count, batch) when keys == "" or count == 0, do: {Enum.reverse(batch), keys}

  defp split(keys, count, batch) do
    <<a::32, scope::binary-size(a), b::32, name::binary-size(b), c::32, pid::binary-size(c),
      rest::binary>> = keys

    split(rest, count - 1, unpack(scope, name, pid) ++ batch)
  end

  # A key that cannot be decoded has no row.
  defp unpack(scope, name, pid) do
    case {Codec.decode(name), pid == "" or Codec.decode(pid)} do
      {{:ok, name}, true} -> [{String.to_existing_atom(scope), name}]
      {{:ok, group}, {:ok, pid}} -> [{String.to_existing_atom(scope), group, pid}]
      _invalid -> []
    end
  rescue
    ArgumentError -> []
  end

  @doc "Returns the event for a row that is about to be overwritten, if it is yet to be deleted."
  @spec overwrite(t, key) :: {[tuple], t}
  def overwrite(purge, key) do
    {events, purge} = take(purge, key, false)
    {events, exempt(purge, key)}
  end

  @spec exempt(t, key) :: t
  def exempt(purge, key) do
    :ets.insert(purge.rewritten, {key})
    purge
  end

  @doc "Ends a purge. Returns its measurements."
  @spec finish(t) :: map
  def finish(purge) do
    :ets.delete(purge.rewritten)
    duration = System.monotonic_time() - purge.started
    %{names: purge.names, memberships: purge.memberships, duration: duration}
  end

  defp take(purge, key, delete?) do
    if :ets.member(purge.rewritten, key), do: {[], purge}, else: take_row(purge, key, delete?)
  end

  defp take_row(%{node: node} = purge, {scope, name} = key, delete?) do
    case Scopes.lookup(purge.cluster, key) do
      [{_key, pid, _meta, ^node}] ->
        if delete?, do: Scopes.delete(purge.cluster, key)
        {[{:unregistered, scope, name, pid, purge.reason}], %{purge | names: purge.names + 1}}

      _other_owner ->
        {[], purge}
    end
  end

  defp take_row(%{node: node} = purge, {scope, group, pid}, delete?) do
    groups = Table.groups_of(purge.cluster)

    case :ets.lookup(groups, {scope, Key.from_name(group), pid}) do
      [{key, _meta, ^node}] ->
        if delete?, do: :ets.delete(groups, key)

        {[{:left, scope, group, pid, purge.reason}],
         %{purge | memberships: purge.memberships + 1}}

      _other_owner ->
        {[], purge}
    end
  end
end
