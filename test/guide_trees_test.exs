# Starts every supervision tree of the README and the guides, in a VM without a node name, as
# `iex -S mix` does.
defmodule GuideTreesTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, GuideApplication, GuideTrees, Scratch, UserShell}

  @pages ["README.md" | Path.wildcard("docs/*.md")]

  test "every list of children is found as a tree" do
    for path <- @pages, page = File.read!(path) do
      written = Regex.scan(~r/^ *children = \[|^\{Tiebeam\b/m, page)
      assert length(GuideTrees.trees(page)) >= length(written), path
    end
  end

  for name <- ~w(registry raft distributing_work) do
    test "the opening code of docs/#{name}.md runs" do
      {tree, code} = GuideTrees.opening(File.read!("docs/#{unquote(name)}.md"))
      peer = start_peer("", mock_programs())
      Beam.on(peer, GuideApplication, :start, [tree])
      assert {_result, [_ | _]} = Beam.on(peer, Code, :eval_quoted, [code])
    end
  end

  test "the opening code of docs/discovery.md connects two nodes" do
    {tree, _code} = GuideTrees.opening(File.read!("docs/discovery.md"))
    {[child], _binding} = Code.eval_quoted(tree)
    nodes = for _ <- 1..2, do: Tiebeam.Test.start_node(prefix: "app", cookie: :guide)
    for node <- nodes, do: Tiebeam.Test.start_child(node, child)
    Tiebeam.Test.assert_members(MyApp.Cluster, nodes, on: nodes, within: 30_000)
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
          children = Beam.on(peer, GuideApplication, :start, [tree])

          for child <- children,
              do: eventually(fn -> Beam.on(peer, GuideApplication, :working?, [child]) end)

          assert Beam.on(peer, Supervisor, :stop, [GuideApplication]) == :ok
          peer
      end
    end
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
