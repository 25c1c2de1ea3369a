defmodule Support.Monitor do
  @moduledoc "Monitors for tests that assert an exit reason."

  import Support.Eventually

  @doc """
  Monitors a local process, and returns the reference once the monitor is in place.

  Signals are ordered only per sender, so another process's exit signal can overtake
  `Process.monitor/1`, which then reports `:noproc`. `Process.alive?/1` does not prevent that.
  """
  def monitor_alive(pid) do
    known = count_monitors(pid)
    monitor = Process.monitor(pid)
    eventually(fn -> count_monitors(pid) > known end)
    monitor
  end

  defp count_monitors(pid) do
    {:monitored_by, watchers} = Process.info(pid, :monitored_by)
    Enum.count(watchers, &(&1 == self()))
  end
end
