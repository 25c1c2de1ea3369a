# A new node waits for listed nodes that are down, because they may hold the data. These are the
# ways out, with the application of docs/deploying.md.
defmodule Integration.DownNodesTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, DeployedApplication, HostEpmd, Net, Platform, RustMember}
  alias Tiebeam.{KV, Leader, Registry}
  alias Tiebeam.Table.Status

  @moduletag :extended
  @moduletag skip: Net.skip_without_loopback_range()

  @tree "lib/my_app/application.ex"
  @endpoint ~r/# Start your endpoint here.*/

  @scheduler """
  %{id: :scheduler,
    start: {Agent, :start_link,
            [Map, :new, [], [name: {:via, Tiebeam.Registry, {MyApp.Cluster, :strong, :job}}]]}}
  """

  setup do
    platform = Platform.start("Kubernetes Deployment")

    # Pods in a crash loop, or pods that run no node.
    down =
      for n <- 201..203, ip = {127, 0, 9, n} do
        start_supervised!({HostEpmd, {ip, platform.epmd_port, %{}}}, id: ip)
        %{ip: ip}
      end

    %{platform: platform, down: down}
  end

  test "a DNS name without the other pods ends a first start's wait", context do
    %{platform: platform, down: down} = context
    pod = Platform.boot(platform, 1, listed: [address(1) | down])
    eventually(fn -> reason(pod) =~ "lists only the nodes that run Tiebeam" end)

    Platform.answer(platform, pod, [pod])
    eventually(fn -> Platform.call(pod, :singleton?, []) end)
  end

  test "the command that the status names ends a first start's wait", context do
    %{platform: platform, down: down} = context
    listed = [address(1), address(2) | down]
    [first, second] = pods = for n <- 1..2, do: Platform.boot(platform, n, listed: listed)
    command = "Tiebeam.Leader.force_new_cluster(cluster, i_know: true)"
    eventually(fn -> reason(second) =~ command and reason(second) =~ "127.0.9.201" end)

    assert Beam.on(second, Leader, :force_new_cluster, [MyApp.Cluster, [i_know: true]]) == :ok
    Platform.await_ready(pods)
    assert {:ok, _revision} = Beam.on(first, KV, :put, [MyApp.Cluster, "key", 1])
  end

  test "down_node_timeout ends a boot that waits for a strong name", context do
    %{platform: platform, down: down} = context
    platform = platform |> with_option("down_node_timeout: 500") |> with_child(@scheduler)
    pod = Platform.boot(platform, 1, listed: [address(1) | down])

    Platform.await_ready([pod])
    assert scheduler(pod)
    eventually(fn -> warnings(platform) =~ "bootstrapped an empty Raft group" end)
  end

  test "down_node_timeout does not let a pod with a wrong cookie start a group", context do
    %{platform: platform, down: down} = context
    [old] = Platform.await_ready([Platform.boot(platform, 1, [])])
    assert {:ok, _revision} = Beam.on(old, KV, :put, [MyApp.Cluster, "key", 1])

    platform = with_option(platform, "down_node_timeout: 1")
    new = Platform.boot(platform, 2, cookie: "wrong", listed: [old, address(2) | down])
    eventually(fn -> reason(new) =~ ~r/no reply from .*#{old.node}/ end)
    refute Platform.call(new, :ready?, [])

    Beam.on(new, :erlang, :set_cookie, [:"#{Net.cookie()}"])
    Platform.await_ready([new])
    assert {:ok, 1, _revision} = Beam.on(new, KV, :get, [MyApp.Cluster, "key"])
  end

  test "a Rust node with the option bootstraps beside a VM that never starts Tiebeam" do
    web = BeamMember.start_node(Net.name("web"))
    args = ~w(--expect 1..3 --down-node-timeout 1 --data-dir) ++ [Support.Scratch.dir()]
    worker = RustMember.start(Net.name("worker"), join: [web.node], args: args)

    # Without the option, the wait does not end.
    eventually(
      fn -> Beam.on(web, GenServer, :call, [{:tiebeam, worker.node}, :health]).group == :ok end,
      40_000
    )
  end

  test "a strong name that waits gives the remedies", %{platform: platform, down: down} do
    pod = Platform.boot(platform, 1, listed: [address(1) | down])
    name = {:via, Registry, {MyApp.Cluster, :strong, :job}}
    Beam.on(pod, :erlang, :spawn, [Agent, :start, [Map, :new, [], [name: name]]])

    eventually(fn -> warnings(platform) =~ "waiting to register the strong name :job" end)
    assert warnings(platform) =~ ~r/:job.*endpoint first.*DNS name.*down_node_timeout.*risk/
  end

  @tag :full
  @tag timeout: 300_000
  test "a rollback ends by itself if the strong name is taken after the boot", context do
    %{platform: platform, down: down} = context
    singleton = ~s({Tiebeam.Singleton, cluster: MyApp.Cluster, name: "job", child: #{@scheduler}})
    pod = Platform.boot(with_child(platform, singleton), 1, listed: [address(1) | down])

    # The platform removes the crashing pods once the new pod passes its check.
    eventually(fn -> Platform.call(pod, :ready?, []) end, 150_000)
    refute scheduler(pod)
    Platform.answer(platform, pod, [pod])
    eventually(fn -> scheduler(pod) end)
  end

  @tag :full
  @tag timeout: 300_000
  test "a boot that waits for a strong name gets no traffic", context do
    %{platform: platform, down: down} = context
    platform = with_child(platform, @scheduler)
    pod = Platform.boot(platform, 1, listed: [address(1) | down], boots?: false)

    eventually(fn -> Beam.on(pod, Process, :whereis, [:tiebeam]) end)
    eventually(fn -> Beam.on(pod, Status, :accepts_traffic?, [MyApp.Cluster]) end, 150_000)

    # Only the unfinished boot fails the check, wherever the endpoint is in the tree.
    refute Platform.call(pod, :ready?, [])
  end

  defp address(n), do: %{ip: {127, 0, 9, n}}

  defp with_option(platform, option),
    do: change_tree(platform, "expect: 1..3,", "expect: 1..3, #{option},")

  defp with_child(platform, child),
    do: change_tree(platform, @endpoint, String.trim(child) <> ",")

  defp change_tree(platform, pattern, replacement) do
    assert platform.files[@tree] =~ pattern
    update_in(platform.files[@tree], &String.replace(&1, pattern, replacement))
  end

  defp reason(pod), do: Beam.on(pod, Tiebeam, :health, [MyApp.Cluster])[:reason] || ""

  defp scheduler(pod),
    do: Beam.on(pod, Registry, :whereis, [MyApp.Cluster, :job, [scope: :strong]])

  defp warnings(%{probe: {_port, file}}) do
    case File.read(DeployedApplication.warnings(file)) do
      {:ok, text} -> text
      {:error, :enoent} -> ""
    end
  end
end
