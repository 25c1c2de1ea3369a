# Every strategy lists a node for each of its hosts, whatever runs there, so that a bootstrap waits.
defmodule Tiebeam.Discovery.SituationsTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Certificates, DnsServer, HostEpmd, KubernetesServer}
  alias Support.{Net, Scratch}
  alias Tiebeam.Discovery.{DNS, Epmd, ErlangHosts, Kubernetes, KubernetesAPI, SRV, Static}
  alias Tiebeam.Plug.Health

  @moduletag :full
  @moduletag skip: Net.skip_without_loopback_range()

  # The host, and the nodes that its epmd lists.
  @situations [
    no_epmd: {{127, 0, 0, 2}, nil},
    no_nodes: {{127, 0, 0, 3}, %{}},
    unrelated_node: {{127, 0, 0, 4}, %{"rabbit" => 1}},
    stale_registration: {{127, 0, 0, 5}, %{"app" => 1}}
  ]

  test "a new disk waits for a listed host without a running node" do
    port = Net.free_port()

    for {_situation, {ip, nodes}} <- [own: {{127, 0, 0, 1}, %{"app" => 1}}] ++ @situations,
        nodes != nil,
        do: start_supervised!({HostEpmd, {ip, port, nodes}}, id: ip)

    args = ~w(-kernel inet_dist_use_interface {127,0,0,1})

    peer =
      BeamMember.start_node(:"app@127.0.0.1", args: args, env: %{"ERL_EPMD_PORT" => "#{port}"})

    authority = Certificates.authority("a cluster's authority")
    certificate = KubernetesServer.certificate(authority)
    api = start_supervised!({KubernetesServer, certificate: certificate, token: "token"})
    account = Scratch.dir()
    File.write!(Path.join(account, "token"), "token")
    File.write!(Path.join(account, "namespace"), "prod")
    File.cp!(authority.ca, Path.join(account, "ca.crt"))
    sources = %{dns: start_supervised!(DnsServer), api: api, account: account}

    for {situation, {ip, _nodes}} <- @situations,
        pattern <- ["app", "app*"],
        strategy <- strategies(sources, [{127, 0, 0, 1}, ip], pattern) do
      options = [expect: 1..3, data_dir: Scratch.dir(), discovery: [strategy]]
      {:ok, _pid} = BeamMember.start_tiebeam(peer, options)
      checks = Health.init(cluster: BeamMember.cluster())

      eventually(fn ->
        {status, _type, body} = Beam.on(peer, Health, :answer, [checks, ["ready"]])
        assert status == 503, "#{inspect(strategy)} bootstrapped beside #{situation}"
        body =~ "app@#{:inet.ntoa(ip)}"
      end)

      BeamMember.stop_cluster(peer)
    end
  end

  defp strategies(sources, ips, pattern) do
    hosts = for ip <- ips, do: "#{:inet.ntoa(ip)}"
    name = "app.prod.svc.cluster.local"
    targets = for host <- hosts, do: {:srv, {0, 0, 4369, to_charlist(host)}}
    DnsServer.set(sources.dns, name, for(ip <- ips, do: {:a, ip}) ++ targets)
    dns = [basename: pattern, nameservers: [DnsServer.address(sources.dns)]]

    pods =
      Enum.map_join(hosts, ",", fn host ->
        ~s({"metadata": {"namespace": "prod"}, "status": {"phase": "Running", "podIP": "#{host}"}})
      end)

    path = "/api/v1/namespaces/prod/pods?labelSelector=app%3Dmy_app"
    KubernetesServer.set(sources.api, path, ~s({"kind": "PodList", "items": [#{pods}]}))
    api = [server: KubernetesServer.url(sources.api), service_account: sources.account]

    [
      {Static, nodes: for(host <- hosts, do: :"app@#{host}")},
      {Epmd, hosts: hosts, matching: pattern},
      {ErlangHosts, path: Scratch.file(Enum.map_join(hosts, &"'#{&1}'.\n")), matching: pattern},
      {DNS, [query: name] ++ dns},
      {SRV, [query: name] ++ dns},
      {Kubernetes, [service: "app", namespace: "prod"] ++ dns},
      {KubernetesAPI, [selector: "app=my_app", resource: :pods, basename: pattern] ++ api}
    ]
  end
end
