defmodule Tiebeam.Ring.Store do
  @moduledoc false
  # Keeps the state of a partition in the Raft group while it moves. Each key
  # `tiebeam/handoff/NAME/PARTITION/part/INDEX` has a binary: one part of the state's external term
  # format (`tiebeam_core::dynamic_supervisor::parts`). Every write is fenced by the claim.
  #
  # The functions run in the partition's process. They retry until the store answers, and return
  # `:lost` if the claim is lost first.

  alias Tiebeam.{Codec, Native, Raft, Table}
  alias Tiebeam.Descendants.FencedCall
  alias Tiebeam.KV.Listing
  alias Tiebeam.Placement.{Lease, Strong}
  alias Tiebeam.Registry.Name
  alias Tiebeam.Ring.Partition

  # How long a request waits for a leader, or for room in the store, in milliseconds.
  @timeout 1_000

  @doc "Returns the partition's keys, and the state if they have a whole one."
  @spec load(Partition.t()) :: {:ok, keys :: [binary], state :: binary | nil} | :lost
  def load(partition) do
    # The token is the revision of the claim, and the previous owner's writes precede it.
    with {:ok, rows} <- list(partition, {:at_least, Lease.token(partition.lease)}) do
      parts = for {_key, part, _revision} when is_binary(part) <- rows, do: part
      {:ok, Enum.map(rows, &elem(&1, 0)), if(parts != [], do: Native.state_join(parts))}
    end
  end

  @doc "Stores a state within `timeout` milliseconds, or else leaves none."
  @spec save(Partition.t(), state :: binary, timeout :: non_neg_integer) ::
          :ok | {:error, String.t()} | :lost
  def save(partition, state, timeout) do
    with :ok <- clear(partition),
         :timeout <- put_parts(partition, state, 0, now() + timeout),
         :ok <- clear(partition) do
      {:error,
       "the store was full or slow for #{timeout} ms; the state has #{byte_size(state)} bytes"}
    end
  end

  defp put_parts(partition, state, index, deadline) do
    case Native.state_part(:erlang.phash2(deadline), state, index) do
      nil ->
        :ok

      {part, following} ->
        command = {:put, "#{prefix(partition)}#{index}", Codec.encode(part), :anything}
        options = %{bulk_prefix: "tiebeam/handoff/", bulk_following: following}

        put = fn ->
          if now() <= deadline, do: write(partition, command, options), else: :timeout
        end

        with :ok <- retry(partition, put), do: put_parts(partition, state, index + 1, deadline)
    end
  end

  @spec clear(Partition.t()) :: :ok | :lost
  def clear(partition) do
    with {:ok, rows} <- list(partition, :linear),
         do: delete(partition, Enum.map(rows, &elem(&1, 0)))
  end

  @spec delete(Partition.t(), keys :: [binary]) :: :ok | :lost
  def delete(partition, keys) do
    Enum.find_value(keys, :ok, fn key ->
      with :ok <- retry(partition, fn -> write(partition, {:delete, key, :anything}, %{}) end),
           do: nil
    end)
  end

  defp list(%{config: config} = partition, read) do
    retry(partition, fn ->
      with {:error, _reason} <- Listing.request(config.cluster, prefix(partition), read, @timeout),
           do: :retry
    end)
  end

  defp write(%{config: config} = partition, command, options) do
    claim = encode(Strong.key(:ring, config.name, partition.number))
    options = Map.put(options, :fence, {:singleton, claim, Lease.token(partition.lease)})

    case Raft.request(config.cluster, {:with, command, options}, @timeout) do
      {:done, _revision} -> :ok
      _failure -> :retry
    end
  end

  # The partition counts as suspended meanwhile, however long an outage lasts.
  defp retry(partition, request),
    do: FencedCall.run(:infinity, fn -> attempt(partition, request, 0) end)

  defp attempt(partition, request, delay) do
    with :ok <- Partition.await_lease(partition, delay),
         :retry <- Table.if_running(:retry, request),
         do: attempt(partition, request, Lease.poll_interval())
  end

  defp prefix(partition),
    do: "tiebeam/handoff/#{encode(partition.config.name)}/#{partition.number}/part/"

  defp encode(name) do
    {:ok, bytes} = Name.encode(name)
    bytes
  end

  defp now, do: System.monotonic_time(:millisecond)
end
