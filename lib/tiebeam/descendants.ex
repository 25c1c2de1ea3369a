defmodule Tiebeam.Descendants do
  @moduledoc false
  # The local processes that a process has started. `linked/1` follows links, and is cheap.
  # `Tiebeam.Descendants.Scanner` also finds the unlinked ones, and tasks under any supervisor.

  alias Tiebeam.Descendants.Scanner

  @doc """
  Kills a process and its linked descendants, even if they trap exits, and returns them. Other
  linked processes receive the usual exit signal.
  """
  @spec kill(pid) :: [pid]
  def kill(pid) do
    # Collect all descendants first, because killing a process removes its links. Kill parents
    # before children, which a supervisor would otherwise restart.
    for process <- [pid | linked(pid)], Process.exit(process, :kill), do: process
  end

  @doc "Like `kill/1`, but then kills all other descendants too, in the background."
  @spec kill_all([pid]) :: :ok
  def kill_all(pids), do: pids |> Enum.flat_map(&kill/1) |> Scanner.kill_descendants()

  @doc "Like `kill/1`, but waits for the exit. Ignores `nil` and remote processes."
  @spec kill_and_wait(pid | nil) :: :ok
  def kill_and_wait(pid) when is_pid(pid) and node(pid) == node() do
    monitor = Process.monitor(pid)
    kill(pid)
    receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> :ok)
  end

  def kill_and_wait(_pid), do: :ok

  @doc "Returns the processes that a process spawned and is still linked to, recursively."
  @spec linked(pid) :: [pid]
  def linked(pid) do
    for {:links, links} <- [node(pid) == node() and Process.info(pid, :links)],
        link when is_pid(link) and node(link) == node() <- links,
        Process.info(link, :parent) == {:parent, pid},
        process <- [link | linked(link)],
        do: process
  end
end
