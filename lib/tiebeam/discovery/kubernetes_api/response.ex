defmodule Tiebeam.Discovery.KubernetesAPI.Response do
  @moduledoc false
  # Reads one HTTP/1.1 response from a passive TLS socket (RFC 9112, sections 6 and 7).

  # Maximum body size: about 2,000 pods. A list of endpoints is a hundredth of that size.
  @max_bytes 16 * 1024 * 1024

  # Maximum length of the status line, a header or a chunk size line.
  @max_line 64 * 1024

  @doc "Returns the status and the body. Has no timeout of its own."
  @spec read(:ssl.sslsocket()) :: {:ok, status :: pos_integer, body :: binary} | {:error, term}
  def read(socket), do: read(socket, "")

  defp read(socket, buffer) do
    with {:ok, {:http_response, _version, status, _phrase}, rest} <-
           packet(socket, :http_bin, buffer),
         {:ok, framing, rest} <- headers(socket, rest, :until_close),
         {:ok, body} <-
           if(status in 100..199, do: {:interim, rest}, else: body(socket, framing, rest)) do
      {:ok, status, body}
    else
      # A 1xx response has no body, and precedes the final one.
      {:interim, rest} -> read(socket, rest)
      {:ok, _other, _rest} -> {:error, :invalid_response}
      {:error, reason} -> {:error, reason}
    end
  end

  defp headers(socket, buffer, framing) do
    case packet(socket, :httph_bin, buffer) do
      {:ok, :http_eoh, rest} ->
        {:ok, framing, rest}

      {:ok, {:http_header, _, :"Transfer-Encoding", _, _value}, rest} ->
        headers(socket, rest, :chunked)

      {:ok, {:http_header, _, :"Content-Length", _, value}, rest} when framing != :chunked ->
        with {:ok, size} <- size(value, 10), do: headers(socket, rest, size)

      {:ok, {:http_header, _, _name, _, _value}, rest} ->
        headers(socket, rest, framing)

      {:ok, {:http_error, _line}, _rest} ->
        {:error, :invalid_response}

      {:error, reason} ->
        {:error, reason}
    end
  end

  defp body(socket, :chunked, buffer), do: chunks(socket, buffer, "")

  defp body(socket, :until_close, buffer) do
    with :ok <- within_limit(byte_size(buffer)),
         {:ok, more} <- :ssl.recv(socket, 0) do
      body(socket, :until_close, buffer <> more)
    else
      {:error, :closed} -> {:ok, buffer}
      {:error, reason} -> {:error, reason}
    end
  end

  defp body(socket, size, buffer) do
    with :ok <- within_limit(size),
         {:ok, body, _rest} <- take(socket, size, buffer),
         do: {:ok, body}
  end

  defp chunks(socket, buffer, body) do
    with {:ok, line, rest} <- packet(socket, :line, buffer),
         {:ok, size} when size > 0 <- line |> String.split(";") |> hd() |> size(16),
         :ok <- within_limit(byte_size(body) + size),
         {:ok, chunk, rest} <- take(socket, size, rest),
         {:ok, "\r\n", rest} <- take(socket, 2, rest) do
      chunks(socket, rest, body <> chunk)
    else
      {:ok, 0} -> {:ok, body}
      other -> other
    end
  end

  defp packet(socket, type, buffer) do
    case :erlang.decode_packet(type, buffer, packet_size: @max_line) do
      {:more, _size} ->
        with {:ok, more} <- :ssl.recv(socket, 0), do: packet(socket, type, buffer <> more)

      {:ok, packet, rest} ->
        {:ok, packet, rest}

      {:error, _reason} ->
        {:error, :invalid_response}
    end
  end

  defp take(_socket, size, buffer) when byte_size(buffer) >= size,
    do: {:ok, binary_part(buffer, 0, size), binary_part(buffer, size, byte_size(buffer) - size)}

  defp take(socket, size, buffer) do
    with {:ok, more} <- :ssl.recv(socket, 0), do: take(socket, size, buffer <> more)
  end

  defp size(text, base) do
    case Integer.parse(String.trim(text), base) do
      {size, ""} when size >= 0 -> {:ok, size}
      _other -> {:error, :invalid_response}
    end
  end

  defp within_limit(size) when size > @max_bytes, do: {:error, {:too_long, @max_bytes}}
  defp within_limit(_size), do: :ok
end
