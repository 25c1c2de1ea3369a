defmodule Tiebeam.RustService.ThreadsTest do
  # The threads that run the blocking calls of a local instance.
  use ExUnit.Case, async: true

  import Support.Eventually

  alias __MODULE__.Service
  alias Support.Scratch
  alias Tiebeam.RustService
  alias Tiebeam.RustService.{Error, Handle, Server}

  @moduletag :extended

  Support.RustService.define(Service, threads: 1, timeout: 30_000)

  setup context do
    start_supervised!({Service, context[:options] || []}, restart: :temporary)
    %{gate: Scratch.path(), os_pid: RustService.os_pid(Service)}
  end

  defp calls, do: map_size(:sys.get_state(Server.instance(Service).channel).channel.calls)
  defp await(tasks), do: Task.await_many(tasks, 30_000)

  defp trace(gate \\ nil, panics? \\ false) do
    Service.trace(nil, gate, panics?)
  rescue
    error in Error -> error.reason
  end

  # Returns once the service has read the calls.
  defp enqueue(count, call) do
    expected = calls() + count
    tasks = for _ <- 1..count, do: Task.async(call)
    eventually(fn -> calls() == expected end)
    assert Service.echo(:read) == :read
    tasks
  end

  defp open(gate, tasks) do
    File.touch!(gate)
    await(tasks)
  end

  for threads <- [1, 3] do
    @tag options: [threads: threads], threads: threads
    test "#{threads} threads decode and run a whole backlog", %{gate: gate, threads: threads} do
      results = open(gate, enqueue(40, fn -> trace(gate) end))
      for {_position, decoder, runner} <- results, do: assert(decoder == runner)
      assert length(Enum.uniq_by(results, &elem(&1, 2))) == threads
    end
  end

  test "a reply does not wait for its thread's next call", %{gate: gate} do
    later = Scratch.path()
    first = enqueue(2, fn -> trace(gate) end)
    last = enqueue(1, fn -> trace(later) end)
    assert [{_, _, thread}, {_, _, thread}] = open(gate, first)
    assert [{2, _, ^thread}] = open(later, last)
  end

  test "the backlog continues after a panic and an invalid argument", %{gate: gate} do
    invalid = fn -> assert_raise ArgumentError, fn -> trace(nil, :maybe) end end
    calls = [fn -> trace(gate) end, fn -> trace(nil, true) end, invalid, &trace/0]

    assert [{0, _, thread}, {:panic, "as requested"}, %ArgumentError{}, {2, _, thread}] =
             open(gate, Enum.flat_map(calls, &enqueue(1, &1)))
  end

  @tag options: [max_calls: 20]
  test "a cancelled call frees its place at once, and never runs", %{gate: gate} do
    running = enqueue(1, fn -> trace(gate) end)
    cancelled = enqueue(19, &trace/0)
    assert trace() == :overloaded
    for task <- Enum.shuffle(cancelled), do: Task.shutdown(task, :brutal_kill)
    eventually(fn -> calls() == 1 end)
    results = open(gate, running ++ enqueue(19, &trace/0))
    assert Enum.sort(for {position, _, _} <- results, do: position) == Enum.to_list(0..19)
  end

  test "the backlog waits for a remote call that holds the thread", %{gate: gate} do
    {node, started, later} = {Service.node(), Scratch.path(), Scratch.path()}
    remote = Task.async(:erpc, :call, [node, :test_service, :download, [1, started, gate]])
    eventually(fn -> File.exists?(started) end)
    # These panic if they start before the gate exists, since it is their directory.
    local = enqueue(5, fn -> Service.download(1, Path.join(gate, "started"), later) end)
    File.mkdir!(gate)
    assert await([remote]) == [<<1>>]
    assert open(later, local) == List.duplicate(<<1>>, 5)
  end

  test "a queued call keeps the value of a handle that is closed", %{gate: gate} do
    counter = Service.counter(7)
    decoded = for _ <- 1..3, do: Scratch.path()
    tasks = Enum.flat_map(decoded, &enqueue(1, fn -> Service.peek(counter, &1, gate) end))
    eventually(fn -> Enum.all?(decoded, &File.exists?/1) end)
    assert Handle.close(counter) == :ok
    assert open(gate, tasks) == [7, 7, 7]
  end

  test "a stop waits for the backlog", %{gate: gate} do
    tasks = enqueue(10, fn -> trace(gate) end)
    stop = Task.async(fn -> GenServer.stop(Service) end)
    eventually(fn -> Server.instance(Service) == nil end)

    assert Enum.sort(for {position, _, _} <- open(gate, tasks), do: position) ==
             Enum.to_list(0..9)

    assert await([stop]) == [:ok]
  end

  @tag options: [threads: 600]
  test "a method that fills the pool blocks no other", %{gate: gate} do
    tasks = enqueue(700, fn -> trace(gate) end)
    assert Service.add(1, 2) == 3
    assert length(for {_, _, _} = result <- open(gate, tasks), do: result) == 700
  end

  if match?({:unix, :linux}, :os.type()) do
    @tag options: [threads: 4]
    test "idle threads exit, and the watchdog sleeps", %{gate: gate, os_pid: os_pid} do
      started = Scratch.path()

      calls = [
        fn -> trace(gate) end,
        fn -> Service.download(1, started, gate) end,
        fn -> Service.upload("", started, gate) end
      ]

      tasks = Enum.flat_map(calls, &enqueue(8, &1))
      eventually(fn -> length(switches(os_pid, "reader|pool")) >= 13 end)
      open(gate, tasks)
      for time <- [20 | List.duplicate(0, 100)], do: Service.sleep(time, nil)
      before = Enum.sum(switches(os_pid, "watch"))
      # This takes ten seconds, in which a watchdog that stayed awake would make 1,000 checks.
      eventually(fn -> length(switches(os_pid, "reader|pool")) == 2 end, 60_000)
      assert Enum.sum(switches(os_pid, "watch")) - before < 100
      assert {_, _, _} = trace()
    end

    # Returns how often each thread with one of these names has slept.
    defp switches(os_pid, names) do
      pattern = ~r/Name:\s+tiebeam-(?:#{names}).*\nvoluntary_ctxt_switches:\s+(\d+)/s

      for file <- Path.wildcard("/proc/#{os_pid}/task/*/status"),
          {:ok, status} <- [File.read(file)],
          [_text, count] <- [Regex.run(pattern, status)],
          do: String.to_integer(count)
    end
  end
end
