defmodule Tiebeam.Discovery.Gossip do
  @moduledoc """
  Discovers nodes on the local network by multicast. Compatible with libcluster's
  `Cluster.Strategy.Gossip`.

      {Tiebeam,
       name: MyApp.Cluster, discovery: [{Tiebeam.Discovery.Gossip, secret: "somepassword"}]}

  BEAM nodes that use libcluster or this module, and Rust nodes started with
  `tiebeam node --discover gossip`, find each other if they share the multicast group, port and
  secret. Each node announces its name at startup, then at random intervals of 1 to 5,000
  milliseconds. IPv4 only.

  The secret separates clusters on one network and hides their node names. It does not
  authenticate nodes, because packets can be replayed. The cookie determines which nodes can join.

  ## Options

  Names and defaults are the same as in libcluster.

  - `:secret` (a binary, or a function that returns one) - Encrypts the packets. Packets without
    the same secret are ignored. Default: none.
  - `:port` (an integer) - The port that all nodes send to and listen on. Default: 45892.
  - `:multicast_addr` (an address) - The multicast group or, with `:broadcast_only`, the broadcast
    address. Default: `{233, 252, 1, 32}`. libcluster before 3.3.0 used `{230, 1, 1, 251}`.
  - `:multicast_if` (an address) - The multicast interface. Default: `:if_addr`, or chosen by the
    OS.
  - `:multicast_ttl` (an integer) - The packet TTL, in hops. Default: 1, the local network.
  - `:multicast_loop` (a boolean) - Whether other nodes on this host receive this node's packets.
    Default: `true`.
  - `:broadcast_only` (a boolean) - Whether to use broadcast instead of multicast. Also set
    `multicast_addr: {255, 255, 255, 255}`. Default: `false`.
  - `:if_addr` (an address) - The interface for multicast and broadcast. Default: chosen by the
    OS.

  An address is a tuple or a string. Of the common options in `Tiebeam.Discovery`, only `:connect`
  is useful here.
  """

  @behaviour Tiebeam.Discovery

  alias Tiebeam.{Discovery, Secret}
  alias Tiebeam.Discovery.Gossip.Packet

  # As in libcluster.
  @max_heartbeat_interval 5_000

  # The delay between batches limits the cost of a flood.
  @max_batch 64

  @distribution_poll_interval 1_000

  @any_address {0, 0, 0, 0}

  @impl true
  def init(options) do
    options =
      Discovery.options!(__MODULE__, options, [
        {:secret, nil, &secret?/1, "a binary or a function without arguments"},
        {:port, 45_892, &(&1 in 1..0xFFFF), "a port"},
        {:multicast_addr, {233, 252, 1, 32}, &address?/1, "an IPv4 address"},
        {:multicast_if, nil, &(&1 == nil or address?(&1)), "an IPv4 address"},
        {:multicast_ttl, 1, &(&1 in 0..255), "a number up to 255"},
        {:multicast_loop, true, &is_boolean/1, "true or false"},
        {:broadcast_only, false, &is_boolean/1, "true or false"},
        {:if_addr, @any_address, &address?/1, "an IPv4 address"}
      ])

    key = key(options.secret)
    target = address(options.multicast_addr)
    {listen, interface} = listen_at(address(options.if_addr), target)

    %{
      key: Secret.seal(key),
      port: options.port,
      target: target,
      options: socket_options(options, listen, interface),
      # Broadcast interface address, or `nil` to let the OS choose.
      broadcast_if: if(options.broadcast_only, do: interface),
      socket: nil,
      # The time of the next heartbeat, in milliseconds.
      next: nil
    }
  end

  # Returns the listen address and the interface address, if given. Linux delivers multicasts and
  # broadcasts only to sockets bound to the wildcard address or to the packet's destination.
  defp listen_at(address, target) when address in [@any_address, target], do: {address, nil}
  defp listen_at(address, _target), do: {@any_address, address}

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
      Process.sleep(@distribution_poll_interval)
      {:some, [], state}
    end
  end

  defp listen(state) do
    case :gen_udp.recv(state.socket, 0, max(state.next - now(), 0)) do
      {:ok, {_address, _port, packet}} -> {:some, names(state, [packet], @max_batch - 1), state}
      {:error, :timeout} -> send_heartbeat(state)
      {:error, reason} -> close(state, {:receive, reason})
    end
  end

  defp send_heartbeat(state) do
    name = Atom.to_string(node())
    packet = Packet.write(name, state.key.(), :crypto.strong_rand_bytes(16))

    case send_packet(state, packet) do
      :ok -> listen(%{state | next: now() + :rand.uniform(@max_heartbeat_interval)})
      {:error, reason} -> close(state, {:send, state.target, reason})
    end
  end

  # Broadcasts leave through the interface that the socket is bound to.
  defp send_packet(%{broadcast_if: address} = state, packet) when address != nil do
    with {:ok, socket} <- :gen_udp.open(0, ip: address, broadcast: true) do
      sent = :gen_udp.send(socket, state.target, state.port, packet)
      :gen_udp.close(socket)
      sent
    end
  end

  defp send_packet(state, packet),
    do: :gen_udp.send(state.socket, state.target, state.port, packet)

  # The next lookup opens a new socket.
  defp close(state, reason) do
    :gen_udp.close(state.socket)
    {:error, reason, %{state | socket: nil}}
  end

  defp names(state, packets, 0),
    do: for(packet <- packets, {:ok, name} <- [Packet.read(packet, state.key.())], do: name)

  defp names(state, packets, remaining) do
    case :gen_udp.recv(state.socket, 0, 0) do
      {:ok, {_address, _port, packet}} -> names(state, [packet | packets], remaining - 1)
      {:error, _reason} -> names(state, packets, 0)
    end
  end

  defp socket_options(options, listen, interface) do
    # Nodes on one host share the port, including those that run libcluster.
    common = [:binary, active: false, ip: listen, reuseaddr: true, broadcast: true]

    # Oversized packets are truncated to one byte over the limit, so `Packet.read/2` rejects them.
    common ++ [buffer: Packet.max_bytes() + 1] ++ reuse_port() ++ multicast(options, interface)
  end

  defp multicast(%{broadcast_only: true}, _interface), do: []

  defp multicast(options, interface) do
    interface = if options.multicast_if, do: address(options.multicast_if), else: interface
    interface_options = if interface, do: [multicast_if: interface], else: []

    interface_options ++
      [
        multicast_ttl: options.multicast_ttl,
        multicast_loop: options.multicast_loop,
        add_membership: {address(options.multicast_addr), interface || @any_address}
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
