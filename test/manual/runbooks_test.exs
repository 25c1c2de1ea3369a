# Runs the `bin/my_app rpc` commands of the manual through the incidents that they are for.
defmodule RunbooksTest do
  use Support.NodeCase

  import Tiebeam.Test, only: [start_cluster: 2, kill_node: 1, stop_node: 1, call: 4]

  alias Support.Scratch
  alias Tiebeam.KV
  alias Tiebeam.Plug.Health

  @moduletag :extended

  @cluster MyApp.Cluster

  @rpc """
  ExUnit.CaptureIO.capture_io(fn -> Code.eval_string(command) end)
  """

  setup do
    %{directory: Scratch.dir()}
  end

  # Runs the commands under a heading, and returns what they print.
  defp follow(node, page, heading, directory) do
    [_before, rest] = String.split(File.read!("docs/#{page}.md"), "\n## #{heading}\n")
    [section | _] = String.split(rest, "\n## ")
    assert [_ | _] = commands = Regex.scan(~r/bin\/my_app rpc '([^']*)'/, section)

    Enum.map_join(commands, fn [_line, command] ->
      command = String.replace(command, "/tmp/", directory <> "/")
      command = String.replace(command, "b@h2", to_string(node.node))
      {output, _binding} = call(node, Code, :eval_string, [@rpc, [command: command]])
      output
    end)
  end

  defp check(node, path),
    do: node |> call(Health, :answer, [Health.init(cluster: @cluster), [path]]) |> elem(0)

  defp start(count, options) do
    singleton = [cluster: @cluster, name: "job", child: {Agent, &Map.new/0}]

    start_cluster(count,
      name: @cluster,
      options: [profile: :lan] ++ options,
      children: [{Tiebeam.Singleton, singleton}],
      applications: [:ex_unit]
    )
  end

  test "the survivor of two nodes serves, shows its status, and forces a group", context do
    nodes = start(2, expect: 2, zone: "ams")
    for node <- nodes, do: eventually(fn -> check(node, "serving") == 200 end)

    {owner, _token} =
      eventually(fn -> call(hd(nodes), Tiebeam.Singleton, :owner, [{@cluster, "job"}]) end)

    {[survivor], [other]} = Enum.split_with(nodes, &(&1.node == owner))
    status = fn -> follow(survivor, "operations", "Status", context.directory) end
    eventually(fn -> status.() =~ ~r/^"job" +active +#{owner} +\d+$/m end)
    eventually(fn -> status.() =~ ~r/^#{other.node} +alive +\w+ +ams /m end)

    kill_node(other)
    eventually(fn -> status.() =~ ~r/^"job" +suspended /m end)
    eventually(fn -> check(survivor, "ready") == 503 end)
    assert check(survivor, "serving") == 200
    assert status.() =~ ~r/^voters +1 of 2 alive, 2 needed$/m
    assert status.() =~ ~r/^#{owner} +alive +\w+ +ams +\d+$/m

    assert follow(survivor, "recovery", "Lost quorum", context.directory) == ":ok\n"
    eventually(fn -> status.() =~ ~r/^"job" +active /m end)
  end

  test "keys are exported, imported and restored", %{directory: directory} do
    [node] = start(1, expect: 1)
    eventually(fn -> match?({:ok, _}, call(node, KV, :put, [@cluster, "key", 1])) end)
    # The import, and the advance of the tokens.
    assert follow(node, "recovery", "Two groups", directory) == "{:ok, 0}\n:ok\n"
    assert follow(node, "storage", "Backups", directory) =~ "replaced: []"
  end

  @tag :full
  test "a node that is reset stops without its data", %{directory: directory} do
    [node] = start(1, expect: 1, data_dir: directory)
    call(node, System, :put_env, ["DATA_DIR", directory])
    eventually(fn -> check(node, "serving") == 200 end)
    follow(node, "recovery", "Resetting a node", directory)
    stop_node(node)
    assert Enum.sort(File.ls!(directory)) == ["leadership.log.old", "leadership.redb.old"]
  end
end
