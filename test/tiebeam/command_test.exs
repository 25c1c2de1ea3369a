defmodule Tiebeam.CommandTest do
  use ExUnit.Case
  doctest Tiebeam.Command

  import ExUnit.CaptureLog
  import Support.Eventually

  alias Support.{BeamMember, Net}
  alias Tiebeam.Command
  alias Tiebeam.Command.{Shell, Signals}

  # Both this script and its child ignore SIGTERM.
  @ignores_term "trap '' TERM; sleep 1000 & echo $! >child; while :; do sleep 0.05; done"

  setup do: %{folder: Support.Scratch.dir()}

  # A command that a test stops is not restarted.
  defp start(options, context),
    do: start_supervised!({Command, [cd: context.folder] ++ options}, restart: :temporary)

  defp written(context, name), do: eventually(fn -> read(context, name) end)

  # Returns the text of a file that was written completely.
  defp read(context, name) do
    with {:ok, text} <- File.read(Path.join(context.folder, name)),
         true <- String.ends_with?(text, "\n"),
         do: String.trim(text),
         else: (_ -> nil)
  end

  # A killed process remains a zombie until its parent reaps it.
  defp running?(os_pid) do
    case File.read("/proc/#{os_pid}/stat") do
      {:ok, stat} ->
        (stat |> String.split(") ") |> List.last() |> String.first()) not in ["Z", "X"]

      {:error, _} ->
        match?({_, 0}, System.cmd("kill", ["-0", "#{os_pid}"], stderr_to_stdout: true))
    end
  end

  defp await_exit(os_pid), do: eventually(fn -> not running?(os_pid) end)

  test "a program gets the token, logging and SIGTERM", context do
    log =
      capture_log(fn ->
        script =
          "trap 'echo bye | tee bye; exit 0' TERM; echo \"token $TIEBEAM_TOKEN of $WHO\" | tee hi; while :; do sleep 0.05; done"

        command =
          start([run: script, token: 7, env: %{"WHO" => "it's me"}, grace: 60_000], context)

        assert written(context, "hi") == "token 7 of it's me"
        os_pid = Command.os_pid(command)
        assert running?(os_pid)
        stop_supervised!({Command, script})
        assert read(context, "bye") == "bye"
        refute running?(os_pid)
      end)

    assert log =~ "trap: token 7 of it's me"
    assert log =~ "trap: bye"
  end

  test "a program ignoring SIGTERM is killed with its children", context do
    command = start([run: ["sh", "-c", @ignores_term], grace: 100], context)
    os_pid = Command.os_pid(command)
    child = written(context, "child")
    GenServer.stop(command)
    refute running?(os_pid)
    await_exit(child)
  end

  test "the programs of a shell line or script get the grace period", context do
    File.write!(Path.join(context.folder, "db"), """
    exec 2>/dev/null
    trap 'sleep 0.1; echo >"clean$1"; exit 0' TERM
    echo >"up$1"
    while :; do sleep 0.05; done
    """)

    runs = ["sh db 0", "sh db 1 | cat", "sh db 2 & wait", ["sh", "-c", "sh db 3; true"]]

    for {run, index} <- Enum.with_index(runs) do
      command = start([run: run, grace: 86_400_000], context)
      written(context, "up#{index}")
      GenServer.stop(command)
      assert read(context, "clean#{index}"), inspect(run)
    end
  end

  @tag :capture_log
  test "subprocesses that outlive a terminated shell are killed", context do
    for {grace, stop} <- [{100, &GenServer.stop/1}, {86_400_000, &Command.signal(&1, :term)}] do
      command = start([run: "(#{@ignores_term}); echo #{grace}", grace: grace], context)
      monitor = Process.monitor(command)
      child = written(context, "child")
      stop.(command)
      assert_receive {:DOWN, ^monitor, :process, _command, _reason}
      await_exit(child)
      File.rm!(Path.join(context.folder, "child"))
    end
  end

  @tag skip: !Signals.tool() && "needs GNU env or perl"
  test "every command starts with the default signals, but :stop ignores TERM", context do
    # Lists the signals that a subprocess survives. Some shells ignore QUIT until they `exec`.
    probe = fn name ->
      "ulimit -c 0; for s in HUP INT PIPE QUIT TERM USR1; do " <>
        ~s[sh -c "exec kill -s $s \\$\\$" && printf '%s ' $s; done 2>/dev/null >#{name}.new; ] <>
        "echo end >>#{name}.new; mv #{name}.new #{name}"
    end

    options = for key <- [:start, :run, :check, :stop], do: {key, probe.(key)}
    options = Keyword.update!(options, :run, &(&1 <> "; exec sleep 1000"))
    command = start(options ++ [check_interval: 10], context)
    for name <- ~w(start run check), do: assert({name, written(context, name)} == {name, "end"})
    GenServer.stop(command)
    assert written(context, "stop") == "HUP TERM end"
  end

  for name <- ~w(env perl) do
    @tag skip:
           !(File.exists?("/proc/self/status") && Signals.tool() && Shell.find("perl")) &&
             "needs Linux and perl"
    test "#{name} resets inherited dispositions and the mask" do
      tool = Signals.tool(&if(&1 == unquote(name), do: Shell.find(&1))) || Signals.tool()

      inherit = """
      use POSIX; $SIG{HUP} = $SIG{USR1} = "IGNORE";
      sigprocmask(SIG_BLOCK, POSIX::SigSet->new(SIGALRM)); $ENV{LC_ALL} = "missing"; exec @ARGV
      """

      command = Signals.prefix(tool, ["TERM"]) ++ ~w(grep -E Sig[BI] /proc/self/status)
      assert {output, 0} = System.cmd("perl", ["-e", inherit | command], stderr_to_stdout: true)
      # Perl leaves FPE ignored.
      assert output =~ ~r/\ASigBlk:\s0+\nSigIgn:\s0+40[08]0\n\z/
    end
  end

  @tag skip: !System.find_executable("bash") && "needs bash"
  test "subprocesses end with their program without setsid" do
    {shell, prelude} = Shell.wrapper([], &if(&1 != "setsid", do: System.find_executable(&1)))
    script = "#{prelude}guarded '' sh -c 'sleep 1000 & echo $!; wait'"
    options = [:binary, :stderr_to_stdout, line: 80, arg0: "/bin/sh", args: ["-c", script]]

    for stop <- [&Port.command(&1, "TERM\n"), &Port.close/1] do
      port = Port.open({:spawn_executable, shell}, options)
      assert_receive {^port, {:data, {:eol, child}}}
      assert running?(child)
      stop.(port)
      await_exit(child)
    end
  end

  test "a killed command kills its program and runs :stop", context do
    options = [
      run: @ignores_term,
      start: "echo 1 >started",
      stop: ["sh", "-c", "echo I && echo stop && echo $TIEBEAM_TOKEN >stopped"],
      token: 3
    ]

    command = start(options, context)
    assert read(context, "started") == "1"
    os_pid = Command.os_pid(command)
    Process.exit(command, :kill)
    await_exit(os_pid)
    assert written(context, "stopped") == "3"
  end

  test "a killed VM leaves no programs", context do
    peer = BeamMember.start_node(Net.name("c"))

    spec =
      Supervisor.child_spec(
        {Command, run: @ignores_term, stop: "echo 1 >stopped", cd: context.folder},
        id: :command
      )

    {:ok, command} = Support.Beam.start_child(peer, spec)
    os_pid = Support.Beam.on(peer, Command, :os_pid, [command])
    assert running?(os_pid)
    BeamMember.kill(peer)
    await_exit(os_pid)
    assert written(context, "stopped") == "1"
  end

  describe "unit-wide SIGTERM" do
    # The wrapper shell between the VM and the program has its own process group.
    defp shell(command) do
      {:os_pid, shell} = Port.info(:sys.get_state(command).port, :os_pid)
      shell
    end

    # The executables named `kill` disagree on how a process group is written.
    defp terminate(shell), do: assert({_, 0} = System.cmd("sh", ["-c", "kill -TERM -#{shell}"]))

    test ":stop still runs", context do
      command = start([start: "true", stop: "echo 1 >stopped"], context)
      command |> shell() |> terminate()
      GenServer.stop(command)
      assert read(context, "stopped") == "1"
    end

    test "the command waits for a slow exit", context do
      slow_exit = "echo 1 >told; while ! test -e go; do sleep 0.05; done; exit 0"

      command =
        start(
          [run: "trap '#{slow_exit}' TERM; echo 1 >up; while :; do sleep 0.05; done"],
          context
        )

      monitor = Process.monitor(command)
      assert written(context, "up")
      command |> shell() |> terminate()
      Command.signal(command, :term)
      assert written(context, "told")
      File.touch!(Path.join(context.folder, "go"))
      assert_receive {:DOWN, ^monitor, :process, ^command, {:shutdown, {:exited, 0}}}, 30_000
    end

    test "a running :stop is not interrupted", context do
      stop = "echo 1 >stopping; while ! test -e go; do sleep 0.05; done; echo 1 >stopped"
      command = start([start: "true", stop: stop], context)
      shell = shell(command)
      # As in a VM crash: nothing waits for `:stop`, and systemd terminates what remains.
      Process.exit(command, :kill)
      assert written(context, "stopping")
      terminate(shell)
      File.touch!(Path.join(context.folder, "go"))
      assert written(context, "stopped")
    end
  end

  test ":start and :stop work without :run", context do
    command = start([start: "echo up >state", stop: "echo down >state"], context)
    assert read(context, "state") == "up"
    assert Command.os_pid(command) == nil
    Command.signal(command, :hup)
    GenServer.stop(command)
    assert read(context, "state") == "down"
  end

  test "a sibling's restart does not rerun :start", context do
    children = [
      {Command, start: "echo 1 >>prepared", cd: context.folder},
      {Command, run: ["sleep", "1000"]}
    ]

    {:ok, supervisor} = Supervisor.start_link(children, strategy: :rest_for_one)
    running = fn -> for {_id, pid, _, _} <- Supervisor.which_children(supervisor), do: pid end
    [last, first] = running.()

    Command.signal(last, :kill)
    eventually(fn -> match?([next, ^first] when is_pid(next) and next != last, running.()) end)
    assert read(context, "prepared") == "1"
    Supervisor.stop(supervisor)
  end

  test "a failed :start runs :stop and is reported", context do
    Process.flag(:trap_exit, true)

    assert {:error, {:start_failed, 4}} =
             Command.start_link(
               start: ["sh", "-c", "exit 4"],
               run: "echo 1 >run",
               stop: "echo 1 >stopped",
               cd: context.folder
             )

    assert read(context, "stopped") == "1"
    assert read(context, "run") == nil

    assert {:error, :start_timeout} =
             Command.start_link(
               start: ["sleep", "1000"],
               start_timeout: 50,
               grace: 50,
               stop: "echo 2 >stopped",
               cd: context.folder
             )

    assert read(context, "stopped") == "2"
  end

  test "the command exits with its program", context do
    Process.flag(:trap_exit, true)
    {:ok, succeeding} = Command.start_link(run: ["true"])
    assert_receive {:EXIT, ^succeeding, {:shutdown, {:exited, 0}}}
    {:ok, failing} = Command.start_link(run: ["sh", "-c", "exit 3"], log: false)
    assert_receive {:EXIT, ^failing, {:exited, 3}}
    {:ok, missing} = Command.start_link(run: ["no-such-program-here"], cd: context.folder)
    assert_receive {:EXIT, ^missing, {:exited, 127}}

    {:ok, signalled} = Command.start_link(run: ["sleep", "1000"])
    Command.signal(signalled, :kill)
    assert_receive {:EXIT, ^signalled, {:exited, 137}}
  end

  @tag skip: !System.find_executable("setsid") && "needs setsid"
  test "an exit is detected despite an open output pipe" do
    Process.flag(:trap_exit, true)
    parent = self()

    {:ok, command} =
      Command.start_link(
        run: "setsid sleep 1000 & echo $!; exit 3",
        log: &send(parent, {:left, &1})
      )

    assert_receive {:EXIT, ^command, {:exited, 3}}, 30_000
    assert_received {:left, os_pid}
    System.cmd("kill", [os_pid])
  end

  test "an orphan of :stop does not delay the exit", context do
    Process.flag(:trap_exit, true)
    parent = self()
    stop = "sleep 1000 & echo $! >left; printf last"

    for log <- [&send(parent, {:logged, &1}), false] do
      {:ok, command} = Command.start_link(run: "exit 3", stop: stop, log: log, cd: context.folder)
      assert_receive {:EXIT, ^command, {:exited, 3}}
      System.cmd("kill", ["-KILL", read(context, "left")])
    end

    assert_received {:logged, "last"}
  end

  test "a start timeout kills :start and skips :run", context do
    Process.flag(:trap_exit, true)
    start = "trap 'exit 0' TERM; while :; do sleep 0.05; done"

    options = [
      cd: context.folder,
      start_timeout: 300,
      start: start,
      run: "echo 1 >ran; exec sleep 1000"
    ]

    assert Command.start_link([grace: 1_000] ++ options) == {:error, :start_timeout}
    assert read(context, "ran") == nil
  end

  test ":ready delays startup until the matching line", context do
    script = "echo loading; sleep 0.2; echo done >loaded; echo ready; sleep 1000"

    for log <- [false, :debug] do
      File.rm(Path.join(context.folder, "loaded"))
      start([start: "echo ready", run: script, ready: ~r/^ready/, log: log], context)
      assert read(context, "loaded") == "done"
      stop_supervised!({Command, script})
    end
  end

  test "a program that never becomes ready fails to start" do
    Process.flag(:trap_exit, true)
    options = [ready: ~r/^ready/u, log: false]

    assert Command.start_link([run: "printf '\\377\\n'; exit 3"] ++ options) ==
             {:error, {:start_failed, 3}}

    for script <- ["sleep 1000", "while :; do echo waiting; sleep 0.01; done"] do
      assert Command.start_link([run: script, start_timeout: 100] ++ options) ==
               {:error, :start_timeout}
    end

    assert_raise ArgumentError, ~r/:ready requires/, fn ->
      Command.start_link([start: "true"] ++ options)
    end
  end

  test "output is logged at its own level" do
    lines = [
      error: "\e[2m2026-01-02T03:04:05.6Z\e[0m \e[31mERROR\e[0m main: from tracing",
      warning: " WARN main: without a time",
      error: "[2026-01-02T03:04:05Z ERROR main] from env_logger",
      warning: ~s({"timestamp":"2026","level":"WARN","fields":{"message":"as JSON"}}),
      error: ~s(time="2026-01-02 03:04" level=error msg="as logfmt"),
      error: "error: from a compiler",
      warning: "2026/01/02 03:04:05 [warn] from nginx",
      error: "thread 'main' (7) panicked at src/main.rs:2:5:",
      error: "the message of the panic",
      info: "no ERROR occurred",
      info: "2026-01-02T03:04:05.6Z  INFO main: ERROR level=error"
    ]

    log =
      capture_log([format: "$level $message\n", colors: [enabled: false]], fn ->
        run = ["sh", "-c", ~s(printf '%s\\n' "$@" end; sleep 1000), "sh" | Keyword.values(lines)]
        start_supervised!({Command, run: run, ready: ~r/^end$/})
      end)

    for {level, line} <- lines,
        do: assert(log =~ "#{level} sh: #{Command.Level.strip_colors(line)}\n")
  end

  test "non-UTF-8 output is logged in full" do
    log =
      capture_log(fn ->
        Process.flag(:trap_exit, true)
        {:ok, command} = Command.start_link(run: ~S(printf 'f\374r %060d the end\n' 0))
        assert_receive {:EXIT, ^command, _reason}, 30_000
      end)

    assert log =~ "the end"
  end

  test "repeated check failures stop the program", context do
    Process.flag(:trap_exit, true)

    {:ok, command} =
      Command.start_link(
        run: ["sleep", "1000"],
        check: "test ! -e ill && echo 1 >>passed",
        check_interval: 10,
        # A generous timeout, for runs under load.
        check_timeout: 60_000,
        check_failures: 2,
        stop: "echo 1 >stopped",
        cd: context.folder
      )

    os_pid = Command.os_pid(command)
    # More checks pass than would have to fail.
    eventually(fn -> match?("1\n1\n1" <> _, read(context, "passed")) end)
    refute_received {:EXIT, ^command, _}
    File.touch!(Path.join(context.folder, "ill"))
    assert_receive {:EXIT, ^command, {:unhealthy, 2}}
    refute running?(os_pid)
    assert read(context, "stopped") == "1"
  end

  test "a hung check is killed and counts as failed" do
    Process.flag(:trap_exit, true)
    options = [check: ["sleep", "1000"], check_interval: 10, check_timeout: 20, check_failures: 1]
    {:ok, command} = Command.start_link([run: ["sleep", "1000"]] ++ options)
    assert_receive {:EXIT, ^command, {:unhealthy, 1}}
  end

  test "a singleton runs the command only while active", context do
    start_supervised!({Tiebeam, name: Commanded, process: :commanded, voters: [node()]})

    child =
      &{Command,
       run: "echo $TIEBEAM_TOKEN >token; exec sleep 1000",
       stop: "echo 1 >stopped",
       token: &1,
       cd: context.folder}

    start_supervised!(
      {Tiebeam.Singleton, cluster: Commanded, name: "db", child: child, cooldown: 60_000}
    )

    token = context |> written("token") |> String.to_integer()
    assert {node(), token} == Tiebeam.Singleton.owner({Commanded, "db"})
    assert Tiebeam.Singleton.step_down(Commanded, "db") == :ok
    assert read(context, "stopped") == "1"
  end

  test "nil options use the defaults" do
    Process.flag(:trap_exit, true)
    missing = Application.get_env(:my_app, :missing)
    limits = [check_failures: missing, check_timeout: missing, grace: missing, stop: false]

    {:ok, failing} =
      Command.start_link([run: ["sleep", "1000"], check: "false", check_interval: 10] ++ limits)

    assert_receive {:EXIT, ^failing, {:unhealthy, 3}}, 30_000

    {:ok, unchecked} =
      Command.start_link(
        run: ["sleep", "1000"],
        check: false,
        check_interval: 10,
        check_failures: 1
      )

    assert %{timer: nil, checker: nil} = :sys.get_state(unchecked)
    GenServer.stop(unchecked)
  end

  test "invalid options raise descriptive errors" do
    for {options, message} <- [
          {[], ~r/one of the options :run and :start is required/},
          {[run: "a", stop: []], ~r/the option :stop must be a program with its arguments/},
          {[run: ["a", "b\0"]], ~r/the option :run must be/},
          {[run: "a", grace: 0], ~r/the option :grace must be a positive integer, got: 0/},
          {[run: "a", check_failures: false],
           ~r/the option :check_failures must be a positive integer/},
          {[run: "a", env: %{a: 1}], ~r/the option :env must be a map of strings/},
          {[run: "a", log: :loud], ~r/the option :log must be a log level/},
          {[run: "a", often: 1], ~r/unknown option :often/}
        ],
        do: assert_raise(ArgumentError, message, fn -> Command.child_spec(options) end)

    assert_raise ArgumentError, ~r/unsupported signal :INT, expected one of/, fn ->
      Command.signal(self(), :INT)
    end
  end
end
