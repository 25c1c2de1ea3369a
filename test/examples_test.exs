# Runs the folders of `examples/` whose Elixir part needs the package, or is typed into a shell. Each must print what its README promises.
# native/tiebeam_node/tests/examples.rs runs the others.

defmodule ExamplesTest.Readme do
  @moduledoc false

  @doc "Returns the folders that are run here, with their READMEs."
  def all do
    for readme <- Path.wildcard("examples/*/README.md"),
        text = File.read!(readme),
        text =~ "mix run" or text =~ "```iex\n",
        do: {readme |> Path.dirname() |> Path.basename(), text}
  end

  @doc "Returns the commands for the terminals, in order, as lists of words. The promised output is that of the last one."
  def commands(text) do
    for [command] <- Regex.scan(~r/^(?:[A-Z_]+=\S+ )*(?:cargo|elixir|iex) .*$/m, text),
        do: String.split(command)
  end

  @doc "Splits off the variables at the beginning of a command, like a shell."
  def variables(words) do
    {variables, words} = Enum.split_while(words, &(&1 =~ ~r/^[A-Z_]+=/))

    {for(
       variable <- variables,
       into: %{},
       do: variable |> String.split("=", parts: 2) |> List.to_tuple()
     ), words}
  end

  @doc "Returns the text of the first block in this language."
  def block(text, language) do
    with [_, block] <- Regex.run(~r/^```#{language}\n(.*?)^```$/ms, text), do: block
  end

  @doc "Returns the expressions that are typed into a shell, with their results: `{expression, result}`."
  def transcript(block) do
    for part <- String.split(block, ~r/^iex> /m, trim: true) do
      [expression, result] = String.split(part, "\n", parts: 2)
      {expression, String.trim(result)}
    end
  end
end

for {name, text} <- ExamplesTest.Readme.all() do
  defmodule Module.concat(ExamplesTest, Macro.camelize(name)) do
    use ExUnit.Case, async: true

    @moduletag :full

    alias ExamplesTest.Readme
    alias Support.{FailureLog, Multicast, Net, OsProcess}

    @text text
    @external_resource "examples/#{name}/README.md"
    # The README promises the output, but not the time, which depends on the machine.
    @deadline 120_000

    @tag skip: name == "gossip" and Multicast.skip()
    test "examples/#{name} prints what it promises", context do
      FailureLog.enter(context.module, context.test)

      # The nodes have the names from the README. Another example uses the same names, so each has its own
      # epmd.
      port = Net.free_port()
      start_supervised!({OsProcess, {"epmd", ["-port", "#{port}"], label: "epmd"}})
      Support.Eventually.eventually(fn -> match?({:ok, _}, Net.epmd_names(port)) end)

      env = %{"ERL_EPMD_PORT" => "#{port}", "LC_ALL" => "C.UTF-8", "MIX_ENV" => "test"}

      {halves, [last]} = @text |> Readme.commands() |> Enum.split(-1)

      for half <- halves do
        process = start(half, env)

        assert {:ok, _} =
                 OsProcess.await_line(process, ~r/ is up; press Ctrl-C to stop$/, @deadline)
      end

      case Readme.block(@text, "output") do
        nil ->
          transcript = @text |> Readme.block("iex") |> Readme.transcript()

          assert typed(last, transcript, env) ==
                   for({_expression, result} <- transcript, do: result)

        promised ->
          assert {0, printed} = last |> start(env) |> OsProcess.await_exit(@deadline)

          # On a busy machine the runtime may complain at its end that `erl_child_setup` was stopped too late.
          assert printed |> without_log() |> String.replace(~r/^erl_child_setup: .*\r?\n/m, "") ==
                   promised
      end
    end

    # Whether the log has a line before the program ends depends on the machine.
    defp without_log(printed),
      do: String.replace(printed, ~r/\n\d\d:\d\d:\d\d\.\d{3} \[\w+\] .*\n/, "")

    defp start(words, env) do
      {variables, words} = Readme.variables(words)
      start_command(words, Map.merge(env, variables))
    end

    defp start_command(["cargo", "run" | words], env) do
      [example | arguments] = words |> Enum.drop_while(&(&1 != "--example")) |> Enum.drop(1)
      start_program(program(example), arguments, env)
    end

    # Starts the command of the README, but without compiling the package, and without starting epmd.
    defp start_command(["elixir" | words], env) do
      {options, ["-S", "mix", "run" | arguments]} = Enum.split_while(words, &(&1 != "-S"))
      mix = ["-S", "mix", "run", "--no-compile", "--no-deps-check" | arguments]
      start_program("elixir", options ++ ["--erl", "-start_epmd false" | mix], env)
    end

    defp start_program(program, arguments, env) do
      label = Enum.join([Path.basename(program) | arguments], " ")
      start_supervised!({OsProcess, {program, arguments, label: label, env: env}})
    end

    defp program(example) do
      path =
        Path.expand("debug/examples/#{example}", System.get_env("CARGO_TARGET_DIR", "target"))

      unless File.exists?(path) do
        flunk("there is no #{path}; build it: cargo build --examples --workspace --all-features")
      end

      path
    end

    # A shell that reads from a pipe prints a prompt, and then the result.
    defp typed(["iex" | words], transcript, env) do
      expressions = Enum.map_join(transcript, &(elem(&1, 0) <> "\n"))
      shell = ~s(typed=$1; shift; printf '%s' "$typed" | iex "$@" --erl "-start_epmd false")
      iex = start_program("sh", ["-c", shell, "sh", expressions | words], env)
      assert {0, output} = OsProcess.await_exit(iex, @deadline)
      [_banner | results] = String.split(output, ~r/iex\(app@127\.0\.0\.1\)\d+> /)
      for result <- results, result = String.trim(result), result != "", do: result
    end
  end
end
