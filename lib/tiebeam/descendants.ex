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
  def of(pid), do: Enum.flat_map(children(pid), &[&1 | of(&1)])

  @doc """
  Suspends a process and its descendants, and returns them. They stay suspended until the caller
  calls `resume/1` or exits.
  """
  @spec suspend(pid) :: [pid]
  def suspend(pid) do
    # A synchronous request would wait for a dirty NIF to return. Parents go first, so that they
    # spawn no child that would be missed.
    :erlang.suspend_process(pid, [:asynchronous])
    [pid | Enum.flat_map(children(pid), &suspend/1)]
  catch
    :error, reason when reason in [:badarg, :exited] -> []
  end

  @doc "Resumes the processes that the caller suspended, except those that have exited."
  @spec resume([pid]) :: :ok
  def resume(pids), do: pids |> Enum.reverse() |> Enum.each(&resume_process/1)

  defp resume_process(pid) do
    :erlang.resume_process(pid)
  rescue
    ArgumentError -> false
  end

  @doc """
  Returns whether `suspend/1` would stop all work under a runner. It stops neither an OS process
  behind a port, nor a child that the runner started on another node. A listening socket would
  keep accepting traffic, and keep its address from the successor.
  """
  @spec suspendable?(pid) :: boolean
  def suspendable?(pid),
    do: Enum.all?(links(pid), &(node(&1) == node())) and not owns_active_port?(pid)

  defp owns_active_port?(pid) do
    Enum.any?(links(pid), fn
      port when is_port(port) ->
        match?({:os_pid, id} when is_integer(id), Port.info(port, :os_pid)) or listening?(port)

      link ->
        started_by?(link, pid) and owns_active_port?(link)
    end)
  end

  defp listening?(port) do
    Port.info(port, :name) in [name: ~c"tcp_inet", name: ~c"udp_inet"] and
      :inet.peername(port) == {:error, :enotconn}
  end

  defp children(pid), do: Enum.filter(links(pid), &started_by?(&1, pid))

  defp links(pid) do
    case Process.info(pid, :links) do
      {:links, links} -> links
      nil -> []
    end
  end

  defp started_by?(link, pid),
    do: is_pid(link) and node(link) == node() and Process.info(link, :parent) == {:parent, pid}
end
