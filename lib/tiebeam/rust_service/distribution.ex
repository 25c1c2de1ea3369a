defmodule Tiebeam.RustService.Distribution do
  @moduledoc false
  # Starts distribution on the loopback interface, for a VM that was started without a node name.

  alias Tiebeam.Net.Naming

  @spec ensure_started(map) :: :ok | {:error, String.t()}
  def ensure_started(options) do
    cond do
      Node.alive?() ->
        :ok

      options.start_distribution ->
        start()

      options.hidden and options.cluster == nil ->
        :ok

      true ->
        {:error,
         "this node is not distributed, which :cluster and hidden: false require; " <>
           "#{Naming.advice()}, or pass start_distribution: true"}
    end
  end

  defp start do
    name = :"local-#{System.pid()}-#{random(3)}@127.0.0.1"
    start_epmd()

    case on_loopback(fn -> :net_kernel.start(name, %{name_domain: :longnames}) end) do
      {:ok, _net_kernel} ->
        Node.set_cookie(String.to_atom(random(32)))
        :ok

      {:error, {:already_started, _net_kernel}} ->
        :ok

      {:error, reason} ->
        {:error, "failed to start distribution: #{inspect(reason)}"}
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
      await_epmd(200)
    end
  end

  defp await_epmd(attempts) do
    if attempts > 0 and not epmd_running?() do
      Process.sleep(25)
      await_epmd(attempts - 1)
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
