# Tests and development need no cluster.
defmodule Tiebeam.StandaloneTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, ProductionTree}
  alias Tiebeam.{Discovery, Options, Standalone}

  @ready %{leader?: true, singletons: [:strong, :eventual], supervisors: [:strong, :eventual]}

  defp start_tree(peer, cluster, options),
    do: Beam.on(peer, ProductionTree, :start, [cluster, options])

  defp requests(peer, cluster), do: Beam.on(peer, ProductionTree, :requests, [cluster])

  test "an unnamed node is ready after startup" do
    assert start_tree(BeamMember.start_node(nil), One, expect: 1) == @ready
  end

  @tag :tmp_dir
  test "production options require standalone: true", %{tmp_dir: directory} do
    peer = BeamMember.start_node(nil)

    assert start_tree(peer, Stranded, expect: 3) == %{
             leader?: false,
             singletons: [:eventual],
             supervisors: [:eventual]
           }

    for result <- requests(peer, Stranded) do
      assert {:error, {:no_group, text}} = result
      assert text =~ "config :tiebeam, standalone: true"
    end

    Beam.on(peer, Application, :put_env, [:tiebeam, :standalone, true])

    # Concurrent tests each start their own tree.
    for {cluster, options} <- [
          {A, expect: 3, data_dir: directory},
          {B, voters: [:a@h, :b@h, :c@h]}
        ] do
      assert start_tree(peer, cluster, options) == @ready
      for result <- requests(peer, cluster), do: assert(elem(result, 0) == :ok)
    end

    assert File.ls!(directory) == []
  end

  @tag :extended
  test "a named release that is meant to have peers refuses standalone: true" do
    peer = BeamMember.start_node(nil)
    Beam.on(peer, Application, :put_env, [:tiebeam, :standalone, true])
    Beam.on(peer, System, :put_env, ["RELEASE_ROOT", "/app"])
    standalone = &Beam.on(peer, Standalone, :options, [Options.validate!([name: C] ++ &1)])

    clustered = [
      [join: [:a@h]],
      [voters: [:a@h]],
      [discovery: [{Discovery.DNS, query: "app.internal"}]],
      [expect: 3],
      [expect: 1..2, witness: {Support.Witness, port: 1}]
    ]

    # A task under `bin/my_app eval` has no name.
    for options <- clustered, do: assert(%{data_dir: :memory} = standalone.(options))

    name = Net.name("a")
    {:ok, _pid} = Beam.on(peer, Node, :start, [name, :longnames])

    for options <- clustered,
        do: assert_raise(ArgumentError, ~r/standalone: true/, fn -> standalone.(options) end)

    assert %{join: []} = standalone.(expect: 1..3, join: [name])

    Beam.on(peer, System, :delete_env, ["RELEASE_ROOT"])
    for options <- clustered, do: assert(%{data_dir: :memory} = standalone.(options))
  end

  test "nil selects the default for every option" do
    defaults = Options.validate!(name: C)
    # The core's `:cluster` is the option `:cluster_id`, and `:storage_chosen?` is derived.
    keys = [:cluster_id | Map.keys(defaults)] -- [:name, :cluster, :storage_chosen?]
    nils = for key <- keys, do: {key, nil}
    assert Options.validate!([name: C] ++ nils) == defaults

    assert Options.validate!(
             name: C,
             timing: for({key, _value} <- defaults.timing, do: {key, nil})
           ) ==
             defaults

    assert_raise ArgumentError, ~r/:name is required/, fn -> Options.validate!(name: nil) end

    nils = [matching: nil, interval: nil, connect: nil, disconnect_vanished: nil]

    assert Discovery.new!({Discovery.Epmd, [hosts: ["h"]] ++ nils}) ==
             Discovery.new!({Discovery.Epmd, hosts: ["h"]})

    assert Tiebeam.Arguments.options!([timeout: nil], timeout: 5) == %{timeout: 5}
    assert Tiebeam.Retry.new(attempts: nil) == Tiebeam.Retry.new()
  end

  test "query: :ignore turns DNS discovery off" do
    for module <- [Discovery.DNS, Discovery.SRV] do
      assert Options.validate!(name: C, discovery: [{module, query: :ignore}]).discovery == []

      assert_raise ArgumentError, ~r/or :ignore/, fn ->
        Options.validate!(name: C, discovery: [{module, query: 5}])
      end
    end
  end
end
