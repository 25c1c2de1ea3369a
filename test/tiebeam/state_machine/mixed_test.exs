# A BEAM node and a Rust node share a state machine.
defmodule Tiebeam.StateMachine.MixedTest do
  use Support.NodeCase, async: true

  alias Support.Lifecycle.{App, Member}

  test "both replicas see all commands, and export the same metrics" do
    client = Member.start_client()
    beam = Member.start(client, :beam, session_ttl: 15_000)
    assert Member.retry!(beam, {:query, "compacted"}) == []
    rust = Member.start(client, :rust, session_ttl: 15_000, join: [beam])
    assert Member.retry!(rust, {:query, "compacted"}) == []

    for item <- 1..App.snapshot_every() do
      [sender, reader] = if rem(item, 2) == 0, do: [beam, rust], else: [rust, beam]
      assert Member.request!(sender, {:command, "compacted", item}) == item
      assert Member.request!(reader, {:query, "compacted"}) == Enum.to_list(1..item)
    end

    # Each node may have reloaded when the Raft group changed.
    metrics = fn member ->
      for line <- String.split(Member.request!(member, :metrics), "\n"),
          line =~ "tiebeam_state_machine_",
          do: String.replace(line, ~r/(?<=reloads_total)(\S+) \d+$/, "\\1")
    end

    eventually(fn -> metrics.(beam) == metrics.(rust) end)
    assert ~s(tiebeam_state_machine_bytes{name="compacted"} 27) in metrics.(rust)
    assert ~s(tiebeam_state_machine_lag{name="compacted"} 0) in metrics.(rust)
  end
end
