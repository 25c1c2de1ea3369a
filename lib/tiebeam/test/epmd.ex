defmodule Tiebeam.Test.Epmd do
  @moduledoc false
  # The epmd shared by all nodes that this VM's tests start. Its own port isolates them from other
  # local nodes and other test runs. It starts with the first node, and exits with the VM.

  use GenServer

  alias Tiebeam.Command

  # Reply timeout, allowing for load, and retry delay, in milliseconds.
  @timeout 60_000
  @poll_interval 20

  # Below the ephemeral range, so that no other socket is assigned the port before epmd listens.
  @ports 10_000..29_999

  @doc "Returns the epmd port, starting epmd if necessary."
  @spec port() :: :inet.port_number()
  def port do
    case GenServer.start(__MODULE__, [], name: __MODULE__) do
      {:ok, epmd} -> GenServer.call(epmd, :port, @timeout)
      {:error, {:already_started, epmd}} -> GenServer.call(epmd, :port, @timeout)
    end
  end

  @doc "Returns whether a node has registered with this epmd."
  @spec registered?(node) :: boolean
  def registered?(node) do
    [alive, _host] = node |> Atom.to_string() |> String.split("@")
    {:ok, socket} = :gen_tcp.connect({127, 0, 0, 1}, port(), [:binary, active: false], @timeout)
    # PORT_PLEASE2_REQ, and the start of a successful PORT2_RESP.
    :ok = :gen_tcp.send(socket, <<byte_size(alive) + 1::16, 122, alive::binary>>)
    reply = :gen_tcp.recv(socket, 2, @timeout)
    :gen_tcp.close(socket)
    reply == {:ok, <<119, 0>>}
  end

  @impl true
  def init([]), do: {:ok, nil, {:continue, :start}}

  @impl true
  def handle_continue(:start, nil) do
    port = free_port()
    # epmd exits with this process, which lives as long as the VM.
    {:ok, _command} =
      Command.start_link(
        run: [program(), "-port", "#{port}", "-address", "127.0.0.1"],
        log: false
      )

    await(port, System.monotonic_time(:millisecond) + @timeout)
    {:noreply, port}
  end

  @impl true
  def handle_call(:port, _from, port), do: {:reply, port, port}

  defp await(port, deadline) do
    case :gen_tcp.connect({127, 0, 0, 1}, port, [], 1_000) do
      {:ok, socket} ->
        :gen_tcp.close(socket)

      {:error, reason} ->
        if System.monotonic_time(:millisecond) > deadline, do: exit({:no_epmd, port, reason})
        Process.sleep(@poll_interval)
        await(port, deadline)
    end
  end

  defp free_port do
    ports = Stream.repeatedly(fn -> Enum.random(@ports) end)

    ports |> Stream.take(100) |> Enum.find(&free?/1) ||
      raise "failed to find a free port for epmd in #{@ports.first}..#{@ports.last}; free one"
  end

  defp free?(port) do
    case :gen_tcp.listen(port, ip: {127, 0, 0, 1}) do
      {:ok, socket} -> :gen_tcp.close(socket) == :ok
      {:error, _taken} -> false
    end
  end

  # epmd is installed with the VM, but may not be in PATH.
  defp program do
    System.find_executable("epmd") ||
      [:code.root_dir(), "erts-*", "bin", "epmd"]
      |> Path.join()
      |> Path.wildcard()
      |> List.first() ||
      raise "epmd not found in PATH or in the ERTS directory; it is part of Erlang/OTP"
  end
end
