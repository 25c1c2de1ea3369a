defmodule Tiebeam.Command.Level do
  @moduledoc false
  # Infers the log level of a line of output from the common log formats.

  @levels %{
    "trace" => :debug,
    "debug" => :debug,
    "info" => :info,
    "notice" => :notice,
    "warn" => :warning,
    "warning" => :warning,
    "error" => :error,
    "fatal" => :critical,
    "critical" => :critical
  }

  # The level comes before the message, so the rest of a long line is not searched.
  @prefix_bytes 256

  @doc "Returns the level that the line states, or `nil`."
  @spec of(binary) :: Logger.level() | nil
  def of(line) do
    prefix = line |> binary_part(0, min(byte_size(line), @prefix_bytes)) |> strip_colors()

    # The level may follow a timestamp: words that contain a digit.
    formats = [
      ~r/^\s*(?:\S*\d\S*\s+){0,3}\[?(TRACE|DEBUG|INFO|NOTICE|WARN|WARNING|ERROR|FATAL|CRITICAL)[\]:\s]/,
      ~r/^(?:\S*\d\S*\s+){0,3}(?|\[([a-z]+)\]|([a-z]+): )/i,
      ~r/^\{.*?"level": ?"([a-z]+)"/i,
      ~r/^(?:\w+=(?:"[^"]*"|\S*) )*?level=([a-z]+)/i
    ]

    Enum.find_value(formats, if(panic?(prefix), do: :error), fn format ->
      with [_, word] <- Regex.run(format, prefix), do: @levels[String.downcase(word)]
    end)
  end

  @doc "Returns whether the line states an error. Much cheaper than `of/1` for most lines."
  @spec error?(binary) :: boolean
  def error?(line), do: error_word?(line, @prefix_bytes) and of(line) in [:error, :critical]

  for word <- ~w(rror RROR atal ATAL ritical RITICAL panicked),
      do: defp(error_word?(unquote(word) <> _rest, _bytes), do: true)

  defp error_word?(<<_, rest::binary>>, bytes) when bytes > 0, do: error_word?(rest, bytes - 1)
  defp error_word?(_line, _bytes), do: false

  @doc """
  Returns whether the line is the header of a Rust panic, whose message is on the next line.
  """
  @spec panic?(binary) :: boolean
  def panic?("thread '" <> rest), do: String.contains?(rest, " panicked at ")
  def panic?(_line), do: false

  @doc "Removes ANSI color sequences."
  @spec strip_colors(binary) :: binary
  def strip_colors(line), do: Regex.replace(~r/\e\[[\d;]*m/, line, "")
end
