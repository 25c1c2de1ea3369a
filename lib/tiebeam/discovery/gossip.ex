defmodule Tiebeam.Discovery.Gossip do
  @moduledoc """
  Finds nodes on the local network by multicast, in the format of libcluster's `Cluster.Strategy.Gossip`.

      {Tiebeam, name: MyApp.Cluster, discovery: [{Tiebeam.Discovery.Gossip, secret: "somepassword"}]}

  BEAM nodes with libcluster, BEAM nodes with this module, and Rust nodes with `tiebeam node --discover gossip` find one another if they
  use the same group, port and secret. Each node sends its name at once, and then repeatedly after 1 to 5,000 milliseconds. IPv4 only.

  The secret keeps clusters on one network apart and hides their names. It does not authenticate nodes, because old packets can be sent
  again. The cookie decides which nodes belong to a cluster.

  ## Options

  The options have the names and defaults of libcluster.

  - `:secret` (a binary, or a function that returns one) - Encrypts the packets. Packets without the same secret are ignored. Default: no
    secret.
  - `:port` (a number) - The port that all nodes send to and listen on. Default: 45892.
  - `:multicast_addr` (an address) - The group that all nodes join and send to; with `:broadcast_only` the address to broadcast to.
    Default: `{233, 252, 1, 32}`; releases of libcluster before 3.3.0 used `{230, 1, 1, 251}`.
  - `:multicast_if` (an address) - The address of the interface to use. Default: `:if_addr`, or what the system chooses.
  - `:multicast_ttl` (a number) - The time to live of the packets, which each router lowers by one. Default: 1, the local network.
  - `:broadcast_only` (true or false) - Whether to broadcast instead: give `multicast_addr: {255, 255, 255, 255}` as well.
    Default: `false`.
  - `:if_addr` (an address) - The address of the interface for multicasts and broadcasts. Default: what the system chooses.

  An address is a tuple or a string. Of the options of all discoveries, only `:connect` is of use here: see `Tiebeam.Discovery`.
  """

  @behaviour Tiebeam.Discovery

  alias Tiebeam.{Discovery, Secret}
  alias Tiebeam.Discovery.Gossip.Packet

  # The longest pause between two heartbeats, as libcluster's.
  @max_pause 5_000

  # The number of packets that are read at once. The pause between two batches limits the cost of a flood of packets.
  @batch 64

  # The pause before a node without a name checks again whether it has one, in milliseconds.
  @no_name_pause 1_000

  @all {0, 0, 0, 0}

  @impl true
  def init(options) do
    options =
      Discovery.options!(__MODULE__, options, [
        {:secret, nil, &secret?/1, "a binary or a function without arguments"},
        {:port, 45_892, &(&1 in 1..0xFFFF), "a port"},
        {:multicast_addr, {233, 252, 1, 32}, &address?/1, "an IPv4 address"},
        {:multicast_if, nil, &(&1 == nil or address?(&1)), "an IPv4 address"},
        {:multicast_ttl, 1, &(&1 in 0..255), "a number up to 255"},
        {:broadcast_only, false, &is_boolean/1, "true or false"},
        {:if_addr, @all, &address?/1, "an IPv4 address"}
      ])

    key = key(options.secret)
    target = address(options.multicast_addr)
    {listen, interface} = listen_at(address(options.if_addr), target)

    %{
      key: Secret.seal(key),
      port: options.port,
      target: target,
      options: socket_options(options, listen, interface),
      # The address of the interface for broadcasts, or `nil` if the system chooses it.
      broadcast_if: if(options.broadcast_only, do: interface),
      socket: nil,
      # The time of the next heartbeat, in milliseconds.
      next: nil
    }
  end

  # Returns the address to listen on, and that of the interface if it was given. Linux delivers multicasts and broadcasts only to sockets
  # that are bound to all addresses or to the destination of the packet.
  defp listen_at(address, target) when address in [@all, target], do: {address, nil}
  defp listen_at(address, _target), do: {@all, address}

  # `find/1` itself waits for packets.
  @impl true
  def interval, do: 0

  @impl true
  def find(%{socket: nil} = state) do
    case :gen_udp.open(state.port, state.options) do
      {:ok, socket} -> find(%{state | socket: socket, next: now()})
      {:error, reason} -> {:error, {:listen, state.port, reason}, state}
    end
  end

  def find(state) do
    if Node.alive?() do
      listen(state)
    else
      Process.sleep(@no_name_pause)
      {:some, [], state}
    end
  end

  defp listen(state) do
    case :gen_udp.recv(state.socket, 0, max(state.next - now(), 0)) do
      {:ok, {_address, _port, packet}} -> {:some, names(state, [packet], @batch - 1), state}
      {:error, :timeout} -> tell(state)
      {:error, reason} -> close(state, {:receive, reason})
    end
  end

  defp tell(state) do
    name = Atom.to_string(node())
    packet = Packet.write(name, state.key.(), :crypto.strong_rand_bytes(16))

    case send_packet(state, packet) do
      :ok -> listen(%{state | next: now() + :rand.uniform(@max_pause)})
      {:error, reason} -> close(state, {:send, state.target, reason})
    end
  end

  # Broadcasts leave through the interface whose address the socket has.
  defp send_packet(%{broadcast_if: address} = state, packet) when address != nil do
    with {:ok, socket} <- :gen_udp.open(0, ip: address, broadcast: true) do
      sent = :gen_udp.send(socket, state.target, state.port, packet)
      :gen_udp.close(socket)
      sent
    end
  end

  defp send_packet(state, packet),
    do: :gen_udp.send(state.socket, state.target, state.port, packet)

  # The next search opens a new socket.
  defp close(state, reason) do
    :gen_udp.close(state.socket)
    {:error, reason, %{state | socket: nil}}
  end

  defp names(state, packets, 0),
    do: for(packet <- packets, {:ok, name} <- [Packet.read(packet, state.key.())], do: name)

  defp names(state, packets, left) do
    case :gen_udp.recv(state.socket, 0, 0) do
      {:ok, {_address, _port, packet}} -> names(state, [packet | packets], left - 1)
      {:error, _nothing_or_next_time} -> names(state, packets, 0)
    end
  end

  defp socket_options(options, listen, interface) do
    # Nodes of one host share the port, also with nodes that run libcluster.
    common = [:binary, active: false, ip: listen, reuseaddr: true, broadcast: true]

    # The buffer truncates a longer packet to one byte more than the limit, so `Packet.read/2` refuses it.
    common ++ [buffer: Packet.max() + 1] ++ reuse_port() ++ multicast(options, interface)
  end

  defp multicast(%{broadcast_only: true}, _interface), do: []

  defp multicast(options, interface) do
    interface = if options.multicast_if, do: address(options.multicast_if), else: interface
    through = if interface, do: [multicast_if: interface], else: []

    through ++
      [
        multicast_ttl: options.multicast_ttl,
        multicast_loop: true,
        add_membership: {address(options.multicast_addr), interface || @all}
      ]
  end

  # The BSDs need SO_REUSEPORT (of SOL_SOCKET) to share a port.
  defp reuse_port do
    case :os.type() do
      {:unix, system} when system in [:darwin, :freebsd, :openbsd, :netbsd] ->
        [{:raw, 0xFFFF, 0x0200, <<1::native-32>>}]

      _other ->
        []
    end
  end

  defp secret?(secret), do: secret == nil or is_binary(secret) or is_function(secret, 0)

  defp key(nil), do: nil
  defp key(secret) when is_binary(secret), do: Packet.key(secret)
  defp key(secret) when is_function(secret, 0), do: key(secret.())

  defp address?(address), do: match?({:ok, _}, parse(address))

  defp address(address) do
    {:ok, address} = parse(address)
    address
  end

  defp parse(address) when is_binary(address),
    do: :inet.parse_ipv4strict_address(to_charlist(address))

  defp parse(address) when tuple_size(address) == 4,
    do: if(:inet.is_ip_address(address), do: {:ok, address}, else: :error)

  defp parse(_other), do: :error

  defp now, do: System.monotonic_time(:millisecond)
end
