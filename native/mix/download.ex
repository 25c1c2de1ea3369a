defmodule Mix.Tiebeam.Download do
  @moduledoc false
  # Downloads a file over HTTP or HTTPS, with retries, and with the proxies and CAs of the
  # environment. It follows redirects itself, because `:httpc` sends credentials along to any host.

  @connect_timeout 15_000
  @timeout 300_000

  # The delays before the retries of a download, in milliseconds.
  @backoff [250, 1_000, 4_000]

  @max_redirects 10

  @common_name {2, 5, 4, 3}

  @doc "Returns the body at a URL. The reason for a failure contains no credentials."
  @spec get(String.t()) :: {:ok, binary} | {:not_found | :error, String.t()}
  def get(url) do
    with :ok <- start(:inets), :ok <- start(:ssl) do
      # A separate httpc profile leaves the settings of other tasks unchanged.
      {:ok, _} = :inets.start(:httpc, profile: :tiebeam)
      :ok = :httpc.set_options(proxy_options(), :tiebeam)

      try do
        retry(@backoff, fn -> follow(URI.parse(url), [], @max_redirects) end)
      after
        :inets.stop(:httpc, :tiebeam)
      end
    end
  end

  # Newer Mix versions prune undeclared OTP applications from the code path.
  defp start(application) do
    if function_exported?(Mix, :ensure_application!, 1),
      do: apply(Mix, :ensure_application!, [application])

    case Application.ensure_all_started(application) do
      {:ok, _started} ->
        :ok

      {:error, _reason} ->
        {:error,
         "failed to start the OTP application #{application}, which the download requires " <>
           "(Debian: erlang-#{application})"}
    end
  end

  defp retry(delays, attempt) do
    case {attempt.(), delays} do
      {{:retry, reason}, [delay | delays]} ->
        Mix.shell().info("tiebeam: #{reason}; retrying in #{delay} ms")
        Process.sleep(delay)
        retry(delays, attempt)

      {{:retry, reason}, []} ->
        {:error, reason}

      {result, _delays} ->
        result
    end
  end

  # `logins` has the URLs so far that came with credentials, the latest first.
  defp follow(uri, logins, redirects) do
    logins = if uri.userinfo, do: [uri | logins], else: logins
    uri = %{uri | userinfo: nil}

    case request(uri, Enum.find(logins, &same_server?(&1, uri))) do
      {:redirect, _location} when redirects == 0 ->
        {:error, "more than #{@max_redirects} redirects"}

      {:redirect, location} ->
        case URI.merge(uri, location) do
          %{scheme: scheme, host: host} = next
          when scheme in ["http", "https"] and host not in [nil, ""] ->
            follow(next, logins, redirects - 1)

          _other ->
            {:error, "#{uri.host} redirects to a URL that is neither HTTP nor HTTPS"}
        end

      {failure, reason} when failure != :ok and redirects < @max_redirects ->
        {failure, "#{reason}, after a redirect to #{uri.host}:#{uri.port}"}

      result ->
        result
    end
  end

  # A server may upgrade a request to HTTPS.
  defp same_server?(from, to) do
    String.downcase(from.host) == String.downcase(to.host) and
      {from.scheme, from.port} in [{to.scheme, to.port} | upgraded_from(to)]
  end

  defp upgraded_from(%{scheme: "https", port: 443}), do: [{"http", 80}]
  defp upgraded_from(_uri), do: []

  defp request(uri, login) do
    tag = make_ref()
    headers = [{~c"user-agent", ~c"tiebeam"} | authorization(login)]
    options = [autoredirect: false, connect_timeout: @connect_timeout, timeout: @timeout]

    with {:ok, tls} <- tls(uri, tag) do
      request = {to_charlist(URI.to_string(uri)), headers}
      options = options ++ tls ++ proxy_login(uri)
      response = :httpc.request(:get, request, options, [body_format: :binary], :tiebeam)

      receive do
        {^tag, certificate, reason} -> {:error, rejected(uri, certificate, reason)}
      after
        0 -> result(response)
      end
    end
  end

  defp authorization(nil), do: []

  defp authorization(uri) do
    {user, password} = credentials(uri)
    [{~c"authorization", ~c"Basic #{Base.encode64("#{user}:#{password}")}"}]
  end

  defp credentials(%URI{userinfo: userinfo}) do
    [user | password] = String.split(userinfo, ":", parts: 2)
    {URI.decode(user), URI.decode(Enum.join(password))}
  end

  defp result({:ok, {{_version, 200, _phrase}, _headers, body}}), do: {:ok, body}

  defp result({:ok, {{_version, status, phrase}, headers, _body}}) do
    location = :proplists.get_value(~c"location", headers, nil)

    cond do
      status in 300..399 and location != nil -> {:redirect, to_string(location)}
      # S3 answers 403 for a missing file.
      status in [403, 404] -> {:not_found, "HTTP #{status} #{phrase}"}
      status in [408, 429] or status >= 500 -> {:retry, "HTTP #{status} #{phrase}"}
      true -> {:error, "HTTP #{status} #{phrase}"}
    end
  end

  defp result({:error, cause}), do: {:retry, unreachable(cause)}

  defp unreachable({:failed_connect, reasons}) do
    case List.last(reasons) do
      {_family, _options, {:tls_alert, {_, text}}} ->
        String.trim(to_string(text))

      {_family, _options, reason} when is_atom(reason) ->
        "failed to connect (#{reason}: #{:inet.format_error(reason)})"

      {_family, _options, reason} ->
        "failed to connect (#{inspect(reason)})"

      other ->
        inspect(other)
    end
  end

  defp unreachable(:timeout), do: "request timed out"
  defp unreachable(reason), do: inspect(reason)

  # Without `:ssl`, newer versions of `:httpc` load the system's CAs even for plain HTTP.
  defp tls(%{scheme: "http"}, _tag), do: {:ok, ssl: []}

  defp tls(_uri, tag) do
    with {:ok, base} <- read_cas("HEX_CACERTS_PATH"), {:ok, extra} <- read_cas("SSL_CERT_FILE") do
      {:ok,
       ssl: [
         verify: :verify_peer,
         verify_fun: {&verify/3, {self(), tag}},
         cacerts: (extra || []) ++ (base || system_cas()),
         customize_hostname_check: [match_fun: :public_key.pkix_verify_hostname_match_fun(:https)],
         log_level: :error
       ]}
    end
  end

  # Decides as the default function does, and reports a rejected certificate to the caller.
  defp verify(certificate, {:bad_cert, reason} = failure, {caller, tag}) do
    send(caller, {tag, certificate, reason})
    {:fail, failure}
  end

  defp verify(_certificate, {:extension, _extension}, state), do: {:unknown, state}
  defp verify(_certificate, valid, state) when valid in [:valid, :valid_peer], do: {:valid, state}

  defp rejected(uri, certificate, reason) when reason in [:unknown_ca, :selfsigned_peer] do
    "the certificate of #{uri.host} is from an unknown CA#{issuer(certificate)}; to trust it, " <>
      "set SSL_CERT_FILE to a PEM file with the CA's certificate"
  end

  defp rejected(uri, _certificate, reason),
    do: "the certificate of #{uri.host} is invalid (#{inspect(reason)})"

  defp issuer({:OTPCertificate, signed, _algorithm, _signature}) do
    {:rdnSequence, attributes} = elem(signed, 4)

    for {_record, @common_name, {encoding, name}} <- List.flatten(attributes),
        encoding in [:utf8String, :printableString],
        into: "",
        do: ", #{inspect(to_string(name))}"
  end

  defp read_cas(name) do
    with path when path != "" <- System.get_env(name, ""),
         {:ok, pem} <- File.read(path),
         [_ | _] = cas <- for({:Certificate, der, _} <- :public_key.pem_decode(pem), do: der) do
      {:ok, cas}
    else
      "" -> {:ok, nil}
      [] -> {:error, "the file in #{name} has no PEM certificate"}
      {:error, reason} -> {:error, "failed to read #{name}: #{:file.format_error(reason)}"}
    end
  rescue
    _invalid_pem -> {:error, "the file in #{name} is not valid PEM"}
  end

  # Without certificates no server is trusted, and the error says so.
  defp system_cas do
    :public_key.cacerts_get()
  rescue
    _ -> []
  end

  # Reads the variables that curl, git and Mix itself use for proxies.
  defp proxy_options do
    except =
      for host <- String.split(variable("no_proxy") || "", ~r/[\s,]+/, trim: true) do
        to_charlist(if String.starts_with?(host, "."), do: "*" <> host, else: host)
      end

    for {option, scheme} <- [proxy: "http", https_proxy: "https"],
        ~c"*" not in except,
        proxy = proxy(scheme),
        do: {option, {{to_charlist(proxy.host), proxy.port}, except}}
  end

  defp proxy_login(uri) do
    case proxy(uri.scheme) do
      %URI{userinfo: userinfo} = proxy when userinfo != nil ->
        {user, password} = credentials(proxy)
        [proxy_auth: {:binary.bin_to_list(user), :binary.bin_to_list(password)}]

      _none ->
        []
    end
  end

  # `:httpc` falls back on the HTTP proxy for HTTPS.
  defp proxy(scheme) do
    case URI.parse(variable("#{scheme}_proxy") || "") do
      %URI{host: host} = uri when is_binary(host) -> uri
      _none -> if scheme == "https", do: proxy("http")
    end
  end

  defp variable(name) do
    Enum.find_value([name, String.upcase(name)], fn name ->
      with "" <- System.get_env(name), do: nil
    end)
  end
end
