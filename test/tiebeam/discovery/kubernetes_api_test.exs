# Node discovery against a mock Kubernetes API server.
defmodule Tiebeam.Discovery.KubernetesAPITest do
  use ExUnit.Case, async: true

  alias Support.{Certificates, KubernetesServer, Net}
  alias Tiebeam.Discovery.{JSON, KubernetesAPI}

  doctest JSON
  doctest KubernetesAPI

  @token "a token"

  @endpoints """
  {"kind": "EndpointsList", "apiVersion": "v1", "metadata": {"resourceVersion": "1234"}, "items": [
    {"metadata": {"name": "app-headless", "namespace": "prod"},
     "subsets": [{"addresses": [{"ip": "10.0.0.5", "hostname": "app-0",
                                 "targetRef": {"kind": "Pod", "namespace": "prod", "name": "app-0"}},
                                {"ip": "fd00::6"}],
                  "notReadyAddresses": [{"ip": "10.0.0.7"}],
                  "ports": [{"port": 4369, "protocol": "TCP"}]}]},
    {"metadata": {"name": "empty", "namespace": "prod"}}]}
  """

  @slices """
  {"kind": "EndpointSliceList", "items": [
    {"metadata": {"name": "app-x7k2p", "namespace": "prod", "labels": {"kubernetes.io/service-name": "app-headless"}},
     "addressType": "IPv4",
     "endpoints": [{"addresses": ["10.0.0.5"], "conditions": {"ready": true}, "hostname": "app-0",
                    "targetRef": {"kind": "Pod", "namespace": "prod", "name": "app-0"}},
                   {"addresses": ["10.0.0.6"]},
                   {"addresses": ["10.0.0.7"], "conditions": {"ready": false}}]},
    {"metadata": {"name": "app-9dqvz", "namespace": "prod", "labels": {"kubernetes.io/service-name": "app-headless"}},
     "addressType": "IPv6",
     "endpoints": [{"addresses": ["fd00::5"], "conditions": {"ready": true}, "hostname": "app-0",
                    "targetRef": {"kind": "Pod", "namespace": "prod", "name": "app-0"}}]}]}
  """

  @pods """
  {"kind": "PodList", "items": [
    {"metadata": {"name": "app-0", "namespace": "prod"}, "spec": {"hostname": "app-0", "subdomain": "app-headless"},
     "status": {"phase": "Running", "podIP": "10.0.0.5", "podIPs": [{"ip": "10.0.0.5"}, {"ip": "fd00::5"}]}},
    {"metadata": {"name": "app-1", "namespace": "prod"}, "spec": {}, "status": {"phase": "Pending"}},
    {"metadata": {"name": "job", "namespace": "prod"}, "spec": {}, "status": {"phase": "Succeeded", "podIP": "10.0.0.8"}}]}
  """

  @paths %{
    endpoints: "/api/v1/namespaces/prod/endpoints?labelSelector=app%3Dmy_app",
    endpoint_slices:
      "/apis/discovery.k8s.io/v1/namespaces/prod/endpointslices?labelSelector=app%3Dmy_app",
    pods: "/api/v1/namespaces/prod/pods?labelSelector=app%3Dmy_app"
  }

  setup_all do
    authority = Certificates.authority("a cluster's authority")
    %{authority: authority, certificate: KubernetesServer.certificate(authority)}
  end

  # Creates the files of a service account, and the options that use them.
  setup %{authority: authority, certificate: certificate} do
    server = start_supervised!({KubernetesServer, certificate: certificate, token: @token})
    account = Path.join(authority.folder, "account#{System.unique_integer([:positive])}")
    File.mkdir_p!(account)
    File.write!(Path.join(account, "token"), @token <> "\n")
    File.write!(Path.join(account, "namespace"), "prod")
    File.cp!(authority.ca, Path.join(account, "ca.crt"))

    options = [
      selector: "app=my_app",
      basename: "x",
      server: KubernetesServer.url(server),
      service_account: account
    ]

    %{server: server, account: account, options: options}
  end

  defp find(options), do: options |> KubernetesAPI.init() |> KubernetesAPI.find()

  test "service account files are read as saved", %{
    server: server,
    account: account,
    options: options
  } do
    KubernetesServer.set(server, @paths[:endpoint_slices], @slices)

    for token <- [@token, "\uFEFF" <> @token <> "\r\n", " #{@token} \n"] do
      File.write!(Path.join(account, "token"), token)
      assert {:ok, [_ | _], _state} = find(options)
    end

    File.write!(Path.join(account, "token"), "\n")
    assert {:error, {:service_account, _path, :empty}, _state} = find(options)
  end

  test "endpoints and pods map to node names", %{server: server, options: options} do
    for {resource, body} <- [endpoints: @endpoints, endpoint_slices: @slices, pods: @pods],
        do: KubernetesServer.set(server, @paths[resource], body)

    pod = "x@10-0-0-5.prod.pod.cluster.local"
    hostname = "x@app-0.app-headless.prod.svc.cluster.local"

    for {resource, names, expected} <- [
          {:endpoints, :address, ["x@10.0.0.5", "x@10.0.0.7", "x@fd00::6"]},
          {:endpoints, :pod,
           [pod, "x@10-0-0-7.prod.pod.cluster.local", "x@fd00--6.prod.pod.cluster.local"]},
          {:endpoints, :hostname, [hostname]},
          {:endpoint_slices, :address, ["x@10.0.0.5", "x@10.0.0.6", "x@10.0.0.7"]},
          {:endpoint_slices, :hostname, [hostname]},
          {:pods, :address, ["x@10.0.0.5"]},
          {:pods, :pod, [pod]},
          {:pods, :hostname, [hostname]}
        ] do
      assert {:ok, ^expected, _state} = find([resource: resource, names: names] ++ options)
    end

    # An empty list is also a valid response.
    KubernetesServer.set(server, @paths.endpoint_slices, ~s({"items": []}))
    assert {:ok, [], _state} = find(options)
  end

  test "endpoint slices fall back to endpoints when forbidden", %{
    server: server,
    options: options
  } do
    KubernetesServer.set(server, @paths.endpoint_slices, @slices)
    KubernetesServer.set(server, @paths.endpoints, @endpoints)
    assert {:ok, ["x@10.0.0.5", "x@10.0.0.6", "x@10.0.0.7"], _state} = find(options)
    forbidden = ~s({"kind": "Status", "message": "endpointslices is forbidden", "code": 403})
    KubernetesServer.set(server, @paths.endpoint_slices, {403, forbidden})
    assert {:ok, ["x@10.0.0.5", "x@10.0.0.7", "x@fd00::6"], _state} = find(options)
    assert {:error, {:status, 403, _}, _state} = find([resource: :endpoint_slices] ++ options)
    KubernetesServer.set(server, @paths.endpoints, {403, forbidden})
    assert {:error, {:status, 403, "endpointslices is forbidden"}, _state} = find(options)
  end

  # If a truncated list counted as complete, live nodes beyond the limit would be disconnected.
  test "a truncated endpoint list is incomplete", %{server: server, options: options} do
    cut = fn state ->
      annotations = ~s("annotations": {"endpoints.kubernetes.io/over-capacity": "#{state}"})

      String.replace(
        @endpoints,
        ~s("name": "app-headless"),
        ~s("name": "app-headless", ) <> annotations
      )
    end

    KubernetesServer.set(server, @paths.endpoints, cut.("truncated"))
    assert {:some, [_, _, _], _state} = find([resource: :endpoints] ++ options)
    # Earlier releases of Kubernetes report a large number of endpoints in this way.
    KubernetesServer.set(server, @paths.endpoints, cut.("warning"))
    assert {:ok, [_, _, _], _state} = find([resource: :endpoints] ++ options)
  end

  test "a dual-stack pod uses the local address family" do
    for {list, like, names, expected} <- [
          {@slices, ["10.0.0.9"], :address, ["x@10.0.0.5", "x@10.0.0.6", "x@10.0.0.7"]},
          {@slices, ["fd00::9"], :address, ["x@10.0.0.6", "x@10.0.0.7", "x@fd00::5"]},
          {@slices, ["fd00::9"], :hostname, ["x@app-0.app-headless.prod.svc.cluster.local"]},
          {@pods, ["10.0.0.9"], :address, ["x@10.0.0.5"]},
          {@pods, ["fd00::9"], :address, ["x@fd00::5"]}
        ] do
      {:ok, list} = JSON.decode(list)
      state = Map.put(KubernetesAPI.init(selector: "a", names: names), :like, like)
      assert KubernetesAPI.nodes(list, state, "x") == expected
    end
  end

  test "a pod's host name comes from the headless service" do
    slice = fn service, more ->
      endpoint =
        Map.merge(%{"addresses" => ["10.0.0.5"], "targetRef" => %{"name" => "app-0"}}, more)

      labels = %{"kubernetes.io/service-name" => service}
      %{"metadata" => %{"namespace" => "prod", "labels" => labels}, "endpoints" => [endpoint]}
    end

    slices = [slice.("app", %{}), slice.("app-headless", %{"hostname" => "app-0"})]
    state = KubernetesAPI.init(selector: "a", names: :hostname)

    for items <- [slices, Enum.reverse(slices)] do
      assert KubernetesAPI.nodes(%{"items" => items}, state, "x") ==
               ["x@app-0.app-headless.prod.svc.cluster.local"]
    end
  end

  test "the server URL may have a path prefix", %{server: server, options: options} do
    KubernetesServer.set(server, "/k8s/clusters/c-1" <> @paths.endpoint_slices, @slices)

    assert {:ok, [_, _, _], _state} =
             find(Keyword.update!(options, :server, &(&1 <> "/k8s/clusters/c-1/")))
  end

  @tag :capture_log
  test "the certificate must match the server address", %{
    authority: authority,
    options: options
  } do
    find = fn ip, certificate ->
      server =
        start_supervised!({KubernetesServer, certificate: certificate, token: @token, ip: ip},
          id: ip
        )

      KubernetesServer.set(server, @paths.endpoint_slices, @slices)
      found = options |> Keyword.put(:server, KubernetesServer.url(server)) |> find()
      :ok = stop_supervised(ip)
      found
    end

    for ip <-
          [{127, 0, 0, 1}] ++
            if(Net.skip_without_ipv6(), do: [], else: [{0, 0, 0, 0, 0, 0, 0, 1}]) do
      assert {:ok, [_, _, _], _state} = find.(ip, KubernetesServer.certificate(authority, ip))
      other = KubernetesServer.certificate(authority, {10, 0, 0, 1})
      assert {:error, {:request, {:failed_connect, _reason}}, _state} = find.(ip, other)
    end
  end

  test "a server may be addressed by host name", %{authority: authority, options: options} do
    certificate = KubernetesServer.certificate(authority, "localhost")

    server =
      start_supervised!({KubernetesServer, certificate: certificate, token: @token}, id: :named)

    KubernetesServer.set(server, @paths.endpoint_slices, @slices)
    url = String.replace(KubernetesServer.url(server), "127.0.0.1", "localhost")
    assert {:ok, [_, _, _], _state} = find(Keyword.put(options, :server, url))
  end

  test "a 503 with Retry-After is reported and not retried", %{server: server, options: options} do
    response = "HTTP/1.1 503 x\r\nRetry-After: 1\r\nContent-Length: 4\r\n\r\nbusy"
    KubernetesServer.set(server, @paths.endpoint_slices, {:raw, response})
    assert {:error, {:status, 503, "busy"}, _state} = find(options)
    assert KubernetesServer.request_count(server, @paths.endpoint_slices) == 1
  end

  test "chunked and close-delimited bodies are read", %{server: server, options: options} do
    chunks =
      for line <- String.split(@slices, "\n", trim: true),
          do: [Integer.to_string(byte_size(line), 16), ";x=y\r\n", line, "\r\n"]

    for rest <- [["Transfer-Encoding: chunked\r\n\r\n", chunks, "0\r\n\r\n"], ["\r\n", @slices]] do
      KubernetesServer.set(server, @paths.endpoint_slices, {:raw, ["HTTP/1.1 200 OK\r\n", rest]})
      assert {:ok, [_, _, _], _state} = find(options)
    end
  end

  test "interim responses are skipped", %{server: server, options: options} do
    interim = "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"
    response = [interim, "HTTP/1.1 200 OK\r\n\r\n", @slices]
    KubernetesServer.set(server, @paths.endpoint_slices, {:raw, response})
    assert {:ok, [_, _, _], _state} = find(options)
  end

  test "a malformed or oversized response is an error", %{server: server, options: options} do
    chunked = "HTTP/1.1 500 x\r\nTransfer-Encoding: chunked\r\n\r\n"

    for {response, reason} <- [
          {"HTTP/1.1 200 OK\r\nno colon\r\n\r\n", :invalid_response},
          {"SSH-2.0\r\n", :invalid_response},
          {"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n", :invalid_response},
          {"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{}", :closed},
          {"HTTP/1.1 200 OK\r\nx: " <> String.duplicate("y", 100_000), :invalid_response},
          {chunked <> "zz\r\n", :invalid_response},
          {chunked <> "1\r\nabc", :invalid_response},
          {chunked <> "ffffffff\r\n", {:too_long, 16_777_216}}
        ] do
      KubernetesServer.set(server, @paths.endpoint_slices, {:raw, response})
      assert {:error, {:request, ^reason}, _state} = find(options)
    end
  end

  test "the token is reread on every lookup", %{
    server: server,
    account: account,
    options: options
  } do
    KubernetesServer.set(server, @paths.endpoint_slices, @slices)
    state = KubernetesAPI.init(options)
    File.write!(Path.join(account, "token"), "an old one")
    assert {:error, {:status, 401, "Unauthorized"}, state} = KubernetesAPI.find(state)
    File.write!(Path.join(account, "token"), @token)
    assert {:ok, [_, _, _], _state} = KubernetesAPI.find(state)
  end

  test "errors name their cause", %{server: server, account: account, options: options} do
    assert {:error, {:status, 404, "404 page not found"}, _state} = find(options)
    KubernetesServer.set(server, @paths.endpoint_slices, "[")
    assert {:error, {:json, 1}, _state} = find(options)
    KubernetesServer.set(server, @paths.endpoint_slices, String.duplicate(" ", 17 * 1024 * 1024))
    assert {:error, {:request, {:too_long, 16_777_216}}, _state} = find(options)
    closed = "https://127.0.0.1:#{Net.free_port()}"
    assert {:error, {:request, _reason}, _state} = find(Keyword.put(options, :server, closed))
    File.rm!(Path.join(account, "namespace"))
    path = Path.join(account, "namespace")
    assert {:error, {:service_account, ^path, :enoent}, _state} = find(options)
    assert {:error, {:status, 404, _}, _state} = find([namespace: "other"] ++ options)
  end

  @tag :capture_log
  test "an untrusted server never receives the token", %{account: account, options: options} do
    outsider = Certificates.authority("another authority")
    File.cp!(outsider.ca, Path.join(account, "ca.crt"))
    assert {:error, {:request, {:failed_connect, reason}}, _state} = find(options)
    assert inspect(reason) =~ "tls_alert"
  end

  test "malformed entries are skipped" do
    for resource <- [:endpoints, :endpoint_slices, :pods],
        names <- [:address, :pod, :hostname],
        state = KubernetesAPI.init(selector: "a", resource: resource, names: names),
        list <- [
          nil,
          [],
          %{},
          %{"items" => nil},
          %{
            "items" => [
              nil,
              "x",
              %{},
              %{"metadata" => 1, "subsets" => [1, %{"addresses" => [%{}, 2]}]}
            ]
          },
          %{
            "items" => [
              %{
                "endpoints" => [%{"addresses" => ["no address", 5]}],
                "status" => %{"podIP" => "x"}
              }
            ]
          }
        ] do
      assert KubernetesAPI.nodes(list, state, "x") == []
    end
  end
end
