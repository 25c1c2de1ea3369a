# The cost of a read must not depend on unrelated data, unless its reference names the scan. Costs
# are the caller's reductions, which include the rows that ETS visits.
defmodule Tiebeam.ReadCostTest do
  use ExUnit.Case

  import ExUnit.CaptureIO
  import Support.Eventually

  alias Support.{Bank, CounterChild, PoolWorker}
  alias Tiebeam.{Capabilities, DynamicSupervisor, GlobalRegistry, Group, KV, Leader, Lock}
  alias Tiebeam.{Metrics, Outbox, Placement, Pool, Registry, Ring, Services, Singleton}
  alias Tiebeam.{StateMachine, Status}
  alias Tiebeam.Status.Checks

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @pool {@cluster, "pool"}
  @singleton {@cluster, "singleton"}

  # Each is also a ring.
  @supervisors [{@cluster, :strong}, {@cluster, :eventual}]

  # Entries of each kind. A scan costs at least one reduction for each.
  @unrelated 3_000
  @max_growth 3

  @all [{{:_, :"$1", :_}, [], [:"$1"]}]
  @no_match [{{:_, :_, :"$1"}, [{:==, :"$1", :absent}], [true]}]

  test "reductions reveal a scan that finds nothing, in each kind of table" do
    for type <- [:set, :ordered_set] do
      table = :ets.new(__MODULE__, [type, :public])
      scan = {:ets, :match, [table, {:_, :absent}]}
      before = cost(scan)
      :ets.insert(table, for(n <- 1..@unrelated, do: {n, nil}))
      assert cost(scan) >= before + div(@unrelated, 2)
    end
  end

  test "a read ignores unrelated data, unless its reference names the scan" do
    holder = start_features()
    reads = reads(holder)
    list_locks = {Lock, :list, [@cluster]}
    before = Map.new([list_locks | reads ++ scans(holder)], &{&1, cost(&1)})

    add_unrelated_entries()
    assert grown([list_locks], before) == []
    add_unrelated_locks()
    assert grown(reads, before) == []

    for {{module, function, _arguments}, _costs} <- grown(scans(holder), before) do
      assert reference(module, function) =~ ~r/\bscan/i,
             "the reference of #{inspect(module)}.#{function} does not name its scan"
    end
  end

  defp reads(holder) do
    membership_reads() ++
      name_reads(holder) ++
      group_reads() ++ global_registry_reads(holder) ++ raft_reads() ++ placement_reads()
  end

  defp membership_reads do
    [
      {Tiebeam, :members, [@cluster]},
      {Tiebeam, :nodes, [@cluster, [kind: :beam]]},
      {Tiebeam, :member, [@cluster, node()]},
      {Tiebeam, :health, [@cluster]},
      {Tiebeam, :metrics, [@cluster]},
      {Checks, :failures, [@cluster, :health]},
      {Checks, :failures, [@cluster, {:ready, 1, false}]},
      {Capabilities, :of, [@cluster, node()]},
      {Capabilities, :all?, [@cluster, "pdf"]},
      {Capabilities, :missing, [@cluster, "pdf"]},
      {Capabilities, :nodes, [@cluster, "pdf"]},
      {Outbox, :count, [@cluster]}
    ]
  end

  defp name_reads(holder) do
    by_name =
      for scope <- [:default, :strong, Unique],
          {function, argument} <-
            [whereis: :key, whereis: :absent, lookup: :key, registered?: :key, await: :key] ++
              for(spec <- literal_specs(), do: {:select, spec}),
          do: {Registry, function, [@cluster, argument, [scope: scope]]}

    by_name ++
      [
        {Registry, :token, [@cluster, :key]},
        {Registry, :whereis_name, [{@cluster, :key}]},
        {Registry, :count, [@cluster]},
        {Registry, :names_of, [@cluster, holder, [scope: Unique]]},
        {Registry, :names_of, [@cluster, holder, [scope: :small]]},
        {Registry, :names, [@cluster, [scope: :small]]},
        {Registry, :local_names, [@cluster, [scope: :small]]},
        {Registry, :select, [@cluster, @all, [scope: :small]]}
      ]
  end

  defp group_reads do
    [
      {Group, :members, [@cluster, :key]},
      {Group, :members, [@cluster, :key, [hide_suspect: true]]},
      {Group, :members, [@cluster, %{absent: :_}]},
      {Group, :local_members, [@cluster, :key]},
      {Group, :lookup, [@cluster, :key]},
      {Group, :groups, [@cluster, [scope: :small]]},
      {Group, :publish, [@cluster, :key, {:"$gen_cast", {:cast, & &1}}]},
      {Group, :call, [@cluster, :key, {:get, & &1}]},
      {Services, :list, [@cluster, [name: :key]]},
      {Services, :list, [@cluster, [scope: :small]]}
    ]
  end

  defp global_registry_reads(holder) do
    calls =
      [
        lookup: [:key],
        match: [:key, :_],
        count_match: [:key, :_],
        keys: [holder],
        values: [:key, holder],
        count: [],
        dispatch: [:key, & &1],
        meta: [:key],
        lock: [:key, fn -> :ok end]
      ] ++
        for(function <- [:select, :count_select], spec <- literal_specs(), do: {function, [spec]})

    both =
      for {function, arguments} <- calls,
          registry <- [Unique, Duplicate],
          do: {GlobalRegistry, function, [registry | arguments]}

    [{GlobalRegistry, :whereis_name, [{Unique, :key}]} | both]
  end

  defp literal_specs do
    for keys <- [[:key], [:key, {:absent, 1}, {:absent, 1.5}]],
        do: for(key <- keys, do: {{key, :"$1", :_}, [], [:"$1"]})
  end

  defp raft_reads do
    keys =
      for function <- [:get, :list],
          options <- [[], [consistency: :local]],
          do: {KV, function, [@cluster, "key", options]}

    leader = for f <- [:leader?, :leader, :term, :await, :members], do: {Leader, f, [@cluster]}

    queries =
      for options <- [[], [consistency: :local]],
          do: {StateMachine, :query, [Bank, :total, options]}

    keys ++ leader ++ queries ++ [{StateMachine, :info, [Bank]}]
  end

  defp placement_reads do
    rings =
      for ring <- @supervisors,
          {function, arguments} <- [
            partition_for: [:key],
            node_for: [:key],
            owner: [0],
            owns?: [:key],
            owned: [],
            partitions: [node()],
            members: [],
            followers: [0],
            rebalancing?: []
          ],
          do: {Ring, function, [ring | arguments]}

    supervisors =
      for supervisor <- @supervisors,
          {function, arguments} <- [
            whereis: [:key],
            call: [:key, :get],
            children: [],
            which_children: [],
            count_children: [],
            failing_children: []
          ],
          do: {DynamicSupervisor, function, [supervisor | arguments]}

    rings ++
      supervisors ++
      [
        {Pool, :workers, [@pool]},
        {Pool, :members, [@pool]},
        {Pool, :call, [@pool, :request]},
        {Placement, :participants, [{@cluster, {:pool, "pool"}}]},
        {Singleton, :owner, [@singleton]},
        {Singleton, :whereis_name, [@singleton]},
        {Singleton, :call, [@singleton, :request]}
      ]
  end

  defp scans(holder) do
    [
      {Registry, :count, [@cluster, [scope: :strong]]},
      {Registry, :names, [@cluster, [tag: :absent]]},
      {Registry, :names_of, [@cluster, holder]},
      {Registry, :local_names, [@cluster]},
      {Registry, :select, [@cluster, @no_match]},
      {Group, :groups, [@cluster]},
      {Services, :list, [@cluster, [tag: :absent]]},
      {GlobalRegistry, :select, [Duplicate, @no_match]},
      {GlobalRegistry, :count_select, [Unique, @no_match]},
      {Metrics, :prometheus, [@cluster]},
      {Status, :print, [@cluster]}
    ]
  end

  # Returns the process that has the entries that are read.
  defp start_features do
    Support.SingleVoter.start(@cluster)
    worker = {PoolWorker, nil}

    for {module, options} <- [
          {GlobalRegistry, keys: :unique, name: Unique, meta: [key: 1]},
          {GlobalRegistry, keys: :duplicate, name: Duplicate, meta: [key: 1]},
          {Capabilities, capabilities: ["pdf"]},
          {Outbox, []},
          {Bank, name: "bank"},
          {Pool, name: "pool", child: worker},
          {Singleton, name: "singleton", child: worker},
          {DynamicSupervisor, name: "unrelated"}
        ],
        do: start_supervised!({module, [cluster: @cluster] ++ options})

    for {_cluster, consistency} = supervisor <- @supervisors do
      options = [cluster: @cluster, name: consistency, consistency: consistency]
      start_supervised!({DynamicSupervisor, options})
      eventually(fn -> Ring.owned(supervisor) != [] and not Ring.rebalancing?(supervisor) end)
      {:ok, _pid} = DynamicSupervisor.start_child(supervisor, CounterChild.spec(:key), 60_000)
    end

    {:ok, _reply} = Pool.call(@pool, :request, 60_000)
    {:ok, _reply} = Singleton.call(@singleton, :request, 60_000)
    {:ok, _revision} = KV.put(@cluster, "key", 1)

    register = fn ->
      add_entries(:key)
      :ok = Registry.register(@cluster, :key, self(), nil, scope: :small)
      :ok = Services.register(@cluster, :key, scope: :small)
      {:ok, _token} = Lock.acquire(@cluster, :key)
    end

    start_supervised!({Agent, register})
  end

  defp add_entries(key) do
    # A conflict policy has a row of its own.
    :ok = Registry.register(@cluster, key, self(), nil, on_conflict: :exit)
    :ok = Registry.register(@cluster, key, self(), nil, scope: :strong)
    :ok = Group.join(@cluster, key, self())
    :ok = Services.register(@cluster, key, tags: [key])
    for name <- [Unique, Duplicate], do: {:ok, _owner} = GlobalRegistry.register(name, key, nil)
  end

  defp add_unrelated_entries do
    concurrently(fn n ->
      add_entries({:unrelated, n})
      # These sort before and after the key that is read.
      {:ok, _revision} = KV.put(@cluster, Enum.at(["a#{n}", "z#{n}"], rem(n, 2)), n)
      child = CounterChild.spec(n)
      {:ok, _pid} = DynamicSupervisor.start_child({@cluster, "unrelated"}, child, 60_000)
    end)
  end

  defp add_unrelated_locks,
    do: concurrently(&({:ok, _token} = Lock.acquire(@cluster, {:unrelated, &1})))

  # The processes stay alive, and so keep their entries.
  defp concurrently(add) do
    count = 50

    holders =
      for first <- 1..count do
        holder = start_supervised!({Agent, fn -> nil end}, id: make_ref())
        Agent.cast(holder, fn nil -> Enum.each(first..@unrelated//count, add) end)
        holder
      end

    for holder <- holders, do: :ok = Agent.get(holder, & &1, :infinity)
  end

  defp grown(calls, before) do
    for call <- calls,
        cost = cost(call),
        cost >= @max_growth * before[call],
        do: {call, before: before[call], after: cost}
  end

  # The minimum omits code loading and the filling of caches. The heap is large, because a garbage
  # collection counts as reductions.
  defp cost({module, function, arguments}) do
    measure = fn ->
      Process.flag(:min_heap_size, 100_000)
      :erlang.garbage_collect()

      for _run <- 1..3 do
        {:reductions, before} = Process.info(self(), :reductions)
        apply(module, function, arguments)
        elem(Process.info(self(), :reductions), 1) - before
      end
    end

    {costs, _output} = with_io(fn -> Task.await(Task.async(measure), :infinity) end)
    Enum.min(costs)
  end

  defp reference(module, function) do
    {:docs_v1, _line, _language, _format, _moduledoc, _metadata, docs} = Code.fetch_docs(module)
    for {{:function, ^function, _arity}, _, _, %{"en" => text}, _} <- docs, into: "", do: text
  end
end
