defmodule Support.Certificates do
  @moduledoc """
  Creates CAs, certificates, and the TLS arguments for either kind of node.

  The files are in a temporary directory that lives as long as the test or its module.
  """

  # OIDs from `OTP-PUB-KEY`.
  @subject_alternative_name {2, 5, 29, 17}
  @extended_key_usage {2, 5, 29, 37}
  @server_and_client [{1, 3, 6, 1, 5, 5, 7, 3, 1}, {1, 3, 6, 1, 5, 5, 7, 3, 2}]
  @rsa {:rsa, 2048, 65537}
  @secp256r1 {:namedCurve, {1, 2, 840, 10045, 3, 1, 7}}
  @rsa_encryption {1, 2, 840, 113_549, 1, 1, 1}
  # An encoded NULL.
  @null <<5, 0>>

  @doc "Creates a CA. Call it in `setup_all` or in a test."
  def authority(name) do
    dir = Support.Scratch.dir()

    # Use RSA: OTP 25's elliptic-curve signatures violate RFC 5758, and other implementations
    # reject them.
    root = :public_key.pkix_test_root_cert(to_charlist(name), digest: :sha256, key: @rsa)
    root = %{root | cert: with_parameters(root.cert, root.key)}
    %{root: root, ca: write(dir, "ca.pem", [{:Certificate, root.cert}]), folder: dir}
  end

  @doc """
  Issues a certificate for `hosts`, and returns the certificate and key paths. The key is RSA with
  `:rsa`, and elliptic-curve otherwise.

  Hosts are strings or tuples. An address string becomes both a DNS name, which OTP's distribution
  checks, and an IP address, which others check. A tuple becomes only an IP address, as in most
  server certificates.
  """
  def certificate(authority, hosts, kind \\ :ec) do
    key = if kind == :rsa, do: @rsa, else: @secp256r1

    extensions = [
      {:Extension, @subject_alternative_name, false, Enum.flat_map(hosts, &names/1)},
      {:Extension, @extended_key_usage, false, @server_and_client}
    ]

    peer = [digest: :sha256, key: key, extensions: extensions]
    chain = %{root: authority.root, intermediates: [], peer: peer}

    %{server_config: generated} =
      :public_key.pkix_test_data(%{server_chain: chain, client_chain: chain})

    file = "#{System.unique_integer([:positive])}"
    {type, secret} = generated[:key]

    %{
      certificate:
        write(authority.folder, file <> ".pem", [
          {:Certificate, with_parameters(generated[:cert], authority.root.key)}
        ]),
      key: write(authority.folder, file <> ".key", [{type, secret}])
    }
  end

  @doc "Has the CA reissue a certificate as X.509 version 1, without extensions. Returns its path."
  def version_1(authority, path) do
    [{:Certificate, der, _}] = :public_key.pem_decode(File.read!(path))
    {:Certificate, signed, algorithm, _} = :public_key.pkix_decode_cert(der, :plain)
    {:Certificate, root, _, _} = :public_key.pkix_decode_cert(authority.root.cert, :plain)

    signed =
      signed |> put_elem(1, :v1) |> put_elem(4, elem(root, 6)) |> put_elem(10, :asn1_NOVALUE)

    der = sign(signed, algorithm, authority.root.key)
    write(authority.folder, "v1-" <> Path.basename(path), [{:Certificate, der}])
  end

  # RFC 3279 (2.3.1) requires NULL parameters for an RSA key. OTP 29 omits them from its test
  # certificates, which OTP accepts but rustls rejects. Add them and re-sign.
  defp with_parameters(der, signer) do
    {:Certificate, signed, algorithm, _} = :public_key.pkix_decode_cert(der, :plain)

    case elem(signed, 7) do
      {:SubjectPublicKeyInfo, {type, @rsa_encryption, :asn1_NOVALUE}, key} ->
        signed
        |> put_elem(7, {:SubjectPublicKeyInfo, {type, @rsa_encryption, @null}, key})
        |> sign(algorithm, signer)

      _ ->
        der
    end
  end

  defp sign(signed, algorithm, signer) do
    signature =
      :TBSCertificate
      |> :public_key.pkix_encode(signed, :plain)
      |> :public_key.sign(:sha256, signer)

    :public_key.pkix_encode(:Certificate, {:Certificate, signed, algorithm, signature}, :plain)
  end

  defp names(address) when tuple_size(address) == 4,
    do: [iPAddress: for(byte <- Tuple.to_list(address), into: "", do: <<byte>>)]

  defp names(address) when tuple_size(address) == 8,
    do: [iPAddress: for(word <- Tuple.to_list(address), into: "", do: <<word::16>>)]

  defp names(host) do
    name = {:dNSName, to_charlist(host)}

    case :inet.parse_address(to_charlist(host)) do
      {:ok, address} -> [name | names(address)]
      {:error, :einval} -> [name]
    end
  end

  defp write(dir, name, entries) do
    path = Path.join(dir, name)
    pem = :public_key.pem_encode(for {type, der} <- entries, do: {type, der, :not_encrypted})
    File.write!(path, pem)
    path
  end

  # A BEAM node loads a lot of code in its first TLS handshake, which can exceed OTP's 7 s under
  # load.
  @setup_time "60"

  @doc """
  Returns the TLS arguments for a node of the given kind. `trust` is the CA for peer certificates.

  Options: `:identity` (a certificate) and `:require_client_certificate` (default true). BEAM
  only: `:protocol` (default `inet_tls`), `:client_identity` (`nil` for none; default the
  identity) and `:version` (default both).
  """
  def args(:rust, trust, opts) do
    %{certificate: certificate, key: key} = opts[:identity]
    require = Keyword.get(opts, :require_client_certificate, true)

    [
      "--tls-ca",
      trust.ca,
      "--tls-cert",
      certificate,
      "--tls-key",
      key,
      "--net-setuptime",
      @setup_time
    ] ++
      if(require, do: ["--tls-require-client-cert"], else: [])
  end

  def args(:beam, trust, opts) do
    common = [
      verify: :verify_peer,
      cacertfile: to_charlist(trust.ca),
      # OTP 25 uses only TLS 1.2 unless the options file lists versions.
      versions: List.wrap(opts[:version] || [:"tlsv1.3", :"tlsv1.2"])
    ]

    server =
      if Keyword.get(opts, :require_client_certificate, true),
        do: [fail_if_no_peer_cert: true] ++ common,
        else: Keyword.put(common, :verify, :verify_none)

    server = identity(opts[:identity]) ++ server
    client = identity(Keyword.get(opts, :client_identity, opts[:identity])) ++ common
    path = Path.join(trust.folder, "#{System.unique_integer([:positive])}.conf")
    File.write!(path, :io_lib.format("~tp.~n", [[server: server, client: client]]))

    [
      "-proto_dist",
      opts[:protocol] || "inet_tls",
      "-ssl_dist_optfile",
      path,
      "-kernel",
      "net_setuptime",
      @setup_time
    ]
  end

  defp identity(nil), do: []

  defp identity(%{certificate: certificate, key: key}),
    do: [certfile: to_charlist(certificate), keyfile: to_charlist(key)]
end
