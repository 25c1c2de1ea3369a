# The manifests in `examples/recipes/kubernetes` must be consistent, and must work.
defmodule Integration.KubernetesTest do
  use Support.NodeCase

  alias Support.{Manifest, OsProcess, Pods}

  @files Path.wildcard("examples/recipes/kubernetes/*.yaml")
  @template ["spec", "template", "spec"]

  setup do
    documents = Enum.flat_map(@files, &Manifest.read/1)
    %{documents: documents, voters: Pods.manifest(documents, "StatefulSet", "app")}
  end

  test "new pods can discover each other", %{documents: documents, voters: voters} do
    service = Pods.manifest(documents, "Service", voters["spec"]["serviceName"])
    assert %{"clusterIP" => "None", "publishNotReadyAddresses" => true} = service["spec"]
    assert voters["spec"]["podManagementPolicy"] == "Parallel"
  end

  test "learners and voters share one voter list", %{documents: documents, voters: voters} do
    named = fn workload ->
      arguments = Manifest.at(workload, @template ++ ["containers", 0, "args"])
      for "--voters=" <> names <- arguments, name <- String.split(names, ","), do: name
    end

    assert length(named.(voters)) == voters["spec"]["replicas"]
    assert named.(voters) == named.(Pods.manifest(documents, "Deployment", "app-worker"))
  end

  test "preStop finishes within the grace period", %{documents: documents} do
    for %{"kind" => kind} = workload <- documents, kind in ["StatefulSet", "Deployment"] do
      command =
        Manifest.at(
          workload,
          @template ++ ~w(containers) ++ [0] ++ ~w(lifecycle preStop exec command)
        )

      [_, timeout] = Regex.run(~r/--timeout (\d+)/, List.last(command))

      assert Manifest.at(workload, @template)["terminationGracePeriodSeconds"] >=
               String.to_integer(timeout) + 120
    end
  end

  describe "in network namespaces" do
    @describetag :partitions
    @describetag timeout: 300_000

    defp tiebeam(cluster, pod, command) do
      line = ~s(exec tiebeam #{command} --cookie-file /run/secrets/app/cookie --common-port 9100)
      Pods.run(cluster, pod, ["sh", "-c", line])
    end

    defp members(cluster, pod) do
      {0, table} = tiebeam(cluster, pod, ~s(members "$NODE"))
      length(Regex.scan(~r/^app@.* alive /m, table))
    end

    defp await_members(cluster, count) do
      for {pod, _} <- cluster.pods,
          do: Support.Eventually.eventually(fn -> members(cluster, pod) == count end)
    end

    test "the cluster bootstraps and survives a rolling update", %{documents: documents} do
      voters = ["app-0", "app-1", "app-2"]
      cluster = Pods.start(documents, 9)
      cluster = Enum.reduce(voters, cluster, &Pods.create(&2, "StatefulSet", "app", &1))
      cluster = Pods.await_ready(cluster)
      assert {0, _} = tiebeam(cluster, "app-0", ~s(kv "$NODE" put colour green))

      learners = ["app-worker-5c9f-x2v7q", "app-worker-5c9f-k8d4n"]
      cluster = Enum.reduce(learners, cluster, &Pods.create(&2, "Deployment", "app-worker", &1))
      cluster = Pods.await_ready(cluster)
      await_members(cluster, 5)
      Support.Eventually.eventually(fn -> Pods.api_request_count(cluster) >= 2 end)

      # Pods are updated in reverse order, each after the previous one is ready. Each gets a new
      # address.
      cluster =
        for pod <- Enum.reverse(voters), reduce: cluster do
          cluster ->
            {stopped, exited, cluster} = Pods.delete(cluster, pod)
            assert {0, "tiebeam: " <> output} = stopped
            assert output =~ "no matching ring or pool"
            assert {0, _} = exited
            assert {0, "green"} = tiebeam(cluster, hd(learners), ~s(kv "$NODE" get colour))
            cluster |> Pods.create("StatefulSet", "app", pod) |> Pods.await_ready()
        end

      await_members(cluster, 5)

      for {pod, _} <- cluster.pods,
          do: assert({0, "green"} = tiebeam(cluster, pod, ~s(kv "$NODE" get colour)))

      for {_, %{process: process}} <- cluster.pods, do: assert(OsProcess.alive?(process))
    end
  end
end
