defmodule Tiebeam.CapabilitiesTest do
  use ExUnit.Case

  import Support.Eventually

  alias Support.{Beam, BeamMember, Net, RustMember}
  alias Tiebeam.{Capabilities, Group}

  test "all?/3 requires the capability on every node" do
    a = BeamMember.start(Net.name("a"))

    on_a = fn function, args ->
      Beam.on(a, Capabilities, function, [BeamMember.cluster() | args])
    end

    options = [cluster: BeamMember.cluster(), version: "1.4.0", capabilities: ["v2"]]
    {:ok, _} = Beam.start_child(a, {Capabilities, options})
    assert on_a.(:all?, ["v2"])

    rust =
      RustMember.start(Net.name("r"),
        join: [a.node],
        args: ["--capability", "v2", "--capability", "v3"]
      )

    eventually(fn -> on_a.(:nodes, ["v2"]) == Enum.sort([a.node, rust.node]) end)
    assert on_a.(:all?, ["v2"])
    assert on_a.(:of, [a.node]) == %{tiebeam: "0.4.0", version: "1.4.0", capabilities: ["v2"]}

    assert on_a.(:of, [rust.node]) == %{
             tiebeam: "0.4.0",
             version: nil,
             capabilities: ["v2", "v3"]
           }

    assert on_a.(:missing, ["v3"]) == [a.node]
    assert on_a.(:all?, ["v3", [among: [rust.node]]])

    old = RustMember.start(Net.name("r"), join: [a.node])
    eventually(fn -> on_a.(:missing, ["v2"]) == [old.node] end)
    Support.OsProcess.kill(old.process)
    eventually(fn -> on_a.(:all?, ["v2"]) end)
  end

  describe "on one node" do
    setup context do
      cluster = :"#{__MODULE__}.#{context.line}"
      start_supervised!({Tiebeam, name: cluster, process: :"#{cluster}.Process"})
      %{cluster: cluster}
    end

    test "an announcement is replaceable and survives server restarts", %{cluster: cluster} do
      start_supervised!({Capabilities, cluster: cluster, capabilities: ["a"]})
      assert Capabilities.nodes(cluster, "a") == [node()]
      assert Capabilities.put(cluster, ["b", "b"]) == :ok
      assert Capabilities.of(cluster, node()).capabilities == ["b"]

      server = Process.whereis(Tiebeam.Table.process(cluster))
      Process.exit(server, :kill)
      eventually(fn -> Process.whereis(Tiebeam.Table.process(cluster)) not in [nil, server] end)
      eventually(fn -> Capabilities.all?(cluster, "b") end)

      stop_supervised!({Capabilities, cluster})
      eventually(fn -> Capabilities.of(cluster, node()) == nil end)
    end

    test "malformed announcements are tolerated", %{cluster: cluster} do
      for metadata <- [
            %{capabilities: ["a" | :b]},
            %{capabilities: ["c", 1], version: 2},
            "said",
            %{tiebeam: "9"},
            URI.new!("a")
          ] do
        Task.async(fn ->
          :ok = Group.join(cluster, {:tiebeam, :capabilities}, self(), metadata)
          Process.sleep(:infinity)
        end)
      end

      eventually(fn -> length(Group.members(cluster, {:tiebeam, :capabilities})) == 5 end)
      assert %{version: nil, capabilities: ["c"]} = Capabilities.of(cluster, node())
    end

    test "invalid options raise", %{cluster: cluster} do
      for options <- [
            [],
            [cluster: cluster, capabilities: "a"],
            [cluster: cluster, capabilities: [:a]],
            [cluster: cluster, capabilities: List.duplicate("a", 33)],
            [cluster: cluster, version: 1]
          ],
          do: assert_raise(ArgumentError, fn -> Capabilities.start_link(options) end)
    end
  end
end
