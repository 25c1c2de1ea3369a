defmodule Tiebeam.Discovery.Resolver.Exchange do
  @moduledoc false
  # Queries name servers one after another, as the C library does.
  #
  # `:inet_res` cannot reach a link-local server, and gives up on one that drops EDNS queries. On
  # newer OTP releases it also rejects a truncated reply, instead of retrying over TCP.

  @typedoc "A name server. The third element is the interface index of a link-local address."
  @type server ::
          {:inet.ip_address(), :inet.port_number()}
          | {:inet.ip6_address(), :inet.port_number(), non_neg_integer}

  # Some servers exceed the 512 bytes of RFC 1035 instead of truncating.
  @max_datagram 65_535

  # UDP payload size to advertise with EDNS (RFC 6891). A longer datagram may be fragmented.
  @edns_payload 1_232

  @malformed {:error, :formerr}

  @doc """
  Queries the servers in order until the monotonic `deadline`. Takes the options `:nameservers`,
  `:timeout`, `:retry` and `:usevc` of `:inet_res.resolve/5`. A TCP response can be `:truncated`
  too, at 64 KiB.
  """
  @spec resolve(charlist, atom, keyword, deadline :: integer) ::
          {:ok | :truncated, records :: [term]} | {:error, atom}
  def resolve(name, type, options, deadline) do
    <<id::16>> = :crypto.strong_rand_bytes(2)
    query = Tiebeam.OTP.encode_dns_query(id, name, type)
    rounds = max(options[:retry], 1)
    attempts = for round <- 0..(rounds - 1), server <- options[:nameservers], do: {round, server}

    Enum.reduce_while(attempts, {:error, :no_name_server}, fn {round, server}, _failure ->
      limit = fn -> min(now() + div(options[:timeout] * 2 ** round, rounds), deadline) end

      reply =
        if options[:usevc], do: :truncated, else: longest_datagram(server, query, type, limit)

      reply = if reply in [:truncated, @malformed], do: tcp(server, query, limit.()), else: reply

      case reply do
        {:ok, message} -> {:halt, Tiebeam.OTP.dns_answers(message, type)}
        {:error, :nxdomain} -> {:halt, {:ok, []}}
        {:error, reason} -> {:cont, {:error, reason}}
      end
    end)
  end

  # Repeats a query with EDNS if its answer has records: without EDNS, Consul returns only three,
  # and sets no TC flag. The plain query comes first, because some servers reject or drop EDNS.
  defp longest_datagram(server, query, type, limit) do
    plain = udp(server, query, limit.())
    extended = if records?(plain, type), do: udp(server, with_edns(query), limit.())

    cond do
      records?(extended, type) ->
        extended

      extended == nil or plain == :truncated ->
        plain

      true ->
        # The datagram may only have been lost. Consul cuts no answer over TCP.
        streamed = tcp(server, query, limit.())
        if records?(streamed, type), do: streamed, else: plain
    end
  end

  defp records?({:ok, message}, type), do: Tiebeam.OTP.dns_answers(message, type) != {:ok, []}
  defp records?(reply, _type), do: reply == :truncated

  # Appends an OPT record, as the only additional one.
  defp with_edns(<<header::binary-size(10), 0::16, question::binary>>),
    do: <<header::binary, 1::16, question::binary, 0, 41::16, @edns_payload::16, 0::48>>

  defp udp(server, query, deadline) do
    %{family: family} = address = socket_address(server)
    options = [:binary, family, active: false, recbuf: @max_datagram, buffer: @max_datagram]

    with {:ok, socket} <- :gen_udp.open(0, options) do
      reply =
        with :ok <- connect(socket, address),
             :ok <- :gen_udp.send(socket, query),
             do: receive_datagram(socket, query, deadline)

      :gen_udp.close(socket)
      reply
    end
  end

  defp connect(socket, %{scope_id: _index} = address), do: :gen_udp.connect(socket, address)
  defp connect(socket, address), do: :gen_udp.connect(socket, address.addr, address.port)

  defp receive_datagram(socket, <<id::16, _rest::binary>> = query, deadline) do
    with {:ok, {_address, _port, reply}} <- :gen_udp.recv(socket, 0, remaining(deadline)) do
      case reply do
        <<^id::16, 1::1, _flags::5, 1::1, _rest::bits>> -> :truncated
        <<^id::16, _rest::binary>> -> decode(reply, query)
        _stray -> receive_datagram(socket, query, deadline)
      end
    end
  end

  defp tcp(server, query, deadline) do
    %{family: family} = address = socket_address(server)
    options = [:binary, family, active: false, packet: 2]

    with {:ok, socket} <- :gen_tcp.connect(address, options, remaining(deadline)) do
      reply =
        with :ok <- :gen_tcp.send(socket, query),
             {:ok, reply} <- :gen_tcp.recv(socket, 0, remaining(deadline)),
             do: decode(reply, query)

      :gen_tcp.close(socket)
      reply
    end
  catch
    # `:gen_tcp` exits on EINVAL, as for a link-local address whose interface is gone.
    :exit, :badarg -> {:error, :einval}
  end

  defp socket_address({ip, port, index}),
    do: Map.put(socket_address({ip, port}), :scope_id, index)

  defp socket_address({ip, port}),
    do: %{family: if(tuple_size(ip) == 4, do: :inet, else: :inet6), addr: ip, port: port}

  defp decode(reply, <<id::16, _rest::binary>>) do
    case reply do
      <<^id::16, 1::1, flags::5, truncated::1, more::5, 0::4, rest::binary>> ->
        unflagged = <<id::16, 1::1, flags::5, 0::1, more::5, 0::4, rest::binary>>
        Tiebeam.OTP.decode_dns(unflagged, truncated == 1)

      <<^id::16, 1::1, _flags::11, code::4, _rest::binary>> ->
        {:error, Map.get(%{3 => :nxdomain, 5 => :refused}, code, :servfail)}

      _other ->
        @malformed
    end
  end

  defp remaining(deadline), do: max(deadline - now(), 0)
  defp now, do: System.monotonic_time(:millisecond)
end
