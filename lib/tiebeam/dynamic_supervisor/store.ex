defmodule Tiebeam.DynamicSupervisor.Store do
  @moduledoc false
  # Stores the children of a `Tiebeam.DynamicSupervisor` in `Tiebeam.KV`. Only a partition's owner
  # writes its keys. `Tiebeam.DynamicSupervisor.Replica` has the same interface, for clusters
  # without voters.
  #
  # | key | value |
  # |---|---|
  # | `tiebeam/child/NAME/PARTITION/ID` | a child: `{1, map}`, with the fields of `Tiebeam.DynamicSupervisor.Child` |
  # | `tiebeam/handoff/NAME/PARTITION/ANY` | unconsumed handed-off states: a list of `{id, arguments}` |
  #
  # `NAME` and `ID` are in the external term format. It is self-delimiting, so no name is a prefix
  # of another.

  alias Tiebeam.DynamicSupervisor.Child
  alias Tiebeam.{Codec, KV, Leader, Registry, Table}
  alias Tiebeam.Registry.Name

  # Maximum size of the states in one key, in bytes. Slightly below the value limit of
  # `Tiebeam.KV`.
  @max_handoff 100 * 1024

  @type place :: {Tiebeam.name(), Registry.name(), Tiebeam.Ring.partition()}

  @typedoc "The arguments for a child's next start, and its uptime in milliseconds, if known."
  @type state :: {arguments :: [term], age :: non_neg_integer | nil}

  @type states :: %{Registry.name() => state}

  @doc "Returns the maximum size of one child's handed-off state, in bytes."
  def max_handoff, do: @max_handoff

  @doc "Adds a child. Returns it as `load/2` does."
  @spec put(place, Child.t()) :: {:ok, Child.t()} | {:error, term}
  def put({cluster, _name, _partition} = place, child) do
    with {:ok, _revision} <-
           ask(fn -> KV.put(cluster, key(place, child.id), {1, Child.describe(child)}) end),
         do: {:ok, child}
  end

  @doc "Replaces the specification of a child."
  @spec update(place, Child.t()) :: :ok | {:error, term}
  def update(place, child), do: with({:ok, _child} <- put(place, child), do: :ok)

  @doc "Removes a child. Succeeds if it does not exist."
  @spec delete(place, Registry.name()) :: :ok | {:error, term}
  def delete({cluster, _name, _partition} = place, id) do
    with {:ok, _revision} <- ask(fn -> KV.delete(cluster, key(place, id)) end), do: :ok
  end

  @doc "Removes a child that no longer runs on this node."
  @spec give_up(place, Registry.name()) :: :ok | {:error, term}
  def give_up(place, id), do: delete(place, id)

  @doc """
  Returns the children of a partition and their states. The token is the revision of the
  partition's claim, and the previous owner stored the states before that.
  """
  @spec load(place, Leader.token()) :: {:ok, [Child.t()], states} | {:error, term}
  def load({cluster, _name, _partition} = place, token) do
    with {:ok, children} <- ask(fn -> KV.list(cluster, prefix("child", place)) end),
         {:ok, batches} <-
           ask(fn -> KV.list(cluster, prefix("handoff", place), min_revision: token) end) do
      states =
        for {_key, batch, _revision} when is_list(batch) <- List.keysort(batches, 2),
            {id, arguments} when is_list(arguments) <- batch,
            into: %{},
            do: {id, {arguments, nil}}

      {:ok, read(children), states}
    end
  end

  @doc "Returns the children of all partitions. Falls back to the local copy without a quorum."
  @spec all(Tiebeam.name(), Registry.name()) :: [Child.t()]
  def all(cluster, name) do
    prefix = "tiebeam/child/#{encode!(name)}/"

    case KV.list(cluster, prefix) do
      {:ok, rows} ->
        read(rows)

      {:error, _reason} ->
        {:ok, rows} = KV.list(cluster, prefix, consistency: :local)
        read(rows)
    end
  end

  # Skips values in the format of a later release.
  defp read(rows),
    do:
      for({_key, {1, child}, _revision} <- rows, {:ok, child} <- [Child.parse(child)], do: child)

  @doc "Stores states for the next owner, keeping any that are still unconsumed."
  @spec save_states(place, states) :: :ok | {:error, term}
  def save_states({cluster, _name, _partition} = place, states) do
    states
    |> Enum.map(fn {id, {arguments, _age}} -> {id, arguments} end)
    |> Enum.chunk_while({[], 0}, &chunk/2, fn {chunk, _bytes} -> {:cont, chunk, nil} end)
    |> each(fn batch ->
      # The key is a content hash, so retries are idempotent and batches do not collide.
      KV.put(
        cluster,
        prefix("handoff", place) <> Base.encode16(:erlang.md5(Codec.encode(batch))),
        batch
      )
    end)
  end

  defp chunk(state, {chunk, bytes}) do
    size = :erlang.external_size(state)

    if chunk != [] and bytes + size > @max_handoff,
      do: {:cont, chunk, {[state], size}},
      else: {:cont, {[state | chunk], bytes + size}}
  end

  @doc "Removes the states of these children, so that no later owner starts them with old ones."
  @spec drop_states(place, states) :: :ok | {:error, term}
  def drop_states({cluster, _name, _partition} = place, states) do
    with {:ok, batches} <- ask(fn -> KV.list(cluster, prefix("handoff", place)) end) do
      each(batches, fn {key, batch, revision} ->
        case Enum.reject(
               List.wrap(batch),
               &match?({id, _arguments} when is_map_key(states, id), &1)
             ) do
          [] -> KV.delete(cluster, key, expect: revision)
          ^batch -> {:ok, revision}
          rest -> KV.cas(cluster, key, revision, rest)
        end
      end)
    end
  end

  defp each(items, write) do
    Enum.find_value(items, :ok, fn item ->
      with {:ok, _revision} <- ask(fn -> write.(item) end), do: nil
    end)
  end

  defp key(place, id), do: prefix("child", place) <> encode!(id)

  defp prefix(what, {_cluster, name, partition}),
    do: "tiebeam/#{what}/#{encode!(name)}/#{partition}/"

  defp encode!(name) do
    {:ok, bytes} = Name.encode(name)
    bytes
  end

  defp ask(request), do: Table.served({:error, :unknown}, request)
end
