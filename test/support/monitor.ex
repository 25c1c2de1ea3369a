defmodule Support.Monitor do
  @moduledoc "Monitors for tests that assert an exit reason."

  import ExUnit.Assertions

  @doc """
  Monitors a local process, and returns the reference once the monitor is in place.

  Signals are ordered only per sender, so another process's exit signal can overtake
  `Process.monitor/1`, which then reports `:noproc`. `Process.alive?/1` is ordered after it.
  """
  def monitor_alive(pid) do
    monitor = Process.monitor(pid)
    assert Process.alive?(pid)
    monitor
  end
end
