defmodule Tiebeam.Command do
  @moduledoc """
  Runs an external program as a supervised child. The program never outlives the child.

      {Tiebeam.Singleton,
       cluster: MyApp.Cluster,
       name: "db",
       child:
         &{Tiebeam.Command,
          run: ["litestream", "replicate", "-config", "/etc/litestream.yml"], token: &1}}

  It can run under a `Tiebeam.Singleton`, a `Tiebeam.Pool` or any supervisor. The program's output
  goes to `Logger`, and the child exits when the program does. The repository's
  `examples/recipes/programs` has complete examples: a floating IP address, a database and a
  systemd unit.

  ## Shutdown

  - On graceful shutdown (a supervisor stops, or a singleton steps down), the program receives
    TERM, then KILL if it is still running after `:grace`. The child then runs `:stop` and exits.
  - If the child is killed, for example because the singleton lost its claim, or if the VM dies,
    the program receives KILL immediately. `:stop` runs, but nothing waits for it. A wrapper shell
    does this when its standard input closes.

  Signals go to the program's whole process group, and processes left in the group are killed when
  the program exits. If the TERM of a graceful shutdown kills the program, as it does a shell, they
  get the rest of `:grace` first. None of this happens if the wrapper shell itself is killed. That
  shell ignores TERM, and so does `:stop`, so that it is not interrupted when systemd stops a unit.

  Requires `/bin/sh`. The process group needs `setsid` (Linux), `bash` (macOS) or a `/bin/sh` that
  has job control without a terminal. Otherwise a warning says that only the program is signalled.

  Commands start with the default signal handling, as in a terminal. That needs GNU `env` 8.31 or
  `perl`. Otherwise, as on a plain Alpine, a warning says that they ignore PIPE, INT and QUIT.

  ## Fencing

  Under a singleton, a program cannot be suspended, so it is killed even if the quorum is lost
  only briefly. The program stops before another node starts it, except in these cases, which need
  [fencing](raft.md#sessions-and-fencing-tokens):

  - **The VM is killed.** A wrapper shell kills the program and runs `stop:`, but no node waits
    for the shell.
  - **The claim is lost.** The program is killed in time, but `stop:` may still be releasing an
    address or a unit when another node starts, a quarter of `session_ttl:` later.
  - **The VM is frozen.** The program runs until the VM resumes.

  ## Options

  A command is a list of the program and its arguments, or a shell command string.

  - `:run` - the program. Without it, the effect of `:start` is assumed to last until `:stop`.
  - `:start` - a setup command, such as `systemctl start`. It runs first, and must exit with 0 for
    the child to start. It runs again on every restart, so put one-time steps, such as restoring a
    database, in an earlier child without `:run`. The process that starts the child may block for
    up to `:start_timeout`.
  - `:ready` - a regular expression. Startup completes only when a line of the program's output
    matches it, so the supervisor's next child can use the program.
  - `:stop` - a cleanup command. It always runs, even if `:start` failed, like systemd's
    `ExecStopPost=`.
  - `:check` - a health check command, run every `:check_interval` milliseconds (default: 5,000).
    A check fails unless it exits with 0 within `:check_timeout` (default: 5,000). After
    `:check_failures` consecutive failures (default: 3), the child exits with
    `{:unhealthy, count}`.
  - `:token` - the singleton's fencing token, passed to all commands as `TIEBEAM_TOKEN`. Store it
    with the data that they write, so that a stale writer can be rejected.
  - `:env` - additional environment variables: a map of strings, or a function that returns one. A
    `nil` value unsets a variable. Values are passed as UTF-8 in any locale, and never appear in
    reports or on a command line. Names that a shell drops or resets, such as `discovery.type` and
    `IFS`, need a command that is a list, and `env -S` (GNU, FreeBSD, macOS). Otherwise a warning
    names them. `Tiebeam.DynamicSupervisor` stores its children's options, so it refuses a map:
    pass `&Module.function/0`.
  - `:cd` - the working directory of the commands.
  - `:grace` - the grace period between TERM and KILL, in milliseconds. Default: 10,000.
  - `:start_timeout` - the combined timeout for `:start` and `:ready`, in milliseconds, after
    which the command is killed. Default: 60,000.
  - `:stop_timeout` - how long to wait for `:stop`, in milliseconds, after which it is left
    running. Default: 60,000.
  - `:log` - how output is logged, one entry per line. `:auto` (the default) detects the level in
    `tracing`, `env_logger`, JSON and logfmt output and in Rust panics, and falls back to `:info`.
    Also accepts a fixed level, a function that is called with each line in the child process, or
    `false`. If the logger falls 1,000 lines or 4 MiB behind, the oldest lines are dropped and their
    count is logged, so the last lines before an exit are kept. If a program prints faster than its
    output can be split into lines, all but the newest 8 MiB are dropped unread. Their line count
    is an estimate, and `:ready` is not matched against them.
  - `:max_line` - the maximum line length, in bytes. Longer lines are split. Default: 4,096.
  - `:name` - an atom to register the child process under. Default: none.

  At least one of `:run` and `:start` is required.

      iex> {:ok, command} = Tiebeam.Command.start_link(run: ["sleep", "1000"])
      iex> is_integer(Tiebeam.Command.os_pid(command))
      true
      iex> GenServer.stop(command)
      :ok
  """

  use GenServer

  require Logger

  alias Tiebeam.{Arguments, Portable}
  alias Tiebeam.Command.{Env, Level, Output, Reader, Shell, Signals}

  @typedoc "A program with its arguments, or a shell command string."
  @type command :: [String.t(), ...] | String.t()

  @defaults [
    run: nil,
    start: nil,
    ready: nil,
    stop: nil,
    check: nil,
    token: nil,
    env: %{},
    cd: nil,
    grace: 10_000,
    start_timeout: 60_000,
    stop_timeout: 60_000,
    check_interval: 5_000,
    check_timeout: 5_000,
    check_failures: 3,
    log: :auto,
    max_line: 4_096,
    name: nil
  ]

  # INT and QUIT are omitted, because a program ignores them where `Signals` has no tool.
  @signals [:hup, :term, :kill, :usr1, :usr2, :stop, :cont]

  @levels [:emergency, :alert, :critical, :error, :warning, :notice, :info, :debug]

  @max_line 256..1_048_576

  # Maximum number of lines that wait for the logger. An embedded program's owner has a queue of
  # its own, so its lines wait only during a burst.
  @max_queued_lines 1_000
  @max_embedded_lines 20_000

  # A port whose executable cannot be run exits with the error number.
  @e2big 7

  # The events of `Reader` after which the shell is done.
  @exits [:ended, :exit_status, :closed]

  # A day.
  @max_timeout 86_400_000

  # Extra time for the program's exit message to arrive, in milliseconds.
  @exit_margin 1_000

  @doc """
  Starts the program, linked to the caller, and waits for `:start` and `:ready`. The options are
  listed [above](#module-options). Raises `ArgumentError` for invalid options.

  Returns `{:error, {:start_failed, status}}` if `:start` fails or the program exits before it is
  ready, and `{:error, :start_timeout}` if either takes too long. `:stop` has been run in both
  cases. Returns `{:error, {:spawn_failed, reason}}`, with a reason such as `:emfile`, if no OS
  process can be created. The reason is `:e2big` if `:env` or a command exceeds the OS limit.

  A program that cannot be found exits with 127, as in a shell.
  """
  @spec start_link(keyword) :: GenServer.on_start()
  def start_link(options) do
    options = options!(options)

    GenServer.start_link(
      __MODULE__,
      options,
      if(options.name, do: [name: options.name], else: [])
    )
  end

  @doc false
  # For a caller that reports the program's exit itself, and whose `:log` function never blocks.
  # `dropped` is called with each count of dropped lines. Also returns the OS pid.
  @spec start_embedded(keyword, (pos_integer -> term)) ::
          {:ok, pid, pos_integer | nil} | {:error, term}
  def start_embedded(options, dropped) do
    options = Map.merge(options!(options), %{owner: self(), dropped: dropped})

    with {:ok, command} <- GenServer.start_link(__MODULE__, options) do
      receive do: ({:os_pid, ^command, os_pid} -> {:ok, command, os_pid})
    end
  end

  @doc """
  Returns the child specification. Its shutdown timeout is `:grace` plus `:stop_timeout` plus two
  seconds.
  """
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options) do
    checked = options!(options)
    options = Keyword.replace(options, :ready, storable(checked.ready))

    %{
      id: {__MODULE__, options[:name] || options[:run] || options[:start]},
      # Supervisors print the child specification, so the values of `:env` are sealed.
      start: {__MODULE__, :start_link, [Keyword.put(options, :env, checked.env)]},
      shutdown: checked.grace + checked.stop_timeout + 2 * @exit_margin
    }
  end

  # A cluster refuses to store a pattern that works on this VM only. `options!/1` compiles it again.
  defp storable(regex),
    do: if(Portable.check(regex) == :ok, do: regex, else: %{regex | re_pattern: nil})

  @doc false
  # Stops like `GenServer.stop/1`, but with this grace period, and says whether it sufficed.
  @spec stop(GenServer.server(), grace :: non_neg_integer) :: :ok | :killed
  def stop(command, grace) do
    monitor = Process.monitor(command)
    result = GenServer.call(command, {:stop, grace}, :infinity)
    receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> result)
  end

  @doc "Returns the program's OS pid, or `nil` without `:run`."
  @spec os_pid(GenServer.server()) :: pos_integer | nil
  def os_pid(command), do: GenServer.call(command, :os_pid)

  @doc """
  Sends a signal to the program, such as `:hup` to reload its configuration. Does not wait for the
  effect.

  Supported signals: #{Enum.map_join(@signals, ", ", &"`#{inspect(&1)}`")}.
  """
  @spec signal(GenServer.server(), atom) :: :ok
  def signal(command, signal) when signal in @signals,
    do: GenServer.call(command, {:signal, signal})

  def signal(_command, signal),
    do:
      raise(
        ArgumentError,
        "unsupported signal #{inspect(signal)}, expected one of #{inspect(@signals)}"
      )

  defp options!(options) do
    options = Arguments.options!(options, @defaults)

    unless options.run || options.start,
      do:
        raise(
          ArgumentError,
          "one of the options :run and :start is required: a list of strings, or a string"
        )

    if options.ready && !options.run,
      do: raise(ArgumentError, "the option :ready requires the option :run")

    program = "a program with its arguments (a list of strings) or a shell command string"

    times = [
      :grace,
      :start_timeout,
      :stop_timeout,
      :check_interval,
      :check_timeout,
      :check_failures
    ]

    options
    |> Arguments.check_optional!([:run, :start, :stop, :check], program, &command?/1)
    |> Arguments.check!(times, "a positive integer", &(is_integer(&1) and &1 in 1..@max_timeout))
    |> Arguments.check!(:token, "a token", &(&1 == nil or Arguments.revision?(&1)))
    |> Arguments.check_optional!(:ready, "a regular expression", &is_struct(&1, Regex))
    |> Arguments.check!(:log, "a log level, :auto, a function or false", &log?/1)
    |> Arguments.check!(:max_line, "an integer in #{inspect(@max_line)}", &(&1 in @max_line))
    |> Arguments.check!(:name, "an atom", &is_atom/1)
    |> Arguments.check!(:cd, "a directory", &(&1 == nil or text?(&1)))
    |> Map.update!(:env, &Env.seal!/1)
    # From OTP 28, a compiled pattern is valid only on the VM that compiled it.
    |> Map.update!(:ready, &(&1 && Regex.compile!(Regex.source(&1), Regex.opts(&1))))
  end

  defp log?(log), do: log in [false, :auto | @levels] or is_function(log, 1)

  defp command?([_ | _] = argv), do: Enum.all?(argv, &text?/1)
  defp command?(line), do: text?(line)

  # OS strings are NUL-terminated.
  defp text?(text), do: is_binary(text) and text != "" and not String.contains?(text, <<0>>)

  @impl true
  def init(options) do
    # `terminate/2` must run, because it stops the program.
    Process.flag(:trap_exit, true)

    # An embedded program is a service, which resets the signals for its own subprocesses.
    options = Map.put(options, :signals, if(!options[:owner], do: Signals.tool()))

    state = %{
      options: options,
      label: label(options.run || options.start),
      port: nil,
      output: nil,
      os_pid: nil,
      checker: nil,
      timer: nil,
      failures: 0,
      continuation: "",
      next_level: nil
    }

    env = environment(options)
    warn_of_dropped_names(state, env)

    unless Shell.process_groups?() do
      Logger.warning(
        "#{state.label}: failed to create a process group, so the program's subprocesses may " <>
          "outlive it; install setsid or bash"
      )
    end

    marker = Reader.marker()
    script = script(options, marker, env)

    case Output.start_link(marker, fn -> open(script, options, env) end, limits(options)) do
      {:ok, output, port} ->
        unless options.signals || options[:owner], do: warn_of_ignored_signals(state)
        await_start(%{state | port: port, output: output}, now() + options.start_timeout)

      {:error, reason} ->
        {:stop, reason}
    end
  end

  defp warn_of_ignored_signals(state) do
    Logger.warning(
      "#{state.label}: failed to reset the signals, so the program ignores SIGPIPE, and a " <>
        "pipeline may never end; install GNU coreutils or perl"
    )
  end

  defp limits(%{owner: _pid} = options),
    do: %{max_line: options.max_line, max_lines: @max_embedded_lines, keep?: &Level.error?/1}

  defp limits(%{ready: ready} = options) do
    keep? = if ready, do: &ready?(ready, &1)
    %{max_line: options.max_line, max_lines: @max_queued_lines, keep?: keep?}
  end

  defp await_start(%{output: output} = state, deadline) do
    receive do
      {^output, {:started, os_pid}} -> started(%{state | os_pid: os_pid}, deadline)
      {^output, {:exit_status, @e2big}} -> {:stop, {:spawn_failed, :e2big}}
      {^output, {kind, status}} when kind in @exits -> {:stop, {:start_failed, status}}
      {^output, :orphans} -> state |> kill_orphans() |> await_start(deadline)
      {^output, message} -> startup_output(state, message, deadline)
    after
      max(deadline - now(), 0) -> start_timed_out(state)
    end
  end

  defp start_timed_out(state) do
    # After TERM, `:start` could still exit with 0, and `:run` would start.
    send_signal(state.port, :kill)
    stop_program(state)
    {:stop, :start_timeout}
  end

  defp started(%{options: %{owner: owner}} = state, _deadline) do
    send(owner, {:os_pid, self(), state.os_pid})
    {:ok, state}
  end

  defp started(state, deadline),
    do:
      if(state.options.ready,
        do: await_start(state, deadline),
        else: {:ok, schedule_check(state)}
      )

  # Without an OS pid the output is that of `:start`.
  defp startup_output(state, message, deadline) do
    state = output(state, message)

    cond do
      state.os_pid && ready_line?(state.options.ready, message) ->
        Output.keep_none(state.output)
        {:ok, schedule_check(state)}

      now() > deadline ->
        start_timed_out(state)

      true ->
        await_start(state, deadline)
    end
  end

  defp ready_line?(ready, {:line, _line_end, text}), do: ready?(ready, text)
  defp ready_line?(_ready, _message), do: false

  # A Unicode regex raises on invalid UTF-8.
  defp ready?(ready, text) do
    Regex.match?(ready, text)
  rescue
    ArgumentError -> false
  end

  @impl true
  def handle_call(:os_pid, _from, state), do: {:reply, state.os_pid, state}

  def handle_call({:stop, grace}, _from, state),
    do: {:stop, :normal, stop_program(put_in(state.options.grace, grace)), %{state | port: nil}}

  def handle_call({:signal, signal}, _from, state) do
    send_signal(state.port, signal)
    {:reply, :ok, state}
  end

  @impl true
  def handle_info({output, :orphans}, %{output: output} = state),
    do: {:noreply, kill_orphans(state)}

  def handle_info({output, {:closed, reason}}, %{output: output} = state),
    do: {:stop, reason, %{state | port: nil}}

  def handle_info({output, {kind, status}}, %{output: output} = state) when kind in @exits do
    if status == 0 or is_map_key(state.options, :owner),
      do: {:stop, {:shutdown, {:exited, status}}, %{state | port: nil}},
      else: {:stop, {:exited, status}, %{state | port: nil}}
  end

  def handle_info({output, message}, %{output: output} = state),
    do: {:noreply, output(state, message)}

  def handle_info({:timeout, timer, :check}, %{timer: timer, options: options} = state),
    do: {:noreply, %{state | checker: spawn_link(fn -> exit({:checked, check(options)}) end)}}

  def handle_info({:EXIT, checker, {:checked, result}}, %{checker: checker} = state),
    do: handle_check_result(state, result)

  def handle_info({:EXIT, checker, reason}, %{checker: checker} = state),
    do: handle_check_result(state, reason)

  def handle_info({:EXIT, output, reason}, %{output: output} = state),
    do: {:stop, reason, %{state | port: nil}}

  def handle_info(_message, state), do: {:noreply, state}

  @impl true
  def terminate(_reason, %{port: nil}), do: :ok
  def terminate(_reason, state), do: stop_program(state)

  defp stop_program(%{port: port, options: options} = state) do
    send_signal(port, :term)

    if await_exit(state, options.grace) == :running, do: kill_program(state), else: :ok
  end

  defp kill_program(%{port: port, options: options} = state) do
    # Nothing reads signals while `:stop` runs, so KILL reaches only the program.
    send_signal(port, :kill)

    if await_exit(state, options.stop_timeout + @exit_margin) == :running do
      Logger.error(
        "#{state.label}: failed to stop within #{options.grace + options.stop_timeout} ms, " <>
          "leaving it running"
      )
    end

    :killed
  end

  defp await_exit(state, timeout), do: await_exit_until(state, now() + timeout)

  defp await_exit_until(%{output: output} = state, deadline) do
    receive do
      {^output, {kind, _status}} when kind in @exits ->
        :ended

      {^output, message} ->
        state = output(state, message)
        if now() > deadline, do: :running, else: await_exit_until(state, deadline)

      {:EXIT, ^output, _reason} ->
        :ended
    after
      max(deadline - now(), 0) -> :running
    end
  end

  # Outside a graceful shutdown, they would only delay the restart.
  defp kill_orphans(state) do
    send_signal(state.port, :kill)
    state
  end

  defp send_signal(port, signal) do
    Port.command(port, [signal |> Atom.to_string() |> String.upcase(), "\n"])
    :ok
  rescue
    # The shell has just exited.
    ArgumentError -> :ok
  end

  # ---- checks

  defp schedule_check(%{options: %{check: none}} = state) when none in [nil, false], do: state

  defp schedule_check(%{options: options} = state) do
    %{state | checker: nil, timer: :erlang.start_timer(options.check_interval, self(), :check)}
  end

  defp handle_check_result(state, {:exited, 0}),
    do: {:noreply, schedule_check(%{state | failures: 0})}

  defp handle_check_result(state, result) do
    state = %{state | failures: state.failures + 1}

    Logger.warning(
      "#{state.label}: check #{state.failures} of #{state.options.check_failures} failed: " <>
        "#{inspect(result)}"
    )

    if state.failures >= state.options.check_failures,
      do: {:stop, {:unhealthy, state.failures}, state},
      else: {:noreply, schedule_check(state)}
  end

  # Runs in a separate process. When it exits, its port closes, which kills the command.
  defp check(options) do
    env = environment(options)

    script = [
      "exec >/dev/null 2>&1\nguarded '' ",
      Shell.quoted(Shell.argv(options.check, env)),
      "\n"
    ]

    with {:ok, port} <- open(script, options, env) do
      receive do
        {^port, {:exit_status, status}} -> {:exited, status}
      after
        options.check_timeout -> :timeout
      end
    end
  end

  # ---- output

  defp output(state, {:line, line_end, text}) do
    Output.ack(state.output)
    log(state, line_end, text)
  end

  defp output(state, {:dropped, count}) do
    report_dropped(state, count)
    %{state | continuation: "", next_level: nil}
  end

  defp output(state, _event), do: state

  defp report_dropped(%{options: %{dropped: report}}, count), do: report.(count)
  defp report_dropped(%{options: %{log: false}}, _count), do: :ok

  defp report_dropped(state, count),
    do: Logger.warning("#{state.label}: #{count} lines were not logged: the log was too slow")

  defp log(state, line_end, text) do
    # The shell writes a newline before each status line. After a complete line of output this
    # produces an empty line, which is not logged.
    {log, next_level} = level(state, line_end, text)

    unless text == "" and state.continuation == "",
      do: write(log, text, state.label)

    %{state | continuation: continuation(line_end), next_level: next_level}
  end

  # The rest of a split line, and the message of a panic, keep the level of what came before.
  defp level(%{options: %{log: :auto}} = state, line_end, text) do
    level = state.next_level || Level.of(text) || :info
    {level, if(line_end == :noeol or Level.panic?(text), do: level)}
  end

  defp level(state, _line_end, _text), do: {state.options.log, nil}

  defp write(write, text, _label) when is_function(write), do: write.(text)
  defp write(false, _text, _label), do: :ok
  defp write(level, text, label), do: Logger.log(level, fn -> [label, ": ", printable(text)] end)

  defp continuation(:eol), do: ""
  defp continuation(:noeol), do: :more

  defp printable(text),
    do:
      if(String.valid?(text),
        do: Level.strip_colors(text),
        else: inspect(text, binaries: :as_strings)
      )

  # ---- the script

  defp environment(options) do
    token = options.token && Integer.to_string(options.token)
    options.env |> Env.read!() |> Map.put("TIEBEAM_TOKEN", token)
  end

  defp warn_of_dropped_names(%{options: options, label: label}, env) do
    for key <- [:start, :run, :check, :stop],
        command = options[key],
        names = Shell.dropped(command, env),
        names != [] do
      Logger.warning(
        "#{label}: the shell may drop or reset #{Enum.join(names, ", ")} in :env for :#{key}; " <>
          "such names need `env -S`, and a list that starts with an executable without = in its path"
      )
    end
  end

  defp open(script, options, env) do
    env = Shell.variables(env)
    {shell, prelude} = Shell.wrapper(Signals.prefix(options.signals, []))
    exports = for name <- Env.empty(env), do: ["export ", name, "=\n"]

    spawn_shell(
      shell,
      [
        :binary,
        :exit_status,
        :stderr_to_stdout,
        # Under this name, bash follows POSIX and reads no startup file.
        arg0: "/bin/sh",
        args: ["-c", IO.iodata_to_binary([exports, prelude, script])],
        env: Env.encode(env)
      ] ++ if(options.cd, do: [cd: options.cd], else: [])
    )
  end

  # The stack trace is dropped, because it holds the environment.
  defp spawn_shell(shell, settings) do
    {:ok, Port.open({:spawn_executable, shell}, settings)}
  catch
    :error, reason -> {:error, {:spawn_failed, reason}}
  end

  defp script(options, marker, env) do
    [
      "tb_mark='#{marker}'\nreport_status() { printf '\\n%s%s\\n' \"$tb_mark\" \"$1\" >&4; }\n",
      if(options.log || options.ready, do: "", else: "exec >/dev/null 2>&1\n"),
      "tb_status=0\n",
      if(options.start,
        do: ["guarded '' ", Shell.quoted(Shell.argv(options.start, env)), "\n"],
        else: ""
      ),
      "if [ $tb_status = 0 ]; then\n",
      if(options.run,
        do: ["guarded \"$tb_mark\" ", Shell.quoted(Shell.argv(options.run, env)), "\n"],
        else:
          "report_status 0\nwhile read -r tb_signal <&3; do if [ \"$tb_signal\" = TERM ]; then break; fi; done\n"
      ),
      "tb_ended=$tb_status\nelse tb_ended=$tb_status\nfi\n",
      stop_script(options, env),
      # A signal for a shell that has exited would close the port before the status is read.
      "while read -r tb_signal <&3; do :; done\nexit $tb_ended\n"
    ]
  end

  # Runs `:stop`, then reports the exit through the same pipe, after its output. Processes that
  # `:stop` leaves running may hold the pipe open forever.
  defp stop_script(%{stop: none}, _env) when none in [nil, false],
    do: "report_status \"ended $tb_ended\"\n"

  defp stop_script(%{stop: stop, log: log, signals: signals}, env) do
    output = if log, do: "2>&1", else: ">/dev/null 2>&1"
    # The command may be a builtin of the shell.
    prefix = Signals.prefix(signals, ["HUP", "TERM"]) ++ ["/bin/sh", "-c", ~S("$@"), "sh"]

    [
      "{ ",
      Shell.quoted(prefix ++ Shell.argv(stop, env)),
      " 3<&- 4>&- ",
      output,
      "; report_status \"ended $tb_ended\" 4>&1; } | drain >&4\n"
    ]
  end

  defp label([program | _arguments]), do: Path.basename(program)
  defp label(line), do: line |> String.split() |> List.first("sh") |> Path.basename()

  defp now, do: System.monotonic_time(:millisecond)
end
