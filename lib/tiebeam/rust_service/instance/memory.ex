defmodule Tiebeam.RustService.Instance.Memory do
  @moduledoc false
  # Keeps a service's memory use from harming the VM. The limit is enforced by polling, because
  # `RLIMIT_AS` also counts address space that is only reserved, and cgroups need privileges.
  #
  # A service takes that over once it is initialized, in
  # `tiebeam_node/src/service/lifecycle/memory.rs`. Until then, a process of this VM polls.

  # Time between two measurements, in milliseconds. Without `/proc`, each one runs `ps`.
  @proc_interval 50
  @ps_interval 500

  # The VM cannot see the size of a collected handle's value, and may keep any amount of garbage.
  # Before a service with such handles is killed, it gets this many collections, each followed by a
  # delay in milliseconds.
  @collections 3
  @release_delay 20

  @doc """
  Makes the process the first choice of Linux's OOM killer. If it exceeds `limit`, the caller gets
  `{:kill, {:max_memory, limit}}`. Returns the process that measures it, if any, which must be sent
  `:collectable` when the service opens a garbage-collected handle.
  """
  @spec watch(pos_integer, pos_integer | nil) :: pid | nil
  def watch(os_pid, limit) do
    # Other systems lack this file.
    _ = File.write("/proc/#{os_pid}/oom_score_adj", "1000", [:raw])
    owner = self()
    if limit, do: spawn_link(fn -> poll(owner, os_pid, limit, 0) end)
  end

  @doc "Stops the process that `watch/2` returned."
  @spec stop(pid) :: nil
  def stop(poller) do
    Process.unlink(poller)
    Process.exit(poller, :kill)
    nil
  end

  defp poll(owner, os_pid, limit, collections) do
    {kibibytes, interval} = measure(os_pid, :os.type())
    collections = allowed(collections)

    if kibibytes * 1_024 > limit and not recovers?(os_pid, limit, collections) do
      send(owner, {:kill, {:max_memory, limit}})
    else
      Process.sleep(interval)
      poll(owner, os_pid, limit, collections)
    end
  end

  defp allowed(collections),
    do: receive(do: (:collectable -> allowed(@collections)), after: (0 -> collections))

  defp recovers?(_os_pid, _limit, 0), do: false

  defp recovers?(os_pid, limit, collections) do
    # Late replies must not accumulate in this process.
    Task.await(Task.async(&Tiebeam.RustService.Handle.Collector.collect_garbage/0), :infinity)
    Process.sleep(@release_delay)
    {kibibytes, _interval} = measure(os_pid, :os.type())
    kibibytes * 1_024 <= limit or recovers?(os_pid, limit, collections - 1)
  end

  # Mapped files do not count, because the kernel can evict their pages.
  defp measure(os_pid, {:unix, :linux}) do
    sizes =
      for {:ok, status} when is_binary(status) <-
            [File.open("/proc/#{os_pid}/status", [:raw, :read], &IO.binread(&1, 16_384))],
          [_, name, size] <- Regex.scan(~r/^(VmRSS|VmSwap|RssFile):\s*(\d+)/m, status),
          do: String.to_integer(size) * if(name == "RssFile", do: -1, else: 1)

    {Enum.sum(sizes), @proc_interval}
  end

  defp measure(os_pid, _os) do
    {text, _status} = System.cmd(Tiebeam.Command.Shell.tool("ps"), ~w(-o rss= -p #{os_pid}))

    case Integer.parse(String.trim(text)) do
      {size, _rest} -> {size, @ps_interval}
      :error -> {0, @ps_interval}
    end
  end
end
