defmodule Tiebeam.Server.Mailbox do
  @moduledoc false
  # Selectively receives the core's messages from the server's mailbox. Other calls and system
  # messages stay queued.

  import Tiebeam.OTP, only: :macros
  import Tiebeam.Registry.Writes.Request, only: :macros

  # Maximum number of messages per batch. Keeps a turn to a few hundred microseconds in a 100-node
  # cluster.
  @max_batch 64

  # A larger message counts as several, because it may carry a thousand names.
  @batch_bytes 1024

  # Length of a mailbox that takes a few microseconds to scan.
  @max_scanned 1024

  # `map_get` must not fail in a `receive` guard. OTP 25 keeps the missing key as the exception
  # value, although the key points into a message that may be freed. With a remote pid, the next
  # garbage collection can then crash the VM.
  defguardp is_watched(remote_holders, pid, monitor)
            when is_map_key(remote_holders, pid) and
                   :erlang.map_get(pid, remote_holders) == monitor

  @doc "Returns `messages` (given newest first) and those queued behind them, oldest first."
  @spec take([term], Tiebeam.Server.KernelProbes.t(), names :: struct) :: [term]
  def take(messages, probes, names) do
    messages |> drain(@max_batch - length(messages), probes, names) |> Enum.reverse()
  end

  @doc """
  Returns whether `take/3` is cheap. It scans all messages that it does not take, so a flood of
  those would cost a scan each.
  """
  @spec short? :: boolean
  def short?, do: elem(Process.info(self(), :message_queue_len), 1) <= @max_scanned

  defp drain(messages, remaining, _probes, _names) when remaining <= 0, do: messages

  defp drain(messages, remaining, probes, names) do
    %{holders: %{remote_holders: remote_holders, watcher: watcher}, claims: %{counter: counter}} =
      names

    message =
      receive do
        {:claim, ^counter, _row, _command} = message ->
          message

        {:deferred, ^counter, _dead?, _request} = message ->
          message

        gen_call(_from, request()) = message ->
          message

        gen_call(_from, {:leadership, _command, _timeout, _pid}) = message ->
          message

        # No request may overtake it.
        {:lease_expired, _expiry} = message ->
          message

        {:tiebeam_store, _instance_id, _result} = message ->
          message

        {:"$tiebeam", _node, bytes} = message when is_binary(bytes) ->
          message

        {:nodeup, _node, _info} = message ->
          message

        {:nodedown, _node, _info} = message ->
          message

        # It applies to one connection, so no later connection's events may overtake it.
        {:fans_out, _node} = message ->
          message

        {:gone, _node, _creation} = message ->
          message

        {result, _node} = message when result in [:reachable, :silent] ->
          message

        {ref, _} = message when is_map_key(probes, ref) ->
          message

        {:exited, ^watcher, _pids} = message ->
          message

        {:DOWN, monitor, :process, pid, _} = message
        when is_watched(remote_holders, pid, monitor) ->
          message
      after
        0 -> nil
      end

    if message == nil,
      do: messages,
      else: drain([message | messages], remaining - weight(message), probes, names)
  end

  defp weight({:"$tiebeam", _node, bytes}), do: 1 + div(byte_size(bytes), @batch_bytes)
  defp weight(_message), do: 1
end
