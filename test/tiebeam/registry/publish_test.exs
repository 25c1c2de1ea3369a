# Publishes between BEAM and Rust nodes. The node's `tests/node/registry/publishing.rs` has those
# between Rust nodes.
defmodule Tiebeam.Registry.PublishTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, Publishing, RustMember}

  # The largest size needs fragments.
  @sizes [1, 2, 200_000, 3, 20_000, 4]

  setup do
    beam = BeamMember.start(Net.name("b"))
    %{beam: beam, rust: start_rust(beam)}
  end

  defp start_rust(beam) do
    rust = RustMember.start(Net.name("r"), join: [beam.node], args: ["--fixture"])
    eventually(fn -> BeamMember.status(beam, rust) == :alive end)
    rust
  end

  defp on(beam, function, arguments), do: Beam.on(beam, Publishing, function, arguments)

  defp await_one_copy(beam, rust, pids),
    do: eventually(fn -> on(beam, :copies, [rust.node, pids]) == 1 end)

  test "a publish crosses to a Rust node once, in order with other messages", context do
    %{beam: beam, rust: rust} = context
    pids = on(beam, :join, [rust.node, 20]) ++ on(beam, :join, [beam.node, 2])
    await_one_copy(beam, rust, pids)
    assert on(beam, :alternate, [pids, @sizes]) == [@sizes]
    assert on(beam, :publish_from, [rust.node, pids, @sizes]) == [@sizes]
  end

  @tag :extended
  test "a publish reaches the members on several nodes of both kinds", %{beam: beam, rust: rust} do
    [second, third] = [start_rust(beam), start_rust(beam)]
    other = BeamMember.start(Net.name("b"), join: [beam.node])
    eventually(fn -> BeamMember.status(beam, other) == :alive end)
    counts = [{rust, 5}, {second, 5}, {third, 1}, {other, 5}, {beam, 1}]
    pids = Enum.flat_map(counts, fn {peer, count} -> on(beam, :join, [peer.node, count]) end)

    for peer <- [rust, second, third], do: await_one_copy(beam, peer, pids)
    assert on(beam, :copies, [other.node, pids]) == 5
    assert on(beam, :alternate, [pids, @sizes]) == [@sizes]
    assert on(beam, :publish_from, [rust.node, pids, @sizes]) == [@sizes]
  end

  @tag :extended
  test "one copy suffices again after a reconnect and a server crash", %{beam: beam, rust: rust} do
    crash = fn ->
      Beam.on(beam, Process, :exit, [Beam.on(beam, Process, :whereis, [:tiebeam]), :kill])
    end

    disconnect = fn -> Beam.on(beam, Node, :disconnect, [rust.node]) end

    for fault <- [disconnect, crash], reduce: on(beam, :join, [rust.node, 5]) do
      pids ->
        await_one_copy(beam, rust, pids)
        assert fault.()
        pids = pids ++ on(beam, :join, [rust.node, 1])
        await_one_copy(beam, rust, pids)
        pids
    end
  end
end
