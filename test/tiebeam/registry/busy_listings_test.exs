# Listings beside local processes that have pending signals.
defmodule Tiebeam.Registry.BusyListingsTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.{DynamicSupervisor, GlobalRegistry, Group, Registry, Ring, Services}
  alias Tiebeam.Registry.API.RemoteRequest
  alias Tiebeam.Registry.Reads.{Listing, Scan}

  @moduletag :extended

  @cluster BusyListed
  @supervisor {@cluster, "children"}
  @count 200
  @all [{{:_, :"$1", :_}, [], [:"$1"]}]

  setup do
    Support.SingleVoter.start(@cluster)
    start_supervised!({GlobalRegistry, keys: :unique, name: Unique, cluster: @cluster})
    start_supervised!({GlobalRegistry, keys: :duplicate, name: Duplicate, cluster: @cluster})
    :ok
  end

  test "no listing shows a process that the caller has just killed" do
    for key <- 1..@count, do: start_supervised!({Agent, fn -> register(key) end}, id: key)

    for {name, list} <- listings(@count + 1) do
      # A strong name is released some time after its holder has exited.
      eventually(fn -> Registry.Strong.count(@cluster) == @count end)
      {:ok, victim} = Agent.start(fn -> register(@count + 1) end)
      before = length(list.())
      Process.exit(victim, :kill)
      assert length(list.()) < before, "#{name} shows the process"
    end
  end

  test "a listing drops exited processes and keeps its order, with or without a budget" do
    {exited, monitor} = spawn_monitor(fn -> :ok end)
    assert_receive {:DOWN, ^monitor, :process, ^exited, :normal}
    rows = for key <- [3, 1, 1, 1.0, 2], pid <- [exited, self(), exited], do: {key, pid}

    for budget <- [0, Listing.budget()] do
      {listed, _budget} = Listing.filter(rows, &elem(&1, 1), budget)
      assert listed === for(key <- [3, 1, 1, 1.0, 2], do: {key, self()})
    end
  end

  test "on a saturated node, no listing waits for each process" do
    # Its manager holds each partition under a name.
    options = [name: "children", consistency: :eventual]
    start_supervised!({DynamicSupervisor, [cluster: @cluster] ++ options})
    eventually(fn -> Ring.owned(@supervisor) != [] and not Ring.rebalancing?(@supervisor) end)

    members =
      for key <- 1..@count do
        child = %{id: key, start: {Agent, :start_link, [__MODULE__, :register, [key]]}}
        {:ok, pid} = DynamicSupervisor.start_child(@supervisor, child, 60_000)
        pid
      end

    others = [
      publish: fn -> Group.publish(@cluster, :shared, {:"$gen_cast", {:cast, & &1}}) end,
      children: fn -> DynamicSupervisor.children(@supervisor) end,
      which_children: fn -> DynamicSupervisor.which_children(@supervisor) end,
      owned: fn -> Ring.owned(@supervisor) end
    ]

    calls = listings(@count) ++ others
    # Loads the code, which is a wait too.
    for {_name, call} <- calls, do: call.()
    manager = Tiebeam.Placement.Manager.whereis(@cluster, :ring, "children")
    saturate([manager | members])

    assert waits(fn -> Enum.each(members, &Process.alive?/1) end) > div(@count, 4)
    waits = for {name, call} <- calls, do: {name, waits(call)}
    assert Enum.filter(waits, &(elem(&1, 1) > div(@count, 4))) == []
  end

  def register(key) do
    for scope <- [:default, :strong],
        do: :ok = Registry.register(@cluster, key, self(), %{tags: [:tag]}, scope: scope)

    for group <- [key, :shared], do: :ok = Group.join(@cluster, group, self())
    for registry <- [Unique, Duplicate], do: {:ok, _} = GlobalRegistry.register(registry, key, 1)
    {:ok, _owner} = GlobalRegistry.register(Duplicate, :shared, 1)
    :ok = Services.register(@cluster, :service, tags: [:tag])
  end

  # Each returns a list that depends on every process, up to the one with the key `last`.
  defp listings(last) do
    by_key = for key <- 1..last, do: {{key, :"$1", :_}, [], [:"$1"]}
    {:long_read, read_groups} = RemoteRequest.parse(:groups)

    names =
      for scope <- [:default, :strong] do
        options = [scope: scope]

        [
          names: fn -> Registry.names(@cluster, options) end,
          tagged: fn -> Registry.names(@cluster, [tag: :tag] ++ options) end,
          local_names: fn -> Registry.local_names(@cluster, options) end,
          select: fn -> Registry.select(@cluster, @all, options) end,
          limit: fn -> Registry.select(@cluster, @all, [limit: 10_000] ++ options) end,
          by_key: fn -> Registry.select(@cluster, by_key, options) end
        ]
      end

    selects =
      for registry <- [Unique, Duplicate],
          spec <- [@all, by_key],
          do: {registry, fn -> GlobalRegistry.select(registry, spec) end}

    List.flatten(names, selects) ++
      [
        count: fn -> List.duplicate(nil, Registry.count(@cluster, scope: :strong)) end,
        all_names: fn -> Enum.to_list(Scan.names(@cluster, :application)) end,
        members: fn -> Group.members(@cluster, :shared) end,
        local_members: fn -> Group.local_members(@cluster, :shared) end,
        lookup: fn -> Group.lookup(@cluster, :shared) end,
        groups: fn -> Group.groups(@cluster) end,
        all_groups: fn -> read_groups.(@cluster) end,
        services: fn -> Services.list(@cluster, tag: :tag) end,
        watch: fn -> watched([]) end,
        watch_by_name: fn -> watched(name: :service) end,
        dispatch: &dispatched/0
      ]
  end

  defp watched(filter) do
    {:ok, watch, services} = Services.watch(@cluster, filter)
    :ok = Services.unwatch(@cluster, watch)
    services
  end

  defp dispatched do
    GlobalRegistry.dispatch(Duplicate, :shared, &Process.put(:dispatched, &1))
    Process.get(:dispatched)
  end

  # With one scheduler, the run queue is equally long on every machine.
  defp saturate(pids) do
    dirty = :erlang.system_info(:dirty_cpu_schedulers_online)
    schedulers = :erlang.system_flag(:schedulers_online, 1)

    on_exit(fn ->
      :erlang.system_flag(:schedulers_online, schedulers)
      :erlang.system_flag(:dirty_cpu_schedulers_online, dirty)
    end)

    for pid <- pids, do: spawn_link(fn -> signal(pid) end)
  end

  # Signals the process once in each pass of the run queue.
  defp signal(pid) do
    Process.demonitor(Process.monitor(pid))
    Enum.reduce(1..300, &+/2)
    :erlang.yield()
    signal(pid)
  end

  # Counts how often the caller of `fun` is scheduled out.
  defp waits(fun) do
    {caller, monitor} = spawn_monitor(fn -> receive do: (:go -> fun.()) end)
    :erlang.trace(caller, true, [:running])
    send(caller, :go)
    assert_receive {:DOWN, ^monitor, :process, ^caller, :normal}
    delivered = :erlang.trace_delivered(caller)
    assert_receive {:trace_delivered, ^caller, ^delivered}
    count_traces(caller, 0)
  end

  defp count_traces(caller, count) do
    receive do
      {:trace, ^caller, :out, _function} -> count_traces(caller, count + 1)
      {:trace, ^caller, :in, _function} -> count_traces(caller, count)
    after
      0 -> count
    end
  end
end
