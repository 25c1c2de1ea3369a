# What the listings of names and groups include.
defmodule Tiebeam.Registry.ListingsTest do
  use ExUnit.Case

  alias Tiebeam.{GlobalRegistry, Group, Metrics, Registry, Services}

  @moduletag :extended

  @cluster Listed
  @all [{{:_, :"$1", :_}, [], [:"$1"]}]

  setup do
    start_supervised!({Tiebeam, name: @cluster, expect: 1})
    start_supervised!({GlobalRegistry, keys: :unique, name: Unique, cluster: @cluster})
    start_supervised!({GlobalRegistry, keys: :duplicate, name: Duplicate, cluster: @cluster})
    :ok
  end

  defp start_holder(key) do
    register = fn ->
      for scope <- [:default, :strong],
          do: :ok = Registry.register(@cluster, key, self(), %{tags: [:tag]}, scope: scope)

      for group <- [key, :shared], do: :ok = Group.join(@cluster, group, self())
      for registry <- [Unique, Duplicate], do: GlobalRegistry.register(registry, key, :value)
      GlobalRegistry.register(Duplicate, :shared, :value)
      :ok = Services.register(@cluster, "service")
    end

    start_supervised!({Agent, register}, id: key)
  end

  test "no listing shows a local process that has exited" do
    exited = for key <- 1..20, do: start_holder(key)
    alive = start_holder(:alive)
    watcher = :sys.get_state(:tiebeam).names.holders.watcher
    :ok = :sys.suspend(watcher)
    for key <- 1..20, do: stop_supervised!(key)

    for scope <- [:default, :strong, Unique] do
      assert Registry.names(@cluster, scope: scope) == [:alive]
      assert Registry.local_names(@cluster, scope: scope) == [:alive]
      assert Registry.names_of(@cluster, hd(exited), scope: scope) == []
      assert Registry.select(@cluster, @all, scope: scope) == [alive]
      assert Registry.select(@cluster, @all, scope: scope, limit: 1) == [alive]
      assert [{:alive, ^alive, _meta}] = GenServer.call(:tiebeam, {:names, scope})
    end

    assert Registry.names(@cluster, tag: :tag) == [:alive]
    assert Registry.count(@cluster, scope: :strong) == 1
    assert Enum.map(GenServer.call(:tiebeam, :all_names), &elem(&1, 2)) == [alive, alive, alive]

    assert Group.members(@cluster, :shared) == [alive]
    assert Group.local_members(@cluster, :shared) == [alive]
    assert Group.lookup(@cluster, :shared) == [{alive, nil}]
    assert Enum.sort(Group.groups(@cluster)) == [:alive, :shared]
    groups = Map.new(GenServer.call(:tiebeam, :groups))
    assert groups == %{alive: [{alive, nil}], shared: [{alive, nil}]}
    assert [%{pid: ^alive}] = Services.list(@cluster)

    assert GlobalRegistry.lookup(Duplicate, :shared) == [{alive, :value}]
    assert GlobalRegistry.values(Duplicate, :shared, hd(exited)) == []
    assert GlobalRegistry.select(Unique, @all) == [alive]
    assert GlobalRegistry.select(Duplicate, @all) == [alive, alive]
    :ok = :sys.resume(watcher)
  end

  test "the metric and the request for all names cover every scope, but not Tiebeam's own names" do
    pid = start_holder(:key)
    :ok = Registry.register(@cluster, {:tiebeam, :singleton, :job}, pid)
    tags = %{tags: [:tag]}

    assert Enum.sort(GenServer.call(:tiebeam, :all_names)) ==
             [
               {Unique, :key, pid, :value},
               {:default, :key, pid, tags},
               {:strong, :key, pid, tags}
             ]

    assert Metrics.prometheus(@cluster) =~ "\ntiebeam_names 3\n"
  end
end
