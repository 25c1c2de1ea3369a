# The cost of reads beside many names, and bursts of registrations.
defmodule Tiebeam.Registry.LoadTest do
  use Support.NodeCase

  alias Tiebeam.{DynamicSupervisor, GlobalRegistry, Group, Registry}

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @supervisor {@cluster, "s"}
  @names [{{:"$1", :_, :_}, [], [:"$1"]}]

  setup do
    start_supervised!({Tiebeam, name: @cluster, expect: 1})
    :ok
  end

  test "small reads cost the same beside many unrelated names" do
    start_supervised!({GlobalRegistry, keys: :unique, name: Small, cluster: @cluster})
    start_supervised!({DynamicSupervisor, cluster: @cluster, name: "s", settle: 10})
    for key <- 1..10, do: {:ok, _owner} = GlobalRegistry.register(Small, key, nil)
    # The first run loads modules.
    [_first, few] = [reductions(), reductions()]

    for scope <- [:default, :large, :tiebeam_children],
        n <- 1..5_000,
        do: :ok = Registry.register(@cluster, {"other", n}, self(), nil, scope: scope)

    for {read, cost} <- reductions(), do: assert(cost < few[read] + 2_500, "#{read}: #{cost}")
  end

  defp reductions do
    spec = %{id: 1, start: {Agent, :start_link, [Map, :new, []]}}
    {:ok, child} = DynamicSupervisor.start_child(@supervisor, spec)

    reads = [
      select: fn -> GlobalRegistry.select(Small, [{{:"$1", :_, :_}, [], [:"$1"]}]) end,
      names: fn -> Registry.names(@cluster, scope: Small) end,
      unused_scope: fn -> [] = Registry.names(@cluster, scope: :unused) end,
      local_names: fn -> Registry.local_names(@cluster, scope: Small) end,
      names_of: fn -> Registry.names_of(@cluster, child, scope: Small) end,
      failing_children: fn -> DynamicSupervisor.failing_children(@supervisor) end,
      count_children: fn -> %{active: 1} = DynamicSupervisor.count_children(@supervisor) end,
      terminate_child: fn -> :ok = DynamicSupervisor.terminate_child(@supervisor, child) end
    ]

    for {name, read} <- reads do
      {name,
       Task.await(Task.async(fn -> read.() && elem(Process.info(self(), :reductions), 1) end))}
    end
  end

  test "scopes beyond the table limit keep their names apart" do
    for n <- 1..1_030, scope = :"scope_#{n}" do
      :ok = Registry.register(@cluster, n, self(), nil, scope: scope)
      assert Registry.names(@cluster, scope: scope) == [n]
      if n < 1_020, do: :ok = Registry.unregister(@cluster, n, scope: scope)
    end

    assert Registry.names(@cluster) == []
  end

  test "a burst waits outside the server's mailbox" do
    server = Process.whereis(:tiebeam)
    :erlang.suspend_process(server)
    callers = burst(4_000, &Group.join(@cluster, &1, self()))
    eventually(fn -> Enum.all?(callers, &(Process.info(&1, :status) == {:status, :waiting})) end)
    assert elem(Process.info(server, :message_queue_len), 1) < 1_500
    :erlang.resume_process(server)
    await(callers)
  end

  test "a mass exit reaches the server one batch at a time" do
    callers = burst(1_000, &Registry.register(@cluster, &1, self()))
    await(callers)
    %{watcher: watcher} = :sys.get_state(:tiebeam).names.holders
    :sys.get_state(watcher)
    :sys.suspend(:tiebeam)
    for caller <- callers, Process.unlink(caller), do: Process.exit(caller, :kill)

    eventually(fn ->
      Process.info(watcher, :current_function) == {:current_function, {:gen, :do_call, 4}}
    end)

    {:messages, messages} = Process.info(Process.whereis(:tiebeam), :messages)
    assert Enum.count(messages, &match?({:exited, ^watcher, _pids}, &1)) == 1
    :sys.resume(:tiebeam)
    eventually(fn -> Registry.count(@cluster) == 0 end)
  end

  test "a process is monitored once, and forgotten when it exits" do
    holders = fn -> :sys.get_state(:tiebeam).names.holders end
    watched = fn -> Tiebeam.Native.pid_set_list(holders.().watched) end
    pids = for _ <- 1..1_500, do: spawn(Process, :sleep, [:infinity])

    for round <- 1..2, pid <- pids do
      :ok = Registry.register(@cluster, {round, pid}, pid)
      :ok = Group.join(@cluster, round, pid)
      :ok = Registry.unregister(@cluster, {round, pid})
    end

    # A new watcher reads the set, and a new server fills it in several batches.
    for helper <- [nil, holders.().watcher, Process.whereis(:tiebeam)] do
      if helper do
        Process.exit(helper, :kill)
        eventually(fn -> Process.whereis(:tiebeam) not in [nil, helper] end)
        eventually(fn -> holders.().watcher != helper end)
      end

      watcher = holders.().watcher
      :sys.get_state(watcher)
      assert pids -- watched.() == []

      for pid <- pids do
        {:monitored_by, monitors} = Process.info(pid, :monitored_by)
        assert Enum.count(monitors, &(&1 == watcher)) == 1
      end
    end

    for pid <- pids, do: Process.exit(pid, :kill)
    eventually(fn -> pids -- watched.() == pids end)
    assert Group.members(@cluster, 1) == []
  end

  test "a large purge runs in batches, and spares the entries that return meanwhile" do
    for {name, keys} <- [{Names, :unique}, {Topics, :duplicate}],
        do:
          start_supervised!(
            {GlobalRegistry, keys: keys, name: name, scope: :s, cluster: @cluster}
          )

    test = self()
    add = &for(what <- [:registered, :joined], n <- &1, do: {what, {{:s, n}, test, nil, &2}})

    purged = {:purge_started, :a@h, :down}
    keys = &(for(n <- &1, do: {:s, n}) ++ for(n <- &1, do: {:s, n, test}))
    returned = [1, 1_500, 3_000]
    encode = &Tiebeam.Codec.encode/1

    change = fn changes ->
      :sys.replace_state(:tiebeam, &%{&1 | names: Registry.Driver.change(&1.names, changes)})
    end

    change.(add.(1..3_000, :a@h) ++ [purged, {:purge_batch, :a@h, keys.(1..256), false}])

    state =
      change.(add.(1..1_500, :a@h) ++ [purged] ++ add.(returned, :a@h) ++ add.([2_000], :b@h))

    assert length(state.names.purges) == 2

    change.([
      {:unregistered, {:s, encode.(1)}, encode.(test), :exited},
      {:registered, {{:s, 1}, test, nil, :a@h}}
    ])

    for range <- [257..3_000, 1..1_500],
        do: change.([{:purge_batch, :a@h, keys.(Enum.to_list(range) -- returned), true}])

    assert :sys.get_state(:tiebeam).names.purges == []

    for keys <- [
          Registry.names(@cluster, scope: :s),
          Group.groups(@cluster, scope: :s),
          GlobalRegistry.keys(Names, test),
          GlobalRegistry.keys(Topics, test)
        ],
        do: assert(Enum.sort(keys) == [1, 1_500, 2_000, 3_000])

    assert Registry.count(@cluster, scope: :s) == 4
  end

  test "a limited select survives a table that shrinks" do
    {exited, monitor} = spawn_monitor(fn -> :ok end)
    assert_receive {:DOWN, ^monitor, :process, _pid, :normal}
    test = self()

    # Rows of exited processes are skipped, so a select continues through the whole table.
    for scope <- [:default, :other] do
      :ok = Registry.register(@cluster, :live, test, nil, scope: scope)
      table = Registry.Scopes.table(@cluster, scope)
      for n <- 1..20_000, do: :ets.insert(table, {{scope, n}, exited, nil, node()})
      select = fn -> Registry.select(@cluster, @names, scope: scope, limit: 2) end
      selects = Stream.repeatedly(fn -> send(test, {:selected, scope, select.()}) end)
      {reader, monitor} = spawn_monitor(fn -> Stream.run(selects) end)
      assert_receive {:selected, ^scope, [:live]}, 60_000

      # Stop the reader in the middle of the next select.
      {:reductions, start} = Process.info(reader, :reductions)
      eventually(fn -> elem(Process.info(reader, :reductions), 1) > start + 50_000 end)
      :erlang.suspend_process(reader)
      for n <- 1..20_000, do: :ets.delete(table, {scope, n})
      flush_selected(scope)
      :erlang.resume_process(reader)

      assert_receive {:selected, ^scope, names}, 60_000
      assert names == [:live]
      Process.exit(reader, :kill)
      assert_receive {:DOWN, ^monitor, :process, _pid, :killed}, 60_000
      assert select.() == [:live]
      refute :ets.info(table, :safe_fixed)
    end
  end

  defp flush_selected(scope) do
    receive do
      {:selected, ^scope, _names} -> flush_selected(scope)
    after
      0 -> :ok
    end
  end

  for {scope, count} <- [default: 100_000, strong: 20_000] do
    @tag :full
    test "a burst of #{count} #{scope} registrations fails no caller" do
      options = [scope: unquote(scope)]
      await(burst(unquote(count), &Registry.register(@cluster, &1, self(), nil, options)))
      assert Registry.count(@cluster, options) == unquote(count)
    end
  end

  defp burst(count, register) do
    test = self()

    callers =
      for n <- 1..count do
        spawn_link(fn ->
          receive do: (:go -> send(test, {:result, register.(n)}))
          Process.sleep(:infinity)
        end)
      end

    Enum.each(callers, &send(&1, :go))
    callers
  end

  defp await(callers) do
    for _caller <- callers do
      assert_receive {:result, result}, 60_000
      assert result == :ok
    end
  end
end
