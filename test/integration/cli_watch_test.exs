# `tiebeam watch` against a BEAM member.
defmodule Integration.CliWatchTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, OsProcess, RustPeer}

  test "tiebeam watch prints each new leader once" do
    [node, _other] = BeamMember.start_voters(2)
    arguments = ["watch", to_string(node.node), "--json", "--cookie", Net.cookie()]
    watch = start_supervised!({OsProcess, {RustPeer.program(), arguments, label: "watch"}})
    {:ok, [_, first]} = OsProcess.await_line(watch, ~r/"event":"leader","node":"(.+?)"/)

    eventually(fn ->
      match?({:ok, _}, Beam.on(node, Tiebeam.Leader, :step_down, [BeamMember.cluster()]))
    end)

    {:ok, _} = OsProcess.await_line(watch, ~r/"event":"leader","node":"(?!#{first}").+"/)

    shown = Regex.scan(~r/"event":"leader".*/, OsProcess.output(watch))
    assert shown == Enum.uniq(shown)
  end
end
