# Having no node list is no proof of being alone.
defmodule Tiebeam.NodeListRequiredTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, Scratch}
  alias Tiebeam.KV

  @moduletag :extended

  defp start_node(name) do
    peer = BeamMember.start_node(name)
    :ok = Beam.on(peer, Application, :delete_env, [:tiebeam, :test_node])
    peer
  end

  defp refusal(peer, options) do
    options = [name: BeamMember.cluster()] ++ options
    start = fn -> Beam.on(peer, Tiebeam, :start_link, [options]) end
    assert_raise(ArgumentError, start).message
  end

  defp run(peer, options, fun \\ fn -> :ok end) do
    {:ok, _pid} = BeamMember.start_tiebeam(peer, options)
    fun.()
    BeamMember.stop_cluster(peer)
  end

  defp put(peer), do: Beam.on(peer, KV, :put, [BeamMember.cluster(), "key", 1])
  defp await_put(peer), do: eventually(fn -> match?({:ok, _revision}, put(peer)) end)

  test "only a node that could bootstrap alone needs a list" do
    peer = start_node(Net.name("a"))
    unset = [join: "", discovery: [{Tiebeam.Discovery.DNS, query: nil}]]

    for options <- [[expect: 1], [expect: 1..3, data_dir: Scratch.dir()], [expect: 1..3] ++ unset] do
      text = refusal(peer, options)
      assert text =~ "join: [node()]" and text =~ "libcluster" and text =~ "application.ex"
      assert text =~ "If there are no names to list"
    end

    for options <- [[], [expect: 3], [expect: 1..3, voter: false], [voters: [peer.node]]],
        do: run(peer, options)
  end

  test "data replaces the list, but an empty store does not" do
    peer = start_node(Net.name("a"))
    options = [expect: 1..3, data_dir: Scratch.dir()]
    run(peer, [join: [Net.name("down")]] ++ options)
    assert refusal(peer, options) =~ "needs a node list"

    run(peer, [join: [peer.node]] ++ options, fn -> await_put(peer) end)
    run(peer, options, fn -> await_put(peer) end)
  end

  test "a node that gets its name late stays out of the Raft group, unless it lists itself" do
    peer = start_node(nil)

    run(peer, [expect: 1..3], fn ->
      await_put(peer)
      {:ok, _pid} = Beam.on(peer, Node, :start, [Net.name("a"), :longnames])
      group = fn -> Beam.on(peer, Tiebeam, :health, [BeamMember.cluster()]).group end
      eventually(fn -> match?({:stopped, _text}, group.()) end)
      assert elem(group.(), 1) =~ "needs a node list"
    end)

    :ok = Beam.on(peer, Node, :stop, [])

    run(peer, [expect: 1..3, join: [:nonode@nohost], data_dir: Scratch.dir()], fn ->
      await_put(peer)
      name = Net.name("a")
      {:ok, _pid} = Beam.on(peer, Node, :start, [name, :longnames])
      eventually(fn -> match?({:ok, ^name, _term}, BeamMember.leader(peer)) end)
    end)
  end
end
