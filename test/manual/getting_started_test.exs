# Types the failover of docs/getting_started.md into IEx shells in a new project, and compares their
# output with the page. `installation_test.exs` covers the dependency and the Rust node.
defmodule GettingStartedTest do
  use Support.NodeCase

  alias Support.{FailureLog, Net, OsProcess, Scratch, UserShell}

  @moduletag :full

  test "a game keeps its score through a stop, and a singleton survives a crash" do
    page = File.read!("docs/getting_started.md")

    [_, before, section] =
      Regex.run(~r/^## Add the dependency(.*)^(## Fail over .*?)^## /ms, page)

    project = project(before <> section)

    # A private epmd keeps the guide's node names free.
    port = Net.free_port()
    Net.start_epmd(port)
    libs = {"ERL_LIBS", Path.dirname(Mix.Project.app_path())}
    env = Map.new(UserShell.clean_env() ++ [libs, {"ERL_EPMD_PORT", "#{port}"}])

    unnamed = ~s[mix run -e IO.inspect(Tiebeam.Singleton.owner({MyApp.Cluster,"catalog"}))]
    assert UserShell.run!(unnamed, project, env: [libs]) =~ "{:nonode@nohost, nil}"

    shells =
      for [_, block] <- Regex.scan(~r/^```iex\n(.*?)^```/ms, section),
          step <- String.split(block, ~r/\n(?=iex\()/),
          reduce: %{} do
        shells ->
          FailureLog.note(step)

          case String.split(step, "\n", trim: true) do
            ["$ " <> command] ->
              [_, node] = Regex.run(~r/--name (\S+)/, command)
              Map.put(shells, node, start_shell(command, project, env: env, label: node))

            ["iex(" <> input | output] ->
              [node, code] = String.split(input, ")> ", parts: 2)
              check(Map.fetch!(shells, node), code, output)
              shells
          end
      end

    running = for {node, shell} <- shells, OsProcess.alive?(shell.process), do: node
    assert running == ["app@127.0.0.1"]
  end

  defp check(shell, "System." <> _ = code, []) do
    type(shell, code)
    assert {0, _output} = OsProcess.await_exit(shell.process)
  end

  # The reader repeats only this call. All others must succeed the first time.
  defp check(shell, "Tiebeam.Status.print" <> _ = code, lines) do
    expected = Enum.reject(lines, &(&1 == "..."))
    eventually(fn -> Enum.map(expected, &String.split/1) -- words(eval(shell, code)) == [] end)
  end

  defp check(shell, code, [result]),
    do: assert(eval(shell, code) =~ result)

  # The status aligns its columns to the longest label.
  defp words(output), do: output |> String.split("\n") |> Enum.map(&String.split/1)

  # Returns the output up to the next prompt, including log entries.
  defp eval(shell, code) do
    before = eventually(fn -> prompt(shell) end)
    type(shell, code)
    eventually(fn -> prompt(shell) != before end)
    shell.process |> OsProcess.output() |> String.split(before, parts: 2) |> List.last()
  end

  defp prompt(shell),
    do:
      ~r/iex\(\S+\)\d+>/
      |> Regex.scan(OsProcess.output(shell.process))
      |> Enum.concat()
      |> List.last()

  defp type(shell, code), do: File.write!(shell.input, code <> "\n")

  # The shell also opens its pipe for writing, so it sees no end of file between two inputs.
  defp start_shell(command, project, options) do
    input = Path.join(Scratch.dir(), "input")
    {_, 0} = System.cmd("mkfifo", [input])
    args = ["-c", ~s(cd "$1" && exec #{command} <>"$2"), "sh", project, input]
    %{input: input, process: start_supervised!({OsProcess, {"sh", args, options}})}
  end

  # Uses the package that is already compiled, instead of a dependency. A later block replaces an
  # earlier one for the same file.
  defp project(page) do
    dir = Scratch.dir()
    UserShell.run!("mix new my_app --sup", dir)
    project = Path.join(dir, "my_app")
    manifest = Path.join(project, "mix.exs")

    settings =
      manifest
      |> File.read!()
      |> String.replace("[:logger]", "[:logger, :tiebeam]")
      |> String.replace("deps: deps()", "deps: deps(), prune_code_paths: false")

    File.write!(manifest, settings)

    blocks = Regex.scan(~r/^```elixir\n# (\S+)\n(.*?)^```/ms, page)

    for {file, code} <- Map.new(blocks, fn [_, file, code] -> {file, code} end),
        file != "mix.exs" do
      path = Path.join(project, file)
      File.mkdir_p!(Path.dirname(path))

      case File.read(path) do
        {:ok, text} -> File.write!(path, String.replace(text, ~r/children = \[.*?\]\n/s, code))
        {:error, :enoent} -> File.write!(path, code)
      end
    end

    project
  end
end
