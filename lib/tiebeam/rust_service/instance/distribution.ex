defmodule Tiebeam.RustService.Instance.Distribution do
  @moduledoc false
  # Starts distribution on the loopback interface, for a VM that was started without a node name.

  alias Tiebeam.Net.Naming

  @spec ensure_started(map) :: :ok | {:error, String.t()}
  def ensure_started(options) do
    cond do
      Node.alive?() ->
        :ok

      options.start_distribution ->
        start_exclusively()

      options.hidden and options.cluster == nil ->
        :ok

      true ->
        {:error,
         "this node is not distributed, which :cluster and hidden: false require; " <>
           "#{Naming.advice()}, or pass start_distribution: true"}
    end
  end

  # Starting changes global settings for a moment, so one process at a time does it. `:global`
  # cannot provide the lock, because the node name changes while it is held.
  defp start_exclusively do
    task = Task.async(fn -> with :ok <- lock(), do: if(Node.alive?(), do: :ok, else: start()) end)
    Task.await(task, :infinity)
  end

  defp lock do
    Process.register(self(), __MODULE__)
    :ok
  rescue
    ArgumentError ->
      monitor = Process.monitor(__MODULE__)
      receive do: ({:DOWN, ^monitor, _, _, _} -> lock())
  end

  defp start do
    name = Naming.private_name(random(3))
    cookie = random(32)
    start_epmd()
    start = fn -> on_loopback(fn -> :net_kernel.start(name, %{name_domain: :longnames}) end) end

    case with_cookie_file(cookie, fn -> with_complete_cookie(start) end) do
      {:ok, _net_kernel} ->
        Node.set_cookie(String.to_atom(cookie))
        :ok

      {:error, {:already_started, _net_kernel}} ->
        :ok

      {:error, {{:shutdown, {:failed_to_start_child, :auth, _reason}}, _child}} ->
        {:error,
         "failed to start distribution: OTP cannot use ~/.erlang.cookie; fix its permissions, " <>
           "point HOME to an accessible directory, or set ERL_AFLAGS=-nocookie"}

      {:error, reason} ->
        {:error, "failed to start distribution: #{inspect(reason)}"}
    end
  end

  # OTP prefers a cookie file in the home directory. Another VM may be creating it right now, which
  # takes several steps, and OTP rejects it until the last one.
  defp with_complete_cookie(start) do
    with {:error, {{:shutdown, {:failed_to_start_child, :auth, _}}, _}} = error <- start.() do
      if await(&home_cookie_complete?/0, 80), do: start.(), else: error
    end
  end

  defp home_cookie_complete? do
    with home when home != nil <- System.user_home(),
         {:ok, stat} <- File.stat(Path.join(home, ".erlang.cookie")) do
      stat.size > 0 and Bitwise.band(stat.mode, 0o077) == 0
    else
      _missing -> false
    end
  end

  # OTP needs a cookie file before a cookie can be set. It creates one in the home directory, which
  # may be read-only or missing, unless it finds one below `XDG_CONFIG_HOME`.
  defp with_cookie_file(cookie, start) do
    case Enum.find_value([System.tmp_dir(), "/dev/shm"], &(&1 && write_cookie(&1, cookie))) do
      nil ->
        start.()

      directory ->
        previous = System.get_env("XDG_CONFIG_HOME")
        System.put_env("XDG_CONFIG_HOME", directory)

        try do
          start.()
        after
          if previous,
            do: System.put_env("XDG_CONFIG_HOME", previous),
            else: System.delete_env("XDG_CONFIG_HOME")

          File.rm_rf(directory)
        end
    end
  end

  defp write_cookie(parent, cookie) do
    directory = Path.expand("tiebeam-" <> random(8), parent)
    file = Path.join(directory, "erlang/.erlang.cookie")

    with :ok <- File.mkdir(directory),
         :ok <- File.chmod(directory, 0o700),
         :ok <- File.mkdir(Path.dirname(file)),
         :ok <- File.write(file, cookie, [:exclusive]),
         :ok <- File.chmod(file, 0o400) do
      directory
    else
      {:error, _reason} ->
        File.rm_rf(directory)
        nil
    end
  end

  # `erl --name` does this before the VM boots.
  defp start_epmd do
    bundled =
      Path.join([:code.root_dir(), "erts-#{:erlang.system_info(:version)}", "bin", "epmd"])

    with false <- epmd_running?(),
         epmd when epmd != nil <-
           System.find_executable(bundled) || System.find_executable("epmd") do
      System.cmd(epmd, ["-daemon", "-address", "127.0.0.1"], stderr_to_stdout: true)
      await(&epmd_running?/0, 200)
    end
  end

  defp await(_condition, 0), do: false

  defp await(condition, attempts) do
    with false <- condition.() do
      Process.sleep(25)
      await(condition, attempts - 1)
    end
  end

  defp epmd_running?, do: match?({:ok, _names}, :erl_epmd.names({127, 0, 0, 1}))

  defp on_loopback(start) do
    previous = Application.fetch_env(:kernel, :inet_dist_use_interface)
    Application.put_env(:kernel, :inet_dist_use_interface, {127, 0, 0, 1})

    try do
      start.()
    after
      case previous do
        {:ok, interface} -> Application.put_env(:kernel, :inet_dist_use_interface, interface)
        :error -> Application.delete_env(:kernel, :inet_dist_use_interface)
      end
    end
  end

  defp random(bytes), do: Base.encode16(:crypto.strong_rand_bytes(bytes), case: :lower)
end
