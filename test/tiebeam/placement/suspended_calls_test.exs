# Children that call others while their leases run out. The test process owns the runners.
defmodule Tiebeam.Placement.SuspendedCallsTest do
  use ExUnit.Case, async: true

  import Support.Eventually
  import Support.Runner

  alias Support.CounterChild, as: Counter
  alias Tiebeam.Descendants.{FencedCall, Suspender}
  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Placement.Worker

  @moduletag :extended
  @moduletag :capture_log
  @never 600_000

  setup do
    Process.flag(:trap_exit, true)
    :ok
  end

  defp start(child \\ {Counter, 1}) do
    runner = Worker.start_link(%Worker{cluster: nil, kind: :pool, child: child}, 0, nil)
    assert_receive {:worker, ^runner, child, _metadata}
    {runner, child}
  end

  # Runs `call` in a callback of `child`, once that has received `:go`.
  defp call_on_signal(child, call) do
    test = self()

    callback = fn state ->
      send(test, :blocked)
      receive do: (:go -> send(test, {:returned, call.()}))
      {:noreply, state}
    end

    send(child, {:run, callback})
    assert_receive :blocked
  end

  # Leaves `child` in a call to the test process, and returns what to reply to.
  defp call_test(child, timeout) do
    test = self()
    call_on_signal(child, fn -> Forwarder.call([test], :question, timeout) end)
    send(child, :go)
    assert_receive {:"$gen_call", from, :question}
    from
  end

  for path <- [:directly, :from_a_task, :through_a_shared_server] do
    test "a suspended child answers an unsettled one that calls it #{path}" do
      [{callee_runner, callee}, {runner, caller}] = [start(), start()]
      shared = start_supervised!({Counter, :shared})
      call_on_signal(caller, fn -> for _ <- 1..3, do: up(unquote(path), callee, shared) end)
      for runner <- [callee_runner, runner], do: suspend(runner, @never)
      await_settled(callee_runner)

      send(caller, :go)
      assert_receive {:returned, [1, 2, 3]}
      await_settled(runner)
      eventually(fn -> {status(caller), status(callee)} == {:suspended, :suspended} end)
    end
  end

  defp up(:directly, callee, _shared), do: GenServer.call(callee, :up, 30_000)

  defp up(:from_a_task, callee, _shared),
    do: Task.await(Task.async(GenServer, :call, [callee, :up, 30_000]), 30_000)

  defp up(:through_a_shared_server, callee, shared),
    do: GenServer.call(shared, {:apply, GenServer, :call, [callee, :up, 30_000]}, 30_000)

  test "the workers of a tree answer each other" do
    children = for id <- 1..2, do: Counter.spec(id)
    start = {Supervisor, :start_link, [children, [strategy: :one_for_one]]}
    {runner, tree} = start(%{id: :tree, start: start, type: :supervisor})
    [caller, callee] = for {_id, pid, _type, _modules} <- Supervisor.which_children(tree), do: pid
    call_on_signal(caller, fn -> up(:directly, callee, nil) end)
    suspend(runner, @never)
    eventually(fn -> status(callee) == :suspended end)

    send(caller, :go)
    assert_receive {:returned, 1}
    await_settled(runner)
    eventually(fn -> status(callee) == :suspended end)
  end

  test "a suspended child answers no other caller, and none after the margin" do
    [{late_runner, late}, {early_runner, early}, {runner, caller}] = [start(), start(), start()]
    call_on_signal(caller, fn -> up(:directly, late, nil) end)

    for {runner, margin} <- [{late_runner, 0}, {early_runner, @never}],
        do: suspend(runner, margin)

    Enum.each([late_runner, early_runner], &await_settled/1)
    outsider = Task.async(GenServer, :call, [early, :up, 30_000])
    send(caller, :go)
    suspend(runner, 200)

    assert_receive {:interrupted, ^runner}
    assert {:sys.get_state(late), :sys.get_state(early)} == {{1, 0}, {1, 0}}
    send(early_runner, {:resume, nil})
    assert Task.await(outsider, 30_000) == 1
  end

  test "a call through Tiebeam returns only when the lease is confirmed" do
    {runner, child} = start()
    from = call_test(child, @never)
    suspend(runner, 0)
    await_settled(runner)

    GenServer.reply(from, :answer)

    eventually(fn ->
      match?({_, {Process, :sleep, 1}}, Process.info(child, :current_function))
    end)

    await_settled(runner)
    refute_received {:returned, _result}
    send(runner, {:resume, nil})
    assert_receive {:returned, [{_test, {:ok, :answer}}]}
    assert GenServer.call(child, :up) == 1
  end

  test "a call that returns early in the margin lets its caller finish" do
    {runner, child} = start()
    from = call_test(child, @never)
    suspend(runner, @never)
    await_settled(runner)
    GenServer.reply(from, :answer)
    assert_receive {:returned, _result}
    eventually(fn -> status(child) == :suspended end)
  end

  test "a caller that runs again must settle by the deadline" do
    {runner, child} = start()
    test = self()

    call_on_signal(child, fn ->
      Forwarder.call([test], :question, @never)
      Process.sleep(:infinity)
    end)

    send(child, :go)
    assert_receive {:"$gen_call", from, :question}
    suspend(runner, 2_000)
    await_settled(runner)
    GenServer.reply(from, :answer)
    assert_receive {:interrupted, ^runner}
  end

  test "a call that times out returns its error when the lease is confirmed" do
    {runner, child} = start()
    call_test(child, 500)
    suspend(runner, 0)

    eventually(fn ->
      match?({_, {Process, :sleep, 1}}, Process.info(child, :current_function))
    end)

    await_settled(runner)
    refute_received {:returned, _result}
    send(runner, {:resume, nil})
    assert_receive {:returned, [{_test, {:error, :timeout}}]}
    assert GenServer.call(child, :up) == 1
  end

  test "a caller is killed with its runner" do
    {runner, child} = start()
    GenServer.call(child, {:apply, Process, :flag, [:trap_exit, true]})
    from = call_test(child, @never)
    suspend(runner, 0)
    await_settled(runner)
    GenServer.reply(from, :answer)
    Process.exit(runner, :kill)
    eventually(fn -> not Process.alive?(child) and Suspender.times(child) == nil end)
    refute_received {:returned, _result}
  end

  test "a call leaves no mark, even if it fails" do
    assert catch_exit(FencedCall.run(fn -> FencedCall.run(fn -> exit(:no) end) end)) ==
             :no

    refute FencedCall.inside?(self())
  end
end
