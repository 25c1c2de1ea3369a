defmodule Support.Pods do
  @moduledoc """
  Emulates Kubernetes for a set of manifests (requires Linux, `ip` and root). A pod is an OS
  process with its container's arguments, environment and volumes, on a `Support.Namespaces` host.
  DNS and the API list the ready pods, or all pods if the service sets `publishNotReadyAddresses`.
  """

  alias Support.{
    Beam,
    Certificates,
    DnsServer,
    KubernetesServer,
    Manifest,
    Namespaces,
    OsProcess,
    RustPeer
  }

  alias Tiebeam.Discovery.KubernetesAPI

  @namespace "prod"
  @token "a token"
  @account "/run/secrets/kubernetes.io/serviceaccount"

  @enforce_keys [:documents, :services, :control, :free, :folder]
  defstruct @enforce_keys ++ [pods: %{}]

  @doc "Starts an empty cluster for the duration of the test, with `hosts` single-use pod hosts."
  def start(documents, hosts) do
    dir = Support.Scratch.path()
    [control | free] = Namespaces.start(hosts + 1)
    {:ok, address} = :inet.parse_address(to_charlist(control.host))

    authority = Certificates.authority("a cluster's authority")
    write(dir, "account/ca.crt", File.read!(authority.ca))
    write(dir, "account/token", @token)
    write(dir, "account/namespace", @namespace)
    write(dir, "cookie/cookie", "a cookie\n")
    write(dir, "resolv.conf", "nameserver #{control.host}\n")
    File.mkdir_p!(Path.join(dir, "bin"))
    File.ln_s!(RustPeer.program(), Path.join(dir, "bin/tiebeam"))

    services = Beam.start_unnamed(wrapper: control.wrapper, args: ["-start_epmd", "false"])
    {:ok, _} = Beam.on(services, Application, :ensure_all_started, [:ssl])
    {:ok, _} = Beam.on(services, Application, :ensure_all_started, [:inets])
    certificate = KubernetesServer.certificate(authority, address)
    api = [certificate: certificate, token: @token, ip: address, port: 443]

    for {server, options} <- [{DnsServer, [ip: address, port: 53]}, {KubernetesServer, api}],
        do: {:ok, _} = Beam.on(services, GenServer, :start, [server, options, [name: server]])

    %__MODULE__{
      documents: documents,
      services: services,
      control: control,
      free: free,
      folder: dir
    }
  end

  @doc "Returns the manifest of this kind and name."
  def manifest(documents, kind, name),
    do:
      Enum.find(
        documents,
        &(&1["kind"] == kind and Manifest.at(&1, ["metadata", "name"]) == name)
      )

  @doc "Starts a StatefulSet or Deployment pod on an unused host. A reused name keeps its volume."
  def create(%{free: [host | free]} = cluster, kind, workload, name) do
    spec = Manifest.at(manifest(cluster.documents, kind, workload), ["spec", "template", "spec"])
    container = Manifest.at(spec, ["containers", 0])
    env = env(container, name, host, cluster)

    [program | _] =
      command = Enum.map(container["command"] ++ container["args"], &Manifest.expand(&1, env))

    "tiebeam" = program

    pod = %{
      name: name,
      workload: {kind, workload},
      host: host,
      spec: spec,
      env: env,
      ready: false
    }

    {executable, arguments} = container_command(cluster, pod, command)
    options = [label: name, env: env]
    id = make_ref()

    process =
      ExUnit.Callbacks.start_supervised!({OsProcess, {executable, arguments, options}}, id: id)

    publish(%{
      cluster
      | free: free,
        pods: Map.put(cluster.pods, name, Map.put(pod, :process, process))
    })
  end

  @doc """
  Terminates a pod as a kubelet does: `preStop`, then SIGTERM, within one grace period. Also
  returns both results.
  """
  def delete(cluster, name) do
    pod = cluster.pods[name]
    stop = Manifest.at(pod.spec, ["containers", 0, "lifecycle", "preStop", "exec", "command"])
    grace = pod.spec["terminationGracePeriodSeconds"] * 1_000
    started_at = System.monotonic_time(:millisecond)
    stopped = run(cluster, name, stop, grace)
    OsProcess.signal(pod.process, :TERM)

    exited =
      OsProcess.await_exit(pod.process, started_at + grace - System.monotonic_time(:millisecond))

    {stopped, exited, publish(%{cluster | pods: Map.delete(cluster.pods, name)})}
  end

  @doc "Runs a command in the container of a pod. Returns `{status, output}`."
  def run(cluster, name, command, timeout \\ 30_000) do
    pod = cluster.pods[name]
    {executable, arguments} = container_command(cluster, pod, command)

    {:ok, process} =
      OsProcess.start_link(executable, arguments, label: "#{name}, #{hd(command)}", env: pod.env)

    OsProcess.await_exit(process, timeout)
  end

  @doc "Returns how often the API has listed the endpoints to pods."
  def api_request_count(cluster) do
    {path, allowed?} = {slices_path(cluster), allowed?(cluster.documents)}

    if allowed?,
      do: Beam.on(cluster.services, KubernetesServer, :request_count, [KubernetesServer, path]),
      else: 0
  end

  @doc "Probes all pods once, and updates the name server and the API."
  def probe(cluster) do
    pods =
      Map.new(cluster.pods, fn {name, pod} ->
        {name, %{pod | ready: probe(cluster, pod, "readinessProbe")}}
      end)

    publish(%{cluster | pods: pods})
  end

  @doc "Probes the pods until all are ready."
  def await_ready(cluster, timeout \\ 60_000) do
    deadline = System.monotonic_time(:millisecond) + timeout
    await_ready_until(cluster, deadline)
  end

  defp await_ready_until(cluster, deadline) do
    cluster = probe(cluster)

    cond do
      Enum.all?(cluster.pods, fn {_name, pod} -> pod.ready end) ->
        cluster

      System.monotonic_time(:millisecond) > deadline ->
        ExUnit.Assertions.flunk(
          "not ready: #{inspect(for {name, %{ready: false}} <- cluster.pods, do: name)}"
        )

      true ->
        Process.sleep(200)
        await_ready_until(cluster, deadline)
    end
  end

  # The probe is sent from the control host to the address of the pod, like a kubelet does.
  defp probe(cluster, pod, kind) do
    %{"path" => path, "port" => port} = Manifest.at(pod.spec, ["containers", 0, kind, "httpGet"])
    url = to_charlist("http://#{pod.host.host}:#{port}#{path}")
    options = [timeout: Manifest.at(pod.spec, ["containers", 0, kind, "timeoutSeconds"]) * 1_000]
    response = Beam.on(cluster.services, :httpc, :request, [:get, {url, []}, options, []])
    match?({:ok, {{_version, 200, _phrase}, _headers, _body}}, response)
  end

  # ---- containers

  defp env(container, name, host, cluster) do
    fields = %{
      "metadata.name" => name,
      "metadata.namespace" => @namespace,
      "status.podIP" => host.host
    }

    path = Path.join(cluster.folder, "bin") <> ":" <> System.get_env("PATH")

    Map.merge(Manifest.env(container, fields), %{
      "PATH" => path,
      "KUBERNETES_SERVICE_HOST" => cluster.control.host,
      "KUBERNETES_SERVICE_PORT" => "443"
    })
  end

  # `ip netns exec` gives each command its own mounts. The volumes are mounted below existing
  # folders, which are hidden by empty ones.
  defp container_command(cluster, pod, command) do
    [executable | arguments] = pod.host.wrapper

    mounts =
      for mount <- volumes(cluster, pod),
          do: "mkdir -p #{mount.at} && mount --bind #{mount.from} #{mount.at}"

    script =
      ["mount --bind #{cluster.folder}/resolv.conf /etc/resolv.conf"] ++
        for(hidden <- ["/run", "/var/lib"], do: "mount -t tmpfs tmpfs #{hidden}") ++
        mounts ++ [~s(exec "$@")]

    {executable, arguments ++ ["sh", "-ec", Enum.join(script, "\n"), "sh" | command]}
  end

  defp volumes(cluster, pod) do
    mounts =
      for %{"name" => volume, "mountPath" => at} <-
            Manifest.at(pod.spec, ["containers", 0, "volumeMounts"]) do
        claim = Path.join(cluster.folder, "#{volume}-#{pod.name}")
        secret? = Enum.any?(pod.spec["volumes"], &(&1["name"] == volume and is_map(&1["secret"])))
        unless secret?, do: File.mkdir_p!(claim)
        %{from: if(secret?, do: Path.join(cluster.folder, "cookie"), else: claim), at: at}
      end

    if pod.spec["automountServiceAccountToken"] == false,
      do: mounts,
      else: [%{from: Path.join(cluster.folder, "account"), at: @account} | mounts]
  end

  defp write(dir, file, text) do
    path = Path.join(dir, file)
    File.mkdir_p!(Path.dirname(path))
    File.write!(path, text)
  end

  # ---- DNS and API responses

  defp publish(cluster) do
    service = service(cluster)
    name = Manifest.at(service, ["metadata", "name"])
    all? = service["spec"]["publishNotReadyAddresses"] == true

    pods =
      for {_name, pod} <- cluster.pods,
          all? or pod.ready,
          selected?(cluster, pod, service),
          do: pod

    domain = "#{name}.#{@namespace}.svc.cluster.local"
    port = Manifest.at(service, ["spec", "ports", 0, "port"])
    address = fn pod -> {:a, elem(:inet.parse_address(to_charlist(pod.host.host)), 1)} end
    host = &to_charlist("#{&1.name}.#{domain}")
    zone = Map.new(pods, &{"#{host.(&1)}", [address.(&1)]})
    all = Enum.map(pods, address) ++ Enum.map(pods, &{:srv, {0, 100, port, host.(&1)}})
    :ok = Beam.on(cluster.services, DnsServer, :replace, [DnsServer, Map.put(zone, domain, all)])

    slices = if allowed?(cluster.documents), do: slices(name, pods), else: {403, "forbidden"}

    :ok =
      Beam.on(cluster.services, KubernetesServer, :set, [
        KubernetesServer,
        slices_path(cluster),
        slices
      ])

    cluster
  end

  defp service(cluster), do: Enum.find(cluster.documents, &(&1["kind"] == "Service"))

  defp slices_path(cluster) do
    [{key, value}] = Map.to_list(Manifest.at(service(cluster), ["metadata", "labels"]))
    KubernetesAPI.path(:endpoint_slices, @namespace, "#{key}=#{value}")
  end

  defp selected?(cluster, %{workload: {kind, workload}}, service) do
    labels =
      Manifest.at(manifest(cluster.documents, kind, workload), [
        "spec",
        "template",
        "metadata",
        "labels"
      ])

    Enum.all?(service["spec"]["selector"], &(&1 in labels))
  end

  # Whether the pods' service account may list endpoint slices.
  defp allowed?(documents) do
    rules = for %{"kind" => "Role", "rules" => rules} <- documents, rule <- rules, do: rule

    listed = %{
      "apiGroups" => ["discovery.k8s.io"],
      "resources" => ["endpointslices"],
      "verbs" => ["list"]
    }

    listed in rules
  end

  defp slices(service, pods) do
    endpoints =
      Enum.map_join(pods, ", ", fn pod ->
        ~s({"addresses": ["#{pod.host.host}"], "conditions": {"ready": true}, "hostname": "#{pod.name}", ) <>
          ~s("targetRef": {"kind": "Pod", "namespace": "#{@namespace}", "name": "#{pod.name}"}})
      end)

    metadata =
      ~s({"name": "#{service}-x7k2p", "namespace": "#{@namespace}", ) <>
        ~s("labels": {"kubernetes.io/service-name": "#{service}"}})

    ~s({"items": [{"metadata": #{metadata}, "addressType": "IPv4", "endpoints": [#{endpoints}]}]})
  end
end
