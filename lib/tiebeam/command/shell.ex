defmodule Tiebeam.Command.Shell do
  @moduledoc false
  # Keeps the wrapper shell and the program's environment from affecting each other.
  #
  # A shell resets its own variables, and may drop names that are not identifiers. Each of these
  # is also passed as `name=value` in a carrier variable. `env -S` expands the carriers itself, so
  # no value is on a command line.

  alias Tiebeam.Command
  alias Tiebeam.Command.Env

  @reserved ~w(IFS LINENO OLDPWD OPTARG OPTIND PPID PS1 PS2 PS4 PWD RANDOM SECONDS SHLVL _)

  # `:stop` may be one of these, which need not exist as executables.
  @builtins ~w(. : cd command eval exec exit kill)

  @doc "Returns the path of a standard tool, regardless of the program's `PATH`."
  @spec tool(String.t()) :: String.t()
  def tool(name) do
    standard = :os.find_executable(to_charlist(name), ~c"/usr/bin:/bin")
    to_string(standard || System.find_executable(name) || name)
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

  defp env_splits? do
    match?(
      {_output, 0},
      System.cmd(tool("env"), ["-S", "-- /bin/sh -c :"], stderr_to_stdout: true)
    )
  rescue
    _spawn_error -> false
  end
end
