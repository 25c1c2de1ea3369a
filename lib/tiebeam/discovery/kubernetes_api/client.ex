defmodule Tiebeam.Discovery.KubernetesAPI.Client do
  @moduledoc false
  # Sends one request to the API of Kubernetes: HTTPS with the authority and the token of a service account. Blocks until the answer.

  # The time to reach the server, and the time for its complete answer, in milliseconds.
  @connect_time 5_000
  @answer_time 15_000

  # The longest answer, in bytes: about 2,000 pods. A list of endpoints has a hundredth of that size.
  @max_bytes 16 * 1024 * 1024

  # An `httpc` profile for this module only, so that its settings (IPv6) affect no other user of `httpc`.
  @profile Tiebeam.Discovery.KubernetesAPI

  # The bytes that one read takes from the socket. With the default, a long list takes ten times as many switches between processes, and
  # each of them waits its turn on a busy node.
  @buffer 256 * 1024

  @doc "Returns the server's answer to a `GET` of this URL."
  @spec get(String.t(), token :: String.t(), authorities :: Path.t()) :: {:ok, binary} | {:error, term}
  def get(url, token, authorities) do
    with :ok <- start() do
      # The request has its own process, so that late messages disappear with it.
      task = Task.async(fn -> ask(url, token, authorities) end)

      case Task.yield(task, @connect_time + @answer_time) || Task.shutdown(task, :brutal_kill) do
        {:ok, answer} -> answer
        _late -> {:error, :timeout}
      end
    end
  end

  # `:ssl` and `:inets` are optional applications of this package.
  defp start do
    with {:ok, _} <- Application.ensure_all_started(:ssl),
         {:ok, _} <- Application.ensure_all_started(:inets) do
      case :inets.start(:httpc, profile: @profile) do
        {:ok, _pid} -> :httpc.set_options([ipfamily: :inet6fb4, socket_opts: [buffer: @buffer]], @profile)
        {:error, {:already_started, _pid}} -> :ok
        {:error, reason} -> {:error, reason}
      end
    else
      {:error, {application, reason}} -> {:error, {:application, application, reason}}
    end
  end

  defp ask(url, token, authorities) do
    headers = [
      {~c"authorization", to_charlist("Bearer " <> token)},
      {~c"accept", ~c"application/json"},
      {~c"user-agent", ~c"tiebeam"}
    ]

    tls = [
      verify: :verify_peer,
      cacertfile: to_charlist(authorities),
      customize_hostname_check: [match_fun: &names?/2]
    ]

    # A redirection could take the token to another server.
    options = [
      ssl: tls,
      connect_timeout: @connect_time,
      timeout: @answer_time,
      autoredirect: false
    ]

    how = [sync: false, stream: :self, body_format: :binary]

    case :httpc.request(:get, {to_charlist(url), headers}, options, how, @profile) do
      {:ok, request} -> receive_answer(request, [], 0)
      {:error, reason} -> {:error, reason}
    end
  end

  # Whether a name in the server's certificate is the host of the URL. In pods the host is an IP address, and the certificate has it as an
  # address. OTP before 27 compares an address only with host names.
  defp names?({_kind, host}, {:iPAddress, presented}) do
    case :inet.parse_strict_address(host) do
      {:ok, address} when tuple_size(address) == 4 ->
        IO.iodata_to_binary(presented) == for(byte <- Tuple.to_list(address), into: "", do: <<byte>>)

      {:ok, address} ->
        IO.iodata_to_binary(presented) == for(word <- Tuple.to_list(address), into: "", do: <<word::16>>)

      {:error, _no_address} ->
        false
    end
  end

  defp names?(host, presented), do: :public_key.pkix_verify_hostname_match_fun(:https).(host, presented)

  defp receive_answer(request, _parts, size) when size > @max_bytes do
    :httpc.cancel_request(request, @profile)
    {:error, {:too_long, @max_bytes}}
  end

  defp receive_answer(request, parts, size) do
    receive do
      {:http, {^request, :stream_start, _headers}} ->
        receive_answer(request, parts, size)

      {:http, {^request, :stream, part}} ->
        receive_answer(request, [parts, part], size + byte_size(part))

      {:http, {^request, :stream_end, _headers}} ->
        {:ok, IO.iodata_to_binary(parts)}

      {:http, {^request, {:error, reason}}} ->
        {:error, reason}

      # Only successful answers are streamed.
      {:http, {^request, {{_version, status, _phrase}, _headers, body}}} ->
        {:error, {:status, status, body}}
    end
  end
end
