defmodule Tiebeam.RustService.RecoveryTest do
  use ExUnit.Case, async: true

  import Support.Eventually
  import Support.RustService, only: [running?: 1]

  alias __MODULE__.Service
  alias Support.{OsProcess, Scratch}
  alias Tiebeam.RustService
  alias Tiebeam.RustService.Error
  alias Tiebeam.RustService.Channel.Frame

  @moduletag :extended

  Support.RustService.define(Service, timeout: 30_000)

  setup do: Support.ServiceLog.subscribe(Service)

  # Any exit of the server fails the test's later calls.
  defp start(options \\ []), do: start_supervised!({Service, options}, restart: :temporary)

  defp await_error(text) do
    assert_receive {:logged, :error, message, _metadata}
    if message =~ text, do: message, else: await_error(text)
  end

  test "repeated crashes report their cause and back off" do
    start()

    for _ <- 1..4 do
      assert_raise Error, ~r/SIGABRT.*`abort`.*last words/s, fn -> Service.abort() end
      await_error("about to abort")
      await_error(~r/SIGABRT.*last words.*Restarting/s)
    end

    assert Service.add(1, 2) == 3
  end

  for backtrace <- ~w(0 1 full) do
    # Resolving the symbols of a backtrace is slow.
    @tag full: backtrace != "0"
    test "a crash shows its cause with RUST_BACKTRACE=#{backtrace}" do
      start(env: %{"RUST_BACKTRACE" => unquote(backtrace)})
      assert_raise Error, ~r/memory allocation of/, fn -> Service.allocate(2 ** 60) end
      await_error(~r/memory allocation of.*Restarting/s)
      assert_raise Error, ~r/SIGABRT.*in a callback/s, fn -> Service.panic_and_abort() end
    end
  end

  test "a service that outgrows :max_memory is replaced" do
    limit = 64 * 1_048_576
    start(max_memory: limit)

    error =
      assert_raise Error, ~r/exceeded its :max_memory/, fn -> Service.allocate(2 * limit) end

    assert error.reason == {:down, {:max_memory, limit}}
    await_error(~r/:max_memory of #{limit} bytes.*`allocate`/)
    assert Service.add(1, 2) == 3
  end

  @tag skip: :os.type() != {:unix, :linux}
  test "freed memory does not count, and the VM does not poll" do
    start(max_memory: 100_000_000)
    {os_pid, instance} = {RustService.os_pid(Service), RustService.Server.instance(Service)}
    eventually(fn -> :sys.get_state(instance.channel).memory == nil end)
    Service.fragment(60_000_000)
    kept = Service.collected_bytes(60_000_000)

    eventually(fn ->
      [_line, kibibytes] = Regex.run(~r/RssAnon:\s*(\d+)/, File.read!("/proc/#{os_pid}/status"))
      String.to_integer(kibibytes) * 1_024 < 100_000_000
    end)

    assert Service.echo(kept) == kept
    assert RustService.os_pid(Service) == os_pid
  end

  test "a monitor reports the loss of a process's state" do
    start()

    for lose <- [&RustService.restart/1, &OsProcess.send_signal(RustService.os_pid(&1), :KILL)] do
      counter = Service.counter(1)
      monitors = Enum.map([Service, counter], &RustService.monitor/1)
      RustService.Handle.close(counter)
      refute_received {:DOWN, _monitor, :process, _pid, _reason}
      lose.(Service)

      for monitor <- [RustService.monitor(counter) | monitors],
          do: assert_receive({:DOWN, ^monitor, :process, _pid, _reason})
    end

    stop_supervised!(Service)
    monitor = RustService.monitor(Service)
    assert_receive {:DOWN, ^monitor, :process, _pid, :noproc}
  end

  @tag skip: :os.type() != {:unix, :linux}
  test "the OOM killer prefers a service" do
    start()
    assert File.read!("/proc/#{RustService.os_pid(Service)}/oom_score_adj") == "1000\n"
  end

  test "a failing restart is retried, and calls wait for it" do
    data = Scratch.path()
    File.touch!(data)
    start(env: %{"TEST_SERVICE_DATA" => data})
    File.rm!(data)
    assert {:error, {:start_failed, _message}} = RustService.restart(Service)
    await_error(~r/failed to load the data.*in 100 ms/s)

    assert %{reason: :unavailable} =
             assert_raise(Error, ~r/failed to load/, fn -> Service.add(1, 2, timeout: 10) end)

    File.touch!(data)
    assert Service.add(1, 2) == 3
  end

  test "on_crash: :exit escalates" do
    server = Process.monitor(start(on_crash: :exit))
    OsProcess.send_signal(RustService.os_pid(Service), :KILL)
    assert_receive {:DOWN, ^server, :process, _pid, {:exited, 137}}
  end

  test "a stuck instance is replaced, keeping queued calls" do
    start(threads: 1, stuck_timeout: :infinity, env: %{"TIEBEAM_STUCK_TIMEOUT" => "0.05"})
    {os_pid, file} = {RustService.os_pid(Service), Scratch.path()}
    for time <- [400, 0], do: assert(Service.sleep(time, nil) == {:ok, os_pid})

    caller = spawn(fn -> Service.sleep(600_000, file) end)
    eventually(fn -> File.exists?(file) end)
    Process.exit(caller, :kill)
    assert Service.sleep(0, nil) != {:ok, os_pid}
    await_error("all threads of `sleep`")
    refute running?(os_pid)
  end

  test "a poisoned lock restarts the service" do
    start()
    assert Service.accumulate(200) == 200
    assert_raise Error, fn -> Service.accumulate(200) end
    assert_raise Error, ~r/PoisonError/, fn -> Service.accumulate(1) end
    assert Service.accumulate(1) == 1
    await_error("`accumulate` uses a lock")
  end

  test "a frozen service does not block callers with large arguments" do
    start(stuck_timeout: :infinity)
    {os_pid, image} = {RustService.os_pid(Service), :binary.copy("x", 4_000_000)}
    OsProcess.send_signal(os_pid, :STOP)

    for _ <- 1..10,
        do: assert_raise(Error, ~r/timed out/, fn -> Service.echo(image, timeout: 20) end)

    OsProcess.send_signal(os_pid, :CONT)
    assert Service.echo(image) == image
  end

  test "an unresponsive service is replaced" do
    start(stuck_timeout: 2_000)
    os_pid = RustService.os_pid(Service)
    OsProcess.send_signal(os_pid, :STOP)

    assert %{reason: {:down, :unresponsive}} =
             assert_raise(Error, fn -> Service.sleep(100, nil) end)

    await_error(~r/stopped responding.*`sleep`/)
    assert RustService.os_pid(Service) != os_pid
  end

  @tag :full
  test "stopping a frozen service logs that it was killed" do
    server = start(drain_timeout: 1)
    OsProcess.send_signal(RustService.os_pid(Service), :STOP)
    GenServer.stop(server)
    await_error("stopped responding and was killed")
  end

  test "a killed server leaves no OS process" do
    server = start()
    os_pid = RustService.os_pid(Service)
    Process.exit(server, :kill)
    eventually(fn -> not running?(os_pid) end)
  end

  test "logged errors survive an output flood" do
    start()
    Service.chatter(3_000)

    for step <- [1_000, 2_000, 3_000],
        message <- ["logged #{step}", "#{inspect(Service)}: error: printed #{step}"],
        do: assert_receive({:logged, :error, ^message, _metadata})
  end

  test "a truncated frame is invalid" do
    frame = Frame.encode(:call, 7, "tea") |> elem(0) |> IO.iodata_to_binary()

    for size <- 1..(byte_size(frame) - 1),
        do:
          assert(
            [{:call, 7, _term}, :invalid] = Frame.split(frame <> binary_part(frame, 0, size))
          )
  end

  # ExUnit seeds `:rand`, and prints the value for `--seed`.
  @tag :full
  test "aborts, freezes and kills fail only in-flight calls" do
    server = start(stuck_timeout: 1_500)
    journal = Scratch.path()
    callers = for caller <- 1..8, do: Task.async(fn -> keep_calling(journal, caller, 0, []) end)

    os_pids =
      for fault <- Enum.shuffle(for _ <- 1..3, fault <- [:ABRT, :STOP, :KILL], do: fault) do
        os_pid = RustService.os_pid(Service)
        for _ <- 1..:rand.uniform(200), do: Service.add(1, 2)
        OsProcess.send_signal(os_pid, fault)
        eventually(fn -> RustService.os_pid(Service) != os_pid end)
        os_pid
      end

    for caller <- callers, do: send(caller.pid, :stop)
    acknowledged = callers |> Task.await_many(30_000) |> Enum.concat()
    ran = journal |> File.read!() |> String.split()
    assert acknowledged != [] and acknowledged -- ran == []
    assert ran -- Enum.uniq(ran) == []

    assert Process.alive?(server)
    last = RustService.os_pid(Service)
    stop_supervised!(Service)
    assert Enum.filter([last | os_pids], &running?/1) == []
  end

  defp keep_calling(journal, caller, number, acknowledged) do
    id = "#{caller}-#{number}"
    {microseconds, result} = :timer.tc(fn -> append(journal, id) end)
    # The margin allows for load, and ends before a frozen service is replaced.
    assert microseconds < 1_400_000

    receive do
      :stop -> result ++ acknowledged
    after
      0 -> keep_calling(journal, caller, number + 1, result ++ acknowledged)
    end
  end

  defp append(journal, id) do
    :ok = Service.append(journal, id <> "\n", timeout: 200)
    [id]
  rescue
    Error -> []
  end
end
