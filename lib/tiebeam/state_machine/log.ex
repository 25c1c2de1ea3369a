defmodule Tiebeam.StateMachine.Log do
  @moduledoc false
  # The progress of a machine on one node, as a value: the rules of `Tiebeam.StateMachine` without a process. The Rust counterpart is
  # `native/tiebeam_node/src/placement/machine/log.rs`.
  #
  # | key | value |
  # |---|---|
  # | `tiebeam/machine/NAME/c/CLIENT/NUMBER` | a batch of commands: a binary, the external term format of their list. Its revision is its place in the order |
  # | `tiebeam/machine/NAME/snapshot` | the present snapshot: `{1, revision, count, id, parts, bytes, digest}` |
  # | `tiebeam/snapshot/NAME/ID/PART` | its state, in binaries |
  #
  # Each batch has its own key, which is never written again, and which is removed only after a snapshot contains the batch. So at any
  # instant the keys have a snapshot and all later batches. The watch reports each batch, in order, with one exception: if this node was
  # sent the state of the group, removed batches are never reported, and the others come in the order of their keys. The log detects that
  # with `count`, the number of all commands up to a snapshot: if the reported batches do not add up to it, some are missing. Batches are
  # handled together, at the next answer of the cluster's server: the server reports all changes of a received state before any answer, so
  # no batch is applied while an earlier one is still missing. A machine that begins just then may still miss some of them. It notices that
  # at the snapshot, which belongs to a point that this machine never had.
  #
  # After `every` commands there is a *point*: all machines note the digest of their state there, and one of them writes it as the next
  # snapshot, so that a machine with another state is found.

  # A point also comes after this many bytes of commands, because a machine that starts must read them all again.
  @point_bytes 4 * 1024 * 1024

  # The room that a batch takes in the store in addition to its bytes, at most.
  @overhead 512

  # Commands are refused while this many bytes of them have no snapshot: a quarter of the store's room.
  @max_bytes 16 * 1024 * 1024

  @enforce_keys [:every]
  defstruct [:every, :snapshot, revision: 0, count: 0, since: 0, bytes: 0, reached: 0, points: []]

  @typedoc "A reported batch with its decoded commands; `bytes` is their encoded size."
  @type batch :: %{
          key: binary,
          revision: pos_integer,
          commands: [term, ...],
          bytes: pos_integer
        }

  @typedoc "A snapshot. `at` is the revision of its key, and `revision` that of the last batch in it."
  @type snapshot :: %{
          at: pos_integer,
          revision: pos_integer,
          count: pos_integer,
          id: binary,
          parts: pos_integer,
          bytes: pos_integer,
          digest: binary
        }

  @type t :: %__MODULE__{
          every: pos_integer,
          snapshot: snapshot | nil,
          revision: non_neg_integer,
          count: non_neg_integer,
          since: non_neg_integer,
          bytes: non_neg_integer,
          reached: non_neg_integer,
          points: [
            {count :: pos_integer, revision :: pos_integer, digest :: binary,
             bytes :: pos_integer}
          ]
        }

  @doc "Returns the prefix of a machine's keys, and the prefix of the parts of its snapshots."
  @spec prefixes(name :: binary) :: {binary, binary}
  def prefixes(name), do: {"tiebeam/machine/#{name}/", "tiebeam/snapshot/#{name}/"}

  @doc "Parses the value of a key."
  @spec read(binary, key :: binary, value :: term, revision :: pos_integer) ::
          {:batch, key :: binary, binary, revision :: pos_integer}
          | {:snapshot, snapshot}
          | :other
  def read(prefix, key, value, at) do
    case {binary_part(key, byte_size(prefix), byte_size(key) - byte_size(prefix)), value} do
      {"c/" <> _, bytes} when is_binary(bytes) ->
        {:batch, key, bytes, at}

      {"snapshot", {1, revision, count, id, parts, bytes, digest}}
      when is_integer(revision) and is_integer(count) and is_binary(id) and is_integer(parts) and
             is_integer(bytes) and is_binary(digest) ->
        {:snapshot,
         %{
           at: at,
           revision: revision,
           count: count,
           id: id,
           parts: parts,
           bytes: bytes,
           digest: digest
         }}

      {"snapshot", other} ->
        raise ArgumentError,
              "the snapshot of a machine is of another version: #{inspect(other, limit: 3)}"

      _ ->
        :other
    end
  end

  @doc "Returns a log that begins with a snapshot, or without one."
  @spec new(every :: pos_integer, snapshot | nil) :: t
  def new(every, nil), do: %__MODULE__{every: every}

  def new(every, snapshot) do
    %__MODULE__{
      every: every,
      snapshot: snapshot,
      revision: snapshot.revision,
      count: snapshot.count
    }
  end

  @doc """
  Returns the batches to apply next, in order. Returns `:behind` if batches up to the latest snapshot are missing: then begin with the
  snapshot.
  """
  @spec next(t, [batch], snapshot | nil) :: {:ok, [batch]} | :behind
  def next(log, batches, snapshot) do
    batches =
      batches
      |> Enum.filter(&(&1.revision > log.revision))
      |> Enum.sort_by(& &1.revision)
      |> Enum.dedup_by(& &1.revision)

    if snapshot == nil or whole?(log, batches, snapshot), do: {:ok, batches}, else: :behind
  end

  # Whether this machine has, or is about to get, all commands of the snapshot.
  defp whole?(%{snapshot: %{at: known}}, _batches, %{at: at}) when at <= known, do: true

  defp whole?(%{revision: reached} = log, batches, %{revision: revision} = snapshot)
       when revision > reached,
       do: log.count + count(batches, revision) == snapshot.count

  defp whole?(log, _batches, %{revision: revision, count: count}),
    do: Enum.any?(log.points, &match?({^count, ^revision, _digest, _bytes}, &1))

  defp count(batches, revision),
    do: Enum.sum(for batch <- batches, batch.revision <= revision, do: length(batch.commands))

  @doc "Records that a batch was applied. Returns whether there is a point after it."
  @spec applied(t, batch) :: {point? :: boolean, t}
  def applied(log, batch) do
    count = length(batch.commands)
    {since, bytes} = {log.since + count, log.bytes + batch.bytes + @overhead}
    point? = since >= log.every or bytes >= @point_bytes
    log = %{log | revision: batch.revision, count: log.count + count, since: since, bytes: bytes}
    {point?, if(point?, do: %{log | since: 0, bytes: 0, reached: bytes}, else: log)}
  end

  @doc "Records the digest of the state at the point that was reached."
  @spec point(t, digest :: binary) :: t
  def point(log, digest),
    do: %{log | points: [{log.count, log.revision, digest, log.reached} | log.points]}

  @doc "Records a new snapshot. Returns `:diverged` if this machine had another state at that point."
  @spec snapshot(t, snapshot | nil) :: {:ok, t} | :diverged
  def snapshot(log, nil), do: {:ok, log}

  def snapshot(%{snapshot: %{at: known}} = log, %{at: at}) when at <= known, do: {:ok, log}

  def snapshot(log, snapshot) do
    case List.keyfind(log.points, snapshot.count, 0) do
      {_count, _revision, digest, _bytes} when digest != snapshot.digest ->
        :diverged

      _ ->
        points = for {count, _, _, _} = point <- log.points, count > snapshot.count, do: point
        {:ok, %{log | snapshot: snapshot, points: points}}
    end
  end

  @doc "Returns the limit of bytes without a snapshot if it is reached, so that no more commands may be accepted; otherwise `nil`."
  @spec full(t) :: nil | pos_integer
  def full(log) do
    if log.bytes + Enum.sum(for {_, _, _, bytes} <- log.points, do: bytes) >= @max_bytes,
      do: @max_bytes
  end

  @doc "Returns the number of commands in the latest snapshot."
  @spec covered(t) :: non_neg_integer
  def covered(%{snapshot: nil}), do: 0
  def covered(%{snapshot: snapshot}), do: snapshot.count
end
