# Slow, nested and failing starts, and the states that they must not lose, on one node.
defmodule Tiebeam.DynamicSupervisor.StartsTest do
  use Support.NodeCase

  import Support.Notices

  alias Support.CounterChild, as: Counter
  alias Tiebeam.{DynamicSupervisor, Placement}

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @moduletag :capture_log

  setup_all do: Support.SingleVoter.start(@cluster)

  setup %{test: name} = context do
    on_exit(fn -> Counter.hook(nil) end)
    options = [cluster: @cluster, name: name, consistency: context[:consistency], settle: 0]
    start_supervised!({DynamicSupervisor, options ++ Map.get(context, :options, [])})
    %{supervisor: {@cluster, name}}
  end

  # Like `move/1`, but by a stop, which may give up.
  defp restart({cluster, name}),
    do: GenServer.stop(Placement.Manager.whereis(cluster, :ring, name), :shutdown)

  # Moves all children to the same node.
  defp move({cluster, name}) do
    Tiebeam.Ring.drain({cluster, name})
    Process.exit(Placement.Manager.whereis(cluster, :ring, name), :kill)
  end

  defp start(supervisor, id, options \\ []),
    do: DynamicSupervisor.start_child(supervisor, Counter.spec(id, options))

  defp call(supervisor, id, request),
    do: DynamicSupervisor.call(supervisor, id, request, timeout: 30_000)

  defp neighbours(count) do
    ids = Stream.iterate(0, &(&1 + 1))
    ids |> Stream.filter(&(Placement.partition(&1, 256) == 0)) |> Enum.take(count)
  end

  # Makes each start wait at this step for a function to run.
  defp intercept(step) do
    test = self()

    Counter.hook(fn at, id ->
      if at == step do
        send(test, {:starting, id, self()})
        receive do: ({:go, function} -> function.())
      end
    end)
  end

  defp unblock(pid, function \\ fn -> :ok end), do: send(pid, {:go, function})

  for consistency <- [:strong, :eventual] do
    describe "#{consistency}:" do
      @describetag consistency: consistency

      test "a slow start blocks only its child", %{supervisor: supervisor} do
        [slow, quick] = neighbours(2)
        intercept(:init)
        first = Task.async(fn -> start(supervisor, slow) end)
        assert_receive {:starting, ^slow, pid}
        second = Task.async(fn -> start(supervisor, slow) end)

        Counter.hook(nil)
        assert {:ok, _pid} = start(supervisor, quick)
        assert DynamicSupervisor.terminate_child(supervisor, quick) == :ok

        unblock(pid)

        assert Task.await_many([first, second], 30_000) == [
                 {:ok, pid},
                 {:error, {:already_started, pid}}
               ]
      end

      test "starts are limited, and may depend on a queued child", %{supervisor: supervisor} do
        ids = neighbours(18)
        for id <- ids, do: {:ok, _pid} = start(supervisor, id)
        intercept(:init)
        move(supervisor)

        starting =
          for _ <- 1..16, into: %{} do
            assert_receive {:starting, id, pid}
            {id, pid}
          end

        {:parent, runner} = starting |> Map.values() |> hd() |> Process.info(:parent)
        {:parent, partition} = Process.info(runner, :parent)
        assert map_size(:sys.get_state(partition).runners) == 16
        [started, called] = ids -- Map.keys(starting)
        Counter.hook(nil)

        for {_id, pid} <- starting do
          unblock(pid, fn ->
            {:error, {:already_started, _pid}} = start(supervisor, started)
            {:ok, _count} = call(supervisor, called, :up)
          end)
        end

        for {id, pid} <- starting,
            do: eventually(fn -> DynamicSupervisor.whereis(supervisor, id) == pid end)

        assert call(supervisor, called, :get) == {:ok, 16}
      end

      @tag options: [release_timeout: 2_000]
      test "state survives failed and interrupted starts", %{supervisor: supervisor} do
        {:ok, _pid} = start(supervisor, 1)
        assert call(supervisor, 1, :up) == {:ok, 1}
        intercept(:continue)
        move(supervisor)

        assert_receive {:starting, 1, pid}
        unblock(pid, fn -> exit(:no_database) end)
        assert_receive {:starting, 1, _hangs}
        Counter.hook(nil)
        move(supervisor)
        assert call(supervisor, 1, :get) == {:ok, 1}
      end

      test "a state survives a crash of the receiver", %{supervisor: {cluster, name} = supervisor} do
        {:ok, _pid} = start(supervisor, 1)
        assert call(supervisor, 1, :up) == {:ok, 1}
        intercept(:init)
        move(supervisor)

        assert_receive {:starting, 1, _hangs}
        Counter.hook(nil)
        Tiebeam.Descendants.kill(Placement.Manager.whereis(cluster, :ring, name))
        assert call(supervisor, 1, :get) == {:ok, 1}
      end

      @tag options: [max_restarts: 0, max_seconds: 1]
      test "a failing child is listed, and returns after the outage", %{supervisor: supervisor} do
        {:ok, pid} = start(supervisor, 1)
        Counter.hook(&Counter.fail/2)
        Process.exit(pid, :no_database)
        failing = [%{id: 1, node: node(), reason: ":no_database"}]
        eventually(fn -> DynamicSupervisor.failing_children(supervisor) == failing end)

        Counter.hook(nil)
        assert call(supervisor, 1, :get) == {:ok, 0}
        eventually(fn -> DynamicSupervisor.failing_children(supervisor) == [] end)
      end

      @tag options: [max_restarts: 0]
      test "only a successful start replaces a failing child", %{supervisor: supervisor} do
        {:ok, _pid} = start(supervisor, 1, start: {Task, :start_link, [:erlang, :exit, [:bug]]})
        broken = [start: {Function, :identity, [{:error, :broken}]}]
        eventually(fn -> start(supervisor, 1, broken) == {:error, :broken} end)
        assert [{1, _pid}] = DynamicSupervisor.children(supervisor)

        eventually(fn -> match?({:ok, _pid}, start(supervisor, 1)) end)
        assert DynamicSupervisor.failing_children(supervisor) == []
        move(supervisor)
        assert call(supervisor, 1, :get) == {:ok, 0}
      end

      test "a name conflict restarts the child with its state", %{supervisor: supervisor} do
        {:ok, pid} = start(supervisor, 1, restart: :transient)
        assert call(supervisor, 1, :up) == {:ok, 1}
        Tiebeam.Registry.Conflicts.Loser.run(@cluster, pid, "name", nil)
        refute Process.alive?(pid)
        assert call(supervisor, 1, :get) == {:ok, 1}
      end
    end
  end

  @tag consistency: :eventual
  test "the older copy's state wins in either order", %{supervisor: supervisor} do
    {cluster, name} = supervisor
    {:ok, _pid} = start(supervisor, 1)
    Tiebeam.Ring.drain(supervisor)
    partition_id = {cluster, name, Placement.partition(1, 256)}

    for {count, age} <- [{1, 60_000}, {2, 90_000}, {3, 70_000}] do
      batch = {"", [{Tiebeam.Codec.encode(1), Tiebeam.Codec.encode([1, count]), age}]}
      :done = DynamicSupervisor.Replica.request(partition_id, {:save, batch})
    end

    move(supervisor)
    assert call(supervisor, 1, :get) == {:ok, 2}
  end

  @tag options: [max_restarts: 0]
  test "a child that fails to start is retained", %{supervisor: supervisor} do
    {:ok, _pid} = start(supervisor, 1)
    intercept(:init)

    log =
      capture_notices(supervisor, fn ->
        move(supervisor)

        for _attempt <- 1..2 do
          assert_receive {:starting, 1, pid}
          unblock(pid, fn -> exit(:no_database) end)
        end

        assert start(supervisor, 1) == {:error, :already_present}
      end)

    assert log =~ ~r/failed to start the child 1 with the handoff state.*: :no_database/
    Counter.hook(nil)
    assert call(supervisor, 1, :get) == {:ok, 0}
  end

  for consistency <- [:strong, :eventual] do
    @tag consistency: consistency, options: [max_restarts: 0, max_seconds: 1]
    test "#{consistency}: an unusable state stays until it is discarded", %{
      supervisor: supervisor
    } do
      for id <- 1..2, do: {:ok, _pid} = start(supervisor, id)
      call(supervisor, 1, {:run, fn _from, _state -> {:reply, :ok, {:obsolete, 5}} end})
      Counter.hook(fn _step, id -> true = is_integer(id) end)
      move(supervisor)
      eventually(fn -> match?([%{id: 1}], DynamicSupervisor.failing_children(supervisor)) end)
      assert start(supervisor, 1) == {:error, :already_present}
      assert DynamicSupervisor.discard_state(supervisor, 3) == {:error, :not_found}
      assert call(supervisor, 2, :get) == {:ok, 0}
      assert DynamicSupervisor.discard_state(supervisor, 2) == {:error, :running}

      assert capture_notices(supervisor, fn ->
               assert DynamicSupervisor.discard_state(supervisor, 1) == :ok
               assert call(supervisor, 1, :get) == {:ok, 0}
             end) =~ "dropped the handoff state of the child 1: it is discarded"

      assert DynamicSupervisor.failing_children(supervisor) == []
    end
  end

  for step <- [:init, :continue], {reason, count} <- [normal: 0, shutdown: 1] do
    test "only a normal exit consumes the state: #{reason} in #{step}", %{supervisor: supervisor} do
      {:ok, _pid} = start(supervisor, 1)
      assert call(supervisor, 1, :up) == {:ok, 1}
      intercept(unquote(step))
      move(supervisor)
      assert_receive {:starting, 1, pid}
      Counter.hook(nil)
      unblock(pid, fn -> exit(unquote(reason)) end)
      assert call(supervisor, 1, :get) == {:ok, unquote(count)}
    end
  end

  @tag options: [release_timeout: 200]
  test "a drain outlasts the release timeout", %{supervisor: supervisor} do
    {:ok, pid} = start(supervisor, 1)
    call(supervisor, 1, :up)
    send(pid, {:run, fn state -> with :ok <- Process.sleep(1_000), do: {:noreply, state} end})
    move(supervisor)
    assert call(supervisor, 1, :get) == {:ok, 1}
  end

  @tag options: [release_timeout: 1_000]
  test "a busy child loses only its own state in a stop", %{supervisor: supervisor} do
    [busy, idle] = neighbours(2)
    {:ok, pid} = start(supervisor, busy)
    {:ok, _pid} = start(supervisor, idle)
    for id <- [busy, idle], do: call(supervisor, id, :up)
    send(pid, {:run, fn _state -> Process.sleep(:infinity) end})

    lost = Tiebeam.Loss.total(@cluster, :states)

    assert capture_log(fn -> restart(supervisor) end) =~
             "dropped the handoff state of the child #{busy}: the child was busy"

    assert call(supervisor, idle, :get) == {:ok, 1}
    assert call(supervisor, busy, :get) == {:ok, 0}
    eventually(fn -> Tiebeam.Loss.total(@cluster, :states) == lost + 1 end)
  end

  test "a value that works on one VM only is refused, except in a stop", %{supervisor: supervisor} do
    state = %{table: :ets.new(:table, [])}
    child = %{id: 1, start: {Agent, :start_link, [Function, :identity, [state]]}}

    assert_raise ArgumentError, ~r/child 1: an ETS table at path \[2, 0, :table\]/, fn ->
      DynamicSupervisor.start_child(supervisor, child)
    end

    {:ok, _pid} = start(supervisor, 2)
    {:ok, :ok} = call(supervisor, 2, {:put, state})

    log =
      capture_log(fn ->
        assert {:timeout, _call} = catch_exit(Tiebeam.Ring.drain(supervisor, 1_000))
        restart(supervisor)
      end)

    assert log =~ ~r/failed to hand off the child 2; .*: an ETS table at path/
    assert log =~ ~r/handed off the child 2 with a value .*: an ETS table at path/
    assert call(supervisor, 2, :get) == {:ok, state}
  end

  test "an anonymous function is refused", %{supervisor: supervisor} do
    child = %{id: 1, start: {Agent, :start_link, [Function, :identity, [%{f: [fn -> 1 end]}]]}}

    for start <- [
          fn -> DynamicSupervisor.start_child(supervisor, child) end,
          fn -> DynamicSupervisor.call(supervisor, 1, :any, start: child) end,
          fn -> DynamicSupervisor.cast(supervisor, 1, :any, start: child) end
        ],
        do: assert_raise(ArgumentError, ~r/the child 1 has an anonymous function/, start)

    assert {:ok, _pid} = DynamicSupervisor.start_child(supervisor, {Agent, &Map.new/0})
  end

  for consistency <- [:strong, :eventual] do
    @tag consistency: consistency
    test "#{consistency}: a handoff carries 8 MiB, and no more", %{supervisor: supervisor} do
      sizes = [8_000_000, 200_000, 9_000_000]
      [large, medium, _too_large] = states = Enum.map(sizes, &:rand.bytes/1)

      for {state, id} <- Enum.with_index(states) do
        {:ok, _pid} = start(supervisor, id)
        {:ok, :ok} = call(supervisor, id, {:put, state})
      end

      assert capture_log(fn -> restart(supervisor) end) =~ "the child 2: state too large"
      assert Enum.map(0..2, &call(supervisor, &1, :get)) == [ok: large, ok: medium, ok: 0]
      prefix = "tiebeam/handoff/#{Tiebeam.Codec.encode(elem(supervisor, 1))}/"
      eventually(fn -> Tiebeam.KV.list(@cluster, prefix) == {:ok, []} end)
    end

    @tag consistency: consistency, options: [max_restarts: 0, max_seconds: 1]
    test "#{consistency}: states wait for a release that reads them", %{supervisor: supervisor} do
      for id <- 1..3 do
        {:ok, _pid} = start(supervisor, id)
        call(supervisor, id, {:run, fn _from, _state -> {:reply, :ok, {:new_format, 5}} end})
      end

      Counter.hook(fn _step, id -> true = is_integer(id) end)
      move(supervisor)
      eventually(fn -> length(DynamicSupervisor.failing_children(supervisor)) == 3 end)
      Counter.hook(nil)
      for id <- 1..3, do: assert(call(supervisor, id, :get) == {:ok, 5})
    end
  end

  @tag options: [release_timeout: 2_000]
  test "a stop waits for a mailbox that shrinks", %{supervisor: supervisor} do
    slow = fn state -> with :ok <- Process.sleep(50), do: {:noreply, state} end
    {:ok, pid} = start(supervisor, 1)
    for _ <- 1..70, do: send(pid, {:run, slow})
    :ok = DynamicSupervisor.cast(supervisor, 1, :up)
    restart(supervisor)
    assert call(supervisor, 1, :get) == {:ok, 1}
  end

  test "a killed supervisor reports the dropped states", %{
    supervisor: {cluster, name} = supervisor
  } do
    {:ok, pid} = start(supervisor, 1)
    {:parent, runner} = Process.info(pid, :parent)
    {:parent, partition} = Process.info(runner, :parent)
    monitor = Process.monitor(partition)

    assert capture_log(fn ->
             Process.exit(Placement.Manager.whereis(cluster, :ring, name), :kill)
             assert_receive {:DOWN, ^monitor, :process, _pid, _reason}
           end) =~ "dropped the handoff state of the child 1"
  end

  test "default child ids are not conflated", %{supervisor: supervisor} do
    {:ok, pid} = DynamicSupervisor.start_child(supervisor, {Counter, "alice"})

    assert DynamicSupervisor.start_child(supervisor, {Counter, "alice"}) ==
             {:error, {:already_started, pid}}

    assert {:error, {:duplicate_id, message}} =
             DynamicSupervisor.start_child(supervisor, {Counter, "bob"})

    assert message =~ "give each child its own"

    # An explicit id identifies both as the same child.
    {:ok, pid} = start(supervisor, 1)

    assert DynamicSupervisor.start_child(supervisor, Counter.spec(2, id: 1)) ==
             {:error, {:already_started, pid}}
  end
end
