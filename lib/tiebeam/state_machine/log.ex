defmodule Tiebeam.StateMachine.Log do
  @moduledoc false
  # A replica's progress: the rules of `Tiebeam.StateMachine` as pure functions. The Rust
  # counterpart is `native/tiebeam_node/src/placement/machine/log.rs`, and the shared test vectors
  # are in `native/tiebeam_node/tests/vectors/machine_log.txt`.
  #
  # | key | value |
  # |---|---|
  # | `tiebeam/machine/NAME/c/CLIENT/NUMBER` | a batch: a list of commands in the external term format, as a binary. Its revision is its position in the total order |
  # | `tiebeam/machine/NAME/snapshot` | the current snapshot: `{1, revision, count, id, parts, bytes, digest}` |
  # | `tiebeam/machine/NAME/reset` | `:restoring` while a restore writes the other keys, and otherwise anything. Any change makes the replicas reload. The core reports its deletion after a forced recovery |
  # | `tiebeam/snapshot/NAME/ID/PART` | its state, in binary chunks |
  #
  # Each batch has its own write-once key, which is deleted only after a snapshot covers it. The
  # store therefore always contains a snapshot and all later batches.
  #
  # The watch reports every batch in order, unless this node installs a Raft snapshot. Deleted
  # batches are then never reported, and the rest arrive in key order. The log detects this with
  # `count`, the total number of commands up to a snapshot: if the reported batches do not add up
  # to it, some are missing.
  #
  # Batches are processed together, at the cluster server's next reply. The server reports all
  # changes from an installed Raft snapshot before any reply, so no batch is applied while an
  # earlier one is missing. A replica that starts at that moment can still miss some. It detects
  # that at the snapshot, which matches none of its checkpoints.
  #
  # A checkpoint follows each `every` commands. All replicas record their state digest there, and
  # one writes its state as the next snapshot, which exposes any replica that has diverged.
  #
  # A state that is too large for a snapshot fills the log. Only commands that shrink it are then
  # accepted, and an extra checkpoint follows as soon as it fits. A replica that lacks this
  # checkpoint loads a snapshot, as if it had missed batches.

  # A checkpoint also follows this many bytes of commands, because a starting replica must replay
  # them all.
  @checkpoint_bytes 4 * 1024 * 1024

  # Maximum storage overhead per batch, in bytes.
  @overhead 512

  # Commands are rejected while this many bytes are not covered by a snapshot: a quarter of the
  # store's capacity.
  @max_bytes 16 * 1024 * 1024

  @enforce_keys [:every]
  defstruct [
    :every,
    :snapshot,
    revision: 0,
    count: 0,
    since: 0,
    bytes: 0,
    reached: 0,
    checkpoints: []
  ]

  @typedoc "A reported batch with its decoded commands; `bytes` is their encoded size."
  @type batch :: %{
          key: binary,
          revision: pos_integer,
          commands: [term, ...],
          bytes: pos_integer
        }

  @typedoc """
  A snapshot. `at` is the revision of its key, and `revision` that of the last batch in it.
  """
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
          checkpoints: [
            {count :: pos_integer, revision :: pos_integer, digest :: binary,
             bytes :: pos_integer}
          ]
        }

  @doc "Returns the key prefixes of a state machine and of its snapshot chunks."
  @spec prefixes(name :: binary) :: {binary, binary}
  def prefixes(name), do: {"tiebeam/machine/#{name}/", "tiebeam/snapshot/#{name}/"}

  @doc "Parses the value of a key."
  @spec read(binary, key :: binary, value :: term, revision :: pos_integer) ::
          {:batch, key :: binary, binary, revision :: pos_integer}
          | {:snapshot, snapshot}
          | :reset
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
              "unsupported state machine snapshot version: #{inspect(other, limit: 3)}"

      {"reset", _value} ->
        :reset

      _ ->
        :other
    end
  end

  @doc "Returns whether these keys hold only the part of a history that a restore has written."
  @spec restoring?(binary, [{key :: binary, value :: term, revision :: pos_integer}]) :: boolean
  def restoring?(prefix, rows),
    do: match?({_key, :restoring, _at}, List.keyfind(rows, prefix <> "reset", 0))

  @doc "Parses the deletion of a key."
  @spec deleted(binary, key :: binary) :: :reset | :other
  def deleted(prefix, key), do: if(key == prefix <> "reset", do: :reset, else: :other)

  @doc "Creates a log, optionally starting from a snapshot."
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
  Returns the batches to apply next, in order. Returns `:behind` if batches up to the latest
  snapshot are missing, in which case the caller must load the snapshot.
  """
  @spec next(t, [batch], snapshot | nil) :: {:ok, [batch]} | :behind
  def next(log, batches, snapshot) do
    batches =
      batches
      |> Enum.filter(&(&1.revision > log.revision))
      |> Enum.sort_by(& &1.revision)
      |> Enum.dedup_by(& &1.revision)

    if snapshot == nil or complete?(log, batches, snapshot), do: {:ok, batches}, else: :behind
  end

  @doc "Returns whether this replica has passed a new snapshot's position without a checkpoint."
  @spec lacks_checkpoint?(t, snapshot) :: boolean
  def lacks_checkpoint?(log, snapshot),
    do: snapshot.revision <= log.revision and not complete?(log, [], snapshot)

  # Whether this replica has applied, or is about to apply, all commands in the snapshot.
  defp complete?(%{snapshot: %{at: known}}, _batches, %{at: at}) when at <= known, do: true

  # A writer in a full store has rewritten the key of the known snapshot.
  defp complete?(
         %{snapshot: %{revision: revision, count: count, digest: digest}},
         _batches,
         %{revision: revision, count: count, digest: digest}
       ),
       do: true

  defp complete?(%{revision: reached} = log, batches, %{revision: revision} = snapshot)
       when revision > reached,
       do: log.count + count(batches, revision) == snapshot.count

  defp complete?(log, _batches, %{revision: revision, count: count}),
    do: Enum.any?(log.checkpoints, &match?({^count, ^revision, _digest, _bytes}, &1))

  defp count(batches, revision),
    do: Enum.sum(for batch <- batches, batch.revision <= revision, do: length(batch.commands))

  @doc "Records that a batch was applied. Returns whether a checkpoint follows it."
  @spec applied(t, batch) :: {checkpoint? :: boolean, t}
  def applied(log, batch) do
    count = length(batch.commands)
    {since, bytes} = {log.since + count, log.bytes + batch.bytes + @overhead}
    checkpoint? = since >= log.every or bytes >= @checkpoint_bytes
    log = %{log | revision: batch.revision, count: log.count + count, since: since, bytes: bytes}
    {checkpoint?, if(checkpoint?, do: end_interval(log), else: log)}
  end

  @doc "Places a checkpoint after the last batch."
  @spec end_interval(t) :: t
  def end_interval(log), do: %{log | since: 0, bytes: 0, reached: log.bytes}

  @doc "Records the state digest at the checkpoint just reached."
  @spec checkpoint(t, digest :: binary) :: t
  def checkpoint(log, digest),
    do: %{log | checkpoints: [{log.count, log.revision, digest, log.reached} | log.checkpoints]}

  @doc """
  Records a new snapshot. Returns `:diverged` if this replica's state differed at that checkpoint.
  """
  @spec snapshot(t, snapshot | nil) :: {:ok, t} | :diverged
  def snapshot(log, nil), do: {:ok, log}

  def snapshot(%{snapshot: %{at: known}} = log, %{at: at}) when at <= known, do: {:ok, log}

  def snapshot(log, snapshot) do
    case List.keyfind(log.checkpoints, snapshot.count, 0) do
      {_count, _revision, digest, _bytes} when digest != snapshot.digest ->
        :diverged

      _ ->
        checkpoints =
          for {count, _, _, _} = checkpoint <- log.checkpoints,
              count > snapshot.count,
              do: checkpoint

        {:ok, %{log | snapshot: snapshot, checkpoints: checkpoints}}
    end
  end

  @doc "Returns whether this replica had the state of a snapshot that it has not recorded yet."
  @spec matches?(t, snapshot) :: boolean
  def matches?(log, %{count: count, digest: digest}),
    do: Enum.any?(log.checkpoints, &match?({^count, _revision, ^digest, _bytes}, &1))

  @doc "Returns whether a snapshot is needed soon, or else commands will be rejected."
  @spec half_full?(t) :: boolean
  def half_full?(log), do: uncovered(log) >= div(@max_bytes, 2)

  @doc """
  Returns the limit on bytes not covered by a snapshot if it has been reached, so that commands
  must be rejected. Otherwise returns `nil`.
  """
  @spec full(t) :: nil | pos_integer
  def full(log), do: if(uncovered(log) >= @max_bytes, do: @max_bytes)

  @doc """
  Returns whether a full log accepts a command that changes the size of an oversized state. Small
  steps may double the log, and there is always room for the step that makes the state fit.
  """
  @spec accepts?(t, from :: pos_integer, to :: pos_integer, max :: pos_integer) :: boolean
  def accepts?(log, from, to, max) when from > max,
    do: to <= max or (to < from and uncovered(log) < 2 * @max_bytes)

  # The state fits again, and its snapshot is being written.
  def accepts?(log, _from, to, max), do: to <= max and uncovered(log) < 2 * @max_bytes

  defp uncovered(log),
    do: log.bytes + Enum.sum(for {_, _, _, bytes} <- log.checkpoints, do: bytes)

  @doc "Returns the number of commands in the latest snapshot."
  @spec covered(t) :: non_neg_integer
  def covered(%{snapshot: nil}), do: 0
  def covered(%{snapshot: snapshot}), do: snapshot.count
end
