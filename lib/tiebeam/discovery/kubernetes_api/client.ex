defmodule Tiebeam.Discovery.KubernetesAPI.Client do
  @moduledoc false
  # Sends one HTTPS request to the Kubernetes API, with the CA certificate and the token of a
  # service account. Blocks until the response is complete.
  #
  # This uses `:ssl` directly. Before OTP 28.4, `:httpc` retries a 503 with `Retry-After`
  # forever, and a retry cannot be cancelled.

  alias Tiebeam.Discovery.KubernetesAPI.Response

  # Timeouts in milliseconds.
  @connect_timeout 5_000
  @response_timeout 15_000

  # Size of one socket read. With the default, a long list takes ten times as many context
  # switches, which is slow on a loaded node.
  @buffer 256 * 1024

  @doc """
  Returns the body of a successful `GET`. Redirects are errors, as they could leak the token.
  """
  @spec get(String.t(), token :: String.t(), ca_file :: Path.t()) ::
          {:ok, binary} | {:error, term}
  def get(url, token, ca_file) do
    with :ok <- start_ssl() do
      # The task owns the socket, so a timeout closes the connection.
      task = Task.async(fn -> request(URI.parse(url), token, ca_file) end)

      case Task.yield(task, @connect_timeout + @response_timeout) ||
             Task.shutdown(task, :brutal_kill) do
        {:ok, result} -> result
        _timeout -> {:error, :timeout}
      end
    end
  end

  # `:ssl` is an optional application of this package.
  defp start_ssl do
    case Application.ensure_all_started(:ssl) do
      {:ok, _started} -> :ok
      {:error, {application, reason}} -> {:error, {:application, application, reason}}
    end
  end

  defp request(uri, token, ca_file) do
    with {:ok, socket} <- connect(uri, ca_file),
         :ok <- :ssl.send(socket, head(uri, token)),
         {:ok, status, body} <- Response.read(socket) do
      if status == 200, do: {:ok, body}, else: {:error, {:status, status, body}}
    end
  end

  defp connect(uri, ca_file) do
    options = [
      :binary,
      active: false,
      buffer: @buffer,
      verify: :verify_peer,
      cacertfile: to_charlist(ca_file),
      customize_hostname_check: [match_fun: :public_key.pkix_verify_hostname_match_fun(:https)]
    ]

    {host, family} = endpoint(to_charlist(uri.host))

    with {:error, reason} <- :ssl.connect(host, uri.port, [family | options], @connect_timeout),
         do:
           {:error,
            {:failed_connect,
             [{:to_address, {to_charlist(uri.host), uri.port}}, {family, [], reason}]}}
  end

  # `:ssl` matches a host against the certificate's IP addresses only if it is given as a tuple.
  defp endpoint(host) do
    case :inet.parse_strict_address(host) do
      {:ok, {_, _, _, _} = address} ->
        {address, :inet}

      {:ok, address} ->
        {address, :inet6}

      {:error, _name} ->
        {host, if(match?({:ok, _}, :inet.getaddr(host, :inet)), do: :inet, else: :inet6)}
    end
  end

  defp head(uri, token) do
    host = if String.contains?(uri.host, ":"), do: "[#{uri.host}]", else: uri.host

    [
      "GET #{uri.path}?#{uri.query} HTTP/1.1\r\n",
      "host: #{host}:#{uri.port}\r\n",
      "authorization: Bearer #{token}\r\n",
      "accept: application/json\r\n",
      "user-agent: tiebeam\r\n",
      "connection: close\r\n\r\n"
    ]
  end
end
