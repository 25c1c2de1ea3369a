defmodule Tiebeam.StateMachine.Snapshot do
  @moduledoc false
  # Writes a snapshot, and deletes the commands and snapshots that it supersedes. Runs in a
  # separate process, which may exit at any time; the next writer cleans up after it. Of two
  # concurrent writers, one wins the `snapshot` key, and the other deletes its chunks.
  #
  # In a full store, the next writer has no room until the leftovers are deleted. A chunk that is
  # older than the `snapshot` key is safe to delete, because its writer can no longer win that key.
  # Rewriting the key therefore fences all current writers. Before the first snapshot there is no
  # key to rewrite, so abandoned chunks stay until that snapshot is written. The shared test
  # vectors are in `native/tiebeam_node/tests/vectors/machine_leftovers.txt`.

  alias Tiebeam.{KV, Leadership}
  alias Tiebeam.StateMachine.{Log, Writer}

  # Maximum state size, in bytes. Two snapshots and the commands that they do not cover fill half
  # of the store.
  @max_bytes 8 * 1024 * 1024

  # A chunk must fit into a value.
  @chunk_bytes 100 * 1024

  @max_in_flight 16

  # Long enough to outlast a leader change.
  @timeout [timeout: 15_000]

  @typedoc """
  A checkpoint that can be written as a snapshot: the state after `count` commands, ending with
  the batch at `revision`.
  """
  @type checkpoint :: %{revision: pos_integer, count: pos_integer, bytes: binary, digest: binary}

  @doc "Returns the maximum state size, in bytes."
  @spec max_bytes() :: pos_integer
  def max_bytes, do: @max_bytes

  @doc "Writes a checkpoint as the new snapshot, if `latest` (`nil` for none) is still current."
  @spec write(Tiebeam.name(), binary, checkpoint, Log.snapshot() | nil) :: :ok | {:error, term}
  def write(cluster, name, checkpoint, latest) do
    with {:error, {:full, :store}} when latest != nil <-
           write_once(cluster, name, checkpoint, latest),
         {:ok, [_ | _]} <- leftovers(cluster, name, latest),
         {:ok, at} <- KV.cas(cluster, key(name), latest.at, value(latest), @timeout),
         latest = %{latest | at: at},
         :ok <- clean_up(cluster, name, latest) do
      write_once(cluster, name, checkpoint, latest)
    else
      {:ok, []} -> {:error, {:full, :store}}
      result -> result
    end
  end

  @doc """
  Deletes the commands and chunks that `latest` supersedes, in case its writer has crashed. Does not
  disturb a current writer.
  """
  @spec clean_up(Tiebeam.name(), binary, Log.snapshot()) :: :ok | {:error, term}
  def clean_up(cluster, name, %{at: at} = latest) do
    with {:ok, keys} <- leftovers(cluster, name, latest),
         [_ | _] = keys <- Enum.filter(keys, &(fate(name, latest, &1) == :delete)),
         # A restore or a forced recovery may have undone the snapshot.
         {:ok, _value, ^at} <- KV.get(cluster, key(name), [consistency: :linear] ++ @timeout) do
      delete(cluster, keys)
    else
      {:error, reason} -> {:error, reason}
      _nothing_to_delete -> :ok
    end
  end

  # Lists the batches that a snapshot covers, and the chunks of all other snapshots.
  defp leftovers(cluster, name, snapshot) do
    {prefix, parts} = Log.prefixes(name)

    with {:ok, batches} <- keys(cluster, prefix <> "c/"),
         {:ok, chunks} <- keys(cluster, parts),
         do: {:ok, Enum.reject(batches ++ chunks, &(fate(name, snapshot, &1) == :keep))}
  end

  @doc """
  Returns what a snapshot means for a stored key. `:fence` is for a chunk whose writer may be
  running: delete it only after rewriting the `snapshot` key.
  """
  @spec fate(binary, Log.snapshot(), {KV.key(), KV.revision()}) :: :keep | :delete | :fence
  def fate(name, snapshot, {key, revision}) do
    {prefix, parts} = Log.prefixes(name)

    cond do
      String.starts_with?(key, prefix <> "c/") and revision <= snapshot.revision -> :delete
      not String.starts_with?(key, parts) -> :keep
      String.starts_with?(key, parts <> snapshot.id <> "/") -> :keep
      revision < snapshot.at -> :delete
      true -> :fence
    end
  end

  defp key(name), do: elem(Log.prefixes(name), 0) <> "snapshot"

  defp value(%{revision: revision, count: count, id: id} = snapshot),
    do: {1, revision, count, id, snapshot.parts, snapshot.bytes, snapshot.digest}

  defp write_once(cluster, name, checkpoint, latest) do
    {prefix, parts} = Log.prefixes(name)
    id = Writer.snapshot_id()
    chunks = chunks(checkpoint.bytes)
    layout = %{id: id, parts: length(chunks), bytes: byte_size(checkpoint.bytes)}
    value = value(Map.merge(checkpoint, layout))
    expected = if latest == nil, do: :absent, else: latest.at

    own? = fn {key, _revision} -> String.starts_with?(key, parts <> id) end

    with :ok <- all(Enum.with_index(chunks), &put(cluster, parts, id, &1)),
         {:ok, batches} <- keys(cluster, prefix <> "c/"),
         {:ok, stored} <- keys(cluster, parts),
         {own_chunks, old_chunks} = Enum.split_with(stored, own?),
         :ok <- check_stored(batches, checkpoint, length(own_chunks) == length(chunks)),
         {:ok, _revision} <- KV.cas(cluster, key(name), expected, value, @timeout) do
      covered = Enum.filter(batches, fn {_key, revision} -> revision <= checkpoint.revision end)
      with :ok <- delete(cluster, covered), do: delete(cluster, old_chunks)
    else
      {:error, reason} ->
        # After `:unknown` the snapshot may have been written; the next writer finds out.
        with true <- reason != :unknown,
             {:ok, own_chunks} <- keys(cluster, parts <> id),
             do: delete(cluster, own_chunks)

        {:error, reason}
    end
  end

  defp put(cluster, parts, id, {chunk, index}),
    do: KV.put(cluster, chunk_key(parts, id, index), chunk, @timeout)

  # A forced recovery may have undone the last batch or a chunk, or another snapshot has covered
  # that batch.
  defp check_stored(batches, checkpoint, all_chunks?) do
    if all_chunks? and List.keymember?(batches, checkpoint.revision, 1),
      do: :ok,
      else: {:error, {:differs, 0}}
  end

  # Lists keys and their revisions, including all that this node has written.
  defp keys(cluster, prefix) do
    with {:ok, rows} <- KV.list(cluster, prefix, [min_revision: 0] ++ @timeout),
         do: {:ok, for({key, _value, revision} <- rows, do: {key, revision})}
  end

  defp delete(cluster, keys), do: all(keys, &KV.delete(cluster, elem(&1, 0), @timeout))

  # Gives up without a quorum. Later deletions could reach a forced Raft group that lacks the
  # snapshot.
  defp all(items, fun) do
    items
    |> Task.async_stream(fun, max_concurrency: @max_in_flight, ordered: false, timeout: :infinity)
    |> Enum.reduce_while(:ok, fn
      {:ok, {:error, reason} = error}, _result when reason in [:no_quorum, :unknown] ->
        {:halt, error}

      {:ok, {:error, reason}}, :ok ->
        {:cont, {:error, reason}}

      {:ok, _}, result ->
        {:cont, result}
    end)
  end

  defp chunks(<<chunk::binary-size(@chunk_bytes), rest::binary>>) when rest != "",
    do: [chunk | chunks(rest)]

  defp chunks(chunk), do: [chunk]

  @doc "Reassembles a snapshot's state from its chunks. Returns `:gone` if some are missing."
  @spec read([{KV.key(), KV.value(), KV.revision()}], binary, Log.snapshot()) ::
          {:ok, term} | :gone
  def read(rows, name, snapshot) do
    {_prefix, parts} = Log.prefixes(name)
    own_prefix = parts <> snapshot.id <> "/"
    chunks = for {key, chunk, _revision} <- rows, String.starts_with?(key, own_prefix), do: chunk
    bytes = IO.iodata_to_binary(chunks)

    if length(chunks) == snapshot.parts and :erlang.md5(bytes) == snapshot.digest,
      do: {:ok, Leadership.decode!(bytes)},
      else: :gone
  end

  defp chunk_key(parts, id, index),
    do: "#{parts}#{id}/#{String.pad_leading(Integer.to_string(index), 4, "0")}"
end
