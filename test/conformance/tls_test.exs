# Distribution over TLS: which peers are accepted or rejected. The test node does not use TLS, so
# it reaches U through P.
for kind <- Support.Target.kinds() do
  defmodule Support.Target.module(Conformance.TlsTest, kind) do
    use Support.Case, async: true, kind: kind, start: false
    alias Support.Certificates

    setup_all do
      {:ok, _} = Application.ensure_all_started(:ssl)
      trusted_ca = Certificates.authority("ours")
      foreign_ca = Certificates.authority("theirs")

      %{
        trusted_ca: trusted_ca,
        foreign_ca: foreign_ca,
        member: Certificates.certificate(trusted_ca, ["localhost"]),
        outsider: Certificates.certificate(foreign_ca, ["localhost"])
      }
    end

    defp start_u(trust, tls, opts \\ []) do
      args = Certificates.args(@kind, trust, tls) ++ (opts[:args] || [])
      opts = Keyword.merge([node: Net.name(opts[:prefix] || "u", "localhost")], opts)
      Target.start(@kind, Keyword.put(opts, :args, args))
    end

    defp start_p(trust, tls, opts \\ []) do
      args = Certificates.args(:beam, trust, tls)
      Beam.start_peer(Net.name("p", opts[:host] || "localhost"), Keyword.put(opts, :args, args))
    end

    defp ping(p, u), do: Beam.on(p, :net_adm, :ping, [u.node])

    # Makes U call P, through Q, which U trusts.
    defp u_calls(q, u, p),
      do: Beam.on(q, :rpc, :call, [u.node, :fixture, :rpc, [p.node, :erlang, :node, []]])

    for version <- [:"tlsv1.2", :"tlsv1.3"], key <- [:ec, :rsa] do
      @version version
      @key key

      @tag :extended
      test "check 18: P connects with mutual #{version} and #{key} certificates (#{kind})",
           context do
        identity = Certificates.certificate(context.trusted_ca, ["localhost"], @key)
        u = start_u(context.trusted_ca, identity: identity)
        p = start_p(context.trusted_ca, identity: identity, version: @version)
        assert ping(p, u) == :pong
        assert Beam.on(p, :erlang, :nodes, []) == [u.node]
        assert echoes(p, u)
      end

      @tag :extended
      test "check 18: U connects with mutual #{version} and #{key} certificates (#{kind})",
           context do
        identity = Certificates.certificate(context.trusted_ca, ["localhost"], @key)
        u = start_u(context.trusted_ca, identity: identity)
        q = start_p(context.trusted_ca, identity: context.member)
        p = start_p(context.trusted_ca, identity: identity, version: @version)
        assert u_calls(q, u, p) == p.node
        eventually(fn -> u.node in Beam.on(p, :erlang, :nodes, []) end)
        assert echoes(p, u)
      end
    end

    # Sends multi-fragment messages and multi-record frames in both directions concurrently.
    defp echoes(p, u) do
      for size <- [0, 1, 16_384, 65_537, 3_000_000] do
        bytes = :binary.copy(<<size::32>>, div(size, 4)) <> :binary.copy("x", rem(size, 4))
        assert Beam.on(p, :gen_server, :call, [{:echo, u.node}, bytes, 60_000]) == bytes
      end

      true
    end

    for version <- [:"tlsv1.2", :"tlsv1.3"] do
      @version version

      @tag :extended
      test "check 18: client certificates can be optional in #{version} (#{kind})", context do
        u =
          start_u(context.trusted_ca, identity: context.member, require_client_certificate: false)

        tls = [identity: context.member, client_identity: nil, version: @version]
        p = start_p(context.trusted_ca, tls ++ [require_client_certificate: false])
        assert ping(p, u) == :pong
        assert Beam.on(p, :erlang, :disconnect_node, [u.node])
        q = start_p(context.trusted_ca, tls ++ [require_client_certificate: false])
        assert u_calls(q, u, p) == p.node
      end

      @tag :extended
      test "check 18: a missing client certificate is rejected in #{version} (#{kind})",
           context do
        u = start_u(context.trusted_ca, identity: context.member)

        p =
          start_p(context.trusted_ca,
            identity: context.member,
            client_identity: nil,
            version: @version
          )

        assert ping(p, u) == :pang
        assert_logged(u, ~r/none was presented, and this node requires one/)
        q = start_p(context.trusted_ca, identity: context.member)
        assert ping(q, u) == :pong
      end

      @tag :extended
      test "check 18: an untrusted certificate of P is rejected in #{version} (#{kind})",
           context do
        u = start_u(context.trusted_ca, identity: context.member)
        q = start_p(context.trusted_ca, identity: context.member)

        # P trusts our CA, so the rejection must come from U.
        p = start_p(context.trusted_ca, identity: context.outsider, version: @version)
        assert ping(p, u) == :pang

        assert_logged(
          u,
          ~r/invalid peer certificate: unknown issuer; every node needs a certificate/
        )

        assert u_calls(q, u, p) == {:badrpc, :nodedown}
        assert Beam.on(q, :rpc, :call, [u.node, :fixture, :add, [1, 2]]) == 3
      end

      @tag :extended
      test "check 18: an untrusted certificate of U is rejected in #{version} (#{kind})",
           context do
        u = start_u(context.trusted_ca, identity: context.member)
        p = start_p(context.foreign_ca, identity: context.member, version: @version)
        assert ping(p, u) == :pang
        assert_logged(u, ~r/UnknownCA/)
        q = start_p(context.trusted_ca, identity: context.member)
        assert u_calls(q, u, p) == {:badrpc, :nodedown}
      end
    end

    # Checks that a Rust node logs why the handshake failed. OTP's wording differs.
    defp assert_logged(%{kind: :beam}, _regex), do: :ok
    defp assert_logged(u, regex), do: eventually(fn -> OsProcess.output(u.process) =~ regex end)

    test "check 18: U verifies the peer's host name (#{kind})", context do
      u = start_u(context.trusted_ca, identity: context.member)
      q = start_p(context.trusted_ca, identity: context.member)
      wrong_host = Certificates.certificate(context.trusted_ca, ["other.example"])
      p = start_p(context.trusted_ca, identity: wrong_host)
      assert u_calls(q, u, p) == {:badrpc, :nodedown}
      # U does not verify the host name in a client certificate.
      assert ping(p, u) == :pong
    end

    if kind == :rust do
      test "check 18: the CLI uses TLS and explains its failures (rust)", context do
        p = start_p(context.trusted_ca, identity: context.member)

        ["--tls-ca", ca | identity] =
          Certificates.args(:rust, context.trusted_ca, identity: context.member) --
            ["--tls-require-client-cert"]

        outsider =
          Certificates.args(:rust, context.foreign_ca, identity: context.outsider) --
            ["--tls-require-client-cert"]

        assert {"pong" <> _, 0} = tiebeam_ping(p, ["--tls-ca", ca | identity])

        for {args, reason} <- [
              {outsider, "invalid peer certificate: unknown issuer"},
              {["--tls-ca", ca], "requires a certificate"},
              {[], "one side uses TLS"}
            ] do
          assert {line, 1} = tiebeam_ping(p, args)
          assert line =~ ~r/^tiebeam: handshake with '#{p.node}' failed: [^\n]*#{reason}[^\n]*\n$/
        end
      end

      defp tiebeam_ping(p, args) do
        # P loads its TLS modules on the first connection, which takes seconds under load.
        args = ["ping", to_string(p.node), "--cookie", Net.cookie(), "--timeout", "60" | args]
        System.cmd(Support.RustPeer.program(), args, stderr_to_stdout: true)
      end

      test "check 18: host name verification can be disabled (rust)", context do
        u = start_u(context.trusted_ca, [identity: context.member], args: ["--tls-any-host"])
        q = start_p(context.trusted_ca, identity: context.member)

        p =
          start_p(context.trusted_ca,
            identity: Certificates.certificate(context.trusted_ca, ["other.example"])
          )

        assert u_calls(q, u, p) == p.node
        outsider = start_p(context.trusted_ca, identity: context.outsider)
        assert u_calls(q, u, outsider) == {:badrpc, :nodedown}
      end
    end

    test "check 18: nodes named by IP address connect (#{kind})", context do
      identity = Certificates.certificate(context.trusted_ca, ["127.0.0.1"])
      u = start_u(context.trusted_ca, [identity: identity], node: Net.name("u"))

      [p, q] =
        for _ <- 1..2, do: start_p(context.trusted_ca, [identity: identity], host: "127.0.0.1")

      assert ping(p, u) == :pong
      assert u_calls(p, u, q) == q.node
    end

    @tag skip: Net.skip_without_ipv6()
    test "check 18: nodes connect over IPv6 (#{kind})", context do
      tls = [
        identity: Certificates.certificate(context.trusted_ca, ["::1"]),
        protocol: "inet6_tls"
      ]

      u = start_u(context.trusted_ca, tls, node: Net.name("u", "::1"))
      [p, q] = for _ <- 1..2, do: start_p(context.trusted_ca, tls, host: "::1")
      assert ping(p, u) == :pong
      assert u_calls(p, u, q) == q.node
    end

    @tag :full
    test "TLS and plaintext nodes cannot connect (#{kind})", context do
      u = start_u(context.trusted_ca, identity: context.member)
      plain = Beam.start_peer(Net.name("p", "localhost"))
      assert ping(plain, u) == :pang
      q = start_p(context.trusted_ca, identity: context.member)
      # P reads the TLS data as the start of a handshake message, and waits for the rest.
      assert {:badrpc, reason} = u_calls(q, u, plain)
      assert reason in [:nodedown, :timeout]
      assert ping(q, u) == :pong
    end

    @tag :full
    test "an idle connection survives, and its close is detected (#{kind})", context do
      u = start_u(context.trusted_ca, [identity: context.member], net_ticktime: 4)
      p = start_p(context.trusted_ca, [identity: context.member], net_ticktime: 4)

      # The first handshake loads the TLS code, which can exceed the tick time under load.
      eventually(fn -> ping(p, u) == :pong end)
      observer = Beam.on(p, Support.NodeObserver, :start, [])
      # Real time must elapse here: twice the idle timeout.
      Process.sleep(10_000)
      assert Beam.on(p, Support.NodeObserver, :events, [observer]) == []
      Target.kill(u)

      eventually(fn ->
        Beam.on(p, Support.NodeObserver, :events, [observer]) == [nodedown: u.node]
      end)
    end

    test "U sends SNI and four-byte length prefixes (#{kind})", context do
      u = start_u(context.trusted_ca, identity: context.member)
      q = start_p(context.trusted_ca, identity: context.member)
      raw = Net.name("raw", "localhost")
      test = self()
      files = [certfile: context.member.certificate, keyfile: context.member.key]

      sni = fn name ->
        send(test, {:sni, name})
        :undefined
      end

      {:ok, listener} =
        :ssl.listen(0, files ++ [mode: :binary, active: false, ip: {127, 0, 0, 1}, sni_fun: sni])

      {:ok, {_, port}} = :ssl.sockname(listener)
      registration = Net.epmd_register(raw, port)
      dials = Task.async(fn -> u_calls(q, u, %{node: raw}) end)
      {:ok, accepted} = :ssl.transport_accept(listener, 15_000)
      {:ok, socket} = :ssl.handshake(accepted, 15_000)
      assert_receive {:sni, ~c"localhost"}
      {:ok, <<length::32>>} = :ssl.recv(socket, 4, 15_000)
      {:ok, name} = :ssl.recv(socket, length, 15_000)
      assert <<"N", _flags::64, _creation::32, n::16, name::binary-size(n)>> = name
      assert name == to_string(u.node)
      :ssl.close(socket)
      assert Task.await(dials) == {:badrpc, :nodedown}
      :gen_tcp.close(registration)
    end
  end
end
