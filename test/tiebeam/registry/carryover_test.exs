# What live processes keep across a restart of the cluster's child, or of its server.
defmodule Tiebeam.Registry.CarryoverTest do
  use Support.NodeCase

  alias Tiebeam.{Group, KV, Leader, Registry, Services, Test}

  @moduletag :extended
  @moduletag :capture_log

  @cluster __MODULE__.Cluster

  defp start_tree(options \\ []) do
    children = [{Tiebeam, [name: @cluster] ++ options}]
    start = {Supervisor, :start_link, [children, [strategy: :one_for_one]]}
    start_supervised!(%{id: :top, start: start, type: :supervisor})
  end

  defp restart(top, meanwhile \\ fn -> :ok end) do
    :ok = Supervisor.terminate_child(top, {Tiebeam, @cluster})
    meanwhile.()
    {:ok, _pid} = Supervisor.restart_child(top, {Tiebeam, @cluster})
  end

  defp idle, do: start_supervised!({Agent, fn -> nil end}, id: make_ref(), restart: :temporary)

  defp await_new(name, old), do: eventually(fn -> Process.whereis(name) not in [nil, old] end)

  for cause <- [:request, :leave, :kill] do
    test "names, groups and services outlive a restart after a #{cause}" do
      top = start_tree()
      [cart, member] = [idle(), idle()]
      via = {:via, Registry, {@cluster, :carts, "cart", 7}}
      :yes = Registry.register_name(elem(via, 2), cart)
      :ok = Group.join(@cluster, "room", member, :guest)
      :ok = Services.register(@cluster, "pdf", tags: ["fast"])

      for _round <- 1..2 do
        cause_restart(top, unquote(cause))
        assert Agent.start(fn -> nil end, name: via) == {:error, {:already_started, cart}}
        assert Registry.lookup(@cluster, "cart", scope: :carts) == {cart, 7}
        assert Registry.count(@cluster, scope: :carts) == 1
        assert Group.lookup(@cluster, "room") == [{member, :guest}]
        assert [%{name: "pdf"}] = Services.list(@cluster, tag: "fast")
      end

      Agent.stop(cart)
      eventually(fn -> Registry.count(@cluster, scope: :carts) == 0 end)
    end
  end

  defp cause_restart(top, :request), do: restart(top)

  defp cause_restart(top, :leave) do
    :ok = Tiebeam.leave(@cluster)
    restart(top)
  end

  defp cause_restart(top, :kill) do
    cluster = Process.whereis(@cluster)
    Process.exit(cluster, :kill)
    await_new(@cluster, cluster)
    Supervisor.which_children(top)
  end

  test "subscribers learn what changed while the cluster was stopped, and stay subscribed" do
    top = start_tree(expect: 1, data_dir: :memory)
    [gone, kept] = [idle(), idle()]
    :ok = Registry.register(@cluster, :gone, gone)
    :ok = Registry.register(@cluster, :kept, kept)
    :ok = Services.register(@cluster, "pdf", pid: gone)
    :ok = Registry.subscribe(@cluster, scope: :default)
    {:ok, watch, [_service]} = Services.watch(@cluster)
    {:ok, _leader, _term} = Leader.await(@cluster)
    {:ok, _revision} = KV.watch(@cluster, "k")

    restart(top, fn -> Agent.stop(gone) end)
    assert_receive {:tiebeam, @cluster, {:unregistered, :default, :gone, ^gone, _reason}}
    assert_receive {:tiebeam, @cluster, {:service, ^watch, :down, %{pid: ^gone}}}
    assert_receive {:tiebeam, @cluster, {:kv, :unwatched, "k"}}

    :ok = Registry.register(@cluster, :later, kept)
    :ok = Services.register(@cluster, "pdf", pid: kept)
    assert_receive {:tiebeam, @cluster, {:registered, :default, :later, ^kept, nil}}
    assert_receive {:tiebeam, @cluster, {:service, ^watch, :up, %{pid: ^kept}}}
    refute_received {:tiebeam, @cluster, {_change, :default, :kept, _pid, _detail}}
  end

  test "the rows are dropped with their last process, or with the cluster's last ancestor" do
    top = start_tree()
    holder = idle()
    :ok = Registry.register(@cluster, :name, holder)

    restart(top, fn ->
      monitor = Process.monitor(__MODULE__.Cluster.Carryover)
      Agent.stop(holder)
      assert_receive {:DOWN, ^monitor, :process, _holder, :normal}
    end)

    stop_supervised!(:top)
    test = self()

    {_pid, monitor} =
      spawn_monitor(fn ->
        {:ok, cluster} = Tiebeam.start_link(name: @cluster)
        :ok = Registry.register(@cluster, :name, test)
        Supervisor.stop(cluster)
      end)

    assert_receive {:DOWN, ^monitor, :process, _pid, :normal}
    start_tree()
    assert Registry.whereis(@cluster, :name) == nil
  end

  for {change, event} <- [
        {quote(do: &Registry.register(@cluster, :new, &1, nil, resolve: {Map, :new})),
         :registered},
        {quote(do: &Registry.unregister(@cluster, :old, pid: &1)), :unregistered},
        {quote(do: &Registry.update_meta(@cluster, :old, &1)), :updated},
        {quote(do: &Group.join(@cluster, :new, &1)), :joined},
        {quote(do: &Group.leave(@cluster, :old, &1)), :left}
      ] do
    test "a server that dies between a row and its event loses no #{event} event" do
      start_tree()
      pid = idle()
      :ok = Registry.register(@cluster, :old, pid)
      :ok = Group.join(@cluster, :old, pid)
      :ok = Registry.subscribe(@cluster)

      # The server then fails when it is about to send an event.
      :sys.replace_state(:tiebeam, &put_in(&1.names.notifier.subscriptions.publisher.queue, nil))

      server = Process.whereis(:tiebeam)
      caller = spawn(fn -> unquote(change).(pid) end)
      await_new(:tiebeam, server)
      Process.exit(caller, :kill)
      assert_receive {:tiebeam, @cluster, {unquote(event), :default, _name, ^pid, _detail}}
    end
  end

  describe "beside another node" do
    setup do
      [a, b] = Test.start_cluster(2, name: @cluster)
      %{a: a, b: b}
    end

    # Returns a process that only collects its messages.
    defp register(node, name, metadata, options) do
      pid = Test.call(node, :erlang, :spawn, [Process, :sleep, [:infinity]])
      :ok = on(node, :register, [name, pid, metadata, options])
      pid
    end

    defp on(node, function, arguments),
      do: Test.call(node, Registry, function, [@cluster | arguments])

    defp events(node, pid) do
      {:messages, messages} = Test.call(node, Process, :info, [pid, :messages])
      for {:tiebeam, @cluster, event} <- messages, do: elem(event, 0)
    end

    defp restart_node(node, :server) do
      server = Test.call(node, Process, :whereis, [:tiebeam])
      Test.call(node, Process, :exit, [server, :kill])
      eventually(fn -> Test.call(node, Process, :whereis, [:tiebeam]) not in [nil, server] end)
    end

    defp restart_node(node, :cluster) do
      for function <- [:terminate_child, :restart_child],
          do: Test.call(node, Supervisor, function, [Test.Supervisor, {Tiebeam, @cluster}])
    end

    for process <- [:server, :cluster] do
      test "standbys outlive a restart of the #{process}", %{a: a, b: b} do
        holders = for name <- [:db, :cancelled], do: register(a, name, nil, [])
        eventually(fn -> on(b, :count, []) == 2 end)
        standby = register(b, :db, :rates, on_conflict: :standby)
        cancelled = register(b, :cancelled, nil, on_conflict: :standby)

        restart_node(b, unquote(process))
        assert on(b, :unregister, [:cancelled]) == :ok
        eventually(fn -> on(b, :count, []) == 2 end)
        members = Test.call(b, Tiebeam.Table, :members_of, [@cluster])

        eventually(fn ->
          Test.call(b, Registry.Conflicts.Policies, :replaying_standby, [members, {:default, :db}]) ==
            nil
        end)

        assert on(a, :whereis, [:db]) == hd(holders)
        for pid <- holders, do: Test.call(a, Process, :exit, [pid, :kill])
        eventually(fn -> on(a, :lookup, [:db]) == {standby, :rates} end)
        eventually(fn -> List.last(events(b, standby)) == :promoted end)
        eventually(fn -> on(a, :whereis, [:cancelled]) == nil end)
        assert events(b, cancelled) == [:lost]
      end
    end

    test "a name that was taken during the stop keeps its new holder", %{a: a, b: b} do
      [loser, kept] = for name <- [:taken, :kept], do: register(b, name, nil, on_conflict: :exit)
      child = [Test.Supervisor, {Tiebeam, @cluster}]
      eventually(fn -> on(a, :count, []) == 2 end)
      :ok = Test.call(b, Supervisor, :terminate_child, child)
      eventually(fn -> on(a, :count, []) == 0 end)
      winner = register(a, :taken, nil, [])
      {:ok, _pid} = Test.call(b, Supervisor, :restart_child, child)

      eventually(fn -> not Test.call(b, Process, :alive?, [loser]) end)

      for node <- [a, b],
          do:
            eventually(fn ->
              Enum.map([:taken, :kept], &on(node, :whereis, [&1])) == [winner, kept]
            end)
    end
  end
end
