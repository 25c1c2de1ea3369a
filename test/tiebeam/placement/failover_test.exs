# The work of a frozen node moves long before net ticks close its connection.
defmodule Tiebeam.Placement.FailoverTest do
  use ExUnit.Case

  @moduletag :extended

  import Tiebeam.Test,
    only: [start_cluster: 2, call: 4, start_child: 2, pause_node: 1, resume_node: 1]

  alias Support.{CounterChild, NamedChild, RustPeer}
  alias Tiebeam.{DynamicSupervisor, Outbox, Pool, Ring, Singleton}

  @cluster Test.Cluster
  @supervisor {@cluster, "s"}
  @ids Enum.to_list(1..20)

  # Well below the 45 seconds after which net ticks may close the connection.
  defp eventually(fun), do: Tiebeam.Test.eventually(fun, within: 30_000)

  defp start(kinds, consistency, options) do
    supervisor =
      {DynamicSupervisor, cluster: @cluster, name: "s", consistency: consistency, settle: 50}

    options = [evict: false] ++ options

    nodes =
      start_cluster(kinds,
        name: @cluster,
        options: options,
        children: [supervisor],
        program: RustPeer.program(),
        rust_args: ["--evict", "off"]
      )

    [first, second | _] = nodes
    await_shares(first, [first, second])
    nodes
  end

  defp await_shares(observer, nodes) do
    share = div(256, length(nodes))
    owned = &length(call(observer, Ring, :partitions, [@supervisor, &1.node]))
    eventually(fn -> Enum.all?(nodes, &(owned.(&1) == share)) end)
  end

  defp start_children(node) do
    for id <- @ids,
        do:
          {:ok, _pid} =
            call(node, DynamicSupervisor, :start_child, [
              @supervisor,
              NamedChild.spec(@cluster, id)
            ])
  end

  # Waits until `observer` finds all `ids` on exactly these nodes. Returns their processes.
  defp await_running(observer, ids, nodes) do
    expected = MapSet.new(nodes, & &1.node)

    eventually(fn ->
      pids = call(observer, NamedChild, :whereis, [@cluster, ids])
      MapSet.new(pids, fn {_id, pid} -> pid && node(pid) end) == expected and pids
    end)
  end

  defp active(node), do: call(node, DynamicSupervisor, :count_children, [@supervisor]).active

  for {consistency, tags} <- [strong: [], eventual: [:full]] do
    for tag <- tags, do: @tag(tag)

    @tag consistency: consistency
    test "a frozen node's children and singletons fail over (#{consistency})", %{
      consistency: consistency
    } do
      raft = if consistency == :strong, do: [voters: :all, session_ttl: 1_500], else: []
      [survivor, frozen, _rust] = start([:beam, :beam, :rust], consistency, raft)
      start_children(survivor)
      child = NamedChild.spec(@cluster, :single)

      singleton =
        {Singleton,
         cluster: @cluster, name: "one", child: child, consistency: consistency, settle: 50}

      start_child(frozen, singleton)
      await_running(survivor, [:single], [frozen])
      start_child(survivor, singleton)
      await_running(survivor, @ids, [survivor, frozen])

      pause_node(frozen)
      moved = await_running(survivor, [:single | @ids], [survivor])
      eventually(fn -> active(survivor) == length(@ids) end)
      assert frozen.node in call(survivor, Node, :list, [])

      resume_node(frozen)
      await_shares(survivor, [survivor, frozen])
      await_running(survivor, @ids, [survivor, frozen])
      eventually(fn -> active(survivor) == length(@ids) and active(frozen) == length(@ids) end)

      # The stale registration of the thawed node did not displace the new singleton.
      if consistency == :strong,
        do: assert(await_running(frozen, [:single], [survivor]).single == moved.single)
    end
  end

  test "a frozen node's pool replica fails over" do
    [survivor, frozen, _rust] =
      start([:beam, :beam, :rust], :strong, voters: :all, session_ttl: 1_500)

    pool = {@cluster, "p"}
    spec = {Pool, cluster: @cluster, name: "p", child: {CounterChild, 1}, replicas: 1, settle: 50}
    hosts = fn observer -> observer |> call(Pool, :workers, [pool]) |> Enum.map(&node/1) end
    start_child(frozen, spec)
    eventually(fn -> hosts.(survivor) == [frozen.node] end)
    start_child(survivor, spec)
    assert call(survivor, Pool, :call, [pool, :up]) == {:ok, 1}

    pause_node(frozen)
    eventually(fn -> survivor.node in hosts.(survivor) end)
    for count <- 1..20, do: assert(call(survivor, Pool, :call, [pool, :up]) == {:ok, count})
    assert frozen.node in call(survivor, Node, :list, [])

    resume_node(frozen)
    eventually(fn -> hosts.(frozen) == [survivor.node] end)
    assert call(frozen, Pool, :call, [pool, :get]) == {:ok, 20}
  end

  @tag :full
  test "a frozen Rust node's children fail over" do
    [beam | hosts] =
      start_cluster([:beam, :rust, :rust],
        name: @cluster,
        options: [voters: :all, evict: false],
        program: RustPeer.program(),
        rust_args: ["--evict", "off", "--fixture"]
      )

    [survivor, frozen] = hosts
    for host <- hosts, do: call(beam, :erpc, :call, [host.node, :fixture, :run_children, ["s"]])
    await_shares(beam, hosts)

    for id <- @ids do
      child = %{id: id, start: {:factory, "worker", 60}}
      {:ok, _pid} = call(beam, DynamicSupervisor, :start_child, [@supervisor, child])
    end

    pause_node(frozen)

    eventually(fn ->
      children = call(beam, DynamicSupervisor, :children, [@supervisor])

      Enum.count(children, fn {_id, pid} -> is_pid(pid) and node(pid) == survivor.node end) ==
        length(@ids)
    end)

    resume_node(frozen)
    await_shares(beam, hosts)
    eventually(fn -> active(beam) == length(@ids) end)
  end

  @tag :full
  test "outbox messages keep their order while their receivers move" do
    [sender, other] = start([:beam, :beam], :strong, voters: :all)
    start_children(sender)
    start_child(sender, {Outbox, cluster: @cluster})
    drain = [{@cluster, {:ring, "s"}}, other.node]

    for number <- 1..60 do
      if number == 10, do: call(sender, Kernel, :spawn, [Tiebeam.Placement, :drain, drain])
      for id <- @ids, do: :ok = call(sender, Outbox, :send, [@cluster, id, number])
    end

    await_running(sender, @ids, [sender])
    eventually(fn -> call(sender, Outbox, :count, [@cluster]) == 0 end)

    for id <- @ids,
        do: assert(call(sender, NamedChild, :received, [@cluster, id]) == Enum.to_list(1..60))
  end
end
