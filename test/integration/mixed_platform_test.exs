# Runs the recipe of docs/mixed_cluster.md on emulated pods, while requests reach both sides.
defmodule Integration.MixedPlatformTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, Net, Platform}
  alias Tiebeam.{KV, Leader, Lock}

  @moduletag :full
  @moduletag skip: Net.skip_without_loopback_range()

  @cluster MyApp.Cluster
  @games 1..5

  setup do
    platform = Platform.start("Kubernetes StatefulSet", File.read!("docs/mixed_cluster.md"))
    balancer = start_supervised!({Agent, fn -> %{pods: [], results: []} end}, id: :balancer)
    start_supervised!({Task, fn -> send_requests(balancer) end})
    site = %{platform: platform, balancer: balancer}

    [first | _] = elixir = start(site, :elixir, 1..3)
    {:ok, _revision} = Beam.on(first, KV, :put, [@cluster, "kept", 1])
    Platform.call(first, :start_games, [@games, platform.probe])
    rust = start(site, :rust, 101..102)
    assert_whole(site, elixir, rust)
    Map.merge(site, %{elixir: elixir, rust: rust})
  end

  for side <- [:elixir, :rust] do
    test "the #{side} side deploys, and rolls back from a release that cannot connect", site do
      side = unquote(side)
      site = Map.update!(site, side, &roll(site, side, &1))
      bad = boot(site.platform, side, 200, cookie: "wrong")
      site = Map.update!(site, side, &roll(site, side, &1))
      refute Platform.ready?(bad)
      Platform.stop(site.platform, [bad], :TERM)
      assert_whole(site, site.elixir, site.rust)
      assert failures(site) == []
    end
  end

  for {story, signal, offset} <- [{"crashes", :KILL, 0}, {"scales to zero", :TERM, 10}] do
    test "the Rust side #{story}", site do
      stop(site, site.rust, unquote(signal))
      rust = start(site, :rust, Enum.map(site.rust, &(&1.n + unquote(offset))))
      assert_whole(site, site.elixir, rust)
      assert failures(site) == []
    end

    test "the Elixir side #{story}", site do
      stop(site, site.elixir, unquote(signal))
      assert Enum.all?(site.rust, &Platform.ready?/1)

      pods =
        for %{n: n} <- site.elixir,
            do: boot(site.platform, :elixir, n + unquote(offset), volume: n)

      elixir = serve(site, pods)
      assert_whole(site, elixir, site.rust)
      # Only the quotes need the side that was down.
      assert Enum.uniq(failures(site)) -- [503] == []
    end
  end

  defp boot(platform, :rust, n, opts), do: Platform.boot_rust(platform, n, opts)

  defp boot(platform, :elixir, n, opts) do
    pod = Platform.boot(platform, n, opts)
    Beam.on(pod, Code, :require_file, [Path.expand("examples/checkout/catalog.exs")])
    {:ok, _pid} = Beam.on(pod, Supervisor, :start_child, [MyApp.Supervisor, {Catalog, @cluster}])
    pod
  end

  defp start(site, side, numbers),
    do: serve(site, for(n <- numbers, do: boot(site.platform, side, n, [])))

  defp serve(site, pods) do
    pods = Platform.await_ready(pods)
    Agent.update(site.balancer, &%{&1 | pods: pods ++ &1.pods}, :infinity)
    pods
  end

  defp stop(site, pods, signal) do
    Agent.update(site.balancer, &%{&1 | pods: &1.pods -- pods}, :infinity)
    Platform.stop(site.platform, pods, signal)
  end

  defp roll(site, side, pods) do
    Enum.flat_map(pods, fn old ->
      new = start(site, side, [old.n + 10])
      stop(site, [old], :TERM)
      new
    end)
  end

  # Requests run in the balancer, so that none is in flight when a pod is removed from it.
  defp send_requests(balancer) do
    Agent.update(
      balancer,
      &%{&1 | results: Enum.map(&1.pods, fn pod -> request(pod) end) ++ &1.results},
      :infinity
    )

    Process.sleep(50)
    send_requests(balancer)
  end

  defp request(%{http: _port} = pod), do: with(200 <- Platform.get(pod, "/quote/tea"), do: :ok)

  defp request(pod),
    do: with({:ok, _revision} <- Beam.on(pod, KV, :put, [@cluster, "last", pod.n]), do: :ok)

  # Ends the requests.
  defp failures(site) do
    results = Agent.get_and_update(site.balancer, &{&1.results, %{&1 | pods: []}}, :infinity)
    assert :ok in results
    Enum.reject(results, &(&1 == :ok))
  end

  # The Elixir pods have all votes and data, each side reaches the other, and nothing ran twice.
  defp assert_whole(site, [first | _] = elixir, rust) do
    eventually(fn ->
      {:ok, members} = Beam.on(first, Leader, :members, [@cluster])
      MapSet.new(for m <- members, m.voter, do: m.node) == MapSet.new(elixir, & &1.node)
    end)

    eventually(fn -> Platform.call(first, :singleton?, []) end)
    assert {:ok, 1, _revision} = Beam.on(first, KV, :get, [@cluster, "kept"])
    assert Enum.uniq(Platform.call(first, :call_games, [@games, :score])) == [ok: 0]

    for pod <- rust do
      eventually(fn -> request(pod) == :ok end)
      assert Beam.on(first, GenServer, :call, [{:tax, pod.node}, 100]) == 20
    end

    eventually(fn ->
      holders = for lock <- Beam.on(first, Lock, :list, [@cluster]), do: node(lock.pid)
      Enum.any?(rust, &(&1.node in holders))
    end)

    assert site.platform.probe |> elem(1) |> File.read!() == ""
  end
end
