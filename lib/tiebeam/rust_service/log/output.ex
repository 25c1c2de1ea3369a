defmodule Tiebeam.RustService.Log.Output do
  @moduledoc false
  # Reads the output of a service: its records (see `tiebeam_node/src/service/log/parent.rs`), and
  # whatever else it prints.

  @marker "\x1Etiebeam "
  @kinds %{"contract" => :contract, "log" => :log}

  @spec parse(binary) :: {:contract | :log, term} | {:text, binary}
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

  @doc "Separates a record from output without a line break before it."
  @spec split(binary) :: [binary]
  def split(line) do
    case :binary.match(line, @marker) do
      {start, _length} when start > 0 -> Tuple.to_list(:erlang.split_binary(line, start))
      _whole_line -> [line]
    end
  end
end
