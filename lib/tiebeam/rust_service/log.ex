defmodule Tiebeam.RustService.Log do
  @moduledoc false
  # Passes the events and the output of a service to `Logger`. It is a process of its own, so a
  # slow logger delays no call. Errors have their own quota in its queue.
  #
  # It outlives the service's instances, so delayed entries do not hold up a restart. A stop waits
  # for them, because the application master or the VM may end this process right afterwards.

  use GenServer

  alias Tiebeam.Command.Level
  alias Tiebeam.RustService.Log.{Output, Pacer, Tail}

  @type t :: %{
          pid: pid,
          counters: :atomics.atomics_ref(),
          tail: Tail.t() | nil
        }

  # The counters: queued bytes of each class, and dropped entries.
  @errors 1
  @events 2
  @text 3
  @dropped 4

  # Maximum queued bytes per class, and the memory that an entry takes besides its text.
  @max_queued 4 * 1_048_576
  @overhead 200

  # Entries are paced, so beyond this many per window, printed lines are joined into entries of
  # `@joined_bytes`.
  @max_single_lines 50
  @joined_bytes 6_000

  # How long an exiting instance waits for the logger, in milliseconds.
  @flush_timeout 1_000

  # How many further windows a stop waits for delayed entries: one second.
  @final_windows 4

  # How long a stop waits for a logger that is blocked, in milliseconds.
  @stop_timeout 3_000

  # Keys that have a meaning in `:logger` or `Logger`. Other values under them crash handlers.
  @reserved ~w(application ansi_color crash_reason domain erl_level error_logger file function gl
               initial_call line logger_formatter mfa module pid process_label registered_name
               report_cb time)a

  @doc "Starts the process, which also stops when the caller exits."
  @spec start_link(module) :: t
  def start_link(service) do
    counters = :atomics.new(4, [])
    {:ok, pid} = GenServer.start_link(__MODULE__, {service, counters})
    %{pid: pid, counters: counters, tail: nil}
  end

  @doc "Returns the handle through which the calling instance logs."
  @spec attach(t) :: t
  def attach(log), do: %{log | tail: Tail.new()}

  @doc "Stops the process. Returns when every entry is logged, or reported as dropped."
  @spec stop(t) :: :ok
  def stop(log) do
    GenServer.stop(log.pid, :normal, @stop_timeout)
  catch
    :exit, _reason -> :ok
  end

  @doc "Queues an encoded event."
  @spec event(t, binary, boolean) :: term
  def event(log, term, error?) do
    if error?, do: Tail.add_panic(log.tail, term)
    enqueue(log, if(error?, do: @errors, else: @events), :event, :binary.copy(term))
  end

  @doc "Queues a line of output."
  @spec line(t, binary) :: term
  def line(log, line) do
    for part <- Output.split(line) do
      case Output.parse(part) do
        {:text, text} ->
          Tail.add(log.tail, text)
          enqueue(log, if(Level.error?(text), do: @errors, else: @text), :text, text)

        {:log, event} ->
          event(log, :erlang.term_to_binary(event), elem(event, 0) == :error)

        {:contract, _contract} ->
          :ok
      end
    end
  end

  @doc "Counts lines that were dropped before they reached `line/2`."
  @spec dropped(t, pos_integer) :: :ok
  def dropped(log, count), do: :atomics.add(log.counters, @dropped, count)

  @doc "Returns the last lines of output."
  @spec tail(t) :: [String.t()]
  def tail(log), do: Enum.map(Tail.lines(log.tail), &printable/1)

  @doc "Waits until the queued entries are logged or delayed."
  @spec flush(t) :: :ok
  def flush(log) do
    GenServer.call(log.pid, :flush, @flush_timeout)
  catch
    :exit, _reason -> :ok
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
    state = %{service: service, counters: counters, window?: false, lines: 0, joined: ""}
    {:ok, state |> Map.put(:pacers, Pacer.all()) |> refill()}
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
  def terminate(_reason, state) do
    %{pacers: %{final: pacer} = pacers} = write_joined(state)

    # The most severe entries come first, in case the time runs out.
    entries =
      pacers
      |> Enum.flat_map(fn {_class, pacer} -> Pacer.delayed(pacer) end)
      |> Enum.sort_by(&elem(&1, 0), &(Logger.compare_levels(&1, &2) != :lt))

    entries = if length(entries) > pacer.total, do: join(entries, state.service), else: entries
    late = pacer |> Pacer.put_delayed(entries) |> drain(@final_windows)
    dropped = :atomics.get(state.counters, @dropped) + Enum.sum(Enum.map(late, &count_lines/1))

    if dropped > 0 do
      {level, message, metadata} = drop_report(state.service, dropped)
      Logger.bare_log(level, message, metadata)
    end
  end

  # Returns the entries that are still delayed after this many further windows.
  defp drain(pacer, windows) do
    pacer = Pacer.refill(pacer)

    if pacer.size > 0 and windows > 0 do
      Process.sleep(Pacer.window())
      drain(pacer, windows - 1)
    else
      Pacer.delayed(pacer)
    end
  end

  # Joins adjacent entries of one level, which lose their own metadata.
  defp join([{level, first, _}, {level, second, _} | rest], service)
       when byte_size(first) + byte_size(second) <= @joined_bytes,
       do: join([{level, first <> "\n" <> second, service: service} | rest], service)

  defp join([entry | rest], service), do: [entry | join(rest, service)]
  defp join([], _service), do: []

  defp delayed?(state), do: Enum.any?(state.pacers, fn {_class, pacer} -> pacer.size > 0 end)

  defp refill(state) do
    refill = fn {class, pacer} -> {class, Pacer.refill(pacer)} end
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
    unless state.window?, do: Process.send_after(self(), :window, Pacer.window())
    %{state | window?: true}
  end

  defp end_window(state) do
    state = write_joined(state)
    dropped = :atomics.get(state.counters, @dropped)

    # While a report is delayed, the count goes on.
    if dropped > 0 and state.pacers.drops.size == 0 do
      :atomics.sub(state.counters, @dropped, dropped)
      log(%{state | lines: 0}, :drops, drop_report(state.service, dropped))
    else
      %{state | lines: 0}
    end
  end

  defp drop_report(service, count) do
    text = "#{inspect(service)}: #{count} lines were not logged: the log was too slow"
    {:warning, text, service: service}
  end

  defp print(%{service: service} = state, level, text),
    do: log(state, {level, "#{inspect(service)}: #{text}", service: service})

  defp log(state, {level, _message, _metadata} = entry) do
    class = if Logger.compare_levels(level, :error) == :lt, do: :others, else: :errors
    log(state, class, entry)
  end

  defp log(state, class, entry) do
    case Pacer.log(state.pacers[class], entry) do
      :full ->
        :atomics.add(state.counters, @dropped, count_lines(entry))
        state

      pacer ->
        put_in(state.pacers[class], pacer)
    end
  end

  defp count_lines({_level, message, _metadata}), do: 1 + length(:binary.matches(message, "\n"))

  defp printable(text),
    do: if(String.valid?(text), do: text, else: inspect(text, binaries: :as_strings))

  defp metadata({key, value}) when key in @reserved, do: {:"rust_#{key}", value}
  defp metadata(field), do: field
end
