defmodule Tiebeam.Descendants do
  @moduledoc false
  # The local descendants of a process: the processes that it spawned and is still linked to,
  # recursively.

  @doc """
  Kills a process and its descendants, even if they trap exits. Other linked processes receive the
  usual exit signal.
  """
  @spec kill(pid) :: :ok
  def kill(pid) do
    # Collect all descendants first, because killing a process removes its links. Kill parents
    # before children, which a supervisor would otherwise restart.
    for process <- [pid | of(pid)], do: Process.exit(process, :kill)
    :ok
  end

  @doc "Returns the descendants of a process, each after its parent."
  @spec of(pid) :: [pid]
  def of(pid) do
    with {:links, links} <- Process.info(pid, :links) do
      for link <- links, started_by?(link, pid), process <- [link | of(link)], do: process
    else
      nil -> []
    end
  end

  defp started_by?(link, pid),
    do: is_pid(link) and node(link) == node() and Process.info(link, :parent) == {:parent, pid}
end
