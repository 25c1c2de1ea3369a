defmodule Tiebeam.Command do
  @moduledoc """
  Runs a program of the operating system as a child of a supervisor: the program never outlives the child.

      {Tiebeam.Singleton,
       cluster: MyApp.Cluster,
       name: "db",
       child: &{Tiebeam.Command, run: ["litestream", "replicate", "-config", "/etc/litestream.yml"], token: &1}}

  It can be the child of a `Tiebeam.Singleton`, a `Tiebeam.Pool` or any supervisor. The program's output goes to the `Logger`, and the
  child ends when the program ends. The guide "Programs of the operating system" has complete examples: an address that moves with the
  active node, a database, a systemd unit.

  ## How it ends

  - Orderly stop (a supervisor stops, a singleton steps down): the program gets TERM, and KILL if it still runs after `:grace`. Then
    `:stop` is run, and then the child has ended.
  - The child is killed, for example because the singleton lost its claim, or the whole VM is gone for any reason: the program gets KILL
    at once, and `:stop` is run, but nothing waits for it. A shell between the VM and the program does this when its input ends.

  With `setsid` (Linux), signals go to the program's whole process group, and processes that the program leaves behind in the group are
  killed when it ends. If the shell itself is killed, none of this happens; TERM does not end it. `:stop` ignores TERM as well, so that it
  is not cut short when systemd stops a unit. Needs `/bin/sh`.

  ## Options

  A command is a list of the program and its arguments, or a string for a shell.

  - `:run` - the program. Without it, the effect of `:start` is taken to last until `:stop`.
  - `:start` - a command that is run first and must exit with 0; only then has the child started. Use it for preparations, such as
    `systemctl start`. It is run again whenever the supervisor starts the child again. What must be done only once, such as restoring a
    database, belongs in a child of its own, without `:run`, before this one. The process that starts the child may wait for as long as
    `:start_timeout`.
  - `:ready` - a regular expression. The child has started only when a line of the program's output
    matches it, so the next child of the supervisor can use the program.
  - `:stop` - a command that is run at the end in every case, also if `:start` failed, like `ExecStopPost=` of systemd.
  - `:check` - a command that is run every `:check_interval` milliseconds (default: 5,000). A check fails if it does not exit with 0
    within `:check_timeout` (default: 5,000). After `:check_failures` failures in a row (default: 3) the child ends with the reason
    `{:unhealthy, count}`.
  - `:token` - the token of the singleton, which all these commands get in the variable `TIEBEAM_TOKEN`. Store it with the data that they
    write, so that a late writer can be refused.
  - `:env` - further variables: a map of strings, or a function that returns one; the value `nil` removes a variable. Reports never
    contain the values.
  - `:cd` - the working directory of the commands.
  - `:grace` - how many milliseconds the program may continue after TERM. Default: 10,000.
  - `:start_timeout` - the time for `:start` and `:ready` together, in milliseconds, after which the
    command is killed. Default: 60,000.
  - `:stop_timeout` - the time for `:stop`, in milliseconds, after which it continues on its own.
    Default: 60,000.
  - `:log` - how output is logged, one entry per line. `:auto` (the default) uses the level that a line
    states, as in `tracing`, `env_logger`, JSON and logfmt output or a Rust panic, and `:info` otherwise.
    Also accepts a fixed level, a function of the line that is called in the child's process, or `false`.
    Lines that a slow log cannot take are dropped, and the log says how many.
  - `:max_line` - the maximum length of a line, in bytes. A longer one is split. Default: 4,096.
  - `:name` - the name of the child's process, an atom. Default: none.

  At least one of `:run` and `:start` is required.

      iex> {:ok, command} = Tiebeam.Command.start_link(run: ["sleep", "1000"])
      iex> is_integer(Tiebeam.Command.os_pid(command))
      true
      iex> GenServer.stop(command)
      :ok
  """

  use GenServer

  require Logger

  alias Tiebeam.{Arguments, Secret}
  alias Tiebeam.Command.Level

  @typedoc "A program with its arguments, or a string for a shell."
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

  # INT and QUIT are missing: a shell makes background programs ignore them.
  @signals [:hup, :term, :kill, :usr1, :usr2, :stop, :cont]

  @levels [:emergency, :alert, :critical, :error, :warning, :notice, :info, :debug]

  # The shell's own lines must fit into one, and the port allocates a buffer of this size.
  @max_line 256..1_048_576

  # Lines that may wait while the log is slow: a port does not wait for its owner.
  @max_waiting 1_000

  # A day.
  @max_timeout 86_400_000

  # The time for the message that a program has ended, in milliseconds.
  @margin 1_000

  # Descriptor 3 is the shell's input, which only the watcher of a program reads. On descriptor 4 the shell reports its progress. Programs
  # get neither. The output of `:stop` is drained: when the VM is gone nothing reads it, and `:stop` must not fail because of that. `tell`
  # falls back to the single process, because without `setsid` there is no group. Its `kill` has no `--`: busybox takes that for a process
  # that does not exist, and fails after it has sent the signal.
  #
  # Some shells close descriptors above 2 in the programs that they run, except those of the same command: hence `4>&4`.
  #
  # The shell ignores TERM and HUP, because systemd sends them to all processes of a unit at once, and the shell must still run `:stop`. The
  # program obeys them, but only from a moment after the fork. So the program's own process reports its start, with the mark that is the
  # first argument of `guarded`. `start_link/1` returns only then, so nobody sends the program a signal that it would ignore.
  @functions """
  trap '' HUP TERM
  exec 3<&0 4>&1 </dev/null
  quiet() { "$@" 2>/dev/null; }
  drain() { quiet cat; cat >/dev/null; }
  tell() { quiet kill "-$1" "-$child" || quiet kill "-$1" "$child"; }
  guarded() {
    set -- /bin/sh -c '[ -z "$1" ] || printf "\\n%s%s\\n" "$1" "$$" >&4; shift; exec "$@" 4>&-' sh "$@"
    if command -v setsid >/dev/null 2>&1; then set -- setsid "$@"; fi
    { trap - HUP TERM; exec "$@" 3<&- 4>&4; } &
    child=$!
    { while read -r signal <&3; do tell "$signal"; done; tell KILL; } >/dev/null 2>&1 4>&- &
    watcher=$!
    quiet wait "$child"
    status=$?
    quiet kill -s KILL "$watcher"
    quiet wait "$watcher"
    quiet kill -KILL "-$child"
    return "$status"
  }
  """

  @doc """
  Starts the program, linked to the caller, and waits for `:start` and `:ready`. The options are listed
  [above](#module-options). Raises `ArgumentError` for invalid options.

  Returns `{:error, {:start_failed, status}}` if `:start` fails or the program exits before it is
  ready, and `{:error, :start_timeout}` if either takes too long. `:stop` has been run in both cases.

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

  @doc "Returns the child specification. Its shutdown time is `:grace` and `:stop_timeout` together, plus two seconds."
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options) do
    checked = options!(options)

    %{
      id: {__MODULE__, options[:name] || options[:run] || options[:start]},
      # Supervisors print the child specification, so the values of `:env` are sealed.
      start: {__MODULE__, :start_link, [Keyword.put(options, :env, checked.env)]},
      shutdown: checked.grace + checked.stop_timeout + 2 * @margin
    }
  end

  @doc "Returns the program's process id in the operating system, or `nil` without `:run`."
  @spec os_pid(GenServer.server()) :: pos_integer | nil
  def os_pid(command), do: GenServer.call(command, :os_pid)

  @doc """
  Sends the program a signal, such as `:hup` to make it read its configuration again: #{Enum.map_join(@signals, ", ", &"`#{inspect(&1)}`")}.
  Does not wait for the effect.
  """
  @spec signal(GenServer.server(), atom) :: :ok
  def signal(command, signal) when signal in @signals,
    do: GenServer.call(command, {:signal, signal})

  def signal(_command, signal),
    do: raise(ArgumentError, "the signals are #{inspect(@signals)}, got: #{inspect(signal)}")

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

    program = "a program with its arguments, a list of strings, or a string for a shell"

    times = [
      :grace,
      :start_timeout,
      :stop_timeout,
      :check_interval,
      :check_timeout,
      :check_failures
    ]

    options
    |> Arguments.check_given!([:run, :start, :stop, :check], program, &command?/1)
    |> Arguments.check!(times, "a positive integer", &(is_integer(&1) and &1 in 1..@max_timeout))
    |> Arguments.check!(:token, "a token", &(&1 == nil or Arguments.revision?(&1)))
    |> Arguments.check_given!(:ready, "a regular expression", &is_struct(&1, Regex))
    |> Arguments.check!(:log, "a level of the log, :auto, a function or false", &log?/1)
    |> Arguments.check!(:max_line, "an integer in #{inspect(@max_line)}", &(&1 in @max_line))
    |> Arguments.check!(:name, "an atom", &is_atom/1)
    |> Arguments.check!(:cd, "a directory", &(&1 == nil or text?(&1)))

    unless is_function(options.env, 0) or env?(options.env),
      do:
        raise(
          ArgumentError,
          "the option :env must be a map of strings, or a function that answers one"
        )

    if is_map(options.env), do: %{options | env: Secret.seal(options.env)}, else: options
  end

  defp log?(log), do: log in [false, :auto | @levels] or is_function(log, 1)

  defp env?(env) do
    is_map(env) and
      Enum.all?(env, fn {key, value} -> text?(key) and (value == nil or text?(value)) end)
  end

  defp command?([_ | _] = words), do: Enum.all?(words, &text?/1)
  defp command?(line), do: text?(line)

  # Strings of the operating system end at the first zero byte.
  defp text?(text), do: is_binary(text) and text != "" and not String.contains?(text, <<0>>)

  @impl true
  def init(options) do
    # `terminate/2` must run, because it stops the program.
    Process.flag(:trap_exit, true)

    # The mark is random, so that no output of a program can imitate the shell's own lines.
    mark = "tiebeam #{Base.encode16(:crypto.strong_rand_bytes(8))} "

    state = %{
      options: options,
      label: label(options.run || options.start),
      port: open(script(options, mark), options),
      os_pid: nil,
      mark: mark,
      checker: nil,
      timer: nil,
      failures: 0,
      part: "",
      next_level: nil,
      dropped: 0
    }

    await_start(state, now() + options.start_timeout)
  end

  defp await_start(%{port: port, mark: mark} = state, deadline) do
    receive do
      {^port, {:data, data}} ->
        case said(data, mark) do
          {:started, os_pid} -> started(%{state | os_pid: os_pid}, deadline)
          {:ended, status} -> {:stop, {:start_failed, status}}
          nil -> startup_output(state, data, deadline)
        end

      {^port, {:exit_status, status}} ->
        {:stop, {:start_failed, status}}
    after
      max(deadline - now(), 0) -> start_timed_out(state)
    end
  end

  defp start_timed_out(state) do
    # After TERM it could still end well, and `:run` would start.
    tell(state.port, :kill)
    stop_program(state)
    {:stop, :start_timeout}
  end

  defp started(state, deadline),
    do: if(state.options.ready, do: await_start(state, deadline), else: {:ok, check_later(state)})

  # Without an OS pid the output is that of `:start`. The ready line is never dropped.
  defp startup_output(state, {ending, text} = data, deadline) do
    cond do
      state.os_pid && ready?(state.options.ready, text) ->
        {:ok, state |> log(ending, text) |> check_later()}

      now() > deadline ->
        start_timed_out(state)

      true ->
        state |> output(data) |> await_start(deadline)
    end
  end

  # A Unicode expression raises on other bytes.
  defp ready?(ready, text) do
    Regex.match?(ready, text)
  rescue
    ArgumentError -> false
  end

  @impl true
  def handle_call(:os_pid, _from, state), do: {:reply, state.os_pid, state}

  def handle_call({:signal, signal}, _from, state) do
    tell(state.port, signal)
    {:reply, :ok, state}
  end

  @impl true
  def handle_info({port, {:data, data}}, %{port: port} = state) do
    case said(data, state.mark) do
      {:ended, status} -> handle_info({port, {:exit_status, status}}, state)
      _output -> {:noreply, output(state, data)}
    end
  end

  def handle_info({port, {:exit_status, 0}}, %{port: port} = state),
    do: {:stop, {:shutdown, {:exited, 0}}, %{state | port: nil}}

  def handle_info({port, {:exit_status, status}}, %{port: port} = state),
    do: {:stop, {:exited, status}, %{state | port: nil}}

  def handle_info({:timeout, timer, :check}, %{timer: timer, options: options} = state),
    do: {:noreply, %{state | checker: spawn_link(fn -> exit({:checked, check(options)}) end)}}

  def handle_info({:EXIT, checker, {:checked, result}}, %{checker: checker} = state),
    do: checked(state, result)

  def handle_info({:EXIT, checker, reason}, %{checker: checker} = state),
    do: checked(state, reason)

  def handle_info({:EXIT, port, reason}, %{port: port} = state),
    do: {:stop, reason, %{state | port: nil}}

  def handle_info(_message, state), do: {:noreply, state}

  @impl true
  def terminate(_reason, %{port: nil}), do: :ok
  def terminate(_reason, state), do: stop_program(state)

  defp stop_program(%{port: port, options: options} = state) do
    tell(port, :term)

    with :still_there <- await_end(state, options.grace),
         # Nothing reads signals while `:stop` runs, so KILL reaches only the program.
         :ok <- tell(port, :kill),
         :still_there <- await_end(state, options.stop_timeout + @margin) do
      Logger.error(
        "#{state.label}: has not ended in #{options.grace + options.stop_timeout} ms; it is left to itself"
      )
    end

    :ok
  end

  defp await_end(state, timeout), do: await_end_until(state, now() + timeout)

  defp await_end_until(%{port: port} = state, deadline) do
    receive do
      {^port, {:exit_status, _status}} ->
        :ended

      {^port, {:data, data}} ->
        case said(data, state.mark) do
          {:ended, _status} -> :ended
          _output -> state |> output(data) |> await_end_until(deadline)
        end

      {:EXIT, ^port, _reason} ->
        :ended
    after
      max(deadline - now(), 0) -> :still_there
    end
  end

  # Reads a line of the shell itself, which begins with the mark; `nil` for the output of a program. The shell says that it ends, because the
  # port tells of that only when no process has the output open any more, and a program may leave some behind.
  defp said({_ending, text}, mark) do
    case String.split(text, mark) do
      ["", "ended " <> status] -> {:ended, String.to_integer(status)}
      ["", "0"] -> {:started, nil}
      ["", os_pid] -> {:started, String.to_integer(os_pid)}
      _output -> nil
    end
  end

  defp tell(port, signal) do
    Port.command(port, [signal |> Atom.to_string() |> String.upcase(), "\n"])
    :ok
  rescue
    # The shell has just ended.
    ArgumentError -> :ok
  end

  # ---- checks

  defp check_later(%{options: %{check: none}} = state) when none in [nil, false], do: state

  defp check_later(%{options: options} = state) do
    %{state | checker: nil, timer: :erlang.start_timer(options.check_interval, self(), :check)}
  end

  defp checked(state, {:exited, 0}), do: {:noreply, check_later(%{state | failures: 0})}

  defp checked(state, result) do
    state = %{state | failures: state.failures + 1}

    Logger.warning(
      "#{state.label}: check #{state.failures} of #{state.options.check_failures} failed: #{inspect(result)}"
    )

    if state.failures >= state.options.check_failures,
      do: {:stop, {:unhealthy, state.failures}, state},
      else: {:noreply, check_later(state)}
  end

  # The check runs in its own process: when that ends, its port closes, which kills the command.
  defp check(options) do
    port =
      open(
        [@functions, "exec >/dev/null 2>&1\nguarded '' ", quoted(options.check), "\n"],
        options
      )

    receive do
      {^port, {:exit_status, status}} -> {:exited, status}
    after
      options.check_timeout -> :timeout
    end
  end

  # ---- output

  defp output(state, {ending, text}) do
    {:message_queue_len, waiting} = Process.info(self(), :message_queue_len)

    if waiting > @max_waiting,
      do: %{state | dropped: state.dropped + 1, part: part(ending)},
      else: log(state, ending, text)
  end

  defp log(state, ending, text) do
    if state.dropped > 0,
      do:
        Logger.warning(
          "#{state.label}: #{state.dropped} lines were not logged: the log was too slow"
        )

    # The shell writes a newline before its own lines. After a complete line of output that newline is an
    # empty line, which is not logged.
    {log, next_level} = level(state, ending, text)

    unless text == "" and state.part == "",
      do: write(log, text, state.label)

    %{state | dropped: 0, part: part(ending), next_level: next_level}
  end

  # The rest of a split line, and the message of a panic, keep the level of what came before.
  defp level(%{options: %{log: :auto}} = state, ending, text) do
    level = state.next_level || Level.of(text) || :info
    {level, if(ending == :noeol or Level.panic?(text), do: level)}
  end

  defp level(state, _ending, _text), do: {state.options.log, nil}

  defp write(write, text, _label) when is_function(write), do: write.(text)
  defp write(false, _text, _label), do: :ok
  defp write(level, text, label), do: Logger.log(level, fn -> [label, ": ", printable(text)] end)

  # Whether the next text continues this line.
  defp part(:eol), do: ""
  defp part(:noeol), do: :more

  defp printable(text),
    do:
      if(String.valid?(text),
        do: Level.strip_colors(text),
        else: inspect(text, binaries: :as_strings)
      )

  # ---- the script

  defp open(script, options) do
    env =
      Map.put(options.env.(), "TIEBEAM_TOKEN", options.token && Integer.to_string(options.token))

    Port.open(
      {:spawn_executable, "/bin/sh"},
      [
        :binary,
        :exit_status,
        :stderr_to_stdout,
        {:line, options.max_line},
        {:args, ["-c", IO.iodata_to_binary(script)]},
        {:env,
         for(
           {key, value} <- env,
           do: {to_charlist(key), if(value, do: to_charlist(value), else: false)}
         )}
      ] ++ if(options.cd, do: [{:cd, options.cd}], else: [])
    )
  end

  defp script(options, mark) do
    [
      @functions,
      "mark='#{mark}'\nsay() { printf '\\n%s%s\\n' \"$mark\" \"$1\" >&4; }\n",
      if(options.log || options.ready, do: "", else: "exec >/dev/null 2>&1\n"),
      "status=0\n",
      if(options.start, do: ["guarded '' ", quoted(options.start), "\n"], else: ""),
      "if [ $status = 0 ]; then\n",
      if(options.run,
        do: ["guarded \"$mark\" ", quoted(options.run), "\n"],
        else:
          "say 0\nwhile read -r signal <&3; do if [ \"$signal\" = TERM ]; then break; fi; done\n"
      ),
      "ended=$status\nelse ended=$status\nfi\n",
      finish(options),
      "exit $ended\n"
    ]
  end

  # Runs `:stop`, and tells the end behind its output, in the same pipe: what `:stop` leaves running may have the output open for ever.
  defp finish(%{stop: none}) when none in [nil, false], do: "say \"ended $ended\"\n"

  defp finish(%{stop: stop, log: log}) do
    output = if log, do: "2>&1", else: ">/dev/null 2>&1"
    ["{ ", quoted(stop), " 3<&- 4>&- ", output, "; say \"ended $ended\" 4>&1; } | drain >&4\n"]
  end

  defp quoted(line) when is_binary(line), do: quoted(["/bin/sh", "-c", line])

  defp quoted(words) do
    Enum.map_intersperse(words, " ", fn word -> ["'", String.replace(word, "'", "'\\''"), "'"] end)
  end

  defp label([program | _arguments]), do: Path.basename(program)
  defp label(line), do: line |> String.split() |> List.first("sh") |> Path.basename()

  defp now, do: System.monotonic_time(:millisecond)
end
