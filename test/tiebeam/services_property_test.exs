# Runs random operations on services and their watches, through crashes of the server. After each
# round, a watch's first list plus its events must equal `Services.list/2`, and only watched scopes
# may be cached. The seed determines the operations, but not how the processes interleave.
defmodule Tiebeam.ServicesPropertyTest do
  use ExUnit.Case

  import Support.Eventually

  alias Support.ServiceActor, as: Actor
  alias Tiebeam.Services.Cache

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @runs if System.get_env("TIEBEAM_FULL") == "1", do: 120, else: 12
  @rounds 12
  @actors 5

  # Per run. One more would stop the cluster.
  @crashes 3

  @scopes [:services, :other]
  @names [1, 1.0, :_, "api", %{a: 1}]
  @metas [%{zone: 1}, %{zone: 1.0}, %{zone: 1, port: 2}]

  # It takes several time slices to send a burst of changes to a crowd of watches, and to scan the
  # bystanders.
  @crowd 70
  @burst 70
  @bystanders 1_800

  test "a watch's first list and its events add up to the current list" do
    deferred = Enum.flat_map(1..@runs, &run/1)
    assert Enum.any?(deferred)
  end

  # Returns whether each round deferred work.
  defp run(run) do
    seed = ExUnit.configuration()[:seed]
    :rand.seed(:exsss, {seed, run, 0})
    start_supervised!({Tiebeam, name: @cluster})
    bystander = start_actor(if rem(run, 6) == 0, do: [{:register, 1..@bystanders, []}], else: [])
    crashes = Enum.take_random(1..@rounds, @crashes)

    {deferred, actors} =
      Enum.map_reduce(1..@rounds, List.duplicate(nil, @actors), fn round, actors ->
        plan = plan(round in crashes)
        actors = Enum.map(actors, &(&1 || start_actor([])))
        {deferred?, faults} = play(plan, actors)

        assert faults == [],
               "run #{run}, round #{round}: #{inspect(faults, limit: 20)} after #{inspect(plan)}; " <>
                 "replay with `mix test #{__ENV__.file} --seed #{seed}`"

        {deferred?, Enum.map(actors, &if(Process.alive?(&1), do: &1))}
      end)

    for actor <- [bystander | actors], actor != nil, do: kill(actor)
    eventually(fn -> cached_scopes() == [] end)
    stop_supervised!({Tiebeam, @cluster})
    deferred
  end

  # ---- plans

  # - `burst`: the scope of a burst of changes that precedes the steps, if any.
  # - `queued?`: whether the steps wait in the server's mailbox, ahead of any deferred work.
  # - `crash`: when the server is killed: between two turns, or after a number of reductions.
  defp plan(crash?) do
    %{
      burst: Enum.random([nil, :services, :services, :other]),
      queued?: :rand.uniform(3) > 1,
      steps: for(_ <- 1..:rand.uniform(12), do: {:rand.uniform(@actors) - 1, operation()}),
      crash: if(crash?, do: Enum.random([:between_turns, :rand.uniform(100_000)]))
    }
  end

  defp operation do
    {name, scope} = {Enum.random(@names), Enum.random(@scopes)}
    options = [scope: scope, tags: some([:a, :b]), meta: Enum.random([nil | @metas])]

    # A watch without a name caches its whole scope, so one scope seldom has any.
    nameless? = :rand.uniform(if scope == :other, do: 5, else: 2) == 1
    topic = if nameless?, do: [scope: scope], else: [scope: scope, name: name]
    filter = topic ++ some(tag: Enum.random([:a, [:a, :b]]), meta: Enum.random(@metas))

    Enum.random([
      {:register, [name], options},
      {:register, [name], options},
      {:register, @names, options},
      {:unregister, name, scope: scope},
      {:watch, filter, 1},
      {:watch, topic, 1},
      {:watch, topic, 1},
      {:unwatch, :rand.uniform(100)},
      {:unwatch, :all},
      {:unwatch, :all},
      :exit
    ])
  end

  defp some(list), do: Enum.filter(list, fn _element -> :rand.uniform(2) == 1 end)

  # ---- rounds

  # Returns whether the server deferred work, and the faults.
  defp play(plan, actors) do
    server = Process.whereis(:tiebeam)
    {provider, crowd} = prepare_burst(plan.burst)
    if plan.queued?, do: :erlang.suspend_process(server)

    if provider do
      kill(provider)
      if plan.queued?, do: spin(fn -> info(server, :message_queue_len) > 0 end)
    end

    for {position, operation} <- plan.steps do
      actor = Enum.at(actors, position)
      if operation == :exit, do: kill(actor), else: Actor.perform(actor, operation)
      if plan.queued?, do: spin(fn -> info(actor, :status) in [:waiting, nil] end)
    end

    deferred? = finish(server, plan)
    alive = Enum.filter(crowd ++ actors, &Actor.await/1)
    faults = faults(alive, if(plan.crash, do: 1, else: 0))
    assert plan.crash || Process.whereis(:tiebeam) == server
    Enum.each(crowd, &kill/1)
    {deferred?, faults}
  end

  defp prepare_burst(nil), do: {nil, []}

  defp prepare_burst(scope) do
    provider = start_actor([{:register, 1..@burst, scope: scope, tags: [:a, :burst]}])
    {provider, [start_actor([{:watch, [scope: scope, tag: :burst], @crowd}])]}
  end

  # Lets the server handle the steps, and crashes it. Returns whether it was seen to defer work.
  defp finish(server, %{crash: reductions} = plan) when is_integer(reductions) do
    limit = info(server, :reductions) + reductions
    if plan.queued?, do: :erlang.resume_process(server)
    spin(fn -> info(server, :reductions) >= limit end)
    crash(server)
    false
  end

  defp finish(server, plan) do
    send(server, {:system, {self(), :suspended}, :suspend})
    if plan.queued?, do: :erlang.resume_process(server)
    assert_receive {:suspended, :ok}
    deferred? = deferred?()
    if plan.crash, do: crash(server), else: :sys.resume(server)
    deferred?
  end

  defp crash(server) do
    Process.exit(server, :kill)
    eventually(fn -> Process.whereis(:tiebeam) not in [nil, server] end)
  end

  defp faults(actors, max_repeats) do
    # The server learns of an exit a moment later, and logs it in the turn that deletes the row.
    eventually(fn ->
      Enum.all?(@scopes, fn scope ->
        Enum.all?(Cache.local_pids(@cluster, {scope, :any}), &Process.alive?/1)
      end)
    end)

    results = Enum.map(actors, &Actor.check/1)
    repeats = Enum.sum(Enum.map(results, & &1.repeats))

    # The monitor of an exited watcher may still be on its way.
    watchers = [{{{:watch, :"$1", :_}, :_, :_, :_}, [], [:"$1"]}]
    eventually(fn -> Enum.all?(:ets.select(Cache.table(@cluster), watchers), &(&1 in actors)) end)
    eventually(fn -> not deferred?() end)
    unwatched = cached_scopes() -- Enum.flat_map(results, & &1.scopes)

    Enum.flat_map(results, & &1.faults) ++
      for(scope <- unwatched, do: {:cached_without_a_watch, scope}) ++
      for(_ <- :ets.match(Cache.table(@cluster), {{:change, :_}, :_, :_}), do: :left_in_the_log) ++
      if(repeats > max_repeats, do: [repeated_events: repeats], else: [])
  end

  defp cached_scopes do
    rows = [{{{:service, :"$1", :_, :_}, :_, :_}, [], [:"$1"]}]
    Enum.uniq(:ets.select(Cache.table(@cluster), rows))
  end

  defp deferred?, do: :sys.get_state(:tiebeam).names.notifier.services.deferred?

  # ---- processes

  defp start_actor(operations) do
    {:ok, actor} = Actor.start_link(@cluster)
    Enum.each(operations, &Actor.perform(actor, &1))
    assert Actor.await(actor)
    actor
  end

  defp kill(actor) do
    Process.unlink(actor)
    Process.exit(actor, :kill)
  end

  defp info(pid, item), do: with({^item, value} <- Process.info(pid, item), do: value)

  # Steers the interleaving, on which no assertion depends. A sleep would outlast a time slice.
  defp spin(fun), do: Enum.any?(1..2_000, fn _attempt -> fun.() or not :erlang.yield() end)
end
