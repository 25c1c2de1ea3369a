defmodule Support.Heartbeat do
  @moduledoc """
  A child that appends heartbeats (token, node, system time) to a file. All nodes share the file,
  so the records of a killed node survive.
  """

  @interval 2

  @doc "Returns the child specification of a singleton with such a child."
  def singleton(cluster, name, file) do
    child = fn token -> {Task, fn -> beat(file, token) end} end
    {Tiebeam.Singleton, cluster: cluster, name: name, child: child, cooldown: 2_000}
  end

  @doc """
  Returns all beats, as `{time, token, node}` with the time in microseconds, in the order of the
  file.
  """
  def beats(file) do
    for line <- file |> File.read!() |> String.split("\n", trim: true) do
      [time, token, node] = String.split(line, " ")
      {String.to_integer(time), String.to_integer(token), node}
    end
  end

  defp beat(file, token) do
    # Short appends are atomic, so lines from different nodes do not interleave.
    File.write!(file, "#{System.os_time(:microsecond)} #{token} #{node()}\n", [:append])
    Process.sleep(@interval)
    beat(file, token)
  end
end
