# A VM without a node name, as under `bin/my_app eval`, with the options of production.
defmodule Tiebeam.Witness.UnnamedTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, ProductionTree, Scratch, Witness}
  alias Tiebeam.{KV, Singleton}

  @moduletag :extended

  setup do
    %{witness: Witness.start(), peer: BeamMember.start_node(nil)}
  end

  defp start_tree(%{peer: peer, witness: witness}, cluster, options) do
    options = [witness: witness.option, process: :"#{cluster}.Server"] ++ options
    Beam.on(peer, ProductionTree, :start, [cluster, options])
  end

  defp record(witness), do: Witness.read(witness.port, "default")
  defp active?(peer, name), do: Beam.on(peer, Singleton, :owner, [{C, name}]) != nil

  test "it leaves the record alone, runs no singleton, and says what to set", context do
    %{peer: peer} = context

    for {cluster, options} <- [
          {A, expect: 1..3},
          {B, expect: 1, data_dir: Scratch.dir(), bootstrap_timeout: 1},
          {C, voters: [:a@h, :b@h]}
        ] do
      assert %{leader?: false, singletons: []} = start_tree(context, cluster, options)
      error = eventually(fn -> Beam.on(peer, Tiebeam, :health, [cluster]).witness.error end)
      assert error =~ "no name; start it with --name"

      eventual = Beam.on(peer, Singleton, :call, [{cluster, :eventual}, :request])

      for result <- [eventual | Beam.on(peer, ProductionTree, :requests, [cluster])] do
        assert {:error, {:no_group, text}} = result
        assert text =~ "--name" and text =~ "config :tiebeam, standalone: true"
      end
    end

    assert record(context.witness) == :not_found
  end

  test "it takes the record once it has a name", %{peer: peer} = context do
    assert %{singletons: []} = start_tree(context, C, expect: 1..3)
    name = Net.name("a")
    {:ok, _pid} = Beam.on(peer, Node, :start, [name, :longnames])
    eventually(fn -> active?(peer, :strong) and active?(peer, :eventual) end)
    assert {:ok, record, _age} = record(context.witness)
    assert record =~ "#{name}"

    :ok = Beam.on(peer, Node, :stop, [])
    eventually(fn -> Beam.on(peer, Tiebeam, :health, [C]).witness.error end)
    assert {:error, {:no_group, _text}} = Beam.on(peer, KV, :put, [C, "key", 1])
    refute active?(peer, :strong)
  end

  test "it uses the witness if it is named as the only voter", context do
    start_tree(context, C, voters: [:nonode@nohost])
    eventually(fn -> active?(context.peer, :strong) and active?(context.peer, :eventual) end)
    assert {:ok, _record, _age} = record(context.witness)
  end

  test "single-node mode runs everything without the witness", context do
    Beam.on(context.peer, Application, :put_env, [:tiebeam, :standalone, true])
    assert %{singletons: [:strong, :eventual]} = start_tree(context, C, expect: 1..3)
    assert record(context.witness) == :not_found
  end
end
