# The leader's host is suspended and isolated, and the others elect a new leader. On resume its
# monotonic clock has not advanced, but the node must still know that its lease has expired.
#
# SUSPENSIONS is the number of suspensions for each kind of leader (default 3).
defmodule Tiebeam.Raft.SuspensionTest do
  use Support.NodeCase, async: true

  @moduletag :full

  alias Support.{Beam, BeamMember, Net, OsProcess, RaftHistory, RustMember, Suspension, Target}
  alias Tiebeam.Leader

  @cluster BeamMember.cluster()
  @rounds String.to_integer(System.get_env("SUSPENSIONS", "3"))
  @moduletag timeout: 60_000 + 60_000 * @rounds

  # How long to poll the node after it resumes, in milliseconds: longer than any lease.
  @poll_duration 500

  defp start(:beam, name, voters, clock) do
    peer =
      BeamMember.start(name, join: voters, voters: voters, profile: :fast, wrapper: clock.wrapper)

    Map.merge(peer, %{os_pid: Beam.os_pid(peer), observer: peer, target: {:beam, @cluster}})
  end

  # A BEAM node on the same host, which is not suspended, polls the Rust node.
  defp start(:rust, name, voters, clock) do
    args = ["--profile", "fast", "--voters", Enum.join(voters, ","), "--fixture"]
    member = RustMember.start(name, join: voters -- [name], args: args, wrapper: clock.wrapper)

    companion =
      Beam.start_peer(Net.name("l"), hidden: true, args: ["-kernel", "connect_all", "false"])

    os_pid = "#{OsProcess.os_pid(member.process)}"
    Map.merge(member, %{os_pid: os_pid, observer: companion, target: {:rust, name}})
  end

  # Waits for a leader among the nodes, and returns it.
  defp leader(nodes) do
    eventually(fn ->
      Enum.find(nodes, &match?({:ok, _token}, Beam.on(&1, Leader, :leader?, [@cluster])))
    end)
  end

  defp cut(one, others) do
    for other <- others, do: Beam.on(other, :erlang, :set_cookie, [one.node, :cut])
    for other <- others, do: Beam.on(other, :erlang, :disconnect_node, [one.node])
  end

  defp heal(one, others) do
    for other <- others,
        do:
          Beam.on(other, :erlang, :set_cookie, [
            one.node,
            Beam.on(other, :erlang, :get_cookie, [])
          ])
  end

  for kind <- [:beam | if(:rust in Target.kinds(), do: [:rust], else: [])] do
    test "a suspended #{kind} node never claims stale leadership" do
      kinds = [unquote(kind), :beam, :beam]
      voters = for _ <- kinds, do: Net.name("v")
      clock = Suspension.clock()
      none = %{wrapper: nil}

      [one | others] =
        for {kind, name, clock} <- Enum.zip([kinds, voters, [clock, none, none]]),
            do: start(kind, name, voters, clock)

      claims = for _ <- 1..@rounds, do: round(one, others, clock)

      Support.FailureLog.note(
        "#{unquote(kind)}, suspended #{@rounds} times: it led for µs beside another one: #{inspect(claims)}"
      )

      assert Enum.all?(claims, &(&1 == 0))
    end
  end

  # Returns how long the node still claimed leadership after another node did.
  defp round(one, others, clock) do
    eventually(fn ->
      _ = Beam.on(hd(others), Leader, :step_down, [@cluster, one.node, [timeout: 1_000]])
      match?({:ok, _token}, leader?(one))
    end)

    pollers =
      Beam.on(one.observer, RaftHistory, :start_polling, [one.target, &Suspension.wall_clock/0])

    Process.sleep(1_000)

    leader_since =
      Suspension.suspend(one.os_pid, clock, fn ->
        cut(one, others)
        leader(others)
        Suspension.wall_clock()
      end)

    Process.sleep(@poll_duration)
    samples = Beam.on(one.observer, RaftHistory, :stop_polling, [pollers], 60_000)
    # The node must have been the leader, or the test is vacuous.
    assert samples != []
    heal(one, others)
    Enum.max([0 | for({:leads, since, _until, _token} <- samples, do: since - leader_since)])
  end

  defp leader?(%{target: {:beam, cluster}} = node), do: Beam.on(node, Leader, :leader?, [cluster])

  defp leader?(%{target: {:rust, name}} = node),
    do: Beam.on(node.observer, :erpc, :call, [name, :fixture, :leads, []])
end
