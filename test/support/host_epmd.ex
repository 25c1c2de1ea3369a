defmodule Support.HostEpmd do
  @moduledoc """
  The epmd of one loopback address. It reports a fixed set of nodes, and accepts any registration:
  a BEAM registers at 127.0.0.1 whichever address it listens on.
  """
  use GenServer, restart: :temporary

  @doc "`nodes` maps basenames to ports."
  def start_link({ip, port, nodes}), do: GenServer.start_link(__MODULE__, {ip, port, nodes})

  @impl true
  def init({ip, port, nodes}) do
    {:ok, listener} = :gen_tcp.listen(port, [:binary, ip: ip, active: false, reuseaddr: true])
    spawn(fn -> accept(listener, port, nodes) end)
    {:ok, listener}
  end

  defp accept(listener, port, nodes) do
    with {:ok, socket} <- :gen_tcp.accept(listener) do
      spawn(fn -> accept(listener, port, nodes) end)

      with {:ok, <<length::16>>} <- :gen_tcp.recv(socket, 2),
           {:ok, <<tag, body::binary>>} <- :gen_tcp.recv(socket, length) do
        :gen_tcp.send(socket, reply(tag, body, port, nodes))
        # A registration lasts as long as its connection.
        if tag == ?x, do: :gen_tcp.recv(socket, 0)
      end

      :gen_tcp.close(socket)
    end
  end

  defp reply(?x, _node, _port, _nodes), do: <<?v, 0, Enum.random(4..0x7FFFFFFF)::32>>

  defp reply(?n, "", port, nodes),
    do: [<<port::32>> | for({name, port} <- nodes, do: "name #{name} at port #{port}\n")]

  defp reply(?z, name, _port, nodes) when is_map_key(nodes, name),
    do: <<?w, 0, nodes[name]::16, ?M, 0, 6::16, 6::16, byte_size(name)::16, name::binary, 0::16>>

  defp reply(?z, _name, _port, _nodes), do: <<?w, 1>>
end
