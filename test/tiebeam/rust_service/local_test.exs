defmodule Tiebeam.RustService.LocalTest do
  # Calls on the channel of a local instance.
  use ExUnit.Case, async: true

  import Support.Eventually

  alias __MODULE__.Service
  alias Support.{OsProcess, Scratch}
  alias Tiebeam.RustService
  alias Tiebeam.RustService.{Error, Server}
  alias Tiebeam.RustService.Channel.BusyPoll

  Support.RustService.define(Service, timeout: 30_000)

  setup context do
    start_supervised!({Service, context[:options] || []}, restart: :temporary)
    %{os_pid: RustService.os_pid(Service)}
  end

  defp instance, do: Server.instance(Service).channel
  defp uploads, do: :sys.get_state(instance()).channel.uploads
  defp held, do: map_size(:sys.get_state(instance()).channel.admission.held)
  defp await_file(file), do: eventually(fn -> File.exists?(file) end)

  defp outcome(call) do
    {:ok, call.()}
  rescue
    error in Error -> error.reason
  end

  defp async(call), do: Task.async(fn -> outcome(call) end)

  test "values and messages arrive whole and in order" do
    for size <- [0, 8_170, 8_192, 65_536, 3_000_000] do
      value = {self(), :rand.bytes(size), %URI{}}
      assert Service.echo(value) == value
      assert Service.notify(self(), value) == :ok
      assert_received ^value
    end

    assert Process.info(self(), [:messages, :monitors]) == [messages: [], monitors: []]
  end

  test "an invalid argument, a panic or an invalid reply fails only its call", context do
    assert_raise ArgumentError, ~r/`b`/, fn -> Service.add(1, :two) end
    assert outcome(&Service.panic/0) == {:panic, "in a thread"}
    assert outcome(fn -> Service.panic_async(1) end) == {:panic, "in task 1"}

    for call <- [
          &Service.incomplete/0,
          fn -> Service.echo([Map.delete(%URI{}, :host)]) end,
          fn -> Service.invalid_counter(0) end,
          fn -> Service.invalid_counter(1) end,
          fn -> Service.tree(2_000) end
        ],
        do: assert({:bad_reply, _message} = outcome(call))

    assert RustService.handle_count(Service) == 0
    assert RustService.os_pid(Service) == context.os_pid
  end

  test "a method has the context of a task, or of a blocking thread" do
    # A method runs on another thread once it is known to be quick.
    for _ <- 1..40, do: assert(Service.lock() == 1)
    for _ <- 1..3, do: assert({:panic, "Cannot block" <> _} = outcome(&Service.lock_async/0))
    callers = for _ <- 1..8, do: async(fn -> for _ <- 1..40, do: Service.spend_budget() end)
    assert Enum.uniq(Task.await_many(callers, 30_000)) == [ok: List.duplicate(true, 40)]
  end

  @tag options: [max_calls: 1, max_handles: 1]
  test "limits hold" do
    counter = Service.counter(1)
    assert outcome(fn -> Service.counter(1) end) == {:too_many_handles, 1}
    RustService.Handle.close(counter)
    assert outcome(fn -> Service.sum([counter]) end) == {:bad_handle, :closed}

    {test, file} = {self(), Scratch.path()}
    call = async(fn -> Service.block(test, file) end)
    assert_receive :started
    assert outcome(fn -> Service.block(test, file) end) == :overloaded
    File.touch!(file)
    assert Task.await(call, 30_000) == {:ok, :ok}
  end

  test "a reply survives a restart while its caller is suspended" do
    {started, gate} = {Scratch.path(), Scratch.path()}
    call = async(fn -> Service.download(1, started, gate) end)
    await_file(started)
    :erlang.suspend_process(call.pid)
    File.rm!(started)
    File.touch!(gate)
    assert RustService.restart(Service) == :ok
    :erlang.resume_process(call.pid)
    assert Task.await(call, 30_000) == {:ok, <<1>>}
    # The new instance has not repeated the call.
    refute File.exists?(started)
  end

  for restart? <- [false, true] do
    @tag options: [drain_timeout: 600_000], restart?: restart?
    test "a large reply waits for a suspended caller, restart: #{restart?}", context do
      {started, gate} = {Scratch.path(), Scratch.path()}
      call = async(fn -> Service.download(20_000_000, started, gate) end)
      await_file(started)
      :erlang.suspend_process(call.pid)
      File.touch!(gate)
      if context.restart?, do: assert(RustService.restart(Service) == :ok)
      :erlang.resume_process(call.pid)
      assert {:ok, bytes} = Task.await(call, 30_000)
      assert byte_size(bytes) == 20_000_000
      assert Service.add(1, 2) == 3
    end
  end

  @tag options: [threads: 1]
  test "a call that timed out never runs after its caller's next one", context do
    journal = Scratch.path()
    OsProcess.send_signal(context.os_pid, :STOP)

    call =
      async(fn ->
        :timeout = outcome(fn -> Service.append(journal, "first ", timeout: 1) end)
        OsProcess.send_signal(context.os_pid, :CONT)
        Service.append(journal, "second")
      end)

    assert Task.await(call, 30_000) == {:ok, :ok}
    assert RustService.restart(Service) == :ok
    assert File.read!(journal) in ["first second", "second"]
  end

  test "large replies cross the channel in parts" do
    :erlang.trace(instance(), true, [:receive])
    values = for _ <- 1..4, do: :rand.bytes(2_000_000)
    calls = for value <- values, do: Task.async(fn -> Service.echo(value) end)
    assert Task.await_many(calls, 30_000) == values

    delivered = :erlang.trace_delivered(:all)
    assert_receive {:trace_delivered, :all, ^delivered}
    {:messages, traces} = Process.info(self(), :messages)
    sizes = for {:trace, _pid, :receive, {:tcp, _socket, packet}} <- traces, do: byte_size(packet)
    assert Enum.max(sizes) < 400_000
  end

  test "a caller that is killed during its upload costs only its call", %{os_pid: os_pid} do
    OsProcess.send_signal(os_pid, :STOP)
    caller = spawn(fn -> Service.echo(:binary.copy("x", 20_000_000)) end)
    eventually(fn -> uploads().partial end)
    Process.exit(caller, :kill)
    eventually(fn -> uploads().bytes == 0 end)
    OsProcess.send_signal(os_pid, :CONT)
    assert Service.add(1, 2) == 3
    value = :rand.bytes(3_000_000)
    assert Service.echo(value) == value
    assert RustService.os_pid(Service) == os_pid
  end

  @tag options: [threads: 1]
  test "a method's calls start in order of arrival, whatever their size" do
    # The lists take long to decode.
    lists = for length <- [5_000, 60_000], do: Enum.to_list(1..length)
    binaries = for size <- [200_000, 3_000_000], do: :binary.copy("x", size)
    payloads = lists ++ binaries ++ List.duplicate(nil, 40)
    :erlang.trace(instance(), true, [:receive])

    calls =
      for _ <- 1..300, payload <- [Enum.random(payloads)], into: %{} do
        task = Task.async(fn -> Service.sequence(payload) end)
        {task.pid, task}
      end

    for position <- 0..299 do
      assert_receive {:trace, _, :receive, {:request, _id, {_alias, caller, :sequence}, _frame}}
      assert Task.await(calls[caller], 30_000) == position
    end
  end

  @tag options: [threads: 1, max_memory: 64_000_000]
  test "a burst of medium requests waits in the VM", context do
    {data, started, gate} = {:binary.copy("x", 250_000), Scratch.path(), Scratch.path()}
    calls = for _ <- 1..400, do: async(fn -> Service.upload(data, started, gate) end)
    eventually(fn -> held() == 391 end)
    assert Service.echo(data) == data
    File.touch!(gate)
    assert Enum.uniq(Task.await_many(calls, 30_000)) == [ok: 250_000]
    assert RustService.os_pid(Service) == context.os_pid
  end

  test "running calls do not use up the budget of their method" do
    text = "tea\n" <> :binary.copy("x", 250_000)

    for {method, item} <- [repeat: text, words: %{text: "tea"}] do
      streams = for _ <- 1..20, do: apply(Service, method, [text, [max_demand: 1]])
      assert Enum.take(Stream.zip(streams), 1) == [Tuple.duplicate(item, 20)]
    end
  end

  for {bytes, env} <- [{7_000_000, %{}}, {14_000_000, %{"RUST_MIN_STACK" => "16000000"}}] do
    @tag options: [threads: 2, env: env], bytes: bytes
    test "user code can use #{bytes} bytes of stack on every thread", %{bytes: bytes} = context do
      # The first call runs on the thread that has read it, and a concurrent one in the pool.
      OsProcess.send_signal(context.os_pid, :STOP)
      calls = for _ <- 1..4, do: async(fn -> RustService.Handle.close(Service.recurse(bytes)) end)
      eventually(fn -> map_size(:sys.get_state(instance()).channel.calls) == 4 end)
      OsProcess.send_signal(context.os_pid, :CONT)
      assert Enum.uniq(Task.await_many(calls, 30_000)) == [ok: :ok]
      assert Service.recurse_async(bytes) == :ok
      assert RustService.os_pid(Service) == context.os_pid
    end
  end

  test "a subprocess starts with default signal handling" do
    # bash and busybox ignore QUIT themselves, and restore it for the program that replaces them.
    for signal <- ~w(HUP INT QUIT FPE PIPE TERM) do
      result = Service.shell("ulimit -c 0; exec kill -#{signal} $$")
      assert {signal, result} == {signal, {:ok, nil}}
    end
  end

  describe "large requests" do
    setup do
      %{started: Scratch.path(), gate: Scratch.path(), data: :binary.copy("x", 5_000_000)}
    end

    # Returns once one upload runs, one is ready in the service, and the others wait in the VM.
    defp burst(%{started: started, gate: gate, data: data}, count) do
      calls = for _ <- 1..count, do: async(fn -> Service.upload(data, started, gate) end)
      await_file(started)

      eventually(fn -> held() == count - 2 and uploads().bytes == 0 end)
      calls
    end

    @tag options: [threads: 1, max_memory: 100_000_000]
    test "wait in the VM, and delay no other method", context do
      calls = burst(context, 40)
      assert Service.echo(context.data) == context.data
      assert held() == 38
      File.touch!(context.gate)
      assert Enum.uniq(Task.await_many(calls, 30_000)) == [ok: 5_000_000]
      assert RustService.os_pid(Service) == context.os_pid
    end

    @tag options: [threads: 1]
    test "run concurrently in tasks and streams", %{data: data} do
      streams = for _ <- 1..4, do: Service.repeat(data, max_demand: 1)
      assert Enum.take(Stream.zip(streams), 1) == [{data, data, data, data}]
    end

    @tag options: [threads: 1, max_calls: 4]
    test "count towards :max_calls while they wait", context do
      calls = burst(context, 4)
      assert outcome(fn -> Service.upload(context.data, "", "") end) == :overloaded
      File.touch!(context.gate)
      assert Enum.uniq(Task.await_many(calls, 30_000)) == [ok: 5_000_000]
    end

    @tag options: [threads: 1]
    test "go to the next instance after a crash, unless they were sent", context do
      calls = burst(context, 6)
      OsProcess.send_signal(context.os_pid, :KILL)
      eventually(fn -> RustService.os_pid(Service) != context.os_pid end)
      File.touch!(context.gate)
      results = calls |> Task.await_many(30_000) |> Enum.frequencies()
      assert results == %{{:down, {:exited, 137}} => 2, {:ok, 5_000_000} => 4}
    end

    @tag options: [threads: 1]
    test "finish before a stop", context do
      calls = burst(context, 6)
      stop = Task.async(fn -> GenServer.stop(Service) end)
      eventually(fn -> Server.instance(Service) == nil end)
      File.touch!(context.gate)
      assert Enum.uniq(Task.await_many(calls, 30_000)) == [ok: 5_000_000]
      assert Task.await(stop, 30_000) == :ok
    end
  end

  test "a call does not scan its caller's mailbox" do
    reductions = fn options ->
      :erlang.garbage_collect()
      {:reductions, before} = Process.info(self(), :reductions)
      for n <- 1..10, do: ^n = Service.add(n, 0, options)
      elem(Process.info(self(), :reductions), 1) - before
    end

    Process.flag(:message_queue_data, :off_heap)
    for options <- [[], [timeout: 30_000]], do: reductions.(options)
    for number <- 1..20_000, do: send(self(), number)
    for options <- [[], [timeout: 30_000]], do: assert(reductions.(options) < 20_000)
  end

  # ExUnit seeds `:rand`, and prints the value for `--seed`.
  @tag options: [threads: 1]
  test "random kills and timeouts leak nothing, and keep replies and order", %{os_pid: os_pid} do
    {journal, before} = {Scratch.path(), open_files(os_pid)}
    payload = :rand.bytes(3_000_000)

    for round <- 1..if(System.get_env("TIEBEAM_FULL"), do: 150, else: 12) do
      callers =
        for caller <- 1..:rand.uniform(8), seed = :rand.uniform(1_000_000) do
          spawn_monitor(fn ->
            :rand.seed(:exsss, seed)
            keep_calling(journal, payload, "#{round}.#{caller}", 1)
          end)
        end

      for {pid, monitor} <- Enum.shuffle(callers) do
        Process.sleep(:rand.uniform(12) - 1)
        Process.exit(pid, :kill)
        assert_receive {:DOWN, ^monitor, :process, ^pid, reason}
        assert reason == :killed
      end
    end

    assert Service.append(journal, "last 1\n") == :ok
    eventually(fn -> RustService.handle_count(Service) == 0 end)
    eventually(fn -> open_files(os_pid) == before end)
    assert RustService.os_pid(Service) == os_pid

    lines =
      for line <- String.split(File.read!(journal), "\n", trim: true), do: String.split(line)

    for {_caller, numbers} <- Enum.group_by(lines, &hd/1, &String.to_integer(List.last(&1))),
        do: assert(numbers == numbers |> Enum.sort() |> Enum.dedup())
  end

  defp keep_calling(journal, payload, caller, number) do
    options = [timeout: Enum.random([0, 1, 2 | List.duplicate(30_000, 9)])]
    value = {caller, number, binary_part(payload, 0, Enum.random([0, 10, 70_000, 3_000_000]))}

    {call, expected} =
      Enum.random([
        {fn -> Service.echo(value, options) end, value},
        {fn -> Service.append(journal, "#{caller} #{number}\n", options) end, :ok},
        {fn -> Service.sum([Service.counter(rem(number, 256), options)]) end, rem(number, 256)}
      ])

    true = outcome(call) in [{:ok, expected}, :timeout]
    {:messages, []} = Process.info(self(), :messages)
    keep_calling(journal, payload, caller, number + 1)
  end

  defp open_files(os_pid), do: length(Path.wildcard("/proc/#{os_pid}/fd/*"))

  test "an idle service neither polls nor sweeps", %{os_pid: os_pid} do
    for n <- 1..1_000, do: assert(Service.add(n, 0) == n)
    eventually(fn -> not :sys.get_state(instance()).channel.sweep? end)
    eventually(fn -> Process.info(instance(), :status) == {:status, :waiting} end)

    eventually(fn ->
      threads = Path.wildcard("/proc/#{os_pid}/task/*/status")
      # An idle thread may exit meanwhile.
      statuses = for thread <- threads, {:ok, status} <- [File.read(thread)], do: status
      Enum.all?(statuses, &(&1 =~ "S (sleeping)"))
    end)
  end

  @tag options: [busy_poll: false]
  test "polling is off by option, on one core and under a CPU quota" do
    assert :sys.get_state(instance()).loop.poll == nil
    assert BusyPoll.new(1) == nil

    with cpus when is_integer(cpus) <- :erlang.system_info(:logical_processors_available),
         do: assert(BusyPoll.new(cpus - 1) == nil)
  end

  test "each poll that finds nothing doubles the number of waits without one" do
    miss = fn poll ->
      eventually(fn ->
        expired = %{poll | deadline: System.monotonic_time(:microsecond) - 1}
        {:sleep, next} = BusyPoll.next(expired)
        # A busy VM does not poll, and so does not miss.
        next.skip != poll.skip && next
      end)
    end

    polls = Enum.scan(1..11, %BusyPoll{}, fn _, poll -> miss.(poll) end)
    assert Enum.map(polls, & &1.skip) == [1, 3, 7, 15, 30, 60, 120, 240, 480, 960, 1_024]

    last = Enum.reduce(1..1_024, List.last(polls), fn _, poll -> BusyPoll.sent(poll) end)
    assert last.deadline == nil
    assert BusyPoll.received(BusyPoll.sent(last)).penalty < last.penalty
  end
end
