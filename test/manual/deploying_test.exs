# The project of docs/deploying.md passes `mix test`, and runs as a release on three nodes.
defmodule DeployingTest do
  use Support.NodeCase

  alias Support.{Net, OsProcess, Scratch, UserShell}

  @moduletag :full

  @check """
  defmodule MyApp.Check do
    def run do
      {:ok, _leader, _term} = Tiebeam.Leader.await(MyApp.Cluster, :infinity)
      :ok = Tiebeam.Registry.register(MyApp.Cluster, node(), self(), nil, scope: :nodes)
      await(fn -> Tiebeam.Registry.count(MyApp.Cluster, scope: :nodes) == 3 end)
      await(fn -> Tiebeam.Singleton.owner({MyApp.Cluster, "counter"}) end)
      IO.puts("cluster is up")
      Process.sleep(:infinity)
    end

    defp await(condition) do
      Stream.interval(20) |> Enum.find(fn _tick -> condition.() end)
    end
  end
  """

  test "one supervision tree works in tests and releases" do
    project = project()
    nif = {"TIEBEAM_NIF", Application.app_dir(:tiebeam, "priv/native/tiebeam_nif.so")}

    assert UserShell.run!("mix test", project, env: [nif, {"MIX_ENV", "test"}]) =~
             ~r/1 test, 0 failures|Result: 1 passed/

    UserShell.run!("mix release", project, env: [nif, {"MIX_ENV", "prod"}])

    nodes = for _ <- 1..3, do: "#{Net.name("app")}"

    releases =
      for node <- nodes do
        env = %{
          "RELEASE_DISTRIBUTION" => "name",
          "RELEASE_NODE" => node,
          "RELEASE_COOKIE" => Net.cookie(),
          "CLUSTER_NODES" => Enum.join(nodes, ","),
          "DATA_DIR" => Path.join(project, node),
          "ELIXIR_ERL_OPTIONS" => "-s Elixir.MyApp.Check run"
        }

        env = Enum.into(UserShell.release_env(), env)
        script = Path.join(project, "_build/prod/rel/my_app/bin/my_app")
        start_supervised!({OsProcess, {script, ["start"], env: env, label: node}}, id: node)
      end

    for release <- releases,
        do: assert({:ok, _line} = OsProcess.await_line(release, ~r/^cluster is up/))
  end

  # Each Elixir block in the guide starts with its file name.
  defp project do
    dir = Scratch.dir()
    UserShell.run!("mix new my_app --sup", dir, [])
    project = Path.join(dir, "my_app")
    manifest = File.read!(Path.join(project, "mix.exs"))
    dependency = "{:tiebeam, path: #{inspect(File.cwd!())}}"

    [one_node, _rest] = String.split(File.read!("docs/testing.md"), "## Several nodes")
    pages = File.read!("docs/deploying.md") <> one_node
    guide = Regex.scan(~r/^```elixir\n# (\S+)\n(.*?)^```/ms, pages, capture: :all_but_first)

    files = [
      ["mix.exs", Regex.replace(~r/# \{:dep_from_hexpm.*/, manifest, dependency)],
      [
        "config/config.exs",
        ~s[import Config\nif config_env() == :test, do: import_config("test.exs")\n]
      ],
      ["lib/my_app/check.ex", @check]
    ]

    File.mkdir_p!(Path.join(project, "config"))

    for [path, text] <- files ++ guide do
      text = if path == "config/test.exs", do: "import Config\n" <> text, else: text
      File.write!(Path.join(project, path), text)
    end

    project
  end
end
