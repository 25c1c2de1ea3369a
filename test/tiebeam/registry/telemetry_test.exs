# Telemetry events for names and groups.
defmodule Tiebeam.Registry.TelemetryTest do
  use ExUnit.Case

  import Support.Eventually

  alias Support.{Beam, BeamMember, Names, Net}
  alias Tiebeam.{Group, Registry}

  @cluster BeamMember.cluster()
  @timeout 30_000

  setup do
    Support.Telemetry.start()

    start_supervised!(
      {Tiebeam, name: @cluster, cluster_id: "telemetry", timing: [reconnect_min: 100]}
    )

    :ok
  end

  # Each event counts one server step, so sum the counts.
  defp receive_count(_event, 0), do: :ok

  defp receive_count(event, left) do
    assert_receive {[:tiebeam, :registry, ^event], %{count: count}, %{cluster: @cluster}},
                   @timeout

    receive_count(event, left - count)
  end

  test "registry changes and purges emit events" do
    for n <- 1..20, do: :ok = Registry.register(@cluster, n, self())
    receive_count(:registered, 20)
    :ok = Registry.update_meta(@cluster, 1, :new)
    receive_count(:updated, 1)
    :ok = Registry.unregister(@cluster, 1)
    receive_count(:unregistered, 1)
    :ok = Group.join(@cluster, :g, self())
    receive_count(:joined, 1)
    :ok = Group.leave(@cluster, :g, self())
    receive_count(:left, 1)

    peer = BeamMember.start(Net.name("b"), join: [node()], cluster_id: "telemetry")
    eventually(fn -> Beam.on(peer, Registry, :count, [@cluster]) == 19 end)
    Beam.on(peer, Names, :register, [@cluster, [:a, :b, :c]])
    receive_count(:registered, 3)
    node = peer.node
    BeamMember.kill(peer)

    assert_receive {[:tiebeam, :registry, :purge], %{names: 3, memberships: 0, duration: _},
                    %{node: ^node, reason: :down}},
                   @timeout
  end

  test "a purge in several batches emits one event" do
    peer = BeamMember.start(Net.name("b"), join: [node()], cluster_id: "telemetry")
    Beam.on(peer, Names, :register, [@cluster, Enum.to_list(1..2_500)])
    eventually(fn -> Registry.count(@cluster) == 2_500 end, @timeout)
    BeamMember.kill(peer)

    assert_receive {[:tiebeam, :registry, :purge], %{names: 2_500}, %{reason: :down}}, @timeout
    assert Registry.names(@cluster) == []
  end

  test "a name conflict emits an event" do
    peer = BeamMember.start(Net.name("b"), cluster_id: "telemetry")
    [{_, older, :ok}] = Beam.on(peer, Names, :register, [@cluster, [:disputed]])

    # Allow for clock skew, which arises if a node is preempted while reading its clocks.
    Process.sleep(100)
    :ok = Registry.register(@cluster, :disputed, self())
    parent = self()
    true = Node.connect(peer.node)

    assert_receive {[:tiebeam, :registry, :conflict], %{count: 1},
                    %{scope: :default, name: :disputed, pid: ^parent, kept: ^older}},
                   @timeout
  end
end
