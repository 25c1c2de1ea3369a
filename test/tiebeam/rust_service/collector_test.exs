# Not async, because a collection visits every process of the VM.
defmodule Tiebeam.RustService.CollectorTest do
  use ExUnit.Case

  import Support.Eventually

  alias __MODULE__.Service
  alias Support.{Beam, BeamMember, Net}
  alias Tiebeam.RustService
  alias Tiebeam.RustService.{Error, Handle}
  alias Tiebeam.RustService.Handle.Collector

  @moduletag :extended

  @bytecode Support.RustService.define(Service, timeout: 30_000)

  setup context do
    start_supervised!({Service, context[:options] || []})
    :ok
  end

  defp in_task(function), do: function |> Task.async() |> Task.await(30_000)

  defp await_count(count) do
    eventually(fn ->
      :erlang.garbage_collect()
      RustService.handle_count(Service) == count
    end)
  end

  test "a handle outlives its caller, until the last reference is collected" do
    table = :ets.new(__MODULE__, [:public])
    for n <- 1..100, do: in_task(fn -> :ets.insert(table, {n, Service.collected(1)}) end)
    in_task(fn -> :ets.insert(table, {0, Enum.take(Service.collected_stream(50), 3)}) end)
    await_count(103)

    assert in_task(fn -> Service.sum(List.flatten(:ets.match(table, {:_, :"$1"}))) end) == 103
    :ets.delete(table)
    await_count(0)
  end

  test "a returned argument is the same reference" do
    counter =
      in_task(fn ->
        counter = Service.collected(1)
        assert Service.echo(%{counter => {[counter]}}) == %{counter => {[counter]}}
        tap(Service.increment(counter), &assert(&1 == counter))
      end)

    in_task(fn -> is_map(Service.collected(1)) end)
    await_count(1)
    assert Service.sum([counter]) == 2
    Handle.close(counter)
    assert RustService.handle_count(Service) == 0
  end

  @tag options: [max_handles: 5]
  test "unreferenced handles are collected before a call fails" do
    kept = Service.collected(7)
    # This heap is large enough never to be collected by itself.
    idle = start_supervised!({Agent, fn -> Process.flag(:min_heap_size, 1_000_000) end})
    :erlang.garbage_collect(idle)
    forget = fn _ -> Agent.get(idle, fn _ -> Service.sum([Service.collected(1)]) end, 30_000) end

    assert Enum.map(1..12, forget) == List.duplicate(1, 12)
    assert Enum.map(Service.collected_stream(2), &Service.sum([&1])) == [1, 1]
    owned = for _ <- 1..4, do: Service.counter(1)

    assert assert_raise(Error, fn -> Service.collected(1) end).reason == {:too_many_handles, 5}
    assert Service.sum([kept | owned]) == 11
  end

  @tag options: [max_handles: 8]
  test "refused calls share a collection" do
    kept =
      1..8
      |> Task.async_stream(fn _ -> Service.collected(1) end, max_concurrency: 8, timeout: 30_000)
      |> Enum.map(&elem(&1, 1))

    collect = {Collector, :collect_garbage, 0}
    :erlang.trace_pattern(collect, true, [:local, :call_count])
    on_exit(fn -> :erlang.trace_pattern(collect, false, [:local, :call_count]) end)
    refuse = fn _ -> assert_raise(Error, ~r/limit of 8/, fn -> Service.collected(1) end) end
    {microseconds, _errors} = :timer.tc(fn -> Enum.map(1..20, refuse) end)

    {:call_count, collections} = :erlang.trace_info(collect, :call_count)
    assert collections in 1..(1 + div(microseconds, 1_000_000))
    assert Service.sum(kept) == 8
  end

  test "releases leave room for calls" do
    {handle, test} = {%{Service.collected(1) | guard: true}, self()}
    handles = for id <- 1..1_000, do: %{handle | id: id}
    in_task(fn -> is_tuple(Collector.adopt(handles, [], test)) end)

    for _window <- 1..3 do
      for _ <- 1..256, do: assert(receive(do: (message -> elem(message, 0))) == :release)
      {:call, alias, _collector, :"$count", [], _metadata} = receive do: (message -> message)
      send(alias, {alias, :ok, 0})
    end
  end

  @tag options: [max_memory: 100 * 1_048_576]
  test "garbage is collected before a restart for :max_memory" do
    kept = Service.collected(7)
    idle = start_supervised!({Agent, fn -> Process.flag(:min_heap_size, 1_000_000) end})
    :erlang.garbage_collect(idle)
    forget = fn _ -> for _ <- 1..2, do: is_map(Service.collected_bytes(60 * 1_048_576)) end
    Agent.get(idle, forget, 30_000)
    eventually(fn -> RustService.handle_count(Service) < 3 end)
    assert Service.sum([kept]) == 7
  end

  @tag options: [max_memory: 100 * 1_048_576]
  test "callers cannot make garbage faster than it is collected" do
    kept = Service.collected(7)

    forget = fn ->
      Process.flag(:min_heap_size, 1_000_000)
      :erlang.garbage_collect()
      Enum.each(1..30, fn _ -> Service.collected_bytes(4 * 1_048_576) end)
    end

    Task.await_many(for(_ <- 1..4, do: Task.async(forget)), 60_000)
    assert Service.sum([kept]) == 7
  end

  test "a handle without the field :guard is an owned one" do
    counter = Service.counter(1)
    assert in_task(fn -> Service.echo(Map.delete(counter, :guard)) end) == counter
    assert Service.sum([Map.delete(counter, :guard)]) == 1
  end

  test "a handle that was given away is no longer collected" do
    test = self()

    copy =
      in_task(fn ->
        :erlang.term_to_binary(tap(Service.collected(3), &Handle.give_away(&1, test)))
      end)

    in_task(fn -> is_map(Service.collected(1)) end)
    await_count(1)
    assert Service.sum([:erlang.binary_to_term(copy)]) == 3
  end

  test "the VM of a remote caller collects its handles, and loses them by a disconnect" do
    peer = BeamMember.start(node = Net.name("b"), [])
    Support.RustService.load(peer, Service, @bytecode)
    variables = %{"TIEBEAM_MAX_HANDLES" => "3"}

    remote =
      Support.RustService.start_standalone(node, Support.RustService.executable(), variables)

    Beam.on(peer, Application, :put_env, [:tiebeam, Service, [cluster: BeamMember.cluster()]])
    eval = &elem(Beam.on(peer, Code, :eval_string, [&1, [s: Service]]), 0)
    eventually(fn -> Beam.on(peer, Tiebeam.Services, :list, [BeamMember.cluster()]) != [] end)

    eval.(":persistent_term.put(:kept, s.collected(7))")
    assert eval.("Enum.sum(for _ <- 1..10, do: s.sum([s.collected(1)]))") == 10
    assert eval.("s.sum([:persistent_term.get(:kept)])") == 7

    Beam.on(peer, Node, :disconnect, [remote.node])
    count = fn -> Beam.on(peer, :rpc, :call, [remote.node, :tiebeam_handle, :count, []]) end
    eventually(fn -> count.() == 0 end)
  end
end
