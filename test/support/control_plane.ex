defmodule Support.ControlPlane do
  @moduledoc """
  Runs Kubernetes' API server, scheduler and controllers on a `Support.Namespaces` host. No kubelet
  and no container runs, so the test reports the status of its pods.
  """
  import ExUnit.Assertions
  import ExUnit.Callbacks
  import Support.Eventually

  alias Support.{Certificates, OsProcess, Scratch}

  @controllers "deployment,replicaset,statefulset,endpoint,endpointslice,persistentvolume-binder"

  @doc "Starts the programs in the directory `bin`, and waits until the API is ready."
  def start(bin, %{host: address, wrapper: wrapper}) do
    authority = Certificates.authority("kubernetes")
    %{certificate: certificate, key: key} = Certificates.certificate(authority, [address], :rsa)
    url = "https://#{address}:6443"
    dir = Scratch.dir()
    plane = %{bin: bin, wrapper: wrapper, url: url, ca: authority.ca, dir: dir}
    File.write!("#{dir}/tokens", "admin,admin,admin,system:masters\n")

    File.write!("#{dir}/config", """
    current-context: test
    contexts: [{name: test, context: {cluster: test, user: admin}}]
    clusters: [{name: test, cluster: {server: "#{url}", certificate-authority: #{authority.ca}}}]
    users: [{name: admin, user: {token: admin}}]
    """)

    serve(plane, "etcd", ~w(--data-dir #{dir}/etcd --unsafe-no-fsync --log-level error))

    serve(plane, "kube-apiserver", ~w(
      --etcd-servers http://127.0.0.1:2379 --advertise-address #{address}
      --tls-cert-file #{certificate} --tls-private-key-file #{key}
      --token-auth-file #{dir}/tokens --authorization-mode RBAC
      --service-account-key-file #{key} --service-account-signing-key-file #{key}
      --service-account-issuer #{url} --service-cluster-ip-range 10.97.0.0/24
      --disable-admission-plugins ServiceAccount,TaintNodesByCondition
    ))

    eventually(fn -> match?({_output, 0}, run_kubectl(plane, ~w(get --raw /readyz))) end)
    client = ~w(--kubeconfig #{dir}/config --leader-elect=false --secure-port 0)
    serve(plane, "kube-scheduler", client)
    serve(plane, "kube-controller-manager", client ++ ["--controllers", @controllers])
    plane
  end

  @doc """
  Replaces the machines with one for each of the `zones`, where `nil` means no zone label. Returns
  the zone of each machine by name. Also adds three volumes.
  """
  def put_machines(plane, zones) do
    kubectl(plane, ~w(delete nodes --all))
    machines = Map.new(zones, &{"m#{System.unique_integer([:positive])}", &1})
    create(plane, Enum.join(Enum.map(machines, &machine/1) ++ Enum.map(1..3, &volume/1), "---\n"))
    machines
  end

  defp machine({name, zone}) do
    label = if zone, do: ", topology.kubernetes.io/zone: #{zone}"

    """
    apiVersion: v1
    kind: Node
    metadata: {name: #{name}, labels: {kubernetes.io/hostname: #{name}#{label}}}
    status: {capacity: {cpu: "64", memory: 256Gi, pods: "110"}}
    """
  end

  defp volume(n) do
    """
    apiVersion: v1
    kind: PersistentVolume
    metadata: {generateName: v#{n}-}
    spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /unused}}
    """
  end

  @doc "Creates the objects of a manifest. An unknown field or a warning fails the test."
  def create(plane, manifest, args \\ []) do
    file = Scratch.file()
    File.write!(file, manifest)
    kubectl(plane, ~w(create --validate=strict --warnings-as-errors -f #{file}) ++ args)
  end

  @doc "Runs `kubectl`, which must succeed, and returns its output."
  def kubectl(plane, args) do
    {output, status} = run_kubectl(plane, args)
    assert status == 0, output
    output
  end

  defp run_kubectl(%{dir: dir} = plane, args) do
    [command | wrapper] = command(plane, "kubectl")
    args = ~w(--kubeconfig #{dir}/config --cache-dir #{dir}/cache) ++ args
    System.cmd(command, wrapper ++ args, stderr_to_stdout: true)
  end

  defp serve(plane, program, args) do
    [command | wrapper] = command(plane, program)
    start_supervised!({OsProcess, {command, wrapper ++ args, label: program}}, id: program)
  end

  # The user's proxy cannot be reached from the namespace.
  defp command(plane, program), do: plane.wrapper ++ ["env", "-i", Path.join(plane.bin, program)]
end
