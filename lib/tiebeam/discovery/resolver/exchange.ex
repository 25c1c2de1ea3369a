defmodule Tiebeam.Discovery.Resolver.Exchange do
  @moduledoc false
  # Sends a DNS query where `:inet_res` cannot: to a link-local server, or after a reply that it
  # rejects.
  #
  # Newer OTP releases report `:formerr` for a reply that has the TC (truncated)
  # flag and correct record counts, which is what name servers send. They then neither retry over
  # TCP nor return the records that fit in a TCP reply.

  @typedoc "A name server. The third element is the interface index of a link-local address."
  @type server ::
          {:inet.ip_address(), :inet.port_number()}
          | {:inet.ip6_address(), :inet.port_number(), non_neg_integer}

  # Some servers exceed the 512 bytes of RFC 1035 instead of truncating.
  @max_datagram 65_535

  @doc """
  Queries the servers in order until the monotonic `deadline`. Takes the options `:nameservers`,
  `:timeout`, `:retry` and `:usevc` of `:inet_res.resolve/5`, and returns what that would.
  """
  @spec resolve(charlist, atom, keyword, deadline :: integer) ::
          {:ok, message :: tuple} | {:error, atom}
  def resolve(name, type, options, deadline) do
    <<id::16>> = :crypto.strong_rand_bytes(2)
    query = Tiebeam.OTP.encode_dns_query(id, name, type)
    rounds = max(options[:retry], 1)
    servers = Enum.concat(List.duplicate(options[:nameservers], rounds))
    limit = fn -> min(now() + div(options[:timeout], rounds), deadline) end

    Enum.reduce_while(servers, {:error, :no_name_server}, fn server, _failure ->
      reply = if options[:usevc], do: :retry, else: udp(server, query, limit.())

      case with(:retry <- reply, do: tcp(server, query, limit.())) do
        {:error, reason} when reason != :nxdomain -> {:cont, {:error, reason}}
        result -> {:halt, result}
      end
    end)
  end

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
        <<^id::16, 1::1, _flags::5, 1::1, _rest::bits>> -> :retry
        <<^id::16, _rest::binary>> -> with {:error, :formerr} <- decode(reply, query), do: :retry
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
        {:error, if(code == 3, do: :nxdomain, else: :servfail)}

      _other ->
        {:error, :formerr}
    end
  end

  defp remaining(deadline), do: max(deadline - now(), 0)
  defp now, do: System.monotonic_time(:millisecond)
end
