defmodule Tiebeam.Command.Shell do
  @moduledoc false
  # The wrapper shell of a command. It and the program's environment must not affect each other.
  #
  # A shell resets its own variables, and may drop names that are not identifiers. Each of these
  # is also passed as `name=value` in a carrier variable. `env -S` expands the carriers itself, so
  # no value is on a command line.

  alias Tiebeam.Command
  alias Tiebeam.Command.Env

  @reserved ~w(IFS LINENO OLDPWD OPTARG OPTIND PPID PS1 PS2 PS4 PWD RANDOM SECONDS SHLVL _)

  # `:stop` may be one of these, which need not exist as executables.
  @builtins ~w(. : cd command eval exec exit kill)

  # Descriptor 3 is the shell's stdin, read only by a program's watcher. The shell writes status
  # lines to descriptor 4. Programs inherit neither. The output of `:stop` is drained, so that
  # `:stop` does not fail on a closed pipe when the VM is gone. `signal_child` falls back to the
  # single process, because a system may offer no process group. Its `kill` omits `--`,
  # which busybox treats as a nonexistent process, failing after it has sent the signal.
  #
  # Without `setsid`, job control creates the process group. It is on only for the fork, because
  # `wait` would otherwise return for a stopped program. dash and busybox need a terminal for it.
  #
  # A shell line or script dies from TERM (status 143) while its subprocesses are still shutting
  # down. `await_group` reports them, and waits until they are gone or the watcher has sent KILL.
  # Zombies do not count, because a container's init may never reap them.
  #
  # Variables have a prefix, because an assignment would change a variable of the program.
  #
  # Some shells close descriptors above 2 on exec unless the same command redirects them, hence
  # `4>&4`.
  #
  # The shell ignores TERM and HUP, because systemd sends them to all processes of a unit, and the
  # shell must still run `:stop`. The program also ignores them until shortly after the fork. The
  # forked process therefore reports its own start, using the marker in the first argument of
  # `guarded`. `start_link/1` waits for that report, so no signal is sent while it would be
  # ignored.
  @functions """
  trap '' HUP TERM
  exec 3<&0 4>&1 </dev/null
  quiet() { "$@" 2>/dev/null; }
  drain() { quiet "$tb_cat"; "$tb_cat" >/dev/null; }
  signal_child() { quiet kill "-$1" "-$tb_child" || quiet kill "-$1" "$tb_child"; }
  group_runs() {
    quiet kill -0 "-$tb_child" || return
    [ ! -e /proc/self/stat ] || quiet "$tb_grep" -q ") [^Z] [0-9]* $tb_child " /proc/[0-9]*/stat
  }
  await_group() {
    group_runs || return
    report_status orphans
    while group_runs && quiet kill -0 "$tb_watcher"; do quiet "$tb_sleep" 0.05 || "$tb_sleep" 1; done
  }
  guarded() {
    tb_reports=$1
    set -- /bin/sh -c '[ -z "$1" ] || printf "\\n%s%s\\n" "$1" "$$" >&4; shift; exec "$@" 4>&-' sh "$@"
    eval "set -- $tb_default_signals \\"\\$@\\""
    if [ -n "$tb_setsid" ]; then set -- "$tb_setsid" "$@"; else quiet set -m; fi
    { trap - HUP TERM; exec "$@" 3<&- 4>&4; } &
    tb_child=$!
    set +m
    { while read -r tb_signal <&3 && [ "$tb_signal" != KILL ]; do signal_child "$tb_signal"; done; signal_child KILL; } >/dev/null 2>&1 4>&- &
    tb_watcher=$!
    quiet wait "$tb_child"
    tb_status=$?
    if [ -n "$tb_reports" ] && [ "$tb_status" = 143 ]; then await_group; fi
    quiet kill -s KILL "$tb_watcher"
    quiet wait "$tb_watcher"
    quiet kill -KILL "-$tb_child"
    return "$tb_status"
  }
  """

  @typedoc "Returns the path of a tool, if it is installed."
  @type finder :: (String.t() -> String.t() | nil)

  @doc "Returns the shell, and the start of its script. The words of `prefix` reset the signals."
  @spec wrapper([String.t()], finder) :: {String.t(), iodata}
  def wrapper(prefix, find \\ &find/1) do
    setsid = find.("setsid")
    shell = if setsid, do: "/bin/sh", else: find.("bash") || "/bin/sh"
    tools = [cat: tool("cat"), grep: tool("grep"), sleep: tool("sleep"), setsid: setsid || ""]
    tools = [{:default_signals, IO.iodata_to_binary(quoted(prefix))} | tools]
    {shell, [for({name, path} <- tools, do: ["tb_#{name}=", quoted([path]), "\n"]), @functions]}
  end

  @doc "Returns whether the wrapper can give a program its own process group."
  @spec process_groups?() :: boolean
  def process_groups? do
    Enum.any?(~w(setsid bash), &find/1) or
      succeeds?("/bin/sh", ["-c", "set -m; case $- in *m*) ;; *) exit 1; esac"])
  end

  @doc "Quotes words for a script."
  @spec quoted([String.t()]) :: iodata
  def quoted(words),
    do: Enum.map_intersperse(words, " ", &["'", String.replace(&1, "'", "'\\''"), "'"])

  @doc "Returns the path of a standard tool, regardless of the program's `PATH`."
  @spec tool(String.t()) :: String.t()
  def tool(name), do: find(name) || name

  @doc "Like `tool/1`, but returns `nil` if the tool is not installed."
  @spec find(String.t()) :: String.t() | nil
  def find(name) do
    standard = :os.find_executable(to_charlist(name), ~c"/usr/bin:/bin")
    if standard, do: to_string(standard), else: System.find_executable(name)
  end

  @doc "Returns the variables of the wrapper shell."
  @spec variables(Env.t()) :: Env.t()
  def variables(env) do
    # dash prints an `OPTIND` that is not a number, and exits.
    for {name, carrier} <- carriers(env),
        into: Map.replace(env, "OPTIND", nil),
        do: {carrier, name <> "=" <> env[name]}
  end

  @doc "Returns the words with which the wrapper shell runs a command."
  @spec argv(Command.command(), Env.t()) :: [String.t()]
  def argv(line, _env) when is_binary(line), do: ["/bin/sh", "-c", line]

  def argv(command, env) do
    carriers = for {_name, carrier} <- carriers(env), do: carrier

    if carriers != [] and restores?(command) do
      split = Enum.map(carriers, &"-u #{&1}") ++ ["--" | Enum.map(carriers, &"${#{&1}}")]
      [tool("env"), "-S", Enum.join(split, " ") | command]
    else
      command
    end
  end

  @doc "Returns the names that may not reach a command."
  @spec dropped(Command.command(), Env.t()) :: [String.t()]
  def dropped(command, env) do
    names = for {name, _carrier} <- carriers(env), do: name
    if names == [] or restores?(command), do: [], else: names
  end

  defp carriers(env) do
    names =
      for {name, value} <- env, value, name in @reserved or not Env.identifier?(name), do: name

    Enum.with_index(names, &{&1, "tb_env_#{&2}"})
  end

  # `env` would take a path with `=` for an assignment.
  defp restores?([program | _arguments]),
    do: program not in @builtins and not String.contains?(program, "=") and env_splits?()

  defp restores?(_line), do: false

  defp env_splits?, do: succeeds?(tool("env"), ["-S", "-- /bin/sh -c :"])

  @doc "Returns whether a program runs, and exits with 0."
  @spec succeeds?(String.t(), [String.t()]) :: boolean
  def succeeds?(program, arguments) do
    match?({_output, 0}, System.cmd(program, arguments, stderr_to_stdout: true))
  rescue
    _spawn_error -> false
  end
end
