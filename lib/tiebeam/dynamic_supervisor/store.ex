defmodule Tiebeam.DynamicSupervisor.Store do
  @moduledoc false
  # What the cluster keeps of the children of a `Tiebeam.DynamicSupervisor`, in keys of `Tiebeam.KV`. Only the owner of a partition writes
  # the keys of its children. `Tiebeam.DynamicSupervisor.Replica` has the same functions, for a cluster without voters.
  #
  # | key | value |
  # |---|---|
  # | `tiebeam/child/NAME/PARTITION/ID` | a child: `{1, map}`, where the map has the fields of `Tiebeam.DynamicSupervisor.Child` |
  # | `tiebeam/handoff/NAME/PARTITION/ANY` | handed-off states with which children have not started yet: a list of `{id, arguments}` |
  #
  # `NAME` and `ID` are in the external term format, whose terms say where they end, so no name is the beginning of another one.

  alias Tiebeam.DynamicSupervisor.Child
  alias Tiebeam.{Codec, KV, Leader, Registry, Table}
  alias Tiebeam.Registry.Name

  # The bytes of states in one key. The largest value of `Tiebeam.KV` has some more.
  @max_handoff 100 * 1024

  @type place :: {Tiebeam.name(), Registry.name(), Tiebeam.Ring.partition()}

  @typedoc "The arguments for a child's next start, and for how many milliseconds it has run, if known."
  @type state :: {arguments :: [term], age :: non_neg_integer | nil}

  @type states :: %{Registry.name() => state}

  @doc "Returns the most bytes that one child can hand over."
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

  @doc "Removes a child. A missing one is no error."
  @spec delete(place, Registry.name()) :: :ok | {:error, term}
  def delete({cluster, _name, _partition} = place, id) do
    with {:ok, _revision} <- ask(fn -> KV.delete(cluster, key(place, id)) end), do: :ok
  end

  @doc "Removes a child that does not run on this node any more."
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

  @doc "Returns the children of all partitions: those that the cluster agrees on, or, without a majority, those that this node knows."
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

  # A later release may write other values, which this one leaves alone.
  defp read(rows),
    do:
      for({_key, {1, child}, _revision} <- rows, {:ok, child} <- [Child.parse(child)], do: child)

  @doc "Stores states for the next owner, beside those that are still unused."
  @spec save_states(place, states) :: :ok | {:error, term}
  def save_states({cluster, _name, _partition} = place, states) do
    states
    |> Enum.map(fn {id, {arguments, _age}} -> {id, arguments} end)
    |> Enum.chunk_while({[], 0}, &chunk/2, fn {chunk, _bytes} -> {:cont, chunk, nil} end)
    |> each(fn batch ->
      # The key is a hash of the content: a repeated write has the same one, and no other batch has.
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
