# What survives a restart of the cluster, or of one of its processes.
defmodule Tiebeam.Registry.RestartTest do
  use Support.NodeCase

  alias Support.Starts
  alias Tiebeam.{DynamicSupervisor, GlobalRegistry, Group, Registry}
  alias Tiebeam.GlobalRegistry.{Match, Owner, Write}
  alias Tiebeam.Registry.View

  @moduletag :extended
  @moduletag :capture_log

  @cluster __MODULE__.Cluster
  @name {:via, GlobalRegistry, {Names, :worker}}

  setup do
    Process.register(self(), Listener)

    children = [
      {Tiebeam, name: @cluster, expect: 1},
      {GlobalRegistry, keys: :unique, name: Names, cluster: @cluster, listeners: [Listener]},
      {GlobalRegistry, keys: :duplicate, name: Topics, cluster: @cluster},
      {Starts, @name}
    ]

    start = {Supervisor, :start_link, [children, [strategy: :one_for_one, max_restarts: 0]]}
    top = start_supervised!(%{id: :top, start: start, type: :supervisor, restart: :temporary})
    assert_receive {:register, Names, :worker, worker, nil}
    %{top: top, worker: worker}
  end

  defp start_child(promise) do
    start_supervised!(
      {DynamicSupervisor, cluster: @cluster, name: "s", consistency: promise, settle: 10}
    )

    child = %{id: 1, start: {Agent, :start_link, [Map, :new, []]}}
    {:ok, pid} = DynamicSupervisor.start_child({@cluster, "s"}, child)
    pid
  end

  test "local entries and registrations survive a server crash", %{worker: worker} do
    child = start_child(:eventual)
    :ok = Registry.register(@cluster, :strong, self(), nil, scope: :strong)
    for n <- 1..2_000, do: :ok = Registry.register(@cluster, n, worker)
    {:ok, _owner} = GlobalRegistry.register(Topics, :topic, 1)
    server = Process.whereis(:tiebeam)
    :erlang.suspend_process(server)
    pending = Task.async(fn -> Group.join(@cluster, :group, worker) end)
    eventually(fn -> Process.info(pending.pid, :status) == {:status, :waiting} end)
    Process.exit(server, :kill)

    Enum.find(Stream.cycle(1..2_000), fn n ->
      assert {Registry.whereis(@cluster, n), GenServer.whereis(@name)} == {worker, worker}
      assert GlobalRegistry.lookup(Topics, :topic) == [{self(), 1}]
      not Process.alive?(pending.pid)
    end)

    assert Task.await(pending) == :ok
    assert_received {:tiebeam, @cluster, {:lost, :name, :strong, _token}}
    assert DynamicSupervisor.call({@cluster, "s"}, 1, {:get, fn _ -> self() end}) == {:ok, child}
    assert %{specs: 1, active: 1} = DynamicSupervisor.count_children({@cluster, "s"})
    refute_received {:unregister, Names, _key, _pid}
  end

  test "a helper crash loses no children or exits" do
    child = start_child(:strong)
    server = Process.whereis(:tiebeam)

    %{names: %{holders: %{watcher: watcher}}, membership: %{port_probe: port_probe}} =
      :sys.get_state(server)

    start = &elem(Starts.start({:via, Registry, {@cluster, :some, &1}}), 1)
    [exits_before, exits_after] = [start.(1), start.(2)]
    assert Registry.count(@cluster, scope: :some) == 2
    :sys.suspend(watcher)
    unmonitored = start.(3)
    Agent.stop(exits_before)
    for pid <- [watcher, port_probe], do: Process.exit(pid, :kill)
    for pid <- [exits_after, unmonitored], do: Agent.stop(pid)

    eventually(fn -> Registry.count(@cluster, scope: :some) == 0 end)
    assert Process.whereis(:tiebeam) == server
    assert DynamicSupervisor.children({@cluster, "s"}) == [{1, child}]
  end

  test "offline registrations are published after a restart", %{top: top, worker: worker} do
    subscribe = &({:ok, _owner} = GlobalRegistry.register(Topics, :topic, &1))
    subscribe.(1)
    Agent.get(worker, fn _state -> subscribe.(2) end)
    topic = [{self(), 1}, {worker, 2}, {self(), 3}]

    for leave? <- [false, true] do
      :ok = Registry.register(@cluster, :plain, self())
      if leave?, do: :ok = Tiebeam.leave(@cluster)
      :ok = Supervisor.terminate_child(top, {Tiebeam, @cluster})
      assert GenServer.whereis(@name) == worker
      assert GlobalRegistry.register(Names, :worker, 1) == {:error, {:already_registered, worker}}
      {:ok, _owner} = GlobalRegistry.register(Names, :offline, 1)
      assert GlobalRegistry.update_value(Names, :offline, &(&1 + 1)) == {2, 1}
      assert GlobalRegistry.select(Names, [{{:"$1", :_, 2}, [], [:"$1"]}]) == [:offline]
      GlobalRegistry.unregister_match(Topics, :topic, 3)
      subscribe.(3)
      assert GlobalRegistry.lookup(Topics, :topic) == topic

      {:ok, _pid} = Supervisor.restart_child(top, {Tiebeam, @cluster})
      eventually(fn -> Registry.lookup(@cluster, :offline, scope: Names) == {self(), 2} end)
      eventually(fn -> length(Group.members(@cluster, :topic, scope: Topics)) == 2 end)
      for registry <- [Names, Topics], do: :sys.get_state(registry)
      assert GlobalRegistry.lookup(Topics, :topic) == topic
      assert Registry.whereis(@cluster, :plain) == self()
      :ok = GlobalRegistry.unregister(Names, :offline)
      assert {GlobalRegistry.count(Names), GenServer.whereis(@name)} == {1, worker}
    end

    refute_received {:register, Names, :worker, _pid, _value}
  end

  test "listeners are notified once of a key that the server never saw", %{top: top} do
    [cluster] = for {{Tiebeam, _name}, pid, _, _} <- Supervisor.which_children(top), do: pid
    eventually(fn -> elem(Registry.Writes.Claim.gate(@cluster), 2) end)
    server = Process.whereis(:tiebeam)
    for pid <- [cluster, server], do: :sys.suspend(pid)
    {:ok, agent} = Agent.start_link(Map, :new, [])
    Agent.cast(agent, fn _state -> GlobalRegistry.register(Names, :pending, 1) end)
    eventually(fn -> GlobalRegistry.lookup(Names, :pending) == [{agent, 1}] end)
    Process.exit(server, :kill)
    :ok = Supervisor.terminate_child(top, {Tiebeam, @cluster})

    assert {:ok, _owner} = Agent.get(agent, & &1)
    assert_receive {:register, Names, :pending, ^agent, 1}
    {:ok, _pid} = Supervisor.restart_child(top, {Tiebeam, @cluster})
    eventually(fn -> Owner.view!(Names).offline == nil end)
    refute_received {:register, Names, _key, _pid, _value}
  end

  test "callers do not notice that the cluster stops and starts", %{top: top} do
    {:ok, _pid} = Supervisor.start_child(top, {DynamicSupervisor, cluster: @cluster, name: "s"})
    caller = Task.async(fn -> churn(0) end)

    for round <- 1..3 do
      :ok = Supervisor.terminate_child(top, {Tiebeam, @cluster})
      {:ok, _owner} = GlobalRegistry.register(Topics, round, nil)
      {:ok, _pid} = Supervisor.restart_child(top, {Tiebeam, @cluster})
      eventually(fn -> Group.members(@cluster, round, scope: Topics) == [self()] end)
    end

    send(caller.pid, :stop)
    Task.await(caller)
  end

  for {keys, scope} <- [unique: :slow, unique: :default, duplicate: :slow] do
    describe "a call that stalls during a restart (#{keys} keys, scope #{scope})" do
      setup do
        options = [keys: unquote(keys), scope: unquote(scope), name: Slow, cluster: @cluster]
        start_supervised!({GlobalRegistry, options})
        {:ok, _owner} = GlobalRegistry.register(Slow, :old, 1)
        %{scope: unquote(scope)}
      end

      test "reads the existing entries", context do
        for {read, expected} <- [
              {&View.lookup(&1, :old), [{self(), 1}]},
              {&View.values(&1, :old, self()), [1]},
              {&View.keys(&1, self()), [:old]},
              {&View.entries/1, [{:old, self(), 1}]},
              {&View.count/1, 1},
              {&Match.select(&1, [{{:"$1", :_, :_}, [], [:"$1"]}]), [:old]}
            ] do
          assert Owner.with_view(Slow, stalled(context, read)) == expected
          assert_entries(old: 1)
        end
      end

      test "registers a key that it can read at once", context do
        assert Owner.with_view(Slow, stalled(context, &Write.put(&1, :new, [2]))) == :ok
        assert_entries(new: 2, old: 1)
      end

      test "unregisters a key for good", context do
        assert Owner.with_view(Slow, stalled(context, &Write.put(&1, :old, []))) == :ok
        assert_entries([])
      end

      if keys == :unique do
        test "updates a value", context do
          assert Owner.with_view(Slow, stalled(context, &Write.update(&1, :old, 2))) == :ok
          assert_entries(old: 2)
        end

        test "does not take another process's key", %{worker: worker} = context do
          {:ok, _owner} = Agent.get(worker, fn _ -> GlobalRegistry.register(Slow, :held, 2) end)
          put = stalled(context, &Write.put(&1, :held, [3]))
          assert Owner.with_view(Slow, put) == {:error, {:taken, worker}}
          assert_entries(held: 2, old: 1)
        end
      end
    end
  end

  # Wraps `fun`. Its first call runs after a restart of the cluster, but before the registry has
  # restored its entries.
  defp stalled(%{top: top, scope: scope}, fun) do
    first = Owner.view!(Slow)

    fn
      ^first ->
        :sys.suspend(Slow)
        :ok = Supervisor.terminate_child(top, {Tiebeam, @cluster})
        {:ok, _pid} = Supervisor.restart_child(top, {Tiebeam, @cluster})
        # Creates the scope's table, which the registration fast path needs.
        :ok = Registry.register(@cluster, :other, self(), nil, scope: scope)
        :ok = Registry.unregister(@cluster, :other, scope: scope)

        try do
          fun.(first)
        after
          :sys.resume(Slow)
        end

      view ->
        fun.(view)
    end
  end

  # Checks the entries both at once and after they have been restored.
  defp assert_entries(expected) do
    spec = [{{:"$1", :_, :"$2"}, [], [{{:"$1", :"$2"}}]}]
    assert Enum.sort(GlobalRegistry.select(Slow, spec)) == expected
    eventually(fn -> Owner.view!(Slow).offline == nil end)
    assert Enum.sort(GlobalRegistry.select(Slow, spec)) == expected
  end

  defp churn(n) do
    for registry <- [Names, Topics] do
      {:ok, _owner} = GlobalRegistry.register(registry, :churn, n)
      assert GlobalRegistry.lookup(registry, :churn) == [{self(), n}]
      :ok = GlobalRegistry.unregister(registry, :churn)
    end

    receive do
      :stop -> :ok
    after
      0 -> churn(n + 1)
    end
  end
end
