# The command that `/health` prints discards the state with which work fails to start.
defmodule Integration.CliDiscardTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, RingCounter, RustPeer, Target, UnreadableChild}
  alias Tiebeam.{DynamicSupervisor, Ring}
  alias Tiebeam.Status.Checks

  @moduletag :extended
  @moduletag skip: :rust not in Target.kinds()

  @cluster BeamMember.cluster()
  @work {@cluster, "work"}
  @options [cluster: @cluster, name: "work"]

  setup do
    [peer] = BeamMember.start_voters(1)
    %{peer: peer}
  end

  test "a ring's partition", %{peer: peer} do
    ring = {Ring, [partitions: 2, handler: RingCounter.Handoff] ++ @options}
    {:ok, _} = Beam.start_child(peer, ring)
    assert on(peer, Ring, :call, [@work, :unreadable, {:put, true}, 30_000]) == {:ok, :ok}
    bad = on(peer, Ring, :partition_for, [@work, :unreadable])
    restart(peer, ring)

    assert eventually(fn -> remedy(peer) end) == "work #{bad}"
    assert {text, 1} = discard(peer, "work #{1 - bad}")
    assert text =~ "it is running"
    assert {text, 1} = discard(peer, "work nonsense")
    assert text =~ "no such child or partition"

    assert discard(peer, "work #{bad}") == {"ok\n", 0}
    assert on(peer, Ring, :call, [@work, :unreadable, 1, 30_000]) == {:ok, 1}
    eventually(fn -> remedy(peer) == nil end)
  end

  test "supervised children with any kind of ID", %{peer: peer} do
    supervisor = {DynamicSupervisor, @options}
    {:ok, _} = Beam.start_child(peer, supervisor)
    ids = ["game-1", "it's a game", 7, :lobby, {:room, "é", 3}]

    for id <- ids do
      child = Supervisor.child_spec({UnreadableChild, :fresh}, id: id)
      {:ok, _} = on(peer, DynamicSupervisor, :start_child, [@work, child])
    end

    restart(peer, supervisor)
    failing = fn -> on(peer, DynamicSupervisor, :failing_children, [@work]) end
    eventually(fn -> length(failing.()) == length(ids) end)

    for _id <- ids, reduce: nil do
      previous ->
        arguments = eventually(fn -> with ^previous <- remedy(peer), do: nil end)
        assert discard(peer, arguments) == {"ok\n", 0}
        arguments
    end

    for id <- ids do
      assert on(peer, DynamicSupervisor, :call, [@work, id, :get, 30_000]) == {:ok, :fresh}
    end

    assert {text, 1} = discard(peer, "work lobby")
    assert text =~ "it is running"
    assert {text, 1} = discard(peer, "work nobody")
    assert text =~ "no such child or partition"
  end

  defp on(peer, module, function, arguments),
    do: Beam.on(peer, module, function, arguments, 60_000)

  defp restart(peer, {module, _options} = child) do
    Beam.stop_child(peer, {module, @cluster, "work"})
    {:ok, _} = Beam.start_child(peer, child)
  end

  # Returns the arguments after `NODE` in the command that `/health` prints.
  defp remedy(peer) do
    health = on(peer, Checks, :failures, [@cluster, :health])

    with [_command, arguments] <- Regex.run(~r/`tiebeam discard NODE (.*)`/, Enum.join(health)),
         do: arguments
  end

  defp discard(peer, arguments) do
    script = ~s("$0" discard #{peer.node} #{arguments} --cookie "$1")

    System.cmd("sh", ["-c", script, RustPeer.program(), to_string(Net.cookie())],
      env: [{"ERL_EPMD_PORT", "#{Net.epmd_port()}"}],
      stderr_to_stdout: true
    )
  end
end
