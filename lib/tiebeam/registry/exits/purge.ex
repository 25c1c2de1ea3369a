defmodule Tiebeam.Registry.Exits.Purge do
  @moduledoc false
  # Finds the rows of a node that is gone. The core lists their keys, which avoids a scan. It
  # lists those of a large node in batches: all at once, they would delay probes and Raft messages
  # beyond the lease.

  alias Tiebeam.{Codec, Table}
  alias Tiebeam.Registry.{Key, Scopes}

  # `names` and `memberships` count the deleted rows. `exempt` holds the names whose new row was
  # written ahead of its `:registered` change.
  @enforce_keys [:cluster, :node, :reason, :started]
  defstruct @enforce_keys ++ [names: 0, memberships: 0, exempt: %{}]

  @type t :: %__MODULE__{}
  @type key :: Scopes.key() | {scope :: atom, group :: term, pid}

  @typedoc """
  The NIF packs the keys, to keep them off the server's heap: the scope as text, the name, and the
  pid of a member or nothing, each after its size in 32 bits.
  """
  @type keys :: binary | [key]

  @spec new(Tiebeam.name(), node, reason :: atom) :: t
  def new(cluster, node, reason),
    do: %__MODULE__{
      cluster: cluster,
      node: node,
      reason: reason,
      started: System.monotonic_time()
    }

  @doc "Folds `fun` over the events for the node's rows among `keys`. It must delete each row."
  @spec reduce(t, keys, acc, (event :: tuple, acc -> acc)) :: {t, acc} when acc: term
  def reduce(purge, keys, acc, _fun) when keys in [[], ""], do: {purge, acc}

  def reduce(purge, keys, acc, fun) do
    {key, rest} = pop(keys)
    {events, purge} = find(purge, key)
    reduce(purge, rest, Enum.reduce(events, acc, fun), fun)
  end

  defp pop([key | rest]), do: {key, rest}

  defp pop(packed) do
    <<a::32, scope::binary-size(a), b::32, name::binary-size(b), c::32, pid::binary-size(c),
      rest::binary>> = packed

    {unpack(scope, name, pid), rest}
  end

  defp unpack(scope, name, pid) do
    case {Codec.decode(name), pid == "" or Codec.decode(pid)} do
      {{:ok, name}, true} -> {String.to_existing_atom(scope), name}
      {{:ok, group}, {:ok, pid}} -> {String.to_existing_atom(scope), group, pid}
      _invalid -> nil
    end
  rescue
    ArgumentError -> nil
  end

  @doc "Returns the event for a row that is about to be overwritten, if it is yet to be deleted."
  @spec overwrite(t, key) :: {[tuple], t}
  def overwrite(%{exempt: exempt} = purge, key) when is_map_key(exempt, key),
    do: {[], %{purge | exempt: Map.delete(exempt, key)}}

  def overwrite(purge, key), do: find(purge, key)

  @doc "Makes the next `overwrite/2` of a name ignore its row."
  @spec exempt(t, Scopes.key()) :: t
  def exempt(purge, key), do: %{purge | exempt: Map.put(purge.exempt, key, true)}

  @spec measurements(t) :: map
  def measurements(purge) do
    duration = System.monotonic_time() - purge.started
    %{names: purge.names, memberships: purge.memberships, duration: duration}
  end

  # A key that cannot be decoded has no row.
  defp find(purge, nil), do: {[], purge}

  defp find(%{node: node} = purge, {scope, name} = key) do
    case Scopes.lookup(purge.cluster, key) do
      [{_key, pid, _meta, ^node}] ->
        {[{:unregistered, scope, name, pid, purge.reason}], %{purge | names: purge.names + 1}}

      _other_owner ->
        {[], purge}
    end
  end

  defp find(%{node: node} = purge, {scope, group, pid}) do
    groups = Table.groups_of(purge.cluster)

    case :ets.lookup(groups, {scope, Key.from_name(group), pid}) do
      [{_key, _meta, ^node}] ->
        {[{:left, scope, group, pid, purge.reason}],
         %{purge | memberships: purge.memberships + 1}}

      _other_owner ->
        {[], purge}
    end
  end
end
