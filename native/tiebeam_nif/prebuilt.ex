defmodule Mix.Tasks.Compile.TiebeamNif.Prebuilt do
  @moduledoc false
  # Selects and fetches the prebuilt NIF for this platform.
  #
  # A published package contains `prebuilt.config`, written by `bin/release`, with the release URL
  # and each library's name and SHA-256. A file with a different checksum is rejected, whatever
  # its source. A Git checkout has no `prebuilt.config`, because it may be newer than any release.

  @list Path.join(__DIR__, "prebuilt.config")
  @connect_timeout 15_000
  @timeout 300_000

  defstruct [:name, :sha256, :address]

  @doc """
  Finds the library for this VM. Returns `{:ok, prebuilt}`, `{:none, reason}`, or `:source` if
  there is no `prebuilt.config`.
  """
  def find(list \\ @list, system \\ system()) do
    case :file.consult(list) do
      {:ok, terms} ->
        {:address, address} = List.keyfind(terms, :address, 0)

        Enum.find_value(
          terms,
          {:none, "no prebuilt NIF for #{describe(system)} in this release"},
          fn
            {:library, target, nif, name, sha256} ->
              if target == system.target and loads?(nif, system.nif),
                do:
                  check_glibc(
                    %__MODULE__{name: name, sha256: sha256, address: address},
                    terms,
                    system
                  )

            _ ->
              nil
          end
        )

      {:error, :enoent} ->
        :source

      {:error, reason} ->
        Mix.raise(
          "tiebeam: failed to read #{list}: #{:file.format_error(reason)}; fetch the package again"
        )
    end
  end

  defp check_glibc(prebuilt, terms, system) do
    with {:glibc, _name, minimum} <-
           Enum.find(terms, &match?({:glibc, name, _} when name == prebuilt.name, &1)),
         installed when installed != nil and installed < minimum <- system[:glibc] do
      {:none,
       "the prebuilt NIF needs glibc #{Enum.join(minimum, ".")} and this system has " <>
         "#{Enum.join(installed, ".")}"}
    else
      _compatible -> {:ok, prebuilt}
    end
  end

  @doc "Returns whether the bytes match the published checksum."
  def checksum_valid?(prebuilt, bytes) do
    Base.encode16(:crypto.hash(:sha256, bytes), case: :lower) == prebuilt.sha256
  end

  @doc "Fetches the library from a directory or URL, by default the release URL."
  def fetch(prebuilt, from) do
    from = from || prebuilt.address
    location = "#{String.trim_trailing(from, "/")}/#{prebuilt.name}"
    redacted = redact_credentials(location)
    Mix.shell().info("tiebeam: fetching the NIF from #{redacted}")

    with {:ok, bytes} <- if(from =~ ~r{^https?://}i, do: download(location), else: read(location)),
         {:genuine, true} <- {:genuine, checksum_valid?(prebuilt, bytes)} do
      {:ok, bytes}
    else
      {:genuine, false} ->
        {:error,
         "tiebeam: SHA-256 mismatch: #{redacted} is not the file that was published with this " <>
           "package. #{remedy()}"}

      {:error, reason} ->
        {:error, "tiebeam: failed to fetch #{redacted}: #{reason}. #{remedy()}"}
    end
  end

  # Keep mirror credentials out of build logs.
  defp redact_credentials(location), do: String.replace(location, ~r{^(https?://)[^/@]*@}i, "\\1")

  defp remedy do
    "Set TIEBEAM_NIF_FROM to a directory or URL that has the file, or set TIEBEAM_BUILD=1 " <>
      "to build it with Rust."
  end

  @doc "Returns the properties of this VM that decide which library it can load."
  def system do
    %{
      target: target(to_string(:erlang.system_info(:system_architecture))),
      nif: to_string(:erlang.system_info(:nif_version)),
      glibc: glibc()
    }
  end

  # Returns `[major, minor]`, or `nil` on systems with another C library.
  defp glibc do
    with path when path != nil <- System.find_executable("getconf"),
         {text, 0} <- System.cmd(path, ["GNU_LIBC_VERSION"], stderr_to_stdout: true),
         [_, major, minor] <- Regex.run(~r/^glibc (\d+)\.(\d+)/, text) do
      [String.to_integer(major), String.to_integer(minor)]
    else
      _unknown -> nil
    end
  end

  @doc """
  Returns the Rust target triple for the VM's architecture, or `nil` if it has no prebuilt
  library.
  """
  def target(architecture) do
    with [_, cpu, system] <-
           Regex.run(~r/^([^-]+)-.*?(linux-gnu|linux-musl|apple-darwin)[\d.]*$/, architecture),
         cpu when cpu != nil <-
           %{
             "x86_64" => "x86_64",
             "amd64" => "x86_64",
             "aarch64" => "aarch64",
             "arm64" => "aarch64"
           }[cpu] do
      if system == "apple-darwin", do: "#{cpu}-apple-darwin", else: "#{cpu}-unknown-#{system}"
    else
      _ -> nil
    end
  end

  # A VM loads libraries for its own NIF version and for earlier ones of the same major version.
  defp loads?(library, vm) do
    [[major, minor], [vm_major, vm_minor]] =
      for version <- [library, vm],
          do: version |> String.split(".") |> Enum.map(&String.to_integer/1)

    major == vm_major and minor <= vm_minor
  end

  defp describe(%{target: nil}), do: to_string(:erlang.system_info(:system_architecture))
  defp describe(%{target: target, nif: nif}), do: "#{target} with NIF version #{nif}"

  defp read(location) do
    with {:error, reason} <- File.read(location), do: {:error, :file.format_error(reason)}
  end

  defp download(address) do
    Enum.each([:inets, :ssl], &start/1)
    # A separate httpc profile leaves the settings of other tasks unchanged.
    {:ok, _} = :inets.start(:httpc, profile: :tiebeam)
    {proxies, login} = proxies(URI.parse(address).scheme)
    :ok = :httpc.set_options(proxies, :tiebeam)

    request = {to_charlist(address), [{~c"user-agent", ~c"tiebeam"}]}
    options = [ssl: tls(), connect_timeout: @connect_timeout, timeout: @timeout] ++ login

    try do
      case :httpc.request(:get, request, options, [body_format: :binary], :tiebeam) do
        {:ok, {{_, 200, _}, _, bytes}} -> {:ok, bytes}
        {:ok, {{_, status, reason}, _, _}} -> {:error, "HTTP #{status} #{reason}"}
        {:error, cause} -> {:error, unreachable(cause)}
      end
    after
      :inets.stop(:httpc, :tiebeam)
    end
  end

  # Newer Mix versions prune undeclared OTP applications from the code path.
  defp start(application) do
    if function_exported?(Mix, :ensure_application!, 1),
      do: apply(Mix, :ensure_application!, [application])

    with {:error, _} <- Application.ensure_all_started(application) do
      Mix.raise(
        "tiebeam: failed to start the OTP application #{application}, which the download " <>
          "requires (Debian: erlang-#{application}). #{remedy()}"
      )
    end
  end

  defp unreachable({:failed_connect, reasons}) do
    case List.last(reasons) do
      {_family, _options, {:tls_alert, {_, text}}} ->
        to_string(text)

      {_family, _options, reason} when is_atom(reason) ->
        "failed to connect (#{reason}: #{:inet.format_error(reason)})"

      other ->
        inspect(other)
    end
  end

  defp unreachable(:timeout), do: "request timed out"
  defp unreachable(reason), do: inspect(reason)

  defp tls do
    authorities =
      case System.get_env("HEX_CACERTS_PATH") do
        nil -> [cacerts: system_cas()]
        file -> [cacertfile: to_charlist(file)]
      end

    match = :public_key.pkix_verify_hostname_match_fun(:https)
    [verify: :verify_peer, customize_hostname_check: [match_fun: match]] ++ authorities
  end

  # Without certificates no server is trusted, and the error says so.
  defp system_cas do
    :public_key.cacerts_get()
  rescue
    _ -> []
  end

  # Reads the variables that curl, git and Mix itself use for proxies.
  defp proxies(scheme) do
    except =
      for host <- String.split(variable("no_proxy") || "", ~r/[\s,]+/, trim: true) do
        to_charlist(if String.starts_with?(host, "."), do: "*" <> host, else: host)
      end

    found =
      for {option, name} <- [proxy: "http_proxy", https_proxy: "https_proxy"],
          address = variable(name),
          %URI{host: host, port: port} = uri when is_binary(host) <- [URI.parse(address)],
          do: {option, {{to_charlist(host), port}, except}, uri.userinfo}

    login =
      for {option, _, info} when is_binary(info) <- found,
          option == if(scheme == "https", do: :https_proxy, else: :proxy),
          [user, password] <- [String.split(URI.decode(info), ":", parts: 2)],
          do: {:proxy_auth, {to_charlist(user), to_charlist(password)}}

    {for({option, value, _} <- found, do: {option, value}), login}
  end

  defp variable(name) do
    Enum.find_value([name, String.upcase(name)], fn name ->
      with "" <- System.get_env(name), do: nil
    end)
  end
end
