defmodule Tiebeam.RustService.Log do
  @moduledoc false
  # Passes the events and the output of an instance to `Logger`. It is a process of its own, so a
  # slow logger delays no call. Errors have their own quota in its queue.

  use GenServer

  require Logger

  alias Tiebeam.Command.Level
  alias Tiebeam.RustService.{LogPacer, Output}

  @type t :: %{pid: pid, owner: pid, counters: :atomics.atomics_ref(), tail: :ets.tid()}

  # The counters: queued bytes of each class, dropped entries, and printed lines.
  @errors 1
  @events 2
  @text 3
  @dropped 4
  @lines 5

  # Maximum queued bytes per class, and the memory that an entry takes besides its text.
  @max_queued 4 * 1_048_576
  @overhead 200

  # The output that is kept to explain an exit.
  @tail_lines 10
  @tail_line_bytes 500

  # Entries are paced, so beyond this many per window, printed lines are joined into entries of
  # `@joined_bytes`.
  @window 250
  @max_single_lines 50
  @joined_bytes 6_000

  # Percentages of the log handlers' burst limit. The rest is left to the application.
  @shares [errors: 20, others: 45]

  # How long an exiting instance waits for the logger, in milliseconds.
  @flush_timeout 1_000

  # Keys that have a meaning in `:logger` or `Logger`. Other values under them crash handlers.
  @reserved ~w(application ansi_color crash_reason domain erl_level error_logger file function gl
               initial_call line logger_formatter mfa module pid process_label registered_name
               report_cb time)a

  @doc "Starts the process. It logs what is queued when the caller exits, and then exits too."
  @spec start_link(module) :: t
  def start_link(service) do
    counters = :atomics.new(5, [])
    {:ok, pid} = GenServer.start_link(__MODULE__, {service, counters})
    %{pid: pid, owner: self(), counters: counters, tail: :ets.new(__MODULE__, [:public])}
  end

  @doc "Queues an encoded event."
  @spec event(t, binary, boolean) :: term
  def event(log, term, error?),
    do: enqueue(log, if(error?, do: @errors, else: @events), :event, :binary.copy(term))

  @doc "Queues a line of output. Other records than events go to the owner."
  @spec line(t, binary) :: term
  def line(log, line) do
    for part <- Output.split(line) do
      case Output.parse(part) do
        {:text, text} ->
          append_tail(log, text)
          enqueue(log, if(Level.error?(text), do: @errors, else: @text), :text, text)

        {:log, event} ->
          event(log, :erlang.term_to_binary(event), elem(event, 0) == :error)

        {kind, term} ->
          send(log.owner, {:record, kind, term})
      end
    end
  end

  @doc "Returns the last lines of output."
  @spec tail(t) :: [String.t()]
  def tail(log),
    do: for({_, _, line} <- List.keysort(:ets.tab2list(log.tail), 1), do: printable(line))

  @spec flush(t) :: :ok
  def flush(log) do
    GenServer.call(log.pid, :flush, @flush_timeout)
  catch
    :exit, _reason -> :ok
  end

  defp append_tail(log, text) do
    number = :atomics.add_get(log.counters, @lines, 1)
    line = binary_part(text, 0, min(byte_size(text), @tail_line_bytes))
    :ets.insert(log.tail, {rem(number, @tail_lines), number, line})
  rescue
    # The owner has exited.
    ArgumentError -> true
  end

  defp enqueue(log, class, kind, bytes) do
    if :atomics.get(log.counters, class) < @max_queued do
      :atomics.add(log.counters, class, byte_size(bytes) + @overhead)
      send(log.pid, {:entry, class, kind, bytes})
    else
      :atomics.add(log.counters, @dropped, 1)
    end
  end

  @impl true
  def init({service, counters}) do
    Process.flag(:trap_exit, true)
    pacers = Map.new(@shares, fn {class, percent} -> {class, %LogPacer{percent: percent}} end)
    state = %{service: service, counters: counters, window?: false, lines: 0, joined: ""}
    {:ok, state |> Map.put(:pacers, pacers) |> refill()}
  end

  @impl true
  def handle_call(:flush, _from, state), do: {:reply, :ok, end_window(state)}

  @impl true
  def handle_info({:entry, class, kind, bytes}, state) do
    :atomics.sub(state.counters, class, byte_size(bytes) + @overhead)
    {:noreply, state |> start_window() |> write(kind, bytes)}
  end

  def handle_info(:window, state) do
    state = end_window(%{state | window?: false})
    {:noreply, refill(if delayed?(state), do: start_window(state), else: state)}
  end

  def handle_info(_message, state), do: {:noreply, state}

  @impl true
  def terminate(reason, state) do
    state = end_window(state)

    if delayed?(state) do
      Process.sleep(@window)
      terminate(reason, refill(state))
    end
  end

  defp delayed?(state), do: Enum.any?(state.pacers, fn {_class, pacer} -> pacer.size > 0 end)

  defp refill(state) do
    refill = fn {class, pacer} -> {class, LogPacer.refill(pacer, @window)} end
    %{state | pacers: Map.new(state.pacers, refill)}
  end

  defp write(state, :event, bytes) do
    {level, message, fields, target, file, line} = :erlang.binary_to_term(bytes)
    source = [service: state.service, target: target, file: to_charlist(file), line: line]
    log(state, {level, message, Keyword.merge(source, Enum.map(fields, &metadata/1))})
  end

  defp write(state, :text, text) do
    text = printable(text)

    if state.lines < @max_single_lines or Level.error?(text) do
      %{state | lines: state.lines + 1} |> write_joined() |> print(Level.of(text) || :info, text)
    else
      full? = byte_size(state.joined) + byte_size(text) > @joined_bytes
      state = if full?, do: write_joined(state), else: state
      %{state | joined: state.joined <> "\n" <> text}
    end
  end

  defp write_joined(%{joined: "\n" <> lines} = state),
    do: print(%{state | joined: ""}, :info, lines)

  defp write_joined(state), do: state

  defp start_window(state) do
    unless state.window?, do: Process.send_after(self(), :window, @window)
    %{state | window?: true}
  end

  defp end_window(%{service: service} = state) do
    state = write_joined(state)
    dropped = :atomics.exchange(state.counters, @dropped, 0)

    if dropped > 0 do
      text = "#{inspect(service)}: #{dropped} lines were not logged: the log was too slow"
      Logger.warning(text, service: service)
    end

    %{state | lines: 0}
  end

  defp print(%{service: service} = state, level, text),
    do: log(state, {level, "#{inspect(service)}: #{text}", service: service})

  defp log(state, {level, message, _metadata} = entry) do
    class = if Logger.compare_levels(level, :error) == :lt, do: :others, else: :errors

    case LogPacer.log(state.pacers[class], entry) do
      :full ->
        :atomics.add(state.counters, @dropped, 1 + length(:binary.matches(message, "\n")))
        state

      pacer ->
        put_in(state.pacers[class], pacer)
    end
  end

  defp printable(text),
    do: if(String.valid?(text), do: text, else: inspect(text, binaries: :as_strings))

  defp metadata({key, value}) when key in @reserved, do: {:"rust_#{key}", value}
  defp metadata(field), do: field
end
