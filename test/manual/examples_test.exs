# Runs each example with the commands in its README, and compares the output.

defmodule ExamplesTest.Readme do
  @moduledoc false

  @doc "Returns the names and READMEs of the examples to run."
  def all do
    for readme <- Path.wildcard("examples/*/README.md"),
        text = File.read!(readme),
        text =~ "```output\n",
        do: {readme |> Path.dirname() |> Path.basename(), text}
  end

  @doc "Returns the shell commands in order, as word lists, except for the Phoenix page."
  def commands(text) do
    for [command] <- Regex.scan(~r/^(?:[A-Z_]+=\S+ )*(?:cargo|elixir|iex) .*$/m, text),
        not String.ends_with?(command, "page.exs"),
        do: String.split(command)
  end

  @doc "Splits off a command's leading environment variables, as a shell does."
  def variables(argv) do
    {variables, argv} = Enum.split_while(argv, &(&1 =~ ~r/^[A-Z_]+=/))

    {for(
       variable <- variables,
       into: %{},
       do: variable |> String.split("=", parts: 2) |> List.to_tuple()
     ), argv}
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

defmodule ExamplesTest.Output do
  @moduledoc false

  import ExUnit.Assertions

  @doc "Checks an example's output, and masks the values that vary between runs."
  def check("games", text) do
    refute text =~ ~r/^(\w) stopped:.* on \1@/m
    mask(text, ~r/on [ab]@/)
  end

  def check("jobs", text) do
    seconds = for time <- scan(text, ~r/(.*) ran on/), do: unix_time(time)
    assert seconds == Enum.to_list(hd(seconds)..List.last(seconds))
    assert [first, second, first] = Enum.dedup(scan(text, ~r/ran on (.*)/))
    assert scan(text, ~r/(.*) (?:stepped down|was killed)/) == [first, second]
    mask(text, ~r/(.* ran on .*\n)+|[ab]@/)
  end

  def check("kv_store", text) do
    assert_increasing(numbers(text, "revision"))
    assert scan(text, ~r/killed: +(\w)/) != scan(text, ~r/leader: +(\w)/)
    mask(text, ~r/revision \d+|[abc]@/)
  end

  def check("leader", text) do
    [term, first, second] = numbers(text, "term|token")
    assert term <= first and first < second
    mask(text, ~r/elected (a|b|app)@|(term|token) \d+/)
  end

  def check("pool", text), do: mask(text, ~r/(by|on) [ab]@(?=.*\n.)/)

  def check("porting", text), do: mask(text, ~r/of \d+/)

  def check("singleton", text) do
    assert_increasing(numbers(text, "token"))
    mask(text, ~r/token \d+|[ab]@.*\nactive in (Rust|Elixir)/)
  end

  def check("state_machine", text) do
    assert [digest, digest, digest] = scan(text, ~r/digest (\w+)/)
    mask(text, digest)
  end

  def check("supervised_worker", text) do
    assert [_crashed, _restarted] = Enum.uniq(scan(text, ~r/#PID<(.*)>/))
    mask(text, ~r/#PID<.*>/)
  end

  def check(_name, text), do: text

  defp mask(text, pattern), do: String.replace(text, pattern, "_")
  defp scan(text, pattern), do: for([_, capture] <- Regex.scan(pattern, text), do: capture)

  defp numbers(text, label),
    do: Enum.map(scan(text, ~r/(?:#{label}) (\d+)/), &String.to_integer/1)

  defp unix_time(text), do: text |> DateTime.from_iso8601() |> elem(1) |> DateTime.to_unix()
  defp assert_increasing(numbers), do: assert(numbers == :lists.usort(numbers))
end

defmodule ExamplesTest.Service do
  use ExUnit.Case, async: false

  alias ExamplesTest.Readme
  alias Support.{Scratch, UserShell}

  @moduletag full: true, example: "service"
  @moduletag timeout: 900_000

  test "examples/service passes its tests and matches its README" do
    env = [
      {"TIEBEAM_NIF", Application.app_dir(:tiebeam, "priv/native/tiebeam_nif.so")},
      {"CARGO_TARGET_DIR", UserShell.projects_target_dir()},
      {"MIX_ENV", "test"},
      {"MIX_BUILD_PATH", Scratch.path()}
    ]

    run = &UserShell.run!(&1, "examples/service", env: env)
    # All test projects share the builds of these versions.
    File.cp!("Cargo.lock", "examples/service/native/engine/Cargo.lock")
    run.("cargo fmt --check --manifest-path native/engine/Cargo.toml")
    assert run.("cargo test --manifest-path native/engine/Cargo.toml") =~ "1 passed"
    refute run.("mix compile --warnings-as-errors") =~ "updating"
    assert run.("mix test") =~ ~r/ 0 failures|Result: \d+ passed/

    script =
      File.read!("examples/service/README.md")
      |> Readme.block("iex")
      |> Readme.transcript()
      |> Enum.map(fn {expression, result} -> "#{result} = (#{expression})\n" end)

    run.("mix run #{Scratch.file(script)}")
  end
end

for {name, text} <- ExamplesTest.Readme.all() do
  defmodule Module.concat(ExamplesTest, Macro.camelize(name)) do
    use ExUnit.Case, async: true

    @moduletag if(name in ["gateway", "porting"], do: :extended, else: :full)
    @moduletag example: name

    alias ExamplesTest.{Output, Readme}
    alias Support.{FailureLog, Multicast, Net, OsProcess}

    @name name
    @text text
    @external_resource "examples/#{name}/README.md"
    # Generous, because only the output is checked and the run time depends on the machine.
    @deadline 120_000

    @tag skip: name == "gossip" and Multicast.skip()
    test "examples/#{name} matches its README, and stops on SIGTERM", context do
      FailureLog.enter(context.module, context.test)

      # Examples share the node names in their READMEs, so each needs its own epmd.
      port = Net.free_port()
      start_supervised!({OsProcess, {"epmd", ["-port", "#{port}"], label: "epmd"}})
      Support.Eventually.eventually(fn -> match?({:ok, _}, Net.epmd_names(port)) end)

      env = %{
        "ERL_EPMD_PORT" => "#{port}",
        "LC_ALL" => "C.UTF-8",
        "MIX_ENV" => "test",
        "PORT" => "#{Net.free_port()}",
        # The examples run concurrently and compile nothing. Mix would print its wait for the lock.
        "MIX_OS_CONCURRENCY_LOCK" => "0"
      }

      {shells, commands} = @text |> Readme.commands() |> Enum.split_with(&(hd(&1) == "iex"))
      {servers, [script]} = Enum.split(commands, -1)

      servers =
        for server <- servers do
          process = start(server, env)

          assert {:ok, _} =
                   OsProcess.await_line(process, ~r/ is up; press Ctrl-C to stop$/, @deadline)

          {server, process}
        end

      assert {0, printed} = script |> start(env) |> OsProcess.await_exit(@deadline)
      # Under load, `erl_child_setup` may print an error as the VM exits.
      printed = printed |> without_log() |> String.replace(~r/^erl_child_setup: .*\r?\n/m, "")
      assert Output.check(@name, printed) == Output.check(@name, Readme.block(@text, "output"))

      for shell <- shells do
        transcript = @text |> Readme.block("iex") |> Readme.transcript()
        assert typed(shell, transcript, env) == Enum.map(transcript, &elem(&1, 1))
      end

      # The scripts crash some of the nodes.
      rust =
        for {argv, process} <- servers, "cargo" in argv, OsProcess.alive?(process), do: process

      Enum.each(rust, &OsProcess.signal(&1, :TERM))
      for process <- rust, do: assert({0, _} = OsProcess.await_exit(process, @deadline))
    end

    # Whether anything is logged before the example exits depends on timing.
    defp without_log(printed),
      do: String.replace(printed, ~r/\n\d\d:\d\d:\d\d\.\d{3} \[\w+\] .*\n/, "")

    defp start(argv, env) do
      {variables, argv} = Readme.variables(argv)
      start_command(argv, Map.merge(env, variables))
    end

    defp start_command(["cargo", "run" | argv], env) do
      [example | arguments] = argv |> Enum.drop_while(&(&1 != "--example")) |> Enum.drop(1)
      start_program(program(example), arguments, env)
    end

    # Runs the README's command without compiling the package or starting epmd.
    defp start_command(["elixir" | argv], env) do
      argv =
        Enum.flat_map(
          argv,
          &if(&1 == "run", do: ~w(run --no-compile --no-deps-check), else: [&1])
        )

      start_program("elixir", ["--erl", "-start_epmd false" | argv], env)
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
    defp typed(["iex" | argv], transcript, env) do
      expressions = Enum.map_join(transcript, &(elem(&1, 0) <> "\n"))
      shell = ~s(typed=$1; shift; printf '%s' "$typed" | iex "$@" --erl "-start_epmd false")
      iex = start_program("sh", ["-c", shell, "sh", expressions | argv], env)
      assert {0, output} = OsProcess.await_exit(iex, @deadline)
      [_banner | results] = String.split(output, ~r/iex\(shell@127\.0\.0\.1\)\d+> /)
      for result <- results, result = String.trim(result), result != "", do: result
    end
  end
end
