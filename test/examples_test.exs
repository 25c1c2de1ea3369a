# Runs the examples whose Elixir part needs the package or is an IEx session. Each must print the
# output shown in its README. native/tiebeam_node/tests/examples.rs runs the others.

defmodule ExamplesTest.Readme do
  @moduledoc false

  @doc "Returns the names and READMEs of the examples to run."
  def all do
    for readme <- Path.wildcard("examples/*/README.md"),
        text = File.read!(readme),
        text =~ "mix run" or text =~ "```iex\n",
        do: {readme |> Path.dirname() |> Path.basename(), text}
  end

  @doc """
  Returns the shell commands in order, as word lists. The expected output belongs to the last.
  """
  def commands(text) do
    for [command] <- Regex.scan(~r/^(?:[A-Z_]+=\S+ )*(?:cargo|elixir|iex) .*$/m, text),
        do: String.split(command)
  end

  @doc "Splits off a command's leading environment variables, as a shell does."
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

  @doc "Parses an IEx transcript into `{expression, result}` pairs."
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
    # Generous, because only the output is checked and the run time depends on the machine.
    @deadline 120_000

    @tag skip: name == "gossip" and Multicast.skip()
    test "examples/#{name} prints what it promises", context do
      FailureLog.enter(context.module, context.test)

      # Examples share the node names in their READMEs, so each needs its own epmd.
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

          # Under load, `erl_child_setup` may print an error as the VM exits.
          assert printed |> without_log() |> String.replace(~r/^erl_child_setup: .*\r?\n/m, "") ==
                   promised
      end
    end

    # Whether anything is logged before the example exits depends on timing.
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

    # Runs the README's command without compiling the package or starting epmd.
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

    # With piped input, IEx prints each prompt followed by the result.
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
