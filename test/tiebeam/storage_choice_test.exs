# A node that may vote needs a data directory, or an explicit request for memory.
defmodule Tiebeam.StorageChoiceTest do
  use ExUnit.Case, async: true

  import Support.Eventually
  import Tiebeam.Test, only: [start_node: 1, start_child: 2, call: 4]

  alias Support.{Beam, BeamMember, Net}
  alias Tiebeam.KV

  @moduletag :extended

  test "only a node that may vote must choose" do
    node = start_node(config: [tiebeam: [data_dir: nil]])
    configure = &call(node, Application, :put_env, [:tiebeam, &1, &2])
    start_link = &call(node, Tiebeam, :start_link, [[name: Refused] ++ &1])

    start = fn options ->
      name = :"cluster#{System.unique_integer([:positive])}"
      start_child(node, {Tiebeam, [name: name, process: :"#{name}.Process"] ++ options})
      call(node, Tiebeam.Supervisor, :options, [name]).data_dir
    end

    for voter <- [[expect: 1..3], [expect: 3], [voters: [node.node]]] do
      for missing <- [[], [data_dir: nil], [data_dir: ""], [data_dir: ~s(""\r)]],
          do: assert_raise(ArgumentError, ~r/:memory/, fn -> start_link.(voter ++ missing) end)

      for memory <- [:memory, ":memory:", "':memory:'\n"],
          do: assert(start.(voter ++ [data_dir: memory]) == :memory)
    end

    for other <- [[], [expect: 3, voter: false], [voters: [:"other@127.0.0.1"]]],
        do: assert(start.(other) == :memory)

    configure.(:data_dir, "data")
    assert_raise ArgumentError, ~r/to be :memory/, fn -> start_link.(expect: 1) end
    configure.(:data_dir, :memory)
    assert start.(expect: 1, data_dir: nil) == :memory
    directory = Support.Scratch.dir()
    assert start.(expect: 1, data_dir: directory) == directory

    configure.(:data_dir, nil)
    configure.(:standalone, true)
    assert start.(expect: 3) == :memory
  end

  describe "a node that starts without a name" do
    setup do
      peer = BeamMember.start_node(nil)
      :ok = Beam.on(peer, Application, :delete_env, [:tiebeam, :data_dir])
      %{peer: peer, put: fn -> Beam.on(peer, KV, :put, [BeamMember.cluster(), "key", 1]) end}
    end

    test "must choose too, unless it gets no keys", %{peer: peer} do
      for alone <- [
            [expect: 1..3],
            [expect: 1, join: [:nonode@nohost]],
            [voters: [:nonode@nohost]]
          ] do
        start = fn -> Beam.on(peer, Tiebeam, :start_link, [[name: Refused] ++ alone]) end
        assert_raise ArgumentError, ~r"data_dir: :memory.*config/test.exs", start
      end
    end

    test "accepts no write once it has one", %{peer: peer, put: put} do
      name = Net.name("a")
      BeamMember.start_cluster(peer, expect: 1..3, join: [name])
      {:ok, _pid} = Beam.on(peer, Node, :start, [name, :longnames])
      group = fn -> Beam.on(peer, Tiebeam, :health, [BeamMember.cluster()]).group end
      eventually(fn -> match?({:stopped, _text}, group.()) end)
      assert elem(group.(), 1) =~ "data_dir: :memory"
      assert put.() == {:error, :stopped}
    end

    test "keeps working under a name for its own services", %{peer: peer, put: put} do
      :ok = Beam.on(peer, Application, :delete_env, [:tiebeam, :test_node])
      BeamMember.start_cluster(peer, expect: 1..3, data_dir: :memory)
      name = Beam.on(peer, Tiebeam.Net.Naming, :private_name, ["a"])
      {:ok, _pid} = Beam.on(peer, Node, :start, [name, :longnames])
      eventually(fn -> match?({:ok, ^name, _term}, BeamMember.leader(peer)) end)
      assert {:ok, _revision} = put.()
    end
  end
end
