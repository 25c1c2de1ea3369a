# The life cycle and the limits of a `Tiebeam.GlobalRegistry` on one node.
defmodule Tiebeam.GlobalRegistryTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.GlobalRegistry

  @cluster MyApp.Cluster

  setup do
    start_supervised!({Tiebeam, name: @cluster}, restart: :temporary)
    :ok
  end

  doctest GlobalRegistry

  defp start(options \\ []) do
    options = Keyword.merge([keys: :unique, name: Reg, cluster: @cluster], options)
    start_supervised!({GlobalRegistry, options}, id: make_ref(), restart: :temporary)
  end

  test "a :via value is not part of the key" do
    start()
    {:ok, pid} = Agent.start_link(fn -> 1 end, name: {:via, GlobalRegistry, {Reg, Mailer, :idle}})

    assert Agent.start(fn -> 1 end, name: {:via, GlobalRegistry, {Reg, Mailer, :busy}}) ==
             {:error, {:already_started, pid}}

    assert Tiebeam.Registry.lookup(@cluster, Mailer, scope: Reg) == {pid, :idle}

    {:ok, _owner} = GlobalRegistry.register(Reg, :me, nil)
    assert GlobalRegistry.send({Reg, :me}, :hello) == :hello
    assert_received :hello
    assert_raise ArgumentError, fn -> GlobalRegistry.send({Reg, :nobody}, :hello) end
  end

  test "a new registry lists its scope's existing entries" do
    Process.register(self(), Listener)
    :ok = Tiebeam.Registry.register(@cluster, "name", self(), 1, scope: :shared)
    :ok = Tiebeam.Group.join(@cluster, "group", self(), 2, scope: :shared)
    start(scope: :shared, listeners: [Listener, NotRunning])
    start(name: Topics, keys: :duplicate, scope: :shared)

    assert_received {:register, Reg, "name", _pid, 1}
    assert {GlobalRegistry.keys(Reg, self()), GlobalRegistry.count(Reg)} == {["name"], 1}
    assert {GlobalRegistry.keys(Topics, self()), GlobalRegistry.count(Topics)} == {["group"], 1}

    assert {:error, {{:scope_taken, Reg}, _child}} =
             start_supervised(
               {GlobalRegistry, keys: :unique, name: Other, cluster: @cluster, scope: :shared}
             )
  end

  for keys <- [:unique, :duplicate] do
    test "#{keys} entries outlive the server but not the registry" do
      Process.flag(:trap_exit, true)
      start(keys: unquote(keys))
      {:ok, owner} = GlobalRegistry.register(Reg, :key, :value)
      :ok = GlobalRegistry.put_meta(Reg, :put, 1)

      server = Process.whereis(:tiebeam)
      Process.exit(server, :kill)
      eventually(fn -> Process.whereis(:tiebeam) not in [nil, server] end)
      :sys.get_state(:tiebeam)
      assert {GlobalRegistry.keys(Reg, self()), GlobalRegistry.count(Reg)} == {[:key], 1}

      GenServer.stop(Reg, :shutdown)
      assert_receive {:EXIT, ^owner, :shutdown}

      assert_raise ArgumentError, "unknown registry: Reg", fn ->
        GlobalRegistry.lookup(Reg, :key)
      end

      start(keys: unquote(keys))
      assert {GlobalRegistry.lookup(Reg, :key), GlobalRegistry.meta(Reg, :put)} == {[], :error}
    end
  end

  test "entries outlive the owner of the cluster's tables" do
    # The second round kills an owner that inherited its tables.
    for registry <- [Reg, Other] do
      # It is killed before it learns of the new scope's table.
      table_owner = :ets.info(@cluster, :owner)
      :sys.suspend(table_owner)
      start(name: registry)
      {:ok, owner} = GlobalRegistry.register(registry, :key, nil)
      eventually(fn -> Tiebeam.Registry.Scopes.table(@cluster, registry) end)
      {:parent, supervisor} = Process.info(table_owner, :parent)
      Process.exit(table_owner, :kill)
      eventually(fn -> :ets.info(@cluster, :owner) not in [table_owner, supervisor] end)
      # The supervisor replies only after it has restarted the table owner.
      Supervisor.count_children(supervisor)
      :sys.get_state(owner)
      assert GlobalRegistry.lookup(registry, :key) == [{self(), nil}]
      assert GlobalRegistry.lookup(Reg, :key) == [{self(), nil}]
    end
  end

  @tag :capture_log
  test "registered processes exit when the cluster's tables are lost" do
    Process.flag(:trap_exit, true)
    start()
    {:ok, owner} = GlobalRegistry.register(Reg, :key, nil)
    table_owner = :ets.info(@cluster, :owner)
    :ets.delete(Tiebeam.Table.index_of(@cluster))
    Process.exit(table_owner, :kill)
    assert_receive {:EXIT, ^owner, {:shutdown, :cluster_stopped}}
  end

  test "deleted metadata leaves no rows, whatever its key" do
    start()

    rows = fn ->
      for table <- [Reg, Tiebeam.Table.groups_of(@cluster)], do: :ets.info(table, :size)
    end

    before = rows.()

    for key <- Support.Keys.all() do
      :ok = GlobalRegistry.put_meta(Reg, key, 1)
      assert GlobalRegistry.meta(Reg, key) == {:ok, 1}
      :ok = GlobalRegistry.delete_meta(Reg, key)
      assert GlobalRegistry.meta(Reg, key) == :error
    end

    assert rows.() == before
  end

  test "parallel dispatch runs in tasks, and reaches each entry once" do
    Process.flag(:trap_exit, true)
    start(keys: :duplicate, partitions: 4)
    for n <- 1..20, do: Agent.start_link(fn -> GlobalRegistry.register(Reg, :topic, n) end)
    test = self()
    callback = &for({_pid, n} <- &1, do: send(test, {n, self()}))
    assert GlobalRegistry.dispatch(Reg, :topic, callback, parallel: true) == :ok
    for n <- 1..20, do: assert_received({^n, task} when task != test)
    refute_received _other
  end

  test "a lock is released on return, raise or exit" do
    start()
    test = self()
    assert GlobalRegistry.lock(Reg, 1, fn -> GlobalRegistry.lock(Reg, 1.0, &self/0) end) == test
    assert_raise RuntimeError, fn -> GlobalRegistry.lock(Reg, 1, fn -> raise "failed" end) end

    hold = fn ->
      send(test, :held)
      Process.sleep(:infinity)
    end

    holder = spawn(fn -> GlobalRegistry.lock(Reg, 1, hold) end)
    assert_receive :held
    waiter = Task.async(fn -> GlobalRegistry.lock(Reg, 1, fn -> Process.alive?(holder) end) end)
    eventually(fn -> Process.info(waiter.pid, :status) == {:status, :waiting} end)
    Process.exit(holder, :kill)
    refute Task.await(waiter)
  end

  for name <- [{@cluster, Mailer, 1}, {@cluster, :mailer, :idle}, {@cluster, "a", 1}, {Reg, 1}] do
    test "the Horde-style name #{inspect(name)} raises in Tiebeam.Registry" do
      start()

      for name <- [{@cluster, :users, "ada"}, {@cluster, Reg, :a}, {@cluster, :users, :a, nil}],
          do: assert(Tiebeam.Registry.register_name(name, self()) == :yes)

      assert_raise ArgumentError, ~r/use (\{:via, )?Tiebeam.GlobalRegistry/, fn ->
        Tiebeam.Registry.register_name(unquote(Macro.escape(name)), self())
      end
    end
  end

  test "exceeding a limit raises without side effects" do
    start()
    large = String.duplicate("x", 5_000)
    {:ok, _owner} = GlobalRegistry.register(Reg, :key, 1)

    for change <- [
          fn -> GlobalRegistry.register(Reg, large, 1) end,
          fn -> GlobalRegistry.register(Reg, :other, large) end,
          fn -> GlobalRegistry.update_value(Reg, :key, fn _ -> large end) end,
          fn -> GlobalRegistry.put_meta(Reg, :key, large) end
        ],
        do: assert_raise(ArgumentError, ~r/the limit is/, change)

    assert GlobalRegistry.select(Reg, [{{:"$1", :_, :"$2"}, [], [{{:"$1", :"$2"}}]}]) == [key: 1]
    assert GlobalRegistry.meta(Reg, :key) == :error
  end

  test "invalid options raise" do
    for {change, message} <- [
          {[cluster: nil], ~r/:cluster is required/},
          {[cluster: Missing], ~r/cluster Missing is not running/},
          {[keys: nil], ~r/:unique or :duplicate/},
          {[listeners: [self()]], ~r/registered names/},
          {[scope: :strong], ~r/:strong/},
          {[on_conflict: :ignore], ~r/:on_conflict/},
          {[members: :auto], ~r/unknown option :members/}
        ] do
      options = Keyword.merge([keys: :unique, name: Reg, cluster: @cluster], change)
      assert_raise ArgumentError, message, fn -> GlobalRegistry.start_link(options) end
    end
  end
end
