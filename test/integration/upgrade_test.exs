# Rolling upgrades from the last release, which `bin/test upgrade` builds.
defmodule Integration.UpgradeTest do
  use ExUnit.Case

  import Support.Eventually

  alias Support.{
    Beam,
    BeamMember,
    Net,
    OsProcess,
    Publishing,
    ReleasedBuild,
    RustMember,
    RustPeer
  }

  @moduletag :upgrade
  @moduletag :tmp_dir
  @deadline 60_000

  defp start(name, program, names, args),
    do: start_with(name, program, names, ["--voters", Enum.join(names, ",") | args])

  defp start_with(name, program, names, args) do
    page = Net.free_port()
    arguments = ["--profile", "fast", "--http", "127.0.0.1:#{page}"] ++ args
    node = RustMember.start(name, program: program, join: names -- [name], args: arguments)
    Map.put(node, :page, page)
  end

  # As in the guide, the next node is stopped once this one is ready.
  defp await_ready(node) do
    address = to_charlist("http://127.0.0.1:#{node.page}/ready")
    eventually(fn -> match?({:ok, {{_, 200, _}, _, _}}, :httpc.request(address)) end, @deadline)
    eventually(fn -> match?({:ok, _, _}, RustMember.call(node, :leader)) end, @deadline)
  end

  defp stop(%{process: process}) do
    OsProcess.signal(process, :TERM)
    {0, _output} = OsProcess.await_exit(process)
  end

  defp put(node, key),
    do:
      eventually(
        fn -> match?({:ok, _}, RustMember.call(node, {:kv, :put, key, key})) end,
        @deadline
      )

  test "a node that is rolled back and forward misses no publish" do
    beam = BeamMember.start(Net.name("b"))
    on_beam = &Beam.on(beam, Publishing, &1, &2)
    options = [join: [beam.node], args: ["--fixture"]]
    rust = RustMember.start(Net.name("r"), options)
    name = Net.name("r")
    sizes = [1, 2, 200_000, 3]
    new = RustPeer.program()

    for {program, copies} <- [{new, 1}, {ReleasedBuild.path("tiebeam"), 5}, {new, 1}] do
      node = RustMember.start(name, [program: program] ++ options)
      pids = on_beam.(:join, [name, 5])
      eventually(fn -> on_beam.(:copies, [name, pids]) == copies end)
      assert on_beam.(:alternate, [pids, sizes]) == [sizes]
      assert on_beam.(:publish_from, [rust.node, pids, sizes]) == [sizes]
      stop(node)
    end
  end

  for {kind, disks?} <- [{"with disks", true}, {"without disks", false}] do
    @disks disks?
    test "three released voters #{kind} survive a rolling upgrade", %{tmp_dir: directory} do
      old = ReleasedBuild.path("tiebeam")
      names = for _ <- 1..3, do: Net.name("r")

      args = fn name ->
        if @disks, do: ["--data-dir", Path.join(directory, "#{name}")], else: []
      end

      nodes = for name <- names, into: %{}, do: {name, start(name, old, names, args.(name))}
      put(nodes[hd(names)], "first")

      # The steps cover every mix of versions, with leaders of both. One node then rolls back.
      steps = for(name <- names, do: {name, RustPeer.program()}) ++ [{hd(names), old}]

      nodes =
        for {name, program} <- steps, reduce: nodes do
          nodes ->
            stop(nodes[name])
            put(nodes[Enum.find(names, &(&1 != name))], "without #{name}")
            nodes = Map.put(nodes, name, start(name, program, names, args.(name)))
            await_ready(nodes[name])
            put(nodes[name], "with #{name}")

            for node <- Map.values(nodes), other <- names, other != node.node do
              eventually(fn -> RustMember.status(node, %{node: other}) == :alive end, @deadline)
              RustMember.call(node, {:step_down, other})
              put(node, "led by #{other}")
            end

            nodes
        end

      for node <- Map.values(nodes) do
        assert {:ok, "first", _} = RustMember.call(node, {:kv, :get, "first"})
      end

      eventually(
        fn -> Enum.sort(voters(nodes[List.last(names)])) == Enum.sort(names) end,
        @deadline
      )
    end
  end

  for size <- 1..3 do
    test "#{size} released node(s) with a voter range hand over to new ones" do
      count = 1..unquote(size)
      {old, new} = {for(_ <- count, do: Net.name("r")), for(_ <- count, do: Net.name("n"))}
      start = fn name, program -> start_with(name, program, old ++ new, ["--expect", "1..3"]) end
      released = ReleasedBuild.path("tiebeam")
      nodes = for name <- old, do: start.(name, released)
      Enum.each(nodes, &await_ready/1)
      put(hd(nodes), "first")

      for {node, name} <- Enum.zip(nodes, new) do
        successor = start.(name, RustPeer.program())
        await_ready(successor)
        stop(node)
        put(successor, "with #{name}")
      end

      last = %{node: List.last(new)}
      assert {:ok, "first", _} = RustMember.call(last, {:kv, :get, "first"})
      eventually(fn -> Enum.sort(voters(last)) == Enum.sort(new) end, @deadline)
    end
  end

  defp voters(node) do
    {:ok, members} = RustMember.call(node, :voters)
    for %{voter: true, node: name} <- members, do: name
  end
end
