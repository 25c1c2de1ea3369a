# Follows the "Getting started" guide verbatim, in projects outside the checkout, once per
# installation method. `service_installation_test.exs` covers the service, and
# `getting_started_test.exs` the failover.
defmodule InstallationTest do
  use ExUnit.Case

  @moduletag :full

  alias Support.{FailureLog, FileServer, Net, OsProcess, UserShell}

  @guide "docs/getting_started.md"
  # Where the guide's applications find Tiebeam.
  @checkout "../tiebeam"
  @library "_build/test/lib/tiebeam/priv/native/tiebeam_nif.so"
  @moduletag timeout: 900_000

  setup_all do
    dir = Support.Scratch.dir()
    repository = UserShell.repository()

    FailureLog.enter(__MODULE__, :setup_all)

    # A private epmd, served by the Rust application, keeps the guide's node names free.
    env = [{"ERL_EPMD_PORT", "#{Net.free_port()}"}]
    [first, second] = rust_programs(dir)
    %{folder: dir, repository: repository, env: env, push: first, program: second}
  end

  test "the Phoenix guide's program reaches the pubsub", context do
    # The process stands in for Phoenix.PubSub.
    File.write!(Path.join(context.folder, "page.exs"), """
    {:ok, _} = :pg.start_link(Phoenix.PubSub)
    Process.register(self(), MyApp.PubSub.Adapter)
    :ok = :pg.join(Phoenix.PubSub, MyApp.PubSub.Adapter, self())

    receive do
      {:forward_to_local, "prices", %{event: "price", payload: price}, _} -> IO.inspect(price)
    after
      60_000 -> IO.puts("no price")
    end
    """)

    start_supervised!({OsProcess, {context.push, [], env: Map.new(context.env), label: "push"}})
    command = "elixir --name app@127.0.0.1 --cookie secret page.exs"
    assert UserShell.run!(command, context.folder, env: context.env) =~ ~r/^%{pence: \d+}$/m
  end

  test "a path dependency builds from source", context do
    project = project(context, "path", path: File.cwd!())
    UserShell.run!("mix compile", project)
    assert_calls(context, fn -> run(project, context.env) end)
  end

  test "a git dependency passes the guide's tests", context do
    project = project(context, "git", git: context.repository)

    # Reuse the compiled NIF: compiling the test suite already covers the source build.
    env = [{"TIEBEAM_NIF", Path.expand(@library)}, {"MIX_ENV", "test"} | context.env]
    UserShell.run!("mix deps.get", project, env: env)
    assert UserShell.run!("mix test", project, env: env) =~ ~r/ 0 failures|Result: \d+ passed/
    assert_calls(context, fn -> run(project, env) end)
  end

  test "the Hex package builds a release without Rust", context do
    served = Path.join(context.folder, "served")
    File.mkdir_p!(served)
    package = Path.join(context.folder, "package")

    UserShell.build_package(package, FileServer.start(served), [
      UserShell.publish(served, @library)
    ])

    # The package must include the pages and the image that the README links to.
    links = Regex.scan(~r/\]\(([^):#]+)[)#]/, File.read!(Path.join(package, "README.md")))
    assert length(links) > 10
    for [_, link] <- links, do: assert(File.exists?(Path.join(package, link)), link)

    project = project(context, "hex", path: package)
    options = [programs: UserShell.rust(Path.join(context.folder, "rust"), "1.63.0")]

    assert UserShell.run!("mix release", project, [env: [{"MIX_ENV", "prod"}]] ++ options) =~
             "fetching the NIF"

    env = [
      {"RELEASE_DISTRIBUTION", "name"},
      {"RELEASE_NODE", "app@127.0.0.1"},
      {"RELEASE_COOKIE", "secret"},
      {"ELIXIR_ERL_OPTIONS", "-s Elixir.MyApp.Calls run"} | context.env
    ]

    release = Path.join(project, "_build/prod/rel/my_app/bin/my_app")

    assert_calls(context, fn ->
      UserShell.run!("#{release} start", project, [env: env] ++ options)
    end)
  end

  # Runs the Rust and Elixir applications, and checks their output against the guide.
  defp assert_calls(context, run_application) do
    options = [env: Map.new(context.env), label: "prices"]
    program = start_supervised!({OsProcess, {context.program, [], options}})
    [first, second] = "output" |> block() |> String.split("\n", trim: true)
    assert {:ok, _} = OsProcess.await_line(program, ~r/^#{Regex.escape(first)}$/)
    assert run_application.() =~ Enum.map_join(transcript(), &(elem(&1, 1) <> "\n"))
    assert {:ok, _} = OsProcess.await_line(program, ~r/^#{Regex.escape(second)}$/)
    OsProcess.signal(program, :TERM)
    assert {0, _} = OsProcess.await_exit(program)
  end

  defp run(project, env) do
    command = "elixir --name app@127.0.0.1 --cookie secret -S mix run -e MyApp.Calls.run"
    UserShell.run!(command, project, env: env)
  end

  # Creates the guide's application, depending on the package from `source`. `MyApp.Calls` replays
  # the guide's IEx session.
  defp project(context, name, source) do
    dir = Path.join(context.folder, name)
    File.mkdir_p!(dir)
    UserShell.run!("mix new my_app --sup", dir)
    project = Path.join(dir, "my_app")

    for {"lib/" <> _ = path, text} <- files() do
      path = Path.join(project, path)
      if File.exists?(path), do: add_entries(path, text), else: File.write!(path, text)
    end

    for {"mix.exs", dependencies} <- files() do
      option = String.slice(inspect(source), 1..-2//1)

      local =
        String.replace(dependencies, "path: #{inspect(@checkout)}", option)

      assert local != dependencies
      add_entries(Path.join(project, "mix.exs"), local)
    end

    for {"test/" <> _ = path, text} <- files(), do: File.write!(Path.join(project, path), text)

    File.write!(Path.join(project, "lib/my_app/calls.ex"), """
    defmodule MyApp.Calls do
      def run do
        Enum.reduce(#{inspect(transcript(), limit: :infinity, printable_limit: :infinity)}, [], fn {code, _result}, binding ->
          {value, binding} = Code.eval_string(code, binding)
          IO.inspect(value)
          binding
        end)

        System.stop()
      end
    end
    """)

    project
  end

  # Merges a list from the guide into the list with the same prefix in the file.
  defp add_entries(path, list) do
    [_, prefix, entries] = Regex.run(~r/\A(.*?\[)(.*,\n)/s, list)

    prefix =
      prefix |> String.split() |> Enum.map_join("\\s+", &Regex.escape/1) |> Regex.compile!()

    text = File.read!(path)
    assert text =~ prefix
    File.write!(path, Regex.replace(prefix, text, &(&1 <> entries)))
  end

  # Builds and tests the Rust programs of the Phoenix guide and this one. Returns their paths.
  defp rust_programs(dir) do
    UserShell.run!("cargo new prices", dir)
    project = Path.join(dir, "prices")
    for part <- ["tests", "src/bin"], do: File.mkdir_p!(Path.join(project, part))

    for {path, text} <- files(),
        Path.extname(path) == ".rs",
        do: File.write!(Path.join(project, path), text)

    [{"src/main.rs", push}] = files(File.read!("docs/phoenix_pubsub.md"))
    File.write!(Path.join(project, "src/bin/push.rs"), push)
    File.write!(Path.join(project, "tests/pages.rs"), examples())

    for {"Cargo.toml", dependencies} <- files() do
      local = String.replace(dependencies, @checkout, File.cwd!())
      assert local != dependencies
      # The other guides need the test kit, services, serde, anyhow, tracing and erlang-term.
      features = ~s(features = ["erlang-term", "service", "test-util"])
      local = String.replace(local, ~s(tiebeam_node" }), ~s(tiebeam_node", #{features} }))

      local =
        local <>
          ~s(serde = { version = "1", features = ["derive"] }\nanyhow = "1"\ntracing = "0.1"\n) <>
          ~s(erlang-term = { version = "1", default-features = false }\n)

      # Match the workspace's profile to reuse its build artifacts.
      profile = """

      [profile.dev]
      debug = false
      lto = "off"
      """

      path = Path.join(project, "Cargo.toml")
      File.write!(path, String.replace(File.read!(path), "[dependencies]\n", local <> profile))
    end

    # The workspace was tested with these versions.
    File.cp!("Cargo.lock", Path.join(project, "Cargo.lock"))
    target = Path.expand(System.get_env("CARGO_TARGET_DIR", "target"))
    UserShell.run!("cargo test", project, env: [{"CARGO_TARGET_DIR", target}])
    for name <- ["push", "prices"], do: Path.join([target, "debug", name])
  end

  # Returns every Rust block of the manual, each wrapped in a function. Unlike a doctest, this
  # compiles them with a user's dependencies alone. Only the README's get hidden context.
  defp examples do
    blocks =
      for page <- ["README.md" | Path.wildcard("docs/*.md")],
          [_, code] <- Regex.scan(~r/^```rust\b[^\n]*\n(.*?)^```$/ms, File.read!(page)),
          do: {page, code}

    assert length(blocks) > 10
    assert Enum.count(blocks, &(elem(&1, 0) == "README.md")) > 1
    context = File.read!("test/fixture/example.rs")

    modules =
      for {{page, code}, number} <- Enum.with_index(blocks) do
        body =
          if page == "README.md",
            do: String.replace(context, "// the code\n", code),
            else: "fn example() {\n#{code}}\n"

        "// #{page}\nmod example_#{number} {\n#{body}}\n"
      end

    Enum.join(["#![allow(warnings)]\n" | modules], "\n")
  end

  # Returns the guide's files, and the multi-node tests that the testing guide adds to them.
  defp files do
    [_one_node, tests] = String.split(File.read!("docs/testing.md"), "## Several nodes")
    files(guide() <> tests)
  end

  # Returns the code blocks whose first line is a comment with a path.
  defp files(page) do
    pattern = ~r{^```[\w,]+\n(?:#|//) (\S+\.\w+)\n(.*?)^```$}ms
    for [_, path, text] <- Regex.scan(pattern, page), do: {path, text}
  end

  # Returns the calls of the guide with their results.
  defp transcript do
    for part <- "iex" |> block() |> String.split(~r/^iex> /m, trim: true) do
      [code, result] = String.split(part, "\n", parts: 2)
      {code, String.trim(result)}
    end
  end

  # `getting_started_test.exs` continues with the section on failover.
  defp guide do
    [before, rest] = String.split(File.read!(@guide), ~r/^## Fail over .*?(?=^## )/ms)
    before <> rest
  end

  defp block(language) do
    [_, block] = Regex.run(~r/^```#{language}\n(.*?)^```$/ms, guide())
    block
  end
end
