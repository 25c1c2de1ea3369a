# The manifests and the discovery against a real Kubernetes control plane, in network namespaces.
# Run with `bin/test full kubernetes`.
defmodule Integration.ControlPlaneTest do
  use Support.NodeCase

  import Support.ControlPlane, only: [create: 2, create: 3, kubectl: 2]

  alias Support.{Beam, BeamMember, ControlPlane, Namespaces, Platform, RustMember, Scratch}
  alias Tiebeam.Discovery.KubernetesAPI

  @moduletag :kubernetes

  setup_all do
    [control | hosts] = Namespaces.start(3)
    %{plane: ControlPlane.start(System.fetch_env!("KUBERNETES_BIN"), control), hosts: hosts}
  end

  test "the API server accepts every manifest", %{plane: plane} do
    documented =
      for page <- Path.wildcard("docs/*.md"),
          [_, yaml] <- Regex.scan(~r/^```yaml\n(.*?)^```/ms, File.read!(page)),
          yaml =~ "apiVersion:",
          do: yaml

    examples = Enum.map(Path.wildcard("examples/recipes/kubernetes/**/*.yaml"), &File.read!/1)
    assert documented != [] and examples != []
    kubectl(plane, ~w(create namespace dry))
    for yaml <- documented ++ examples, do: create(plane, yaml, ~w(--dry-run=server -n dry))
  end

  for kind <- ["StatefulSet", "Deployment"], domain <- [:machine, :zone] do
    test "each deploy of the #{kind} ends with one pod per #{domain}", %{plane: plane} do
      manifest = Platform.files("Kubernetes #{unquote(kind)}")["my-app.yaml"]
      workload = "#{unquote(String.downcase(kind))}/my-app"
      assert_spread(plane, manifest, workload, unquote(domain))
    end
  end

  for domain <- [:machine, :zone] do
    test "each deploy of the example ends with one voter per #{domain}", %{plane: plane} do
      manifest = File.read!("examples/recipes/kubernetes/voters.yaml")
      assert_spread(plane, manifest, "statefulset/app", unquote(domain))
    end
  end

  test "both hosts discover a pod that is not ready", %{plane: plane, hosts: [pod, other]} do
    Enum.each([pod, other], &Namespaces.start_epmd/1)
    beam = BeamMember.start_node(:"app@#{pod.host}", wrapper: pod.wrapper)
    kubectl(plane, ~w(create service clusterip app --clusterip None))
    kubectl(plane, ~w(run app --image app:1 --labels app=app))
    put_status(&kubectl(plane, &1), "app", ~s("podIP": "#{pod.host}"))
    create(plane, File.read!("examples/recipes/kubernetes/rbac.yaml"))

    account = Scratch.dir()
    File.cp!(plane.ca, "#{account}/ca.crt")
    File.write!("#{account}/namespace", "default")
    File.write!("#{account}/token", kubectl(plane, ~w(create token app)))

    discover = fn resource ->
      options = [selector: "app=app", server: plane.url, service_account: account]
      state = Beam.on(beam, KubernetesAPI, :init, [[resource: resource] ++ options])
      names = ["#{beam.node}"]
      eventually(fn -> match?({:ok, ^names, _}, Beam.on(beam, KubernetesAPI, :find, [state])) end)

      resource = String.replace("#{resource}", "_", "-")
      query = "basename=app&resource=#{resource}&server=#{plane.url}&service-account=#{account}"
      args = ["--discover", "k8s-api:app=app?" <> query]
      rust = RustMember.start(:"#{resource}@#{other.host}", wrapper: other.wrapper, args: args)
      eventually(fn -> rust.node in Beam.on(beam, Node, :list, []) end)
    end

    # The example's role allows only this resource.
    discover.(:endpoint_slices)
    kubectl(plane, ~w(create role more --verb list --resource endpoints,pods))
    kubectl(plane, ~w(create rolebinding more --role more --serviceaccount default:app))
    Enum.each([:endpoints, :pods], discover)
  end

  # The machines are so large that the pods' requests do not spread them.
  defp assert_spread(plane, manifest, workload, domain) do
    zones = if domain == :zone, do: ~w(a a a b b b c c c), else: [nil, nil, nil]
    zone_of = ControlPlane.put_machines(plane, zones)
    namespace = "spread-#{System.unique_integer([:positive])}"
    kubectl(plane, ~w(create namespace #{namespace}))
    create(plane, manifest, ["-n", namespace])
    kubectl = &kubectl(plane, ["-n", namespace | &1])

    for release <- 2..6, image = "app:#{release}" do
      kubectl.(~w(set image #{workload} *=#{image}))
      machines = eventually(fn -> roll_out(kubectl, image) end)
      domains = for machine <- machines, do: Map.fetch!(zone_of, machine) || machine
      assert domains == Enum.uniq(domains)
    end
  end

  # Acts once as the kubelets. Returns the machines of the pods if the rollout has ended.
  defp roll_out(kubectl, image) do
    columns =
      ~w(metadata.name metadata.deletionTimestamp spec.nodeName status.phase spec.containers[0].image)

    format = "custom-columns=" <> Enum.map_join(columns, ",", &":.#{&1}")
    rows = String.split(kubectl.(~w(get pods --no-headers -o #{format})), "\n", trim: true)
    pods = Enum.map(rows, &String.split/1)

    for [name, deleted_at, machine, phase, _image] <- pods, machine != "<none>" do
      cond do
        deleted_at != "<none>" ->
          kubectl.(~w(delete pod #{name} --force --wait=false))

        phase == "Pending" ->
          put_status(kubectl, name, ~s("conditions": [{"type": "Ready", "status": "True"}]))

        true ->
          :ok
      end
    end

    machines = for [_name, "<none>", machine, "Running", ^image] <- pods, do: machine
    if length(machines) == 3 and length(pods) == 3, do: machines
  end

  defp put_status(kubectl, pod, fields) do
    patch = ~s({"status": {"phase": "Running", #{fields}}})
    kubectl.(~w(patch pod #{pod} --subresource status -p) ++ [patch])
  end
end
