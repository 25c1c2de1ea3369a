defmodule Support.Multicast do
  @moduledoc "Multicast on the loopback interface."

  @group {233, 252, 1, 32}
  @interface {127, 0, 0, 1}

  @doc "Returns the value of the tag `skip` for tests with multicast: a reason if there is none."
  def skip do
    case port() do
      {:ok, _port} -> false
      {:error, reason} -> "loopback has no multicast here: #{inspect(reason)}"
    end
  end

  @doc "Returns a port that no other program uses, or an error if there is no multicast."
  def port do
    with {:ok, socket} <- :gen_udp.open(0, options()),
         {:ok, port} <- :inet.port(socket),
         :ok <- :gen_udp.send(socket, @group, port, "probe"),
         {:ok, _} <- :gen_udp.recv(socket, 0, 5_000) do
      :gen_udp.close(socket)
      {:ok, port}
    end
  end

  def port! do
    {:ok, port} = port()
    port
  end

  @doc "Opens a socket that receives the group's packets on this port, and can send to the group."
  def open(port) do
    {:ok, socket} = :gen_udp.open(port, reuse_port() ++ options())
    socket
  end

  # On macOS, all sockets that share a port need SO_REUSEPORT (of SOL_SOCKET).
  defp reuse_port,
    do:
      if(:os.type() == {:unix, :darwin}, do: [{:raw, 0xFFFF, 0x0200, <<1::native-32>>}], else: [])

  defp options do
    [:binary, active: false, reuseaddr: true, multicast_if: @interface, multicast_loop: true] ++
      [add_membership: {@group, @interface}]
  end
end
