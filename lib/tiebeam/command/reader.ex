defmodule Tiebeam.Command.Reader do
  @moduledoc false
  # Owns the port of a wrapper shell, and separates its status lines from the program's output.
  #
  # A port has no backpressure, so only a process that is faster than it can bound the memory. This
  # one therefore has a high priority, and does less with a chunk than the port did to read it: it
  # never looks for lines. `Output` does, and asks for one batch at a time.

  alias Tiebeam.Command.OutputQueue

  @typedoc """
  A status line of the shell, or the end of the port. The shell reports its own exit, because the
  port does so only once the output pipe is closed, and orphaned processes may hold it open.
  """
  @type event ::
          {:started, pos_integer | nil}
          | :orphans
          | {:ended, integer}
          | {:exit_status, integer}
          | {:closed, term}

  # Maximum size of the output that waits to be split into lines. The oldest is dropped unread.
  @max_bytes 8 * 1_048_576

  # Number of chunks per batch. One is enough if it is large.
  @batch 64
  @large_chunk 1_024

  @doc """
  Returns a prefix for status lines. It is random, so that a program cannot forge them. Its ends
  are control characters, which are rare in output, so a search skips most bytes.
  """
  @spec marker() :: binary
  def marker,
    do:
      "\x10" <> Base.encode16(:crypto.strong_rand_bytes(8)) <> "\x11\x12\x13\x14\x15\x16\x17\x18"

  @doc "Starts the process, which calls `open` for the port, and closes it when `owner` exits."
  @spec start(pid, binary, (-> {:ok, port} | {:error, term})) :: {:ok, pid, port} | {:error, term}
  def start(owner, marker, open) do
    caller = self()
    options = [:monitor, fullsweep_after: 0, message_queue_data: :off_heap]
    {reader, monitor} = Process.spawn(fn -> init(caller, owner, marker, open) end, options)

    receive do
      {^reader, result} ->
        Process.demonitor(monitor, [:flush])
        with {:ok, port} <- result, do: {:ok, reader, port}

      {:DOWN, ^monitor, :process, _reader, reason} ->
        {:error, reason}
    end
  end

  @doc "Asks for `{:batch, dropped_bytes, entries}`, which is sent once there is an entry."
  @spec request(pid) :: term
  def request(reader), do: send(reader, {:request, self()})

  defp init(caller, owner, marker, open) do
    Process.flag(:trap_exit, true)
    Process.monitor(owner)
    result = open.()
    Process.flag(:priority, :high)
    send(caller, {self(), result})

    with {:ok, port} <- result do
      loop(%{
        port: port,
        marker: marker,
        pattern: :binary.compile_pattern(marker),
        partial: "",
        ended?: false,
        queue: %OutputQueue{max_bytes: @max_bytes, max_count: :infinity},
        requester: nil
      })
    end
  end

  defp loop(%{port: port} = state) do
    receive do
      # Orphaned processes must not displace the last lines.
      {^port, {:data, _chunk}} when state.ended? -> state
      {^port, {:data, chunk}} when state.partial == "" -> scan(state, chunk)
      {^port, {:data, chunk}} -> scan(%{state | partial: ""}, state.partial <> chunk)
      {^port, {:exit_status, status}} -> push(state, {:event, {:exit_status, status}})
      {:EXIT, ^port, reason} -> push(state, {:event, {:closed, reason}})
      {:request, requester} -> %{state | requester: requester}
      {:DOWN, _monitor, :process, _owner, _reason} -> exit(:normal)
      _other -> state
    end
    |> reply()
    |> loop()
  end

  defp scan(state, data) do
    with [text, rest] <- :binary.split(data, state.pattern),
         {_text, [line, rest]} <- {text, :binary.split(rest, "\n")} do
      event = parse(line)
      state = state |> push({:chunk, text}) |> push({:event, event})
      if match?({:ended, _status}, event), do: %{state | ended?: true}, else: scan(state, rest)
    else
      {text, [_incomplete]} -> hold(state, data, byte_size(text))
      [_text] -> hold(state, data, marker_start(data, state.marker))
    end
  end

  # A read may end inside a status line.
  defp hold(state, data, position) do
    {text, partial} = :erlang.split_binary(data, position)
    push(%{state | partial: partial}, {:chunk, text})
  end

  # Returns the position of an incomplete marker at the end of the data, or else its size.
  defp marker_start(data, <<first, _rest::binary>> = marker) do
    size = byte_size(data)
    length = min(size, byte_size(marker))

    starts = :binary.matches(data, <<first>>, scope: {size - length, length})

    Enum.find_value(starts, size, fn {start, 1} ->
      if String.starts_with?(marker, binary_part(data, start, size - start)), do: start
    end)
  end

  defp parse("ended " <> status), do: {:ended, String.to_integer(status)}
  defp parse("orphans"), do: :orphans
  defp parse("0"), do: {:started, nil}
  defp parse(os_pid), do: {:started, String.to_integer(os_pid)}

  defp push(state, {:chunk, ""}), do: state

  defp push(state, entry),
    do: %{state | queue: OutputQueue.push(state.queue, entry)}

  defp reply(%{requester: nil} = state), do: state

  defp reply(state) do
    case take(state.queue, @batch, []) do
      {[], _queue} ->
        state

      {entries, queue} ->
        send(state.requester, {:batch, queue.dropped, Enum.reverse(entries)})
        %{state | requester: nil, queue: %{queue | dropped: 0}}
    end
  end

  defp take(queue, count, entries) do
    case count > 0 and OutputQueue.pop(queue) do
      {{:chunk, text} = entry, rest} when byte_size(text) > @large_chunk ->
        {[entry | entries], rest}

      {entry, rest} ->
        take(rest, count - 1, [entry | entries])

      _none ->
        {entries, queue}
    end
  end
end
