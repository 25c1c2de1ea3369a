defmodule Tiebeam.Discovery.Resolver.TCP do
  @moduledoc false
  # Sends a DNS query over TCP, for replies that `:inet_res` rejects.
  #
  # Newer OTP releases report `:formerr` for a reply that has the TC (truncated)
  # flag and correct record counts, which is what name servers send. They then neither retry over
  # TCP nor return the records that fit in a TCP reply.

  @doc "Queries the servers in order. Returns what `:inet_res.resolve/5` would."
  @spec resolve(
          charlist,
          atom,
          [{:inet.ip_address(), :inet.port_number()}],
          timeout :: non_neg_integer
        ) ::
          {:ok, message :: tuple} | {:error, atom}
  def resolve(name, type, servers, timeout) do
    id = :rand.uniform(0xFFFF)
    query = Tiebeam.OTP.encode_dns_query(id, name, type)
    # Each server may use its share twice: to connect and to reply.
    server_timeout = div(timeout, 2 * max(length(servers), 1))

    Enum.reduce_while(servers, {:error, :no_name_server}, fn server, _failure ->
      case with({:ok, reply} <- exchange(server, query, server_timeout), do: decode(reply, id)) do
        {:error, reason} when reason != :nxdomain -> {:cont, {:error, reason}}
        result -> {:halt, result}
      end
    end)
  end

  defp exchange({address, port}, query, timeout) do
    with {:ok, socket} <-
           :gen_tcp.connect(address, port, [:binary, active: false, packet: 2], timeout) do
      reply = with :ok <- :gen_tcp.send(socket, query), do: :gen_tcp.recv(socket, 0, timeout)
      :gen_tcp.close(socket)
      reply
    end
  end

  defp decode(<<id::16, 1::1, flags::5, truncated::1, more::5, 0::4, rest::binary>>, id) do
    unflagged = <<id::16, 1::1, flags::5, 0::1, more::5, 0::4, rest::binary>>
    Tiebeam.OTP.decode_dns(unflagged, truncated == 1)
  end

  defp decode(<<id::16, 1::1, _flags::11, 3::4, _rest::binary>>, id), do: {:error, :nxdomain}
  defp decode(<<id::16, 1::1, _flags::11, _code::4, _rest::binary>>, id), do: {:error, :servfail}
  defp decode(_reply, _id), do: {:error, :formerr}
end
