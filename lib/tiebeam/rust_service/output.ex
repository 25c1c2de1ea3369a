defmodule Tiebeam.RustService.Output do
  @moduledoc false
  # Reads the output of a service: its records (see `tiebeam_node/src/service/parent.rs`), and
  # whatever else it prints.

  require Logger

  alias Tiebeam.Command.Level

  @marker "\x1Etiebeam "
  @kinds %{"contract" => :contract, "ready" => :ready, "failed" => :failed, "log" => :log}

  # Keys that have a meaning in `:logger` or `Logger`. Other values under them crash handlers.
  @reserved ~w(application ansi_color crash_reason domain erl_level error_logger file function gl
               initial_call line logger_formatter mfa module pid process_label registered_name
               report_cb time)a

  @doc "Returns the pattern of the line that a service prints when it accepts calls."
  @spec ready() :: Regex.t()
  def ready, do: Regex.compile!(@marker <> "ready ")

  @spec parse(binary) :: {:contract | :ready | :failed | :log, term} | {:text, binary}
  def parse(line) do
    # Output without a line break may precede a record.
    with [_text, record] <- :binary.split(line, @marker),
         [kind, term] <- :binary.split(record, " "),
         {:ok, kind} <- Map.fetch(@kinds, kind) do
      {kind, term |> URI.decode() |> :erlang.binary_to_term()}
    else
      _other -> {:text, line}
    end
  rescue
    # The record was too long for a line, or other output got into it.
    ArgumentError -> {:text, line}
  end

  @doc "Logs a line of `service`, or sends it to `server` if it reports the result of the start."
  @spec handle(binary, module, pid) :: term
  def handle(line, service, server) do
    case :binary.match(line, @marker) do
      {start, _length} when start > 0 ->
        {text, record} = :erlang.split_binary(line, start)
        Enum.each([text, record], &handle(&1, service, server))

      _whole_line ->
        dispatch(parse(line), service, server)
    end
  end

  defp dispatch({:log, {level, message, fields, target, file, line}}, service, _server) do
    source = [service: service, target: target, file: to_charlist(file), line: line]
    Logger.bare_log(level, message, Keyword.merge(source, Enum.map(fields, &metadata/1)))
  end

  defp dispatch({:text, text}, service, _server) do
    text = if String.valid?(text), do: text, else: inspect(text, binaries: :as_strings)
    Logger.bare_log(Level.of(text) || :info, [inspect(service), ": ", text], service: service)
  end

  defp dispatch({kind, term}, _service, server), do: send(server, {__MODULE__, kind, term})

  defp metadata({key, value}) when key in @reserved, do: {:"rust_#{key}", value}
  defp metadata(field), do: field
end
