# Settings that docs/deploying.md allows to change in a rolling deploy. The witness has its own
# test, in `tiebeam/witness/cluster_test.exs`.
defmodule ChangingSettingsTest do
  use Support.NodeCase, async: true

  alias Support.Scratch
  alias Tiebeam.{KV, Leader, Test}
  alias Tiebeam.Plug.Health

  @moduletag :full
  @cluster MyApp.Cluster

  test "rolling deploys change the voter count, the timing and the storage" do
    first = fn -> [expect: 1, profile: :fast] end

    second = fn ->
      [expect: 1..3, session_ttl: 5_000, replace_after: 90_000, data_dir: Scratch.dir()]
    end

    third = fn -> [expect: 3, profile: :fast, zone: "a", data_dir: Scratch.dir()] end

    nodes = Enum.reduce(1..3, [], fn _, nodes -> nodes ++ [start(nodes, first.())] end)
    eventually(fn -> match?({:ok, _}, Test.call(hd(nodes), KV, :put, [@cluster, "key", 1])) end)

    for options <- [second, third], reduce: nodes do
      old ->
        [node | _] = new = deploy(old, options)
        eventually(fn -> voters(node) == Enum.sort(Enum.map(new, & &1.node)) end)
        eventually(fn -> match?({:ok, 1, _}, Test.call(node, KV, :get, [@cluster, "key"])) end)
        new
    end
  end

  defp deploy(nodes, options) do
    Enum.reduce(nodes, nodes, fn old, running ->
      new = start(running, options.())
      Test.stop_node(old)
      List.delete(running, old) ++ [new]
    end)
  end

  defp start(peers, options) do
    node = Test.start_node()

    Test.start_child(
      node,
      {Tiebeam, [name: @cluster, join: Enum.map(peers, & &1.node)] ++ options}
    )

    checks = Health.init(cluster: @cluster)

    eventually(fn ->
      match?({200, _, _}, Test.call(node, Health, :answer, [checks, ["ready"]]))
    end)

    node
  end

  defp voters(node) do
    with {:ok, members} <- Test.call(node, Leader, :members, [@cluster]),
         do: Enum.sort(for %{voter: true, node: name} <- members, do: name)
  end
end
