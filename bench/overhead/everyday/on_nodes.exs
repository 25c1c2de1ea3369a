# The modules that run on the nodes. The script's value is their list.

[
  defmodule Bench.Everyday.Server do
    use GenServer

    def start_link(options), do: GenServer.start_link(__MODULE__, nil, options)

    @impl true
    def init(nil), do: {:ok, nil}

    @impl true
    def handle_call(request, _from, nil), do: {:reply, request, nil}

    @impl true
    def handle_cast(_request, nil), do: {:noreply, nil}

    @impl true
    def handle_info(_event, nil), do: {:noreply, nil}
  end,
  defmodule Bench.Everyday.Partition do
    use Tiebeam.Ring

    @impl true
    def handle_call(_partition, _key, request, state), do: {:reply, request, state}
  end,
  defmodule Bench.Everyday.Setup do
    # Starts Tiebeam and its peers, and gives them the same entries.

    alias Bench.Everyday.{Partition, Server}
    alias Tiebeam.{DynamicSupervisor, GlobalRegistry, Group, KV, Pool, Ring, Services, Singleton}

    @compile {:no_warn_undefined, :syn}

    @cluster Bench.Cluster

    def start(nodes) do
      {:ok, _} = Application.ensure_all_started(:tiebeam)
      :ok = :logger.set_primary_config(:level, :error)

      if syn?() do
        {:ok, _} = Application.ensure_all_started(:syn)
        :ok = :syn.add_node_to_scopes([:bench])
      end

      children = [
        %{id: :pg, start: {:pg, :start_link, []}},
        {Registry, keys: :unique, name: Bench.Local},
        {Server, name: Server},
        {Tiebeam, name: @cluster, voters: nodes, data_dir: :memory},
        {GlobalRegistry, keys: :unique, name: Bench.Global, cluster: @cluster},
        {Pool, cluster: @cluster, name: "pool", child: {Server, []}},
        {Ring, cluster: @cluster, name: "ring", partitions: 64, handler: Partition},
        {Singleton, cluster: @cluster, name: "singleton", child: {Server, []}},
        {DynamicSupervisor, cluster: @cluster, name: "children"}
      ]

      {:ok, supervisor} = Supervisor.start_link(children, strategy: :one_for_one)
      Process.unlink(supervisor)
      :pg.join(:workers, Process.whereis(Server))
    end

    defp syn?, do: Code.ensure_loaded?(:syn)

    def ready?(nodes) do
      length(Pool.workers({@cluster, "pool"})) == length(nodes) and
        Singleton.whereis_name({@cluster, "singleton"}) != :undefined and
        Enum.all?(["ring", "children"], fn name ->
          Ring.members({@cluster, name}) == nodes and not Ring.rebalancing?({@cluster, name})
        end)
    end

    # The names are dealt out to the nodes in turn, so the first node has the name 1.
    def fill(nodes, count) do
      first = 1 + Enum.find_index(nodes, &(&1 == node()))

      for n <- first..count//length(nodes) do
        {:ok, pid} = GenServer.start(Server, nil)
        :ok = Tiebeam.Registry.register(@cluster, {:session, n}, pid)
        if syn?(), do: :ok = :syn.register(:bench, {:session, n}, pid)
        if n <= 10, do: join(:small, pid)

        if n <= div(count, 10) do
          join(:large, pid)
          :ok = Services.register(@cluster, n, tags: [n], pid: pid)
        end
      end

      if first == 1, do: add_single_entries()
      :ok
    end

    defp join(group, pid) do
      :ok = Group.join(@cluster, group, pid)
      :ok = :pg.join(group, pid)
      if syn?(), do: :ok = :syn.join(:bench, group, pid)
    end

    defp add_single_entries do
      for {module, registry} <- [{Registry, Bench.Local}, {GlobalRegistry, Bench.Global}],
          do: {:ok, _} = GenServer.start(Server, nil, name: {:via, module, {registry, :key}})

      child = Supervisor.child_spec({Server, []}, id: :child)
      {:ok, _} = DynamicSupervisor.start_child({@cluster, "children"}, child, 60_000)
      {:ok, _} = KV.put(@cluster, "flag", true)
      Application.put_env(:bench, :flag, true)
    end

    def replicated?(count) do
      Tiebeam.Registry.count(@cluster) >= count and
        length(:pg.get_members(:large)) == div(count, 10) and
        length(Services.list(@cluster)) == div(count, 10) and
        (not syn?() or :syn.registry_count(:bench) == count)
    end
  end,
  defmodule Bench.Everyday.Calls do
    # Each row has Tiebeam's call and the peer's. Both take the number of the repetition.

    alias Bench.Everyday.Server
    alias Tiebeam.{DynamicSupervisor, GlobalRegistry, Group, KV, Lock, Pool, Ring, Singleton}

    @compile {:no_warn_undefined, :syn}

    @cluster Bench.Cluster

    # Concurrent callers of the calls that send messages, as on a node that serves requests.
    @callers 8

    @event %{room: 7, users: for(n <- 1..20, do: %{id: n, name: "user #{n}"})}

    def rows(:names, _nodes, _count) do
      {local, remote} = {{:session, 1}, {:session, 2}}
      holder = Tiebeam.Registry.whereis(@cluster, local)
      vias = [&{:via, Tiebeam.Registry, {@cluster, &1}}, &{:via, :syn, {:bench, &1}}]

      registries = [
        {:via, GlobalRegistry, {Bench.Global, :key}},
        {:via, Registry, {Bench.Local, :key}}
      ]

      [
        row("`whereis`", "syn", 1, [
          fn _n -> ^holder = Tiebeam.Registry.whereis(@cluster, local) end,
          fn _n -> {^holder, _metadata} = :syn.lookup(:bench, local) end
        ]),
        row("`:via` call, local", "syn", @callers, for(via <- vias, do: call(via.(local)))),
        row("`:via` call, remote", "syn", @callers, for(via <- vias, do: call(via.(remote)))),
        row("start and stop under a `:via` name", "syn", @callers, Enum.map(vias, &start_stop/1)),
        row("update of metadata", "syn", 1, [
          &(:ok = Tiebeam.Registry.update_meta(@cluster, local, &1)),
          &(:ok = :syn.register(:bench, local, holder, &1))
        ]),
        row(
          "`GlobalRegistry` call, local",
          "`Registry`",
          @callers,
          Enum.map(registries, &call/1)
        ),
        row("`Tiebeam.nodes/2`", "`Node.list/1`", 1, [
          fn _n -> [_, _, _] = Tiebeam.nodes(@cluster, kind: :beam) end,
          fn _n -> [_, _, _] = Node.list([:this, :visible]) end
        ])
      ]
    end

    def rows(:groups, _nodes, count) do
      large = div(count, 10)
      members = &fn _n -> [_ | _] = Group.members(@cluster, &1) end

      by_size =
        for {group, size} <- [small: 10, large: large] do
          [
            row("members, group of #{size}, against `:pg`", "`:pg`", 1, [
              members.(group),
              fn _n -> [_ | _] = :pg.get_members(group) end
            ]),
            row("publish, group of #{size}", "`:pg` and `send`", 1, [
              fn _n -> :ok = Group.publish(@cluster, group, @event) end,
              fn _n -> Enum.each(:pg.get_members(group), &send(&1, @event)) end
            ])
          ]
        end

      List.flatten(by_size) ++
        [
          row("members, group of #{large}, against syn", "syn", 1, [
            members.(:large),
            fn _n -> [_ | _] = :syn.members(:bench, :large) end
          ]),
          row("join and leave, new group", "`:pg`", @callers, join_leave(& &1)),
          row(
            "join and leave, group of #{large}",
            "`:pg`",
            @callers,
            join_leave(fn _ -> :large end)
          )
        ]
    end

    def rows(:placement, nodes, _count) do
      {pool, ring} = {{@cluster, "pool"}, {@cluster, "ring"}}
      {singleton, supervisor} = {{@cluster, "singleton"}, {@cluster, "children"}}

      routed = [
        row("pool call", "`:pg` and a call", @callers, [
          &({:ok, _} = Pool.call(pool, &1)),
          &GenServer.call(random_worker(), &1)
        ]),
        row("pool call by key", "`:pg` and a call", @callers, [
          &({:ok, _} = Pool.call(pool, &1, route: {:key, &1})),
          &GenServer.call(worker_for(&1), &1)
        ]),
        row("pool cast", "`:pg` and a cast", @callers, [
          &(:ok = Pool.cast(pool, &1)),
          &GenServer.cast(random_worker(), &1)
        ]),
        row("ring call", "`:pg` and a call", @callers, [
          &({:ok, _} = Ring.call(ring, &1, &1)),
          &GenServer.call(worker_for(&1), &1)
        ])
      ]

      targets = [
        {"singleton", Singleton.whereis_name(singleton),
         &({:ok, _} = Singleton.call(singleton, &1))},
        {"supervised child", DynamicSupervisor.whereis(supervisor, :child),
         &({:ok, _} = DynamicSupervisor.call(supervisor, :child, &1))}
      ]

      routed ++
        for {target, pid, ours} <- targets,
            {place, node} <- [local: node(pid), remote: hd(nodes -- [node(pid)])] do
          row = row("#{target} call, #{place}", "a call to its pid", @callers, [ours, call(pid)])
          %{row | node: node}
        end
    end

    def rows(:raft, _nodes, _count) do
      [
        row("local read of a key", "`Application.get_env/2`", 1, [
          fn _n -> {:ok, true, _revision} = KV.get(@cluster, "flag", consistency: :local) end,
          fn _n -> true = Application.get_env(:bench, :flag) end
        ]),
        row("uncontended lock", "`:global.trans/2`", @callers, [
          &(:ok = Lock.trans(@cluster, &1, fn -> :ok end)),
          &(:ok = :global.trans({&1, self()}, fn -> :ok end))
        ])
      ]
    end

    defp row(label, peer, callers, calls),
      do: %{label: label, peer: peer, callers: callers, calls: calls, node: node()}

    defp call(server), do: &GenServer.call(server, &1)

    defp start_stop(via) do
      fn _n ->
        {:ok, pid} = GenServer.start(Server, nil, name: via.(System.unique_integer()))
        GenServer.stop(pid)
      end
    end

    defp join_leave(group) do
      [
        fn n ->
          :ok = Group.join(@cluster, group.(n), self())
          :ok = Group.leave(@cluster, group.(n), self())
        end,
        fn n ->
          :ok = :pg.join(group.(n), self())
          :ok = :pg.leave(group.(n), self())
        end
      ]
    end

    defp random_worker, do: Enum.random(:pg.get_members(:workers))

    defp worker_for(key) do
      workers = Enum.sort(:pg.get_members(:workers))
      Enum.at(workers, :erlang.phash2(key, length(workers)))
    end

    def repeat(call, count, callers) do
      1..callers
      |> Enum.map(fn first -> Task.async(fn -> Enum.each(first..count//callers, call) end) end)
      |> Task.await_many(:infinity)

      :ok
    end

    # Whether this node has handled the casts and replicated the changes. A round trip to each peer
    # flushes the connections, and is itself over after the pause.
    def settled? do
      for node <- [node() | Node.list()], do: GenServer.call({Server, node}, :flush, :infinity)
      Process.sleep(10)
      :erlang.statistics(:total_active_tasks) == 1
    end
  end
]
