defmodule Tiebeam.Command.Output do
  @moduledoc false
  # Splits a program's output into lines, and passes them to its command as fast as that logs them.
  # It is a process of its own, because a logger may block, and `Reader` has no time to count lines.
  #
  # The command receives `{pid, message}`, and acknowledges each line. Messages are in order:
  #
  # - `{:line, :eol | :noeol, text}`
  # - `{:dropped, lines}`, which is an estimate if `Reader` has dropped them
  # - a `t:Tiebeam.Command.Reader.event/0`

  alias Tiebeam.Command.{OutputQueue, Reader}

  @typedoc "Lines that `:keep?` accepts are not dropped for newer ones."
  @type options :: %{
          max_line: pos_integer,
          max_lines: pos_integer,
          keep?: (binary -> boolean) | nil
        }

  # Maximum size of the queued lines.
  @max_bytes 4 * 1_048_576

  # Maximum number of unacknowledged lines. Calls to the command wait behind them.
  @window 16

  @doc "Starts the process, which exits with the caller. `open` returns the port of the shell."
  @spec start_link(binary, (-> {:ok, port} | {:error, term}), options) ::
          {:ok, pid, port} | {:error, term}
  def start_link(marker, open, options) do
    command = self()

    with {:ok, reader, port} <- Reader.start(command, marker, open),
         do: {:ok, spawn_link(fn -> init(command, reader, options) end), port}
  end

  @doc "Acknowledges a line."
  @spec ack(pid) :: term
  def ack(output), do: send(output, :ack)

  @doc "Ends the effect of `:keep?`."
  @spec keep_none(pid) :: term
  def keep_none(output), do: send(output, :keep_none)

  defp init(command, reader, options) do
    Process.monitor(command)
    Process.monitor(reader)
    Reader.request(reader)

    loop(%{
      command: command,
      reader: reader,
      max_line: options.max_line,
      keep?: options.keep?,
      queue: %OutputQueue{max_bytes: @max_bytes, max_count: options.max_lines},
      partial: "",
      window: @window
    })
  end

  defp loop(%{reader: reader} = state) do
    receive do
      :ack ->
        %{state | window: state.window + 1}

      {:batch, dropped_bytes, entries} ->
        {state, entries} = skip(state, dropped_bytes, entries)
        state = Enum.reduce(entries, state, &add(&2, &1))
        Reader.request(reader)
        state

      :keep_none ->
        %{state | keep?: nil}

      {:DOWN, _monitor, :process, pid, reason} ->
        exit(if(pid == reader, do: reason, else: :normal))
    end
    |> deliver()
    |> loop()
  end

  # The dropped bytes are assumed to have had lines as long as those that follow them.
  defp skip(state, 0, entries), do: {state, entries}

  defp skip(state, bytes, entries) do
    sample = IO.iodata_to_binary(for {:chunk, text} <- entries, do: text)
    lines = div(bytes * length(:binary.matches(sample, "\n")), max(byte_size(sample), 1))
    dropped = state.queue.dropped + max(lines, div(bytes, state.max_line)) + 1
    state = %{put_in(state.queue.dropped, dropped) | partial: ""}
    {state, skip_fragment(entries)}
  end

  defp skip_fragment([{:chunk, text} | rest]),
    do: [{:chunk, List.last(:binary.split(text, "\n"))} | rest]

  defp skip_fragment([event | rest]), do: [event | skip_fragment(rest)]
  defp skip_fragment([]), do: []

  defp add(state, {:chunk, text}),
    do: add_lines(state, state.queue, :binary.split(state.partial <> text, "\n", [:global]))

  defp add(%{partial: ""} = state, event),
    do: %{state | queue: OutputQueue.push(state.queue, event, state.keep?)}

  defp add(state, event), do: state |> add({:chunk, "\n"}) |> add(event)

  defp add_lines(%{max_line: max} = state, queue, [line | rest]) do
    text = chomp(line)

    cond do
      byte_size(text) > max ->
        {part, remainder} = :erlang.split_binary(line, max)
        add_lines(state, OutputQueue.push(queue, {:noeol, part}, state.keep?), [remainder | rest])

      rest == [] ->
        %{state | queue: queue, partial: line}

      true ->
        add_lines(state, OutputQueue.push(queue, {:eol, text}, state.keep?), rest)
    end
  end

  defp chomp(line) do
    size = byte_size(line) - 1
    if size >= 0 and :binary.last(line) == ?\r, do: binary_part(line, 0, size), else: line
  end

  defp deliver(%{window: 0} = state), do: state

  defp deliver(%{queue: %{dropped: dropped}} = state) when dropped > 0 do
    send(state.command, {self(), {:dropped, dropped}})
    deliver(put_in(state.queue.dropped, 0))
  end

  defp deliver(state) do
    case OutputQueue.pop(state.queue) do
      {{:event, event}, queue} ->
        send(state.command, {self(), event})
        deliver(%{state | queue: queue})

      {{line_end, text}, queue} ->
        send(state.command, {self(), {:line, line_end, :binary.copy(text)}})
        deliver(%{state | queue: queue, window: state.window - 1})

      :empty ->
        state
    end
  end
end
