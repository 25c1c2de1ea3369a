defmodule Integration.CertificateVersionTest do
  # `openssl x509 -req` before OpenSSL 3.2 issues X.509 version 1, which only OTP accepts.
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Support.{Beam, Certificates, Net, OsProcess, RustMember, RustPeer}

  @moduletag :extended

  @cause ~r/X.509 version 1.*subject alternative name/

  setup do
    {:ok, _} = Application.ensure_all_started(:ssl)
    authority = Certificates.authority("ours")
    current = Certificates.certificate(authority, ["localhost"])
    old = %{current | certificate: Certificates.version_1(authority, current.certificate)}
    %{authority: authority, current: current, old: old}
  end

  defp start_rust(trust, identity) do
    args = ["--no-cluster" | Certificates.args(:rust, trust, identity: identity)]
    RustMember.start(Net.name("rust", "localhost"), args: args)
  end

  defp ping(node, trust, identity) do
    tls = Certificates.args(:rust, trust, identity: identity, require_client_certificate: false)
    args = ["ping", "#{node}", "--cookie", Net.cookie(), "--timeout", "60" | tls]
    System.cmd(RustPeer.program(), args, stderr_to_stdout: true)
  end

  test "a node's own certificate is refused by its file name", context do
    assert {error, 2} = ping("nobody@localhost", context.authority, context.old)
    assert error =~ @cause
    assert error =~ context.old.certificate
    refute error =~ context.old.key
  end

  test "a peer's certificate is refused in both directions", context do
    args = Certificates.args(:beam, context.authority, identity: context.old)
    beam = Beam.start_peer(Net.name("beam", "localhost"), args: args)
    assert {error, 1} = ping(beam.node, context.authority, context.current)
    assert error =~ @cause

    rust = start_rust(context.authority, context.current)
    assert Beam.on(beam, Node, :ping, [rust.node]) == :pang
    eventually(fn -> OsProcess.output(rust.process) =~ @cause end)
  end

  test "an intermediate certificate is refused", %{authority: root, current: current} do
    intermediate = Certificates.authority("intermediate")
    leaf = Certificates.certificate(intermediate, ["localhost"])
    old = Certificates.version_1(root, intermediate.ca)
    File.write!(leaf.certificate, File.read!(old), [:append])
    rust = start_rust(root, leaf)
    eventually(fn -> OsProcess.output(rust.process) =~ @cause end)
    assert {error, 1} = ping(rust.node, root, current)
    assert error =~ @cause
  end

  test "a root certificate is accepted", %{authority: authority, current: current} do
    trust = %{authority | ca: Certificates.version_1(authority, authority.ca)}
    assert {_pong, 0} = ping(start_rust(trust, current).node, trust, current)
  end
end
