defmodule Support.DnsServer do
  @moduledoc """
  A loopback DNS server. Serves a table over UDP and TCP, and truncates long responses (RFC 1035).
  """
  use GenServer

  # Maximum response sizes, in bytes.
  @udp 512
  @tcp 65_535

  @doc """
  Options: `:ip` (default `{127, 0, 0, 1}`), `:port` (default a free one), `:zone` (see
  `replace/2`), `:default` (the records of all other names), `:delay` (of UDP responses, in
  milliseconds), `:only` (`:tcp` or `:udp`), and `:max_datagram` (without EDNS, in bytes).

  With `:limit`, a UDP query without EDNS gets only that many records, and no TC flag. `:edns` is
  the reaction to a query with EDNS: a response code, `:garbled` or `:silent`. By default it is
  answered.
  """
  def start_link(opts \\ []), do: GenServer.start_link(__MODULE__, opts)

  @doc "Returns the server's address and port."
  def address(server), do: {{127, 0, 0, 1}, GenServer.call(server, :port)}

  @doc """
  Sets the records of a name: `[{:a, {10, 0, 0, 1}}, {:srv, {0, 0, 4369, 'host'}}]`. With
  `:broken` the server fails, with `:refused` it refuses, and with `:silent` it does not answer. A
  name without records does not exist.
  """
  def set(server, name, records), do: GenServer.call(server, {:set, name, records})

  @doc "Replaces the whole table with a map from names to records."
  def replace(server, zone), do: GenServer.call(server, {:replace, zone})

  @impl true
  def init(opts) do
    {udp, tcp} = sockets(opts[:ip] || {127, 0, 0, 1}, opts[:port] || 0, 100)
    server = self()

    if opts[:only] == :udp,
      do: :gen_tcp.close(tcp),
      else: spawn_link(fn -> accept(tcp, server) end)

    if opts[:only] == :tcp, do: :inet.setopts(udp, active: false)
    zone = opts[:zone] || %{}

    {:ok,
     %{
       socket: udp,
       zone: zone,
       default: opts[:default],
       delay: opts[:delay] || 0,
       answers: %{},
       limit: opts[:limit],
       edns: opts[:edns],
       max_datagram: opts[:max_datagram] || @udp
     }}
  end

  # UDP and TCP must have the same port.
  defp sockets(ip, port, attempts) do
    address = if tuple_size(ip) == 8, do: [ip: ip, ipv6_v6only: true], else: [ip: ip]
    {:ok, udp} = :gen_udp.open(port, [:binary, active: true, sndbuf: 2 * @tcp] ++ address)
    {:ok, same} = :inet.port(udp)
    options = [:binary, active: false, packet: 2, reuseaddr: true] ++ address

    case :gen_tcp.listen(same, options) do
      {:ok, tcp} ->
        {udp, tcp}

      {:error, :eaddrinuse} when port == 0 and attempts > 0 ->
        :gen_udp.close(udp)
        sockets(ip, port, attempts - 1)
    end
  end

  @impl true
  def handle_call(:port, _from, state) do
    {:ok, port} = :inet.port(state.socket)
    {:reply, port, state}
  end

  def handle_call({:set, name, records}, _from, state) do
    {:reply, :ok, %{state | zone: Map.put(state.zone, name, records), answers: %{}}}
  end

  def handle_call({:replace, zone}, _from, state),
    do: {:reply, :ok, %{state | zone: zone, answers: %{}}}

  def handle_call({:answer, packet}, _from, state) do
    {response, state} = cached(packet, @tcp, state)
    {:reply, response, state}
  end

  @impl true
  def handle_info({:udp, _socket, address, port, packet}, state) do
    {response, state} = cached(packet, state.max_datagram, state)
    if response, do: Process.send_after(self(), {:send, address, port, response}, state.delay)
    {:noreply, state}
  end

  def handle_info({:send, address, port, response}, state) do
    :gen_udp.send(state.socket, address, port, response)
    {:noreply, state}
  end

  # Under load, encoding thousands of records can exceed the resolver's timeout. Cache the
  # response so that the retry succeeds.
  defp cached(<<id::16, question::binary>> = packet, max_bytes, state) do
    response =
      Map.get_lazy(state.answers, {question, max_bytes}, fn ->
        response(packet, state, max_bytes)
      end)

    state = put_in(state.answers[{question, max_bytes}], response)

    case response do
      <<_id::16, rest::binary>> -> {<<id::16, rest::binary>>, state}
      nil -> {nil, state}
    end
  end

  defp accept(listener, server) do
    {:ok, socket} = :gen_tcp.accept(listener)
    spawn(fn -> serve(socket, server) end)
    accept(listener, server)
  end

  defp serve(socket, server) do
    with {:ok, packet} <- :gen_tcp.recv(socket, 0),
         response when response != nil <- GenServer.call(server, {:answer, packet}, :infinity),
         :ok <- :gen_tcp.send(socket, response),
         do: serve(socket, server)
  end

  defp response(<<id::16, _counts::64, 1::16, _rest::binary>>, %{edns: reaction}, _max_bytes)
       when reaction != nil do
    case reaction do
      :silent -> nil
      :garbled -> <<id::16, 0x8180::16, 1::16, 1::16, 0::32>>
      code -> <<id::16, 0x818::12, code::4, 0::64>>
    end
  end

  defp response(packet, state, max_bytes) do
    {:ok, message} = :inet_dns.decode(packet)
    sizes = for opt <- :inet_dns.msg(message, :arlist), do: :inet_dns.rr(opt, :udp_payload_size)
    limit = if sizes == [] and max_bytes != @tcp, do: state.limit
    [question] = :inet_dns.msg(message, :qdlist)
    domain = :inet_dns.dns_query(question, :domain)
    type = :inet_dns.dns_query(question, :type)

    with {code, records} <- lookup_result(Map.get(state.zone, to_string(domain), state.default)) do
      answers =
        for {^type, data} <- records do
          :inet_dns.make_rr(domain: domain, type: type, class: :in, ttl: 30, data: data)
        end

      answers = Enum.take(answers, limit || length(answers))
      reply(message, [rcode: code], answers, Enum.max([max_bytes | sizes]))
    end
  end

  defp reply(message, fields, answers, max_bytes) do
    header =
      :inet_dns.make_header(
        :inet_dns.msg(message, :header),
        [qr: true, aa: true, ra: true] ++ fields
      )

    packet =
      :inet_dns.encode(:inet_dns.make_msg(message, header: header, anlist: answers, arlist: []))

    if byte_size(packet) <= max_bytes,
      do: packet,
      else: reply(message, [tc: true], Enum.take(answers, div(length(answers), 2)), max_bytes)
  end

  # Codes: NXDOMAIN, SERVFAIL, REFUSED, no error.
  defp lookup_result(nil), do: {3, []}
  defp lookup_result(:broken), do: {2, []}
  defp lookup_result(:refused), do: {5, []}
  defp lookup_result(:silent), do: nil
  defp lookup_result(records), do: {0, records}
end
