defmodule Tiebeam.RustService.HandleTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias __MODULE__.{Other, Service}
  alias Support.{Beam, BeamMember, Net, OsProcess, Scratch}
  alias Tiebeam.RustService
  alias Tiebeam.RustService.{Error, Handle, Server}

  @bytecode Support.RustService.define(Service, timeout: 30_000)
  Support.RustService.define(Other, timeout: 30_000)

  setup context do
    start_supervised!({Service, context[:options] || []})
    :ok
  end

  defp reason(call), do: assert_raise(Error, call).reason
  defp await_count(count), do: eventually(fn -> RustService.handle_count(Service) == count end)
  defp await_file(file), do: eventually(fn -> File.exists?(file) end)
  defp in_task(function), do: function |> Task.async() |> Task.await(30_000)

  defp start_peer(node \\ Net.name("b")) do
    peer = BeamMember.start_node(node)
    Support.RustService.load(peer, Service, @bytecode)
    peer
  end

  defp eval(peer, code, binding) do
    code = "alias Tiebeam.RustService.Handle; try do #{code} rescue error -> error.reason end"
    elem(Beam.on(peer, Code, :eval_string, [code, [s: Service] ++ binding]), 0)
  end

  test "any process can use a handle until it is closed" do
    counter = Service.counter(1)
    assert inspect(counter) == "#Tiebeam.RustService.Handle<test_service Mutex<u8> 1>"
    assert in_task(fn -> Service.increment(counter) end) == counter
    assert {Service.sum([counter]), RustService.handle_count(Service)} == {2, 1}

    for _ <- 1..2, do: assert(Handle.close(counter) == :ok)
    assert_raise Error, ~r/sum\/1 failed: the handle is closed/, fn -> Service.sum([counter]) end

    assert_raise Error, ~r/Handle.give_away\/2 .* closed/, fn ->
      Handle.give_away(counter, self())
    end

    eventually(fn -> :sys.get_state(Server.instance(Service).channel).owners == %{} end)
  end

  test "an exit closes only the handles still owned" do
    {test, file} = {self(), Scratch.path()}

    kept =
      in_task(fn ->
        Service.nest(List.duplicate(1, 200))
        Service.resource("/", file)
        tap(Service.counter(1), &Handle.give_away(&1, test))
      end)

    await_file(file)
    assert Service.sum([kept]) == 1
    Handle.give_away(kept, in_task(&self/0))
    await_count(0)
  end

  test "handles to one value are closed independently" do
    [first, second] = [Service.shared(), Service.shared()]
    first |> Service.increment() |> Handle.close()
    assert Service.sum([second]) == 1
  end

  test "handles nest in structs and lists" do
    nested = Service.nest([1, 2])
    assert Enum.to_list(Service.unnest(nested)) == [1, 2]
    Handle.close(List.last(nested.counters))
    assert reason(fn -> Enum.to_list(Service.unnest(nested)) end) == {:bad_handle, :closed}
  end

  test "a stream keeps exactly the handles that were consumed" do
    stream = Service.counters(List.duplicate(1, 100))
    counters = Enum.take(stream, 3) ++ Enum.take(stream, 99) ++ Enum.to_list(stream)
    thrown = catch_throw(Enum.each(stream, &throw/1))
    await_count(203)
    assert Service.sum([thrown | counters]) == 203
  end

  test "a handle of another type, instance or run is refused" do
    start_supervised!(Other)
    {counter, other} = {Service.counter(1), Other.counter(2)}
    assert Service.sum([other]) == 2
    assert reason(fn -> Service.sum([counter, other]) end) == {:bad_handle, :other_instance}
    assert_raise ArgumentError, ~r/expected a handle/, fn -> Service.increment(1) end

    assert_raise Error, ~r/expected Handle<Resource>, got Handle<Mutex<u8>>/, fn ->
      Service.hold(counter, "/", "/")
    end

    RustService.restart(Service)
    fresh = Service.counter(3)
    assert reason(fn -> Service.sum([counter]) end) == {:bad_handle, :stale}
    assert reason(fn -> Service.sum([fresh, counter]) end) == {:bad_handle, :other_instance}
    assert Handle.close(counter) == :ok
    assert Service.sum([fresh]) == 3
  end

  @tag options: [max_handles: 2]
  test "a reply beyond :max_handles opens none" do
    counter = Service.counter(1)
    assert reason(fn -> Service.nest([1, 2]) end) == {:too_many_handles, 2}
    Handle.close(counter)
    assert Service.nest([1, 2])
  end

  test "an invalid reply leaks no handle" do
    for divisor <- [0, 1],
        do: assert({:bad_reply, _} = reason(fn -> Service.invalid_counter(divisor) end))

    await_count(0)
  end

  test "a reply that races with its timeout leaks no handle" do
    received =
      Enum.count(1..300, fn n ->
        try do: Service.counter(1, timeout: rem(n, 2)), rescue: (Error -> nil)
      end)

    await_count(received)
  end

  for outcome <- [:reply, :exit] do
    test "a closed value lives until its caller's #{outcome}" do
      [dropped, started, gate] = for _ <- 1..3, do: Scratch.path()
      resource = Service.resource("/", dropped)
      call = Task.async(fn -> Service.hold(resource, started, gate) end)
      await_file(started)
      assert Handle.close(resource) == :ok
      refute File.exists?(dropped)
      finish(unquote(outcome), call, gate)
      await_file(dropped)
      await_count(0)
    end
  end

  defp finish(outcome, call, gate) do
    if outcome == :exit, do: Task.shutdown(call, :brutal_kill)
    File.touch!(gate)
    if outcome == :reply, do: assert(%Handle{} = Task.await(call, 30_000))
  end

  test "a slow or panicking Drop affects no other call" do
    {counter, gate, file} = {Service.counter(1), Scratch.path(), Scratch.path()}
    in_task(fn -> for _ <- 1..20, do: Service.resource(gate, "/") end)
    await_count(1)
    assert Handle.close(Service.counter(1), timeout: 30_000) == :ok

    assert Handle.close(Service.resource("/", file), timeout: 30_000) == :ok
    assert File.exists?(file)

    File.touch!(gate)
    assert Handle.close(Service.resource("/", "/"), timeout: 30_000) == :ok
    assert Service.sum([counter]) == 1
  end

  test "a poisoned lock in a handle closes that handle alone" do
    {poisoned, other} = {Service.counter(255), Service.counter(1)}
    assert {:panic, _message} = reason(fn -> Service.increment(poisoned) end)
    assert_raise Error, ~r/PoisonError/, fn -> Service.sum([other, poisoned]) end
    assert reason(fn -> Service.sum([poisoned]) end) == {:bad_handle, :closed}
    assert Service.sum([other]) == 1
  end

  test "a poisoned lock in a nested handle causes no restart" do
    other = Service.counter(1)

    for order <- [& &1, &Enum.reverse/1] do
      counter = Service.counter(255)
      wrapper = Service.wrap(counter)

      [first, second] =
        order.([
          fn -> Service.increment(counter) end,
          fn -> Service.increment_wrapped(wrapper) end
        ])

      assert {:panic, _message} = reason(first)
      assert_raise Error, ~r/in a handle, which is now closed/, second
      assert reason(fn -> Service.sum([counter]) end) == {:bad_handle, :closed}
    end

    assert Service.sum([other]) == 1
  end

  test "modules with different settings refuse each other's handles" do
    start_supervised!({Other, init_arg: [fee: 1]})
    {counter, other} = {Service.counter(1), Other.counter(2)}
    assert reason(fn -> Other.sum([counter]) end) == {:bad_handle, :other_instance}
    assert reason(fn -> Service.sum([other]) end) == {:bad_handle, :other_instance}
    assert Other.sum([other]) == 2
    Handle.close(other)
    assert RustService.handle_count(Other) == 0
  end

  test "a stop drops the values of open handles" do
    Service.resource("/", file = Scratch.path())
    stop_supervised!(Service)
    assert RustService.handle_count(Service) == 0
    assert File.exists?(file)
  end

  test "handles of a non-distributed service work remotely" do
    %{node: node} = peer = start_peer()
    {:ok, _} = Beam.start_child(peer, Service)
    {owner, caller} = {Beam.on(peer, Process, :whereis, [Service]), start_peer()}
    count = fn -> Beam.on(peer, RustService, :handle_count, [Service]) end
    open = fn -> eval(peer, "tap(s.counter(1), &Handle.give_away(&1, o))", o: owner) end

    counter = open.()
    assert eval(caller, "s.sum([s.increment(c)])", c: counter) == 2
    assert eval(caller, "length(Enum.take(s.repeat(c), 100))", c: counter) == 100
    assert eval(caller, "Handle.give_away(c, Process.whereis(:init))", c: counter) == :ok
    assert count.() == 1
    Beam.on(caller, Node, :disconnect, [node])
    eventually(fn -> count.() == 0 end)

    counter = open.()
    Beam.on(peer, RustService, :restart, [Service])
    assert eval(caller, "s.sum([c])", c: counter) == {:bad_handle, :stale}
  end

  test "calls go to the standalone instance that holds the handle" do
    peer = BeamMember.start(node = Net.name("b"), [])
    Support.RustService.load(peer, Service, @bytecode)
    {:ok, _} = Beam.start_child(peer, Service)
    remote = Support.RustService.start_standalone(node)
    count = fn -> Beam.on(peer, :erpc, :call, [remote.node, :tiebeam_handle, :count, []]) end

    counter =
      eval(
        peer,
        """
        [counter, _other] = :erpc.call(node, :test_service, :counters, [[1, 2]])
        tap(counter, &Handle.give_away(&1, Process.whereis(:init)))
        """,
        node: remote.node
      )

    eventually(fn -> count.() == 1 end)
    assert eval(peer, "s.sum([s.increment(c)])", c: counter) == 2
    Beam.on(peer, Node, :disconnect, [remote.node])
    eventually(fn -> eval(peer, "s.sum([c])", c: counter) == {:bad_handle, :closed} end)

    OsProcess.signal(remote.process, :KILL)
    eventually(fn -> eval(peer, "s.sum([c])", c: counter) == {:bad_handle, :unreachable} end)
  end

  test "handles work before and after the VM starts distribution" do
    assert eval(
             start_peer(nil),
             """
             {:ok, _} = s.start_link()
             before = s.counter(1)
             {:ok, _} = :net_kernel.start([node, :longnames])
             s.sum([before]) + s.sum([s.counter(2), before])
             """,
             node: Net.name("b")
           ) == 4
  end
end
