defmodule Tiebeam.RustService.Log.Tail do
  @moduledoc false
  # The last output of an instance, which explains its exit. It omits backtraces, whose frames
  # would displace the cause that precedes them. Any process may add lines.

  @type t :: :ets.tid()

  @lines 10
  @line_bytes 500

  @spec new() :: t
  def new do
    tail = :ets.new(__MODULE__, [:public])
    :ets.insert(tail, count: 0, backtrace?: false)
    tail
  end

  @spec add(t, binary) :: term
  def add(tail, line) do
    line = binary_part(line, 0, min(byte_size(line), @line_bytes))
    backtrace? = backtrace?(line, :ets.lookup_element(tail, :backtrace?, 2))
    :ets.insert(tail, backtrace?: backtrace?)

    unless backtrace? do
      number = :ets.update_counter(tail, :count, 1)
      :ets.insert(tail, {rem(number, @lines), number, line})
    end
  rescue
    # The owner has exited.
    ArgumentError -> true
  end

  @doc "Adds the message of an encoded event if it reports a panic, which may abort the process."
  @spec add_panic(t, binary) :: term
  def add_panic(tail, event) do
    with {_start, _length} <- :binary.match(event, "panicked at "),
         "panicked at " <> _ = message <- elem(:erlang.binary_to_term(event), 1) do
      # The location, and the start of the message. Its backtrace has no header.
      message
      |> String.splitter("\n")
      |> Enum.take(4)
      |> Enum.take_while(&(not String.starts_with?(&1, "   0: ")))
      |> Enum.each(&add(tail, &1))
    end
  end

  @spec lines(t) :: [binary]
  def lines(tail),
    do: for({_slot, _number, line} <- List.keysort(:ets.tab2list(tail), 1), do: line)

  defp backtrace?(header, _inside?) when header in ["stack backtrace:", "Stack backtrace:"],
    do: true

  # A frame's location also resumes a backtrace that other output has interrupted.
  defp backtrace?("             at " <> _location, _inside?), do: true
  defp backtrace?("note: Some details are omitted" <> _rest, _inside?), do: true
  defp backtrace?(line, inside?), do: inside? and line =~ ~r/^(\s*\d+: |\s{6})/
end
