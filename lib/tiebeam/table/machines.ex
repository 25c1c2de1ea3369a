defmodule Tiebeam.Table.Machines do
  @moduledoc false
  # The state machine replicas on this node. Each publishes its progress, so that reading it never
  # waits for a callback. The node's `cluster/status/machines.rs` is the Rust counterpart.

  alias Tiebeam.{Codec, Table}

  # Maximum length of an error, in characters.
  @max_error 500

  @typedoc """
  `bytes` is the size of the state when it was last encoded or loaded, or 0. `error_at` is in
  milliseconds since the Unix epoch. A replica that has `failed?` stays listed after its exit.
  """
  @type status :: %{
          name: binary,
          revision: non_neg_integer,
          commands: non_neg_integer,
          bytes: non_neg_integer,
          reloads: non_neg_integer,
          error: String.t() | nil,
          error_at: integer | nil,
          failed?: boolean
        }

  @spec new(name :: binary) :: status
  def new(name) do
    progress = %{revision: 0, commands: 0, bytes: 0, reloads: 0}
    Map.merge(progress, %{name: name, error: nil, error_at: nil, failed?: false})
  end

  @doc "Records an error that has just occurred."
  @spec put_error(status, String.t()) :: status
  def put_error(status, text) do
    text = if String.valid?(text), do: text, else: inspect(text)
    %{status | error: String.slice(text, 0, @max_error), error_at: System.os_time(:millisecond)}
  end

  @doc "Publishes the status of the calling replica, if the cluster is running."
  @spec put(Tiebeam.name(), process :: GenServer.name(), status) :: boolean
  def put(cluster, process, status) do
    Table.if_running(false, fn ->
      :ets.insert(Table.members_of(cluster), {{:machine, process}, {self(), status}})
    end)
  end

  @doc """
  Returns one row per machine, sorted by name. Of several replicas, it shows the least advanced.
  `:lag` is the number of commands in this node's store that the replica has not applied.
  """
  @spec list(Tiebeam.name()) :: [map]
  def list(cluster) do
    keys = Table.raft_of(cluster)
    members = Table.members_of(cluster)

    {listed, stopped} =
      members
      |> :ets.match_object({{:machine, :_}, :_})
      |> Enum.split_with(fn {_key, {pid, status}} -> status.failed? or Process.alive?(pid) end)

    for row <- stopped, do: :ets.delete_object(members, row)

    for({_key, {_pid, status}} <- listed, do: Map.delete(status, :failed?))
    |> Enum.sort_by(&{&1.name, &1.revision})
    |> Enum.dedup_by(& &1.name)
    |> Enum.map(&Map.put(&1, :lag, lag(keys, &1)))
  end

  defp lag(keys, %{name: name} = status) do
    snapshot = position(:ets.lookup(keys, {:key, "tiebeam/machine/#{name}/snapshot"}))
    {revision, commands} = max(snapshot, {status.revision, status.commands})
    prefix = "tiebeam/machine/#{name}/c/"
    count(keys, {:key, prefix}, prefix, revision, max(commands - status.commands, 0))
  end

  # The revision and the command count of a snapshot.
  defp position(rows) do
    with [{_key, _at, value}] <- rows,
         {:ok, {1, revision, count, _id, _parts, _bytes, _digest}}
         when is_integer(revision) and is_integer(count) <- Codec.decode(value) do
      {revision, count}
    else
      _none -> {0, 0}
    end
  end

  # Adds the commands after `revision`. The table is ordered, so the batches follow their prefix.
  defp count(keys, previous, prefix, revision, sum) do
    with {:key, key} = next <- :ets.next(keys, previous),
         true <- String.starts_with?(key, prefix) do
      later =
        for {_key, at, value} <- :ets.lookup(keys, next), at > revision, do: batch_length(value)

      count(keys, next, prefix, revision, sum + Enum.sum(later))
    else
      _end -> sum
    end
  end

  # Reads the header of the list within the stored binary.
  defp batch_length(<<131, 109, _size::32, 131, 108, length::32, _::binary>>), do: length
  defp batch_length(_other), do: 1
end
