defmodule Tiebeam.Registry.RouteCacheTest do
  use Support.NodeCase

  alias Tiebeam.{Group, Pool, Registry, Ring, Singleton}
  alias Tiebeam.Placement.Manager
  alias Tiebeam.Registry.Reads.RouteCache

  @cluster __MODULE__.Cluster
  @target {@cluster, "p"}

  setup do
    start_supervised!({Tiebeam, name: @cluster})
    :ok
  end

  # Nothing is cached without a worker.
  defp start_workers do
    pid = start_supervised!({Agent, fn -> nil end})

    for kind <- [:pool, :singleton],
        do: :ok = Group.join(@cluster, Manager.workers(kind, "p"), pid)

    :ok = Group.join(@cluster, Manager.group(:ring, "p"), pid)
  end

  defp fetch(kind, value), do: RouteCache.fetch(@cluster, kind, "p", fn -> value end)

  defp change(changes),
    do: :sys.replace_state(:tiebeam, &%{&1 | names: Registry.Driver.change(&1.names, changes)})

  test "every change to a group invalidates the cached value" do
    start_workers()

    for {kind, group} <- [
          pool: Manager.group(:pool, "p"),
          pool: Manager.workers(:pool, "p"),
          singleton: Manager.workers(:singleton, "p"),
          ring: Manager.group(:ring, "p")
        ],
        key = {:default, group, self()},
        joined = {:joined, {{:default, group}, self(), nil, :a@h}},
        write <- [
          fn -> :ok = Group.join(@cluster, group, self(), 1) end,
          fn -> :ok = Group.join(@cluster, group, self(), 2) end,
          fn -> :ok = Group.leave(@cluster, group, self()) end,
          fn -> change([joined]) end,
          fn -> change([{:purged, :a@h, 1, :down, [key]}]) end,
          fn -> change([joined, {:purge_started, :a@h, :down}]) end,
          fn -> change([{:purge_batch, :a@h, [key], true}]) end
        ] do
      assert fetch(kind, [:old]) == [:old]
      assert fetch(kind, []) == [:old]
      write.()
      assert fetch(kind, []) == []
    end
  end

  test "a value that was read before a change is not served after it" do
    start_workers()

    RouteCache.fetch(@cluster, :pool, "p", fn ->
      :ok = Group.join(@cluster, Manager.workers(:pool, "p"), self())
      assert fetch(:pool, [:new]) == [:new]
      [:old]
    end)

    assert fetch(:pool, [:new]) == [:new]
  end

  @tag :capture_log
  test "a server restart clears the cache" do
    start_workers()
    assert fetch(:pool, [:old]) == [:old]
    Process.exit(Process.whereis(:tiebeam), :kill)
    eventually(fn -> fetch(:pool, []) == [] end)
  end

  @tag :capture_log
  test "a ring's cached count follows random changes and crashes" do
    {group, key} = {Manager.group(:ring, "p"), "key"}
    pids = for id <- 1..3, do: start_supervised!({Agent, fn -> nil end}, id: id)
    :ok = Group.join(@cluster, group, self(), %{partitions: 4_096})

    for step <- 1..200 do
      pid = Enum.random(pids)

      cond do
        rem(step, 90) == 0 ->
          server = Process.whereis(:tiebeam)
          Process.exit(server, :kill)
          eventually(fn -> Process.whereis(:tiebeam) not in [nil, server] end)
          :sys.get_state(:tiebeam)

        :rand.uniform(3) == 1 ->
          Group.leave(@cluster, group, pid)

        true ->
          partitions = Enum.random(1..4_096)
          :ok = Group.join(@cluster, group, Enum.random([self(), pid]), %{partitions: partitions})
      end

      # No partition has an owner.
      count = Enum.max(for {_pid, meta} <- Manager.all(@cluster, :ring, "p"), do: meta.partitions)
      assert Ring.partition_for(@target, key) == Tiebeam.Placement.partition(key, count)
    end
  end

  test "a cached worker that has exited is not chosen" do
    pid = spawn(fn -> Process.sleep(:infinity) end)

    for kind <- [:pool, :singleton],
        do: :ok = Group.join(@cluster, Manager.workers(kind, "p"), pid)

    assert {Pool.cast(@target, :request), Singleton.whereis_name(@target)} == {:ok, pid}

    :sys.suspend(:tiebeam)
    Process.exit(pid, :kill)
    assert Singleton.whereis_name(@target) == :undefined

    for route <- [:any, :local_first, {:key, 1}],
        do: assert(Pool.cast(@target, :request, route: route) == {:error, :no_worker})

    :sys.resume(:tiebeam)
  end

  test "an unknown pool or singleton reads no group and leaves no row" do
    for kind <- [:pool, :singleton],
        do: assert(RouteCache.fetch(@cluster, kind, "p", &flunk/0) == [])

    assert Pool.cast(@target, :request) == {:error, :no_worker}
    assert :ets.lookup(@cluster, {:workers, :pool, "p"}) == []
  end
end
