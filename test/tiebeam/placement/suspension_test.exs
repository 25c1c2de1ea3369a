# What a runner does with its child when the lease runs out. The test process is the owner.
defmodule Tiebeam.Placement.SuspensionTest do
  use ExUnit.Case

  import Support.Eventually
  import Support.Monitor
  import Support.Runner

  alias Support.CounterChild, as: Counter
  alias Tiebeam.Descendants.{FencedCall, Scanner, Suspender, Suspension}
  alias Tiebeam.Placement.Worker

  @moduletag :extended
  @moduletag :capture_log
  @never 600_000

  setup do
    Process.flag(:trap_exit, true)
    runner = Worker.start_link(%Worker{cluster: nil, kind: :pool, child: {Counter, 1}}, 0, nil)
    assert_receive {:worker, ^runner, child, _metadata}
    %{runner: runner, child: child, tasks: start_supervised!(Task.Supervisor)}
  end

  defp run(child, function), do: GenServer.call(child, {:apply, :erlang, :apply, [function, []]})

  defp block(child, then) do
    test = self()

    send(
      child,
      {:run,
       fn state ->
         send(test, :blocked)
         receive do: (:go -> then.())
         {:noreply, state}
       end}
    )

    assert_receive :blocked
  end

  defp forever, do: Process.sleep(:infinity)

  test "an idle child and its servers resume with their state", %{runner: runner, child: child} do
    {:ok, linked} = run(child, fn -> Agent.start_link(Map, :new, []) end)

    {:ok, unlinked} =
      run(child, fn -> Counter.start_link(2) |> tap(&Process.unlink(elem(&1, 1))) end)

    tree = fn -> Supervisor.start_link([{Counter, 3}], strategy: :one_for_one) end
    {:ok, supervisor} = run(child, tree)
    [{_id, worker, _type, _modules}] = Supervisor.which_children(supervisor)
    servers = [child, linked, unlinked, supervisor, worker]

    suspend(runner, @never)
    await_settled(runner)
    assert Enum.uniq(Enum.map(servers, &status/1)) == [:suspended]
    GenServer.cast(child, :up)

    send(runner, {:resume, nil})
    assert GenServer.call(child, :get) == 1
    eventually(fn -> Enum.all?(servers, &(status(&1) == :running)) end)
    GenServer.stop(unlinked)
  end

  test "the runners of a node do not all grow while they suspend" do
    worker = %Worker{cluster: nil, kind: :pool, child: {Counter, 1}}
    runners = for slot <- 1..2_000, do: Worker.start_link(worker, slot, nil)
    for runner <- runners, do: assert_receive({:worker, ^runner, _child, _metadata})
    :code.ensure_modules_loaded([:sys, Scanner, Suspender, Suspension, FencedCall])
    children = Enum.flat_map(runners, &Tiebeam.Descendants.owned_links/1)
    words = fn -> Enum.sum(for pid <- runners, do: elem(Process.info(pid, :heap_size), 1)) end

    # Each measurement runs ahead of the runners that wait for a scheduler.
    Process.flag(:priority, :high)

    for step <- [&suspend(&1, @never), &send(&1, {:resume, nil})] do
      before = status(hd(children))
      Enum.each(runners, step)

      eventually(fn -> Enum.all?(children, &(status(&1) != before)) end)
      assert words.() < 300 * length(runners)
    end
  end

  test "a callback finishes first, using its helper and a task", %{runner: runner} = context do
    {test, child} = {self(), context.child}
    {:ok, helper} = run(child, fn -> Counter.start_link(2) end)

    block(child, fn ->
      task = Task.Supervisor.async(context.tasks, GenServer, :call, [helper, :up])
      send(test, {:finished, Task.await(task)})
    end)

    suspend(runner, @never)
    eventually(fn -> Process.info(child, :message_queue_len) == {:message_queue_len, 1} end)
    send(child, :go)
    await_settled(runner)
    assert_received {:finished, 1}
    assert {status(child), status(helper)} == {:suspended, :suspended}
  end

  test "a task that finishes in time stops nothing", %{runner: runner, child: child} = context do
    wait = fn -> receive do: (:go -> :ok) end
    {:ok, task} = run(child, fn -> Task.Supervisor.start_child(context.tasks, wait) end)
    suspend(runner, @never)
    eventually(fn -> status(child) == :suspended end)
    assert Process.info(task, :messages) == {:messages, []}
    send(task, :go)
    await_settled(runner)
  end

  describe "while the scan of the VM is pending" do
    setup do
      Scanner.request([], :started)
      scanner = Process.whereis(Scanner)
      assert_receive {:started, _monitor, _result}
      :sys.suspend(scanner)
      on_exit(fn -> :sys.resume(scanner) end)
    end

    test "linked descendants are suspended and resumed", %{runner: runner, child: child} do
      tree = fn -> Supervisor.start_link([{Counter, 3}], strategy: :one_for_one) end
      {:ok, supervisor} = run(child, tree)
      [{_id, worker, _type, _modules}] = Supervisor.which_children(supervisor)
      suspend(runner, @never)
      eventually(fn -> status(worker) == :suspended end)
      send(runner, {:resume, nil})
      assert GenServer.call(worker, :up) == 1
    end

    test "a linked helper's port stops the child", %{runner: runner, child: child} do
      {:ok, helper} = run(child, fn -> Agent.start_link(Port, :open, [{:spawn, "cat"}, []]) end)
      monitor = Port.monitor(Agent.get(helper, & &1))
      suspend(runner, 0)
      assert_receive {:interrupted, ^runner}
      assert_receive {:DOWN, ^monitor, :port, _port, _reason}
    end

    test "a task that the child awaits stops it", %{runner: runner} = context do
      monitor = monitor_alive(run(context.child, fn -> start_work(:async, context.tasks) end))
      suspend(runner, 0)
      assert_receive {:interrupted, ^runner}
      assert_receive {:DOWN, ^monitor, :process, _pid, _reason}
    end
  end

  test "a lease that is confirmed in time stops nothing", %{runner: runner, child: child} do
    {:ok, _socket} = run(child, fn -> :gen_tcp.listen(0, ip: :loopback) end)
    block(child, fn -> :ok end)
    suspend(runner, @never)
    send(runner, {:resume, nil})
    await_settled(runner)
    send(child, :go)
    assert GenServer.call(child, :up) == 1
  end

  test "a verdict after the margin kills the child", %{runner: runner, child: child} do
    {:ok, _socket} = run(child, fn -> :socket.open(:inet, :stream, :tcp) end)
    monitor = monitor_alive(child)
    suspend(runner, -1_000)
    assert_receive {:interrupted, ^runner}
    assert_receive {:DOWN, ^monitor, :process, _pid, :killed}
  end

  test "callbacks have a normal priority, and the runner a high one in between" do
    test = self()
    report = fn _argument -> send(test, Process.info(self(), :priority)) && {Counter, 1} end
    worker = %Worker{cluster: nil, kind: :singleton, child: report}
    runner = Worker.start_link(%{worker | on_active: report, on_passive: report}, 0, nil)
    assert_receive {:worker, ^runner, child, _metadata}
    assert Process.info(runner, :priority) == {:priority, :high}
    assert Process.info(child, :priority) == {:priority, :normal}
    send(runner, {:release, :shutdown, :drain})
    for _callback <- 1..3, do: assert_receive({:priority, :normal})
  end

  test "a child that stays in a callback is stopped", %{runner: runner, child: child} do
    run(child, fn -> Process.flag(:trap_exit, true) end)
    block(child, fn -> :ok end)
    suspend(runner, 0)
    assert_receive {:interrupted, ^runner}
    refute Process.alive?(child)
  end

  for kind <- [:async, :async_nolink, :start_child, :spawn, :nested] do
    test "work started with #{kind} is stopped with its child", %{runner: runner} = context do
      pid = run(context.child, fn -> start_work(unquote(kind), context.tasks) end)
      monitor = Process.monitor(pid)
      suspend(runner, 0)
      assert_receive {:interrupted, ^runner}
      assert_receive {:DOWN, ^monitor, :process, _pid, _reason}
      assert Process.alive?(context.tasks)
    end
  end

  defp start_work(:spawn, _tasks), do: spawn(&forever/0)

  defp start_work(:start_child, tasks),
    do: elem(Task.Supervisor.start_child(tasks, &forever/0), 1)

  defp start_work(:nested, tasks),
    do: Task.await(Task.async(fn -> start_work(:start_child, tasks) end))

  defp start_work(function, tasks), do: apply(Task.Supervisor, function, [tasks, &forever/0]).pid

  for {name, open} <- [
        port: {Port, :open, [{:spawn, "cat"}, []]},
        gen_tcp: {:gen_tcp, :listen, [0, [ip: :loopback]]},
        gen_udp: {:gen_udp, :open, [0, [ip: :loopback]]},
        socket_backend: {:gen_tcp, :listen, [0, [inet_backend: :socket, ip: {127, 0, 0, 1}]]},
        socket: {:socket, :open, [:inet, :stream, :tcp]},
        helper: {Agent, :start_link, [:socket, :open, [:inet, :stream, :tcp]]}
      ] do
    test "a child that owns a port or socket is stopped: #{name}", %{runner: runner} = context do
      {module, function, arguments} = unquote(Macro.escape(open))
      refute match?({:error, _}, run(context.child, fn -> apply(module, function, arguments) end))
      suspend(runner, 0)
      assert_receive {:interrupted, ^runner}
      refute Process.alive?(context.child)
    end
  end

  for kind <- [:port, :socket], margin <- [-1_000, 100] do
    test "a #{kind} closes before a slow handoff ends (margin #{margin})", context do
      %{runner: runner, child: child} = context
      test = self()

      read = fn ->
        send(test, {:reading, self()})
        receive do: (:go -> {:state, Tiebeam.OTP.take_state(child)})
      end

      :sys.replace_state(runner, &%{&1 | read_state: {:erlang, :apply, [read, []]}})
      monitor = open_monitored(unquote(kind), child)
      suspend(runner, unquote(margin))
      assert_receive {:DOWN, ^monitor, _kind, _socket, _reason}
      assert_receive {:reading, reader}
      GenServer.cast(child, :up)
      send(reader, :go)
      assert_receive {:drained, ^runner, {:state, {1, 0}}}
      assert_receive {:EXIT, ^runner, {:shutdown, {:exited, :killed}}}
    end
  end

  for kind <- [:async, :start_child, :spawn], margin <- [-1_000, 100] do
    test "work from #{kind} is killed before a slow handoff ends (margin #{margin})", context do
      %{runner: runner, child: child} = context
      test = self()

      read = fn ->
        send(test, {:reading, self()})
        receive do: (:go -> {:state, Tiebeam.OTP.take_state(child)})
      end

      :sys.replace_state(runner, &%{&1 | read_state: {:erlang, :apply, [read, []]}})
      monitor = monitor_alive(run(child, fn -> start_work(unquote(kind), context.tasks) end))
      suspend(runner, unquote(margin))
      assert_receive {:DOWN, ^monitor, :process, _pid, :killed}
      assert_receive {:reading, reader}
      send(reader, :go)
      assert_receive {:drained, ^runner, {:state, {1, 0}}}
      assert_receive {:EXIT, ^runner, {:shutdown, {:exited, :killed}}}
    end
  end

  defp open_monitored(:port, child) do
    {:ok, port} = run(child, fn -> :gen_udp.open(0, ip: :loopback) end)
    Port.monitor(port)
  end

  defp open_monitored(:socket, child) do
    {:ok, socket} = run(child, fn -> :socket.open(:inet, :stream, :tcp) end)
    :socket.monitor(socket)
  end

  describe "a child with a backlog" do
    if String.to_integer(System.otp_release()) < 28, do: @describetag(skip: "needs OTP 28")

    setup %{runner: runner, child: child} do
      Tiebeam.OTP.allow_priority(child)
      read = fn -> {:state, Tiebeam.OTP.take_state(child)} end
      :sys.replace_state(runner, &%{&1 | read_state: {:erlang, :apply, [read, []]}})
      :ok
    end

    # The child is in a callback, with three casts behind it.
    defp queue_casts(child) do
      block(child, fn -> :ok end)
      for _cast <- 1..3, do: GenServer.cast(child, :up)
    end

    defp suspend_and_unblock(runner, child) do
      suspend(runner, @never)
      :sys.get_state(runner)
      :sys.get_state(Suspender.server())
      send(child, :go)
    end

    test "is suspended ahead of it, and keeps it", %{runner: runner, child: child} do
      run(child, fn -> Agent.start_link(Map, :new, []) end)
      queue_casts(child)
      suspend_and_unblock(runner, child)
      await_settled(runner)
      assert :sys.get_state(child) == {1, 0}
      send(runner, {:resume, nil})
      assert GenServer.call(child, :get) == 3
    end

    test "hands it off after the suspension", %{runner: runner, child: child} do
      queue_casts(child)
      send(runner, {:drain, :drain})
      eventually(fn -> Process.info(child, :message_queue_len) == {:message_queue_len, 4} end)
      suspend_and_unblock(runner, child)
      await_settled(runner)
      send(runner, {:resume, nil})
      assert_receive {:drained, ^runner, handoff}
      assert handoff == {:state, {1, 3}}
    end

    test "handles it before a stop, once the lease is back", %{runner: runner, child: child} do
      queue_casts(child)
      suspend_and_unblock(runner, child)
      await_settled(runner)
      send(runner, {:release, :shutdown, {:stop, Tiebeam.Shutdown.own_plan(nil)}})
      send(runner, {:resume, nil})
      assert_receive {:drained, ^runner, {:state, {1, 3}}}
      assert_receive {:EXIT, ^runner, {:shutdown, {:exited, :shutdown}}}
    end

    test "leaves it to the next process if it stays in a callback", %{runner: runner} = context do
      queue_casts(context.child)
      suspend(runner, 0)
      assert_receive {:casts_left, ^runner, [:up, :up, :up]}
      assert_receive {:interrupted, ^runner}
    end

    test "works it off if it owns a socket", %{runner: runner, child: child} do
      {:ok, _socket} = run(child, fn -> :gen_tcp.listen(0, ip: :loopback) end)
      queue_casts(child)
      suspend_and_unblock(runner, child)
      assert :sys.get_state(child) == {1, 3}
    end

    test "answers its helper's call behind it", %{runner: runner, child: child} do
      test = self()
      {:ok, helper} = run(child, fn -> Counter.start_link(2) end)
      queue_casts(child)
      block(helper, fn -> send(test, {:counted, GenServer.call(child, :get, :infinity)}) end)
      send(helper, :go)
      suspend_and_unblock(runner, child)
      assert_receive {:counted, 3}
      await_settled(runner)
    end
  end

  test "open files and shared services are left alone", %{runner: runner, child: child} do
    {:ok, _file} = run(child, fn -> File.open(__ENV__.file) end)
    start_supervised!({Registry, keys: :unique, name: Shared})
    names = [__MODULE__, {:global, __MODULE__}, {:via, Registry, {Shared, :service}}]
    for name <- names, do: {:ok, _} = run(child, fn -> Agent.start(Map, :new, [], name: name) end)
    suspend(runner, @never)
    await_settled(runner)

    for name <- names do
      assert status(GenServer.whereis(name)) == :running
      Agent.stop(name)
    end
  end

  test "suspended work is given up only when a mailbox overflows", %{runner: runner} = context do
    suspend(runner, 0)
    await_settled(runner)
    for _ <- 1..10_000, do: GenServer.cast(context.child, :up)
    check_mailboxes(runner)
    await_settled(runner)
    GenServer.cast(context.child, :up)
    check_mailboxes(runner)
    assert_receive {:interrupted, ^runner}
    refute Process.alive?(context.child)
  end

  test "a release kills whatever was suspended", %{runner: runner, child: child} do
    {:ok, unlinked} = run(child, fn -> Agent.start(Map, :new, []) end)
    monitor = monitor_alive(unlinked)
    suspend(runner, @never)
    await_settled(runner)
    send(runner, {:release, :shutdown, :drain})
    assert_receive {:EXIT, ^runner, {:shutdown, {:exited, :killed}}}
    assert_receive {:DOWN, ^monitor, :process, _pid, :killed}
  end

  test "killing a process also kills its unlinked tasks", %{child: child, tasks: tasks} do
    monitor = monitor_alive(run(child, fn -> start_work(:nested, tasks) end))
    Tiebeam.Descendants.kill_all([child])
    assert_receive {:DOWN, ^monitor, :process, _pid, :killed}
  end
end
