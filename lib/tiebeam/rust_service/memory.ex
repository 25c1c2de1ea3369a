defmodule Tiebeam.RustService.Memory do
  @moduledoc false
  # Keeps a service's memory use from harming the VM. The limit is enforced by polling, because
  # `RLIMIT_AS` also counts address space that is only reserved, and cgroups need privileges.

  # Time between two measurements, in milliseconds. Without `/proc`, each one runs `ps`.
  @proc_interval 50
  @ps_interval 500

  @doc """
  Makes the process the first choice of Linux's OOM killer. If it exceeds `limit`, the caller gets
  `{:kill, {:max_memory, limit}}`.
  """
  @spec watch(pos_integer, pos_integer | nil) :: term
  def watch(os_pid, limit) do
    # Other systems lack this file.
    _ = File.write("/proc/#{os_pid}/oom_score_adj", "1000", [:raw])
    owner = self()
    if limit, do: spawn_link(fn -> poll(owner, os_pid, limit) end)
  end

  defp poll(owner, os_pid, limit) do
    {kibibytes, interval} = measure(os_pid, :os.type())

    if kibibytes * 1_024 > limit do
      send(owner, {:kill, {:max_memory, limit}})
    else
      Process.sleep(interval)
      poll(owner, os_pid, limit)
    end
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
