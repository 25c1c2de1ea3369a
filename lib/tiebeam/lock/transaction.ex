defmodule Tiebeam.Lock.Transaction do
  @moduledoc false
  # Runs a function in the caller while it holds a lock: see `Tiebeam.Lock.trans/4`.

  require Logger

  alias Tiebeam.{Codec, Leadership, Lock, Telemetry}
  alias Tiebeam.Leadership.Leases
  alias Tiebeam.Registry.{Name, Reason}

  # Maximum timeout of one request, in milliseconds. The caller loses its place in the node's queue
  # with each.
  @max_wait 600_000

  # Delay before a refused request is retried, in milliseconds.
  @retry_delay 100

  @spec run(Tiebeam.name(), Lock.name(), timeout, metadata :: term, (Lock.token() -> result)) ::
          result | :aborted
        when result: term
  def run(cluster, name, timeout, metadata, fun) do
    bytes = with {:ok, bytes} <- Name.encode(name), do: bytes, else: (error -> raise!(error))
    # The process dictionary has the token of each lock that the caller holds this way.
    key = {__MODULE__, cluster, bytes}

    with nil <- Process.get(key),
         version = Leases.lock_version(cluster),
         {:ok, token} <- acquire(cluster, name, bytes, timeout, metadata) do
      Process.put(key, token)

      try do
        fun.(token)
      after
        Process.delete(key)
        release(cluster, name, token, version)
      end
    else
      {:error, :timeout} -> :aborted
      token -> fun.(token)
    end
  end

  defp acquire(cluster, name, bytes, timeout, metadata) do
    value = Leadership.holder(self(), metadata)
    command = {:acquire, :lock, bytes, value, nil, Codec.encode(self()), true}
    deadline = if timeout != :infinity, do: now() + timeout

    Telemetry.span([:lock, :request], %{cluster: cluster, operation: :acquire, name: name}, fn ->
      request(cluster, {:with, command, %{retention: :restore}}, deadline)
    end)
  end

  defp request(cluster, command, deadline) do
    timeout = if deadline, do: min(max(deadline - now(), 1), @max_wait), else: @max_wait

    case call(cluster, command, timeout) do
      {:done, token} ->
        {:ok, token}

      reply ->
        unless retryable?(reply), do: raise!(Leadership.error(reply))

        if deadline && now() >= deadline do
          {:error, :timeout}
        else
          Process.sleep(@retry_delay)
          request(cluster, command, deadline)
        end
    end
  end

  # The cluster's server may crash and restart.
  defp call(cluster, command, timeout) do
    Leadership.request(cluster, command, timeout, self())
  catch
    :exit, _reason -> :unknown
  end

  defp retryable?(reply) when is_tuple(reply), do: elem(reply, 0) in [:held, :busy, :not_founded]
  defp retryable?(reply), do: reply in [:no_leader, :unknown]

  @spec raise!({:error, term}) :: no_return
  defp raise!({:error, reason}),
    do: raise(ArgumentError, "failed to acquire the lock: #{Reason.describe(reason)}")

  # The node keeps retrying a release that timed out. An exit must not replace the result.
  defp release(cluster, name, token, version) do
    Tiebeam.Table.if_running(:ok, fn -> Lock.release(cluster, name, token) end)

    # The mailbox is scanned only if it may have a notification.
    if Leases.lock_version(cluster) != version and
         last_status(cluster, name, token, :resumed) == :lost do
      Logger.warning(
        "#{inspect(cluster)}: #{inspect(self())} lost the lock #{inspect(name)} before it had " <>
          "finished; use Tiebeam.Lock.with/4 for work that must then stop"
      )
    end
  end

  # A lower token belongs to a grant whose reply was lost.
  defp last_status(cluster, name, token, last) do
    receive do
      {:tiebeam, ^cluster, {status, :lock, ^name, other}} ->
        last_status(cluster, name, token, if(other < token, do: last, else: status))
    after
      0 -> last
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
end
