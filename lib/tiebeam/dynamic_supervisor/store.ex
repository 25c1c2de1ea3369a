defmodule Tiebeam.DynamicSupervisor.Store do
  @moduledoc false
  # Serves a partition's store requests from the Raft group. Every write is fenced by the
  # partition's claim or its reservation. `Tiebeam.DynamicSupervisor.Replica` serves the same
  # requests without voters.
  #
  # | key | value |
  # |---|---|
  # | `tiebeam/child/NAME/PARTITION/ID` | a child: `{1, map}`, with the fields of `Tiebeam.DynamicSupervisor.Child` |
  # | `tiebeam/handoff/NAME/PARTITION/ANY` | unconsumed handed-off states: a list of `{id, arguments}` |
  # | the locks `{:tiebeam, :reservation, name, partition + 256 * index}` | `{pid, ids}`: the children that a previous owner still runs |
  #
  # `NAME`, `ID` and each of `ids` are in the external term format. It is self-delimiting, so no
  # name is a prefix of another.

  alias Tiebeam.{Codec, KV, Leader, Native, Raft, Registry, Table}
  alias Tiebeam.DynamicSupervisor.Child
  alias Tiebeam.Placement.Lease
  alias Tiebeam.Registry.{Key, Name}

  # How long a batch of states waits for room in the store, in milliseconds.
  @save_timeout 1_000

  # Number of children that `kinds/2` reads, as on Rust nodes. They normally all have one kind.
  @sample 16

  # The distance between the numbers of a partition's locks.
  @lock_stride 256

  @enforce_keys [:partition_id, :owner, :lease]
  defstruct @enforce_keys ++ [:reservation, lock: 0, fills?: false]

  @typedoc """
  `reservation` is the token of the lock with the index `lock`. With `fills?`, states may use all
  free space.
  """
  @type t :: %__MODULE__{
          partition_id: partition_id,
          owner: pid,
          lease: Lease.t() | nil,
          reservation: Leader.token() | nil,
          lock: non_neg_integer,
          fills?: boolean
        }

  @type partition_id :: {Tiebeam.name(), Registry.name(), Tiebeam.Ring.partition()}

  @typedoc "A child's encoded id."
  @type id :: binary

  @type spec ::
          {description :: binary, :permanent | :transient | :temporary, failed_on :: [node],
           generation :: non_neg_integer, supersedes :: non_neg_integer}

  @type batch :: {key :: binary, [{id, arguments :: binary, age :: non_neg_integer | nil}]}

  @type request ::
          {:load, [id] | nil}
          | {:read_reservation | :reserve, [id]}
          | {:create | :update | :restore, id, spec}
          | {:delete | :abandon, id}
          | {:finish, id, age :: non_neg_integer}
          | {:restore_copy, id, spec, age :: non_neg_integer}
          | {:save, batch}
          | {:save_part, batch, following :: non_neg_integer}
          | {:prune, [batch]}

  @type reply ::
          :done
          | {:created, generation :: non_neg_integer}
          | {:loaded, reserved :: [id], [{id, spec}], [batch]}
          | {:reserved, [id]}
          | {:rejected, reason :: term}
          | :unavailable

  @doc "Returns the store of the calling partition, whose claim has this token."
  @spec new(partition_id, Leader.token() | nil) :: t
  def new({cluster, _name, _partition} = partition_id, token),
    do: %__MODULE__{
      partition_id: partition_id,
      owner: self(),
      lease: token && Lease.new(cluster, token)
    }

  @doc "Performs a request. The first `:reserve` replies with the reservation's lock and token."
  @spec request(t, request) :: reply | {:acquired, non_neg_integer, Leader.token()}
  def request(store, request) do
    case Table.if_running(:unknown, fn -> perform(store, request) end) do
      {:ok, reply} -> reply
      {:done, _revision} -> :done
      reason when elem(reason, 0) in [:full, :too_long, :held] -> {:rejected, reason}
      _failure -> :unavailable
    end
  end

  defp perform(store, {:load, ids}) do
    with {:ok, {:reserved, reserved}} <- perform(store, {:read_reservation, []}),
         {:ok, children} <- read_children(store, ids),
         {:ok, batches} <- list(store, "handoff") do
      specs =
        for child <- parse(children),
            {:ok, id} <- [Name.encode(child.id)],
            do: {id, Child.to_spec(child)}

      batches = for row <- List.keysort(batches, 2), do: decode_batch(store, row)
      {:ok, {:loaded, reserved, specs, batches}}
    end
  end

  defp perform(store, {:read_reservation, _ids}) do
    # The read brings the local copy up to date.
    with {:holder, _holder} <- read(store, &{:holder, :lock, reservation(store), &1}),
         do:
           {:ok, {:reserved, for({_index, _pid, ids} <- reservations(store), id <- ids, do: id)}}
  end

  defp perform(store, {:create, id, spec}) do
    with {:done, _revision} <- perform(store, {:update, id, spec}), do: {:ok, {:created, 0}}
  end

  defp perform(store, {:update, id, {description, _restart, failed_on, _, _}}) do
    value = Codec.encode({1, Child.describe(%{Child.decode(description) | failed_on: failed_on})})
    write(store, {:put, prefix(store, "child") <> id, value, :anything})
  end

  defp perform(store, {request, id}) when request in [:delete, :abandon],
    do: write(store, {:delete, prefix(store, "child") <> id, :anything})

  defp perform(store, {:save, batch}), do: perform(store, {:save_part, batch, 0})

  defp perform(store, {:save_part, batch, following}) do
    options = %{
      bulk_prefix: "tiebeam/handoff/",
      bulk_following: following,
      bulk_fills: store.fills?
    }

    write(store, put_batch(store, batch), options, @save_timeout)
  end

  defp perform(store, {:prune, batches}) do
    Enum.find_value(batches, {:ok, :done}, fn batch ->
      with {:done, _revision} <- write(store, put_batch(store, batch)), do: nil
    end)
  end

  defp perform(%{reservation: nil, owner: owner} = store, {:reserve, ids}) do
    store = %{store | lock: free_lock(store)}
    value = Raft.holder(owner, ids)
    command = {:acquire, :lock, reservation(store), value, nil, Codec.encode(owner), false}

    with {:done, token} <- write(store, command, %{retention: :session}),
         do: {:ok, {:acquired, store.lock, token}}
  end

  defp perform(store, {:reserve, ids}) do
    value = Raft.holder(store.owner, ids)
    write(store, {:update, :lock, reservation(store), store.reservation, value})
  end

  @doc "Returns the previous owners that reserve a child, according to the local copy."
  @spec holders(t, id) :: [pid]
  def holders(store, id), do: for({_index, pid, ids} <- reservations(store), id in ids, do: pid)

  defp reservations(%{partition_id: {cluster, _name, _partition}} = store) do
    for index <- locks(),
        key = {:lock, Key.from_name(lock_name(store, index))},
        {_key, _token, pid, ids} when is_list(ids) <- :ets.lookup(Table.raft_of(cluster), key),
        do: {index, pid, Enum.filter(ids, &is_binary/1)}
  end

  # Prefers a lock that an attempt with an unknown outcome has acquired. If none is free, the first
  # one is refused.
  defp free_lock(store) do
    taken = reservations(store)

    case List.keyfind(taken, store.owner, 1) do
      {index, _pid, _ids} -> index
      nil -> Enum.find(locks(), 0, &(not List.keymember?(taken, &1, 0)))
    end
  end

  defp locks, do: 0..(Native.child_limits().max_reservations - 1)

  @doc "Returns the children of all partitions. Falls back to the local copy without a quorum."
  @spec all(Tiebeam.name(), Registry.name()) :: [Child.t()]
  def all(cluster, name) do
    prefix = "tiebeam/child/#{encode!(name)}/"

    {:ok, rows} =
      with {:error, _reason} <- KV.list(cluster, prefix),
           do: KV.list(cluster, prefix, consistency: :local)

    parse(rows)
  end

  @doc "Counts the children of all partitions. Falls back to the local copy without a quorum."
  @spec count(Tiebeam.name(), Registry.name()) :: Table.Counts.t()
  def count(cluster, name) do
    # A linearizable read of any key brings the local copy up to date.
    Table.if_running(nil, fn -> KV.get(cluster, "tiebeam/child/") end)
    Table.Counts.get(Table.raft_of(cluster), name)
  end

  @doc "Returns the kinds of node that the first children in the local copy need."
  @spec kinds(Tiebeam.name(), Registry.name()) :: [:beam | :rust]
  def kinds(cluster, name) do
    {table, prefix} = {Table.raft_of(cluster), "tiebeam/child/#{encode!(name)}/"}
    keys = Stream.unfold({:key, prefix}, &if(is_tuple(&1), do: {&1, :ets.next(table, &1)}))

    for {:key, key} <- Enum.take(keys, 1 + @sample),
        String.starts_with?(key, prefix),
        {_key, _revision, value} <- :ets.lookup(table, {:key, key}),
        {:ok, {1, %{start: start}}} <- [Codec.decode(value)],
        do: if(match?({:factory, name, _} when is_binary(name), start), do: :rust, else: :beam)
  end

  @doc "Returns whether the local copy has a child."
  @spec member?(partition_id, id) :: boolean
  def member?({cluster, _name, _partition} = partition_id, id),
    do:
      :ets.member(
        Table.raft_of(cluster),
        {:key, prefix(%{partition_id: partition_id}, "child") <> id}
      )

  # Skips values in the format of a later release.
  defp parse(rows) do
    for {_key, {1, child}, _revision} <- rows, {:ok, child} <- [Child.parse(child)], do: child
  end

  defp read_children(store, nil), do: list(store, "child")

  defp read_children(store, ids) do
    prefix = prefix(store, "child")

    Enum.reduce_while(ids, {:ok, []}, fn id, {:ok, rows} ->
      case read(store, &{:get, prefix <> id, &1}) do
        {:value, {revision, value}} ->
          {:cont, {:ok, [{id, Raft.decode!(value), revision} | rows]}}

        {:value, nil} ->
          {:cont, {:ok, rows}}

        failure ->
          {:halt, failure}
      end
    end)
  end

  defp decode_batch(store, {key, batch, _revision}) do
    states =
      for {id, arguments} when is_list(arguments) <- List.wrap(batch),
          {:ok, id} <- [Name.encode(id)],
          do: {id, Codec.encode(arguments), nil}

    {String.replace_prefix(key, prefix(store, "handoff"), ""), states}
  end

  defp put_batch(store, {key, []}), do: {:delete, prefix(store, "handoff") <> key, :anything}

  defp put_batch(store, {key, states}) do
    batch =
      for {id, state, _age} <- states, do: {Child.decode_id(id), :erlang.binary_to_term(state)}

    {:put, prefix(store, "handoff") <> key, Codec.encode(batch), :anything}
  end

  # The token is the revision of the claim, and the previous owner's writes precede it.
  defp read(%{partition_id: {cluster, _name, _partition}, lease: lease}, command),
    do: Raft.request(cluster, command.({:at_least, Lease.token(lease)}), Raft.timeout())

  defp list(%{partition_id: {cluster, _name, _partition}, lease: lease} = store, kind),
    do: KV.list(cluster, prefix(store, kind), min_revision: Lease.token(lease))

  defp write(store, command, options \\ %{}, timeout \\ Raft.timeout()) do
    options = Map.merge(%{fence: fence(store), retention: nil, bulk_prefix: nil}, options)
    holder = if options.retention, do: store.owner
    Raft.request(elem(store.partition_id, 0), {:with, command, options}, timeout, holder)
  end

  defp fence(%{reservation: nil, partition_id: {_cluster, name, partition}} = store),
    do: {:singleton, encode!({:ring, name, partition}), Lease.token(store.lease)}

  defp fence(store), do: {:lock, reservation(store), store.reservation}

  defp reservation(store), do: encode!(lock_name(store, store.lock))

  defp lock_name(%{partition_id: {_cluster, name, partition}}, index),
    do: {:tiebeam, :reservation, name, partition + @lock_stride * index}

  defp prefix(%{partition_id: {_cluster, name, partition}}, kind),
    do: "tiebeam/#{kind}/#{encode!(name)}/#{partition}/"

  defp encode!(name) do
    {:ok, bytes} = Name.encode(name)
    bytes
  end
end
