# Runs each recipe of docs/deploying.md and docs/kubernetes.md through deploys on an emulated
# platform. `DEPLOYS=100` repeats them.
defmodule Integration.PlatformTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, DeployedApplication, Net, Platform}
  alias Tiebeam.{KV, Leader}
  alias Tiebeam.Table.{Readiness, Status}

  @moduletag :full
  @moduletag skip: Net.skip_without_loopback_range()
  @moduletag timeout: :infinity

  @games 1..5

  test "one machine keeps its data under a new host name" do
    platform = Platform.start("One machine")

    deploy(platform, [1], fn [old], release ->
      Platform.stop(platform, [old], Enum.at([:KILL, :TERM], rem(release, 2)))
      boot(platform, [next(old.n)], volume: 1)
    end)
  end

  test "Fly.io replaces each machine's node with one of another name" do
    platform = Platform.start("Fly.io")

    deploy(platform, [1, 2, 3], fn machines, release ->
      Enum.flat_map(machines, fn old ->
        Platform.stop(platform, [old], :TERM)
        boot(platform, [old.n], release: release)
      end)
    end)

    assert warnings(platform) == []
  end

  test "a Deployment replaces its pods one at a time" do
    platform = Platform.start("Kubernetes Deployment")

    deploy(platform, [1, 2, 3], fn machines, _release ->
      Enum.flat_map(machines, fn old ->
        new = boot(platform, [next(old.n)], [])
        Platform.stop(platform, [old], :TERM)
        new
      end)
    end)

    assert warnings(platform) == []
  end

  test "a Deployment keeps its quorum when two containers restart in their pods" do
    platform = Platform.start("Kubernetes Deployment")

    deploy(platform, [1, 2, 3], fn [survivor | others], _release ->
      eventually(fn -> length(voters(survivor)) == 3 end)
      Platform.stop(platform, others, :KILL)
      boot(platform, Enum.map(others, & &1.n), []) ++ [survivor]
    end)
  end

  test "a StatefulSet returns from a crash of all pods at each other's addresses" do
    platform = Platform.start("Kubernetes StatefulSet")

    deploy(platform, [1, 2, 3], fn machines, release ->
      Platform.stop(platform, machines, :KILL)
      new = for n <- 1..3, do: Platform.boot(platform, n, volume: rem(n + release, 3) + 1)
      Platform.await_ready(new)
    end)
  end

  test "a platform without disks goes from one node to five and back" do
    platform = Platform.start("A platform without disks")

    deploy(platform, [1], fn [old], _release ->
      [new | others] = boot(platform, Enum.scan(1..4, old.n, fn _count, n -> next(n) end), [])
      Platform.stop(platform, [old | others], :TERM)
      [new]
    end)
  end

  test "a new pod waits through empty and stale DNS answers, and then joins" do
    platform = Platform.start("Kubernetes Deployment")
    gone = %{ip: {127, 0, 9, 200}}

    deploy(platform, [1], fn [old], release ->
      new = Platform.boot(platform, next(old.n), listed: Enum.at([[], [gone]], rem(release, 2)))

      eventually(fn -> Beam.on(new, Tiebeam, :health, [MyApp.Cluster])[:reason] end)
      refute Platform.call(new, :ready?, [])
      assert {:ok, []} = Beam.on(new, Leader, :members, [MyApp.Cluster])

      Platform.answer(platform, new, [old, new])
      Platform.await_ready([new])
      Platform.stop(platform, [old], :TERM)
      [new]
    end)
  end

  test "a single pod outlives releases that die in their boot" do
    platform = Platform.start("Kubernetes Deployment")

    deploy(platform, [1], fn [old], release ->
      # New addresses, because the group may still list the pods of the previous release.
      numbers = Enum.take([100 + 2 * release, 101 + 2 * release], 1 + rem(release, 2))
      bad = for n <- numbers, do: Platform.boot(platform, n, boots?: false)

      eventually(fn ->
        {:ok, members} = Beam.on(old, Leader, :members, [MyApp.Cluster])
        Enum.all?(bad, fn pod -> Enum.any?(members, &(&1.node == pod.node)) end)
      end)

      for pod <- bad do
        eventually(fn -> Beam.on(pod, Readiness, :get, [MyApp.Cluster]) == :ready end)
        refute Platform.call(pod, :ready?, [])
      end

      assert voters(old) == [old.node]
      Platform.stop(platform, bad, :KILL)
      [old]
    end)
  end

  test "any two pods of a StatefulSet return from a graceful stop of all" do
    platform = Platform.start("Kubernetes StatefulSet")

    deploy(platform, [1, 2, 3], fn machines, release ->
      Platform.stop(platform, machines, :TERM)
      late = rem(release, 3) + 1
      boot(platform, [1, 2, 3] -- [late], []) ++ boot(platform, [late], [])
    end)
  end

  test "a StatefulSet returns although a Rust pod stops after it, and starts before it" do
    platform = Platform.start("Kubernetes StatefulSet", File.read!("docs/mixed_cluster.md"))

    deploy(platform, [1], fn [old], release ->
      rust = Platform.await_ready([Platform.boot_rust(platform, 100 + release, [])])
      Platform.stop(platform, [old], :TERM)
      Platform.stop(platform, rust, :TERM)

      rust = [Platform.boot_rust(platform, 100 + release, [])]
      new = boot(platform, [next(old.n)], volume: 1)
      Platform.stop(platform, Platform.await_ready(rust), :TERM)
      new
    end)
  end

  for kind <- ["StatefulSet", "Deployment"] do
    test "the pods of a #{kind} and the Rust pods have their hosts as zones" do
      platform =
        Platform.start("Kubernetes #{unquote(kind)}", File.read!("docs/mixed_cluster.md"))

      [elixir] = boot(platform, [1], [])
      rust = Platform.boot_rust(platform, 2, [])

      eventually(fn ->
        Map.new(Beam.on(elixir, Status, :get, [MyApp.Cluster]).zones) ==
          %{elixir.node => "host-1", rust.node => "host-2"}
      end)
    end
  end

  # Stalls come from the other tests.
  defp warnings(%{probe: {_port, file}}) do
    case File.read(DeployedApplication.warnings(file)) do
      {:ok, text} ->
        text |> String.split("\n", trim: true) |> Enum.reject(&(&1 =~ "node stalled"))

      {:error, :enoent} ->
        []
    end
  end

  defp next(n), do: rem(n + 2, 240) + 1

  defp boot(platform, numbers, opts),
    do: numbers |> Enum.map(&Platform.boot(platform, &1, opts)) |> Platform.await_ready()

  # Each deploy must keep the Raft group with all keys and games, and never run a process twice.
  defp deploy(platform, numbers, replace) do
    [first | _] = machines = boot(platform, numbers, release: 0)
    eventually(fn -> Platform.call(first, :singleton?, []) end)
    started = Platform.call(first, :start_games, [@games, platform.probe])
    assert Enum.all?(started, &match?({:ok, _pid}, &1))

    for release <- 1..String.to_integer(System.get_env("DEPLOYS", "2")), reduce: machines do
      [writer | _] = machines ->
        assert {:ok, _revision} =
                 Beam.on(writer, KV, :put, [MyApp.Cluster, "#{release}", release])

        [reader | _] = machines = replace.(machines, release)

        eventually(fn -> Platform.call(reader, :singleton?, []) end)
        eventually(fn -> voters(reader) == Enum.sort(for new <- machines, do: new.node) end)

        for key <- 1..release,
            do: assert({:ok, ^key, _} = Beam.on(reader, KV, :get, [MyApp.Cluster, "#{key}"]))

        assert Enum.uniq(Platform.call(reader, :call_games, [@games, :score])) == [ok: 0]
        machines
    end

    assert platform.probe |> elem(1) |> File.read!() == ""
  end

  defp voters(machine) do
    with {:ok, members} <- Beam.on(machine, Leader, :members, [MyApp.Cluster]),
         do: Enum.sort(for member <- members, member.voter, do: member.node)
  end
end
