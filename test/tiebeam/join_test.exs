defmodule Tiebeam.JoinTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net}
  alias Tiebeam.Discovery

  @cluster BeamMember.cluster()

  defp start(options \\ []) do
    node = BeamMember.start_node(Net.name("joiner"), [])
    {:ok, _pid} = BeamMember.start_tiebeam(node, options)
    node
  end

  test "a node joins at run time, and counts the nodes that it reached" do
    [a, b] = [start(), start()]
    seeds = [a.node, b.node, to_string(b.node), Net.name("absent")]
    assert Beam.on(a, Tiebeam, :join, [@cluster, seeds, :infinity]) == 1
    eventually(fn -> Beam.on(a, Tiebeam, :member, [@cluster, b.node]) end)
  end

  test "libcluster's names for options are accepted" do
    assert Discovery.new!({Discovery.Epmd, hosts: ["h"], polling_interval: 7}).interval == 7
    gossip = Discovery.new!({Discovery.Gossip, multicast_loop: false})
    assert {:multicast_loop, false} in gossip.state.options
  end

  test "an invalid interval is reported under the name that was given" do
    for key <- [:interval, :polling_interval] do
      assert_raise ArgumentError, ~r/^expected :#{key} of/, fn ->
        Discovery.new!({Discovery.Epmd, [{key, "5s"}, hosts: ["h"]]})
      end
    end
  end
end
