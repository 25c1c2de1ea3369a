defmodule Support.TcpProxy do
  @moduledoc """
  A TCP proxy that relays one connection between two nodes and can be cut. The initiator dials the
  proxy's port instead of the peer's.
  """
  use GenServer

  @doc "Starts a proxy to `port` for the duration of the test."
  def start(port),
    do:
      ExUnit.Callbacks.start_supervised!(%{
        id: make_ref(),
        start: {GenServer, :start_link, [__MODULE__, port]}
      })

  @doc "Returns the port to dial."
  def port(link), do: GenServer.call(link, :port)

  @doc "Returns whether there is a connection."
  def up?(link), do: GenServer.call(link, :up?)

  @doc "Drops all data from now on, and keeps the connections open, as if a cable was pulled."
  def cut(link), do: GenServer.call(link, :cut)

  @doc "Closes both connections immediately, as a router might."
  def break(link), do: GenServer.call(link, :break)

  @impl true
  def init(port) do
    {:ok, listener} = :gen_tcp.listen(0, options())
    {:ok, listen_port} = :inet.port(listener)
    owner = self()

    # The link accepts only one connection, so it stays cut.
    spawn_link(fn ->
      with {:ok, downstream} <- :gen_tcp.accept(listener) do
        :ok = :gen_tcp.controlling_process(downstream, owner)
        send(owner, {:dialled, downstream})
      end
    end)

    {:ok, %{target: port, port: listen_port, listener: listener, ends: %{}}}
  end

  defp options, do: [:binary, ip: {127, 0, 0, 1}, active: false, nodelay: true]

  @impl true
  def handle_call(:port, _, s), do: {:reply, s.port, s}
  def handle_call(:up?, _, s), do: {:reply, map_size(s.ends) == 2, s}
  def handle_call(:cut, _, s), do: {:reply, :ok, %{s | ends: %{}}}

  def handle_call(:break, _, s) do
    for {socket, _} <- s.ends, do: :gen_tcp.close(socket)
    {:reply, :ok, %{s | ends: %{}}}
  end

  @impl true
  def handle_info({:dialled, downstream}, s) do
    :gen_tcp.close(s.listener)
    {:ok, upstream} = :gen_tcp.connect({127, 0, 0, 1}, s.target, options())
    for socket <- [downstream, upstream], do: :ok = :inet.setopts(socket, active: true)
    {:noreply, %{s | ends: %{downstream => upstream, upstream => downstream}}}
  end

  def handle_info({:tcp, socket, bytes}, s) do
    if other = s.ends[socket], do: :gen_tcp.send(other, bytes)
    {:noreply, s}
  end

  def handle_info({:tcp_closed, socket}, s) do
    if other = s.ends[socket], do: :gen_tcp.close(other)
    {:noreply, s}
  end

  def handle_info({:tcp_error, _, _}, s), do: {:noreply, s}
end
