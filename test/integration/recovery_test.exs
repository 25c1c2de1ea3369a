# A running application adopts Tiebeam, and recovers from lost nodes.
defmodule Integration.RecoveryTest do
  use Support.NodeCase, async: true

  import Tiebeam.Test, only: [start_node: 1, start_rust_node: 1, call: 4, kill_node: 1]

  alias Support.{Beam, BeamMember, Net, RustPeer}
  alias Tiebeam.Plug.Health

  @moduletag :extended

  @cluster Test.Cluster

  defp check(node, path),
    do: node |> call(Health, :answer, [Health.init(cluster: @cluster), [path]]) |> elem(0)

  # Shorter than the minute that a node gives a VM to start Tiebeam.
  defp soon(fun), do: Tiebeam.Test.eventually(fun, within: 40_000)

  defp start_stock_node do
    stock = start_node([])
    true = call(stock, :code, :del_path, [to_charlist(Application.app_dir(:tiebeam, "ebin"))])
    call(stock, :code, :delete, [Tiebeam])
    stock
  end

  test "a BEAM node does not wait for a VM without Tiebeam's code" do
    cluster = [name: @cluster, expect: 1..3, join: [start_stock_node().node]]
    new = start_node(children: [{Tiebeam, [data_dir: Support.Scratch.dir()] ++ cluster}])
    soon(fn -> check(new, "ready") == 200 end)
  end

  test "a Rust node does not wait for a VM without Tiebeam's code" do
    stock = start_stock_node()
    args = ["--expect", "1..3", "--data-dir", Support.Scratch.dir()]
    new = start_rust_node(program: RustPeer.program(), join: [stock.node], args: args)
    leader = fn -> call(stock, :gen_server, :call, [{:tiebeam, new.node}, :leader]) end
    soon(fn -> match?({:ok, _node, _term}, leader.()) end)
  end

  @tag :full
  test "voters that restart without their data serve, and every node reports the lost quorum" do
    names = for _ <- 1..3, do: Net.name("pod")
    start = &start_node(name: &1, children: [{Tiebeam, name: @cluster, expect: 3, join: names}])
    [survivor | others] = nodes = Enum.map(names, start)
    for node <- nodes, do: soon(fn -> check(node, "ready") == 200 end)

    Enum.each(others, &kill_node/1)
    restarted = Enum.map(others, &start.(&1.node))

    for node <- [survivor | restarted] do
      soon(fn -> {check(node, "serving"), check(node, "health")} == {200, 503} end)
    end

    status = &call(&1, Tiebeam.Status, :read, [@cluster, Health.init(cluster: @cluster)]).cluster
    assert %{alive: 1, needed: 2} = status.(survivor).quorum
    assert Enum.count(status.(survivor).members, & &1.role) == 1
    for node <- restarted, do: assert(status.(node).health.trouble =~ "sees no quorum")
  end

  test "only a connection to an unresponsive peer discards its unsent data at the exit" do
    [live, frozen] = for _ <- 1..2, do: Beam.start_peer(Net.name("peer"))
    member = BeamMember.start(Net.name("member"))
    for peer <- [live, frozen], do: true = Beam.on(member, Node, :connect, [peer.node])
    eventually(fn -> frozen.node in Beam.on(live, :erlang, :nodes, []) end)

    os_pid = Beam.os_pid(frozen)
    Beam.signal(os_pid, "STOP")
    BeamMember.stop_cluster(member)

    linger = &Beam.on(member, :net_kernel, :getopts, [&1.node, [:linger]])
    assert linger.(frozen) == {:ok, linger: {true, 0}}
    assert linger.(live) == {:ok, linger: {false, 0}}
    Beam.signal(os_pid, "CONT")
  end
end
