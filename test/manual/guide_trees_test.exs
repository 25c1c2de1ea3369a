# Starts every supervision tree of the README and the guides, and runs the examples of the feature
# guides, in a VM without a node name, as `iex -S mix` does.
defmodule GuideTreesTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, GuideApplication, GuideTrees, Scratch, UserShell}

  @moduletag :extended

  @pages ["README.md", "examples/recipes/programs/README.md" | Path.wildcard("docs/*.md")]

  # The pages whose examples all run, with the modules that each must show. An example checks its
  # results by matching on them.
  @examples [
    {"docs/registry.md", ~w(Registry Group Services Outbox Inbox)},
    {"docs/raft.md", ~w(KV.put KV.watch Lock Leader StateMachine)},
    {"docs/distributing_work.md", ~w(DynamicSupervisor Singleton Pool Ring Retry)},
    {"docs/changing_children.md", ~w(DynamicSupervisor StateMachine)},
    {"examples/recipes/batching/README.md", ~w(Ring)}
  ]

  test "every list of children is found as a tree" do
    for path <- @pages, page = File.read!(path) do
      written = Regex.scan(~r/^ *children = \[|^\{Tiebeam\b/m, page)
      assert length(GuideTrees.trees(page)) >= length(written), path
    end
  end

  for {path, features} <- @examples do
    test "the examples of #{path} run" do
      examples = GuideTrees.examples(File.read!(unquote(path)))
      code = Enum.map_join(examples, &Macro.to_string([&1.modules, &1.code]))
      for feature <- unquote(features), do: assert(code =~ "Tiebeam.#{feature}")
      peer = start_peer("", mock_programs())

      for example <- examples do
        Support.FailureLog.note(example.title)
        Beam.on(peer, Code, :eval_quoted, [example.modules])
        children = Beam.on(peer, GuideApplication, :start, [example.tree])
        await_work(peer, children)
        Beam.on(peer, Code, :eval_quoted, [example.code])
        await_work(peer, children)
        assert Beam.on(peer, Supervisor, :stop, [GuideApplication]) == :ok
      end
    end
  end

  @tag :full
  test "the deploy test of docs/testing.md passes with the tree of docs/deploying.md" do
    install_application(example("deploying", "The supervision tree").modules)
    [module] = example("testing", "Your own supervision tree").modules
    [body] = for {:test, _, [_name, [do: body]]} <- Macro.prewalker(module), do: body

    Code.eval_quoted(
      quote do
        import ExUnit.Assertions
        import Tiebeam.Test
        unquote(body)
      end
    )
  end

  test "the opening code of docs/discovery.md connects two nodes" do
    %{tree: tree} = example("discovery", "# Discovery")
    {[child], _binding} = Code.eval_quoted(tree)
    nodes = for _ <- 1..2, do: Tiebeam.Test.start_node(prefix: "app", cookie: :guide)
    for node <- nodes, do: Tiebeam.Test.start_child(node, child)
    Tiebeam.Test.assert_members(MyApp.Cluster, nodes, on: nodes, within: 30_000)
  end

  test "the Litestream recipe deletes no database" do
    dir = Scratch.dir()
    [database, replica] = for name <- ~w(app.db replica), do: Path.join(dir, name)
    programs = Path.join(dir, "bin")

    UserShell.program(programs, "litestream", """
    [ "$1" = replicate ] && exec sleep 600
    [ ! -e "#{replica}.down" ] && { [ ! -e "#{replica}" ] || cp "#{replica}" "$4"; }
    """)

    page = String.replace(File.read!("examples/recipes/programs/README.md"), "/data/", dir <> "/")
    peer = start_peer(page, programs <> ":" <> System.get_env("PATH"))
    [tree] = Enum.filter(GuideTrees.trees(page), &(Macro.to_string(&1) =~ "MyApp.Database"))
    [_cluster, singleton] = children = Beam.on(peer, GuideApplication, :start, [tree])
    await_work(peer, children)
    id = Supervisor.child_spec(singleton, []).id
    stop = fn -> Beam.on(peer, Supervisor, :terminate_child, [GuideApplication, id]) end

    activate = fn ->
      {:ok, _singleton} = Beam.on(peer, Supervisor, :restart_child, [GuideApplication, id])
      await_work(peer, children)
      stop.()
      File.read!(database)
    end

    # This node was the last one active, so it needs no replica.
    stop.()
    for file <- [database, database <> "-wal"], do: File.write!(file, "local")
    for file <- [replica, replica <> ".down"], do: File.write!(file, "replicated")
    assert activate.() == "local"
    File.rm!(replica <> ".down")
    assert activate.() == "local"

    Beam.on(peer, Tiebeam.KV, :put, [MyApp.Cluster, "db/last_active", :other@host])
    assert activate.() == "replicated"

    kept =
      for file <- Path.wildcard("#{dir}/replaced.*/*"),
          do: {Path.basename(file), File.read!(file)}

    assert kept == [{"app.db", "local"}, {"app.db-wal", "local"}]

    File.write!(database, "newer")
    assert activate.() == "newer"
    File.rm!(database)
    assert activate.() == "replicated"
  end

  for path <- @pages, GuideTrees.trees(File.read!(path)) != [] do
    test "the trees of #{path} start" do
      programs = mock_programs()
      page = unquote(path) |> File.read!() |> String.replace(~r{(/usr)?/s?bin/}, programs <> "/")

      for tree <- GuideTrees.trees(page), reduce: start_peer(page, programs) do
        peer ->
          Support.FailureLog.note(Macro.to_string(tree))
          # A service names the VM, and the next tree must not depend on that.
          peer = if Beam.on(peer, Node, :alive?, []), do: start_peer(page, programs), else: peer
          await_work(peer, Beam.on(peer, GuideApplication, :start, [tree]))
          assert Beam.on(peer, Supervisor, :stop, [GuideApplication]) == :ok
          peer
      end
    end
  end

  defp example(page, title),
    do:
      "docs/#{page}.md"
      |> File.read!()
      |> GuideTrees.examples()
      |> Enum.find(&(&1.title == title))

  defp await_work(peer, children) do
    for child <- children,
        do: eventually(fn -> Beam.on(peer, GuideApplication, :working?, [child]) end)
  end

  # Puts the application `:my_app` on the code path, which the test kit passes to its nodes.
  defp install_application([definition]) do
    dir = Scratch.dir()
    [{module, beam}] = Beam.on(start_peer("", dir), Code, :compile_quoted, [definition])
    application = {:application, :my_app, mod: {module, []}, applications: [:tiebeam]}
    File.write!(Path.join(dir, "#{module}.beam"), beam)
    File.write!(Path.join(dir, "my_app.app"), :io_lib.format("~p.", [application]))
    Code.append_path(dir)
    on_exit(fn -> Code.delete_path(dir) end)
  end

  defp start_peer(page, programs) do
    peer = Beam.start_peer(nil, args: ["-pa", Application.app_dir(:logger, "ebin")])
    {:ok, _started} = Beam.on(peer, :application, :ensure_all_started, [:tiebeam])
    Beam.on(peer, System, :put_env, ["PATH", programs])
    Beam.on(peer, GuideApplication, :define, [page])
    peer
  end

  # The examples administer the host, so they must find none of its real tools.
  defp mock_programs do
    dir = Scratch.dir()
    serve = "exec #{System.find_executable("sleep")} 600"
    script = ~s[case "$1" in run | replicate | --serve) #{serve} ;; esac]

    for name <- ~w(arping docker grep ip litestream mv reports rm systemctl touch),
        do: UserShell.program(dir, name, script)

    File.ln_s!(System.find_executable("cat"), Path.join(dir, "cat"))
    dir
  end
end
