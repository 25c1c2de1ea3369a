# The replica of a supervisor with `consistency: :eventual`: restarts, and the format of its messages.
defmodule Tiebeam.DynamicSupervisor.ReplicaTest do
  use Support.NodeCase

  alias Tiebeam.{DynamicSupervisor, Placement, Table}
  alias Tiebeam.DynamicSupervisor.{Child, Config, Locator, Names, Replica, Store}
  alias Tiebeam.DynamicSupervisor.Replica.{Reservation, Wire}

  @moduletag :capture_log

  @cluster __MODULE__.Cluster
  @supervisor {@cluster, "s"}
  @options [cluster: @cluster, name: "s", consistency: :eventual, settle: 50]

  setup do
    start_supervised!({Tiebeam, name: @cluster})
    children = [{DynamicSupervisor, @options}]
    start = {Supervisor, :start_link, [children, [strategy: :one_for_one, max_restarts: 1]]}
    %{application: start_supervised!(%{id: :application, start: start, type: :supervisor})}
  end

  defp child(id), do: %{id: id, start: {Agent, :start_link, [Map, :new, []]}}
  defp start(id), do: DynamicSupervisor.start_child(@supervisor, child(id))
  defp whereis(id), do: DynamicSupervisor.whereis(@supervisor, id)
  defp process(kind), do: with({pid, _} <- Table.Managers.get(@cluster, kind, "s"), do: pid)

  defp merge(id, entries) do
    tag = make_ref()
    send(process(:replica), {:merge, Placement.partition(id, 256), entries, {self(), tag}})
    assert_receive {^tag, :merged}
  end

  test "the last replica warns that its children are lost" do
    for id <- 1..3, do: {:ok, _pid} = start(id)
    log = ExUnit.CaptureLog.capture_log(fn -> stop_supervised!(:application) end)
    assert log =~ "the last known replica is stopping, so its children are lost (3)"
  end

  def log(%{meta: %{pid: pid}}, %{config: test}),
    do: send(test, {pid, Process.info(self(), :priority)})

  test "log handlers run at a normal priority" do
    :ok = :logger.add_handler(:priority, __MODULE__, %{config: self()})
    on_exit(fn -> :logger.remove_handler(:priority) end)
    replica = process(:replica)
    send(replica, {:digests, 2, self(), {:check, :malformed}})
    assert_receive {^replica, {:priority, :normal}}
  end

  test "a start on demand returns the child, so that its caller needs no retry" do
    eventually(fn -> Locator.find(@supervisor, 1, nil, 5_000) == {:error, :not_found} end)
    assert {pid, %{gate: _gate}} = Locator.find(@supervisor, 1, Child.new!(child(1)), 60_000)
    assert whereis(1) == pid
  end

  describe "the periodic check of names" do
    @scope [scope: Names.scope()]

    setup do
      {:ok, pid} = start(1)
      %{pid: pid}
    end

    defp check_names(times) do
      for _ <- 1..times, do: send(process(:replica), :check_names)
      :sys.get_state(process(:replica))
    end

    defp unregister(pid),
      do: :ok = Tiebeam.Registry.unregister(@cluster, {"s", 1}, [pid: pid] ++ @scope)

    test "spares most partitions while each child has a name" do
      eventually(fn -> Names.count(@cluster, "s") == 1 end)
      # No partition has these numbers, so only the test is notified for them.
      for partition <- 256..271, do: Replica.subscribe({@cluster, "s", partition})
      check_names(1)
      {:messages, messages} = Process.info(self(), :messages)
      assert Enum.count(messages, &(&1 == :check_names)) in 1..8
    end

    test "restores a missing name immediately", %{pid: pid} do
      unregister(pid)
      eventually(fn -> Names.count(@cluster, "s") == 0 end)
      for partition <- 256..271, do: Replica.subscribe({@cluster, "s", partition})
      check_names(1)
      for _ <- 256..271, do: assert_received(:check_names)
      eventually(fn -> whereis(1) == pid end)
    end

    test "restores a missing name that a stale one hides", %{pid: pid} do
      :ok = Tiebeam.Registry.register(@cluster, {"s", 2}, self(), nil, @scope)
      unregister(pid)
      check_names(16)
      eventually(fn -> whereis(1) == pid end)
    end
  end

  describe "a load reserves" do
    # No partition has this number, so only the test loads it.
    @partition {@cluster, "s", 256}

    setup do
      entry = {1, {5, 0, :old@host}, {Map.put(child(1), :restart, :transient), nil}}
      send(process(:replica), {:merge, 256, [entry], {self(), :stored}})
      assert_receive {:stored, :merged}
      {:ok, id} = Tiebeam.Registry.Name.encode(1)
      config = struct(Config, cluster: @cluster, name: "s")
      %{id: id, load: fn -> Reservation.load(config, @partition, nil) end}
    end

    test "a child that stops during the load", %{id: id, load: load} do
      {replica, scope} = {process(:replica), [scope: Names.scope()]}
      :ok = Tiebeam.Registry.register(@cluster, {"s", 1}, self(), nil, scope)
      :sys.suspend(replica)
      task = Task.async(load)
      eventually(fn -> Tiebeam.OTP.called_by?(replica, task.pid) end)
      :ok = Tiebeam.Registry.unregister(@cluster, {"s", 1}, scope)
      :sys.resume(replica)
      assert {:loaded, [^id], _children, []} = Task.await(task, :infinity)
      assert {:loaded, [], _children, []} = load.()
    end

    test "a child without a name that its previous owner still lists", %{id: id, load: load} do
      for {listed, reserved} <- [{[id | List.duplicate("other", 2_000)], [id]}, {["other"], []}] do
        Reservation.put(Store.new(@partition, nil), listed)
        assert {:loaded, ^reserved, _children, []} = load.()
      end
    end
  end

  test "a killed replica keeps its children and its subscribers" do
    {:ok, pid} = start(1)
    Process.exit(process(:replica), :kill)
    assert {:ok, _pid} = start(2)
    assert DynamicSupervisor.count_children(@supervisor).specs == 2
    assert whereis(1) == pid
    merge(1, [{1, {System.os_time(:millisecond) + 1, :ended, :old@host}, nil}])
    eventually(fn -> not Process.alive?(pid) end)
  end

  test "the children of a killed ring restart" do
    {:ok, pid} = start(1)
    Process.exit(process(:ring), :kill)
    eventually(fn -> whereis(1) not in [nil, pid] end)
  end

  test "a killed supervisor restarts at the first attempt", %{application: application} do
    for id <- 1..20, do: {:ok, _pid} = start(id)
    assert {:error, {:already_started, ring}} = DynamicSupervisor.start_link(@options)
    [{_id, supervisor, _type, _modules}] = Supervisor.which_children(application)
    Process.exit(supervisor, :kill)
    eventually(fn -> process(:ring) not in [nil, ring] end)
    assert Supervisor.count_children(application).active == 1
    assert {:ok, _pid} = start(21)
  end

  test "malformed messages and entries are skipped" do
    {replica, version} = {process(:replica), {5, 0, :old@host}}
    send(replica, {:digests, 2, self(), {:check, :malformed}})
    send(replica, {{:no_node, -1}, :merged})
    malformed = [:unknown, {1, {-1, 0, :old@host}, nil}, {1, version, {%{}, nil}}]
    merge(1, malformed ++ [{1, version, {child(1), [List, :wrap, [:state]]}}])
    assert Agent.get(eventually(fn -> whereis(1) end), & &1) == [:state]
  end

  test "the last release's entries are read whole" do
    {:ok, entries} = :file.consult("test/fixture/replica_entries_3.terms")
    assert [_child, _float_id, _exit, _termination] = decoded = Wire.decode_entries(entries)
    assert {:merge, 0, ^entries, _from} = Wire.encode({:merge, 1, 0, decoded}, self(), :b@host)
  end

  test "the history of children and tombstones survives encoding" do
    description = Map.merge(child(1), %{history: {3, 70}, age: 60, failed_on: [:a@host]})

    entries = [
      {1, {9, 61, :a@host}, {description, [:state]}},
      {:history, {:exits, [{5, 6}]}},
      {:origin, 8},
      {:history, {4, 0}},
      {4, {9, 1, :a@host}, nil},
      {:history, {4, 0}},
      {2, {9, 1, :a@host}, nil},
      {3, {9, :ended, :a@host}, nil}
    ]

    message = {:merge, 1, 0, Wire.decode_entries(entries)}
    assert {:merge, 0, ^entries, _from} = Wire.encode(message, self(), :b@host)
  end
end
