# Failure detection and eviction, with real nodes of all kinds in one mesh.
defmodule Integration.FailureDetectionTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, Cluster, Target}

  @moduletag :extended

  @rust if :rust in Target.kinds(), do: [:rust, :rust], else: [:beam]
  @kinds [:beam, :beam, :plain] ++ @rust

  # Detection bound of the `:fast` profile, in milliseconds. The membership tests in
  # `tiebeam_core` check it on a virtual clock. Here it depends on the machine, so the test notes
  # the time and only asserts that it beats OTP's net ticks, which take at least 45 s.
  @detection_limit 3_000
  @before_ticks 40_000

  # Detection bound for a killed node in any profile, and the minimum suspicion timeout of the
  # `:lan` profile, both in milliseconds.
  @crash_detection_limit 100
  @suspicion 5_000

  for kind <- Enum.uniq(@kinds) do
    if kind != :rust, do: @tag(:full)

    test "a frozen #{kind} node is detected and rejoins" do
      nodes = Cluster.start(@kinds)
      # The victim is not the seed node.
      victim = nodes |> tl() |> Enum.find(&(&1.kind == unquote(kind)))
      others = List.delete(nodes, victim)
      for node <- nodes, do: Cluster.lost(node, nodes)

      since = Cluster.now()
      Cluster.freeze(victim)

      known =
        for member <- Cluster.members(others) do
          down_event = fn ->
            Enum.find(Cluster.changes(member, victim, since), &match?({_, :down}, &1))
          end

          assert {within, :down} = eventually(down_event)
          assert within < @before_ticks, "#{member.node} knew after #{within} ms"
          within
        end

      Support.FailureLog.note(
        "A frozen node (#{unquote(kind)}): all knew after #{Enum.max(known)} ms; promised: #{@detection_limit}"
      )

      # Every node closes its connections to the victim, and no others.
      Cluster.await_mesh(others, @before_ticks)
      for node <- others, do: assert(Enum.uniq(Cluster.lost(node, nodes)) -- [victim.node] == [])

      Cluster.thaw(victim)
      Cluster.await_mesh(nodes)

      for member <- Cluster.members(others) do
        # Ignore extra suspicions, which occur occasionally under load.
        changes = for {_, change} <- Cluster.changes(member, victim, since), do: change
        assert for(change <- changes, change in [:down, :up, :left], do: change) == [:down, :up]
        assert :suspect in changes
        for other <- others, do: refute({member.node, other.node} in downs(member, other, since))
      end
    end
  end

  for kind <- Enum.uniq(@kinds) do
    if kind != :rust, do: @tag(:full)

    test "a killed #{kind} node skips the suspicion timeout" do
      nodes = Cluster.start(@kinds, profile: :lan)
      victim = nodes |> tl() |> Enum.find(&(&1.kind == unquote(kind)))
      others = List.delete(nodes, victim)

      since = Cluster.now()
      Beam.signal(victim.os_pid, :KILL)

      known =
        for member <- Cluster.members(others) do
          eventually(fn -> match?([_ | _], downs(member, victim, since)) end)
          changes = Cluster.changes(member, victim, since)

          # Under load, gossip about the death can arrive before the node's own connection closes.
          # It suspects the victim until then.
          assert [{within, :down}] = Enum.reject(changes, &match?({_, :suspect}, &1))
          assert within < @suspicion
          within
        end

      Support.FailureLog.note(
        "A killed node (#{unquote(kind)}): all knew after #{Enum.max(known)} ms; promised: #{@crash_detection_limit}"
      )

      Cluster.await_mesh(others)

      for member <- Cluster.members(others),
          other <- others,
          do: assert(downs(member, other, since) == [])
    end
  end

  defp downs(member, other, since) do
    for {_, :down} <- Cluster.changes(member, other, since), do: {member.node, other.node}
  end

  @tag :full
  test "a CPU-saturated node stays alive" do
    nodes = Cluster.start(@kinds)
    busy = Enum.at(nodes, 1)
    since = Cluster.now()
    schedulers = Beam.on(busy, :erlang, :system_info, [:schedulers_online])

    spinning =
      for _ <- 1..(4 * schedulers), do: Beam.on(busy, :erlang, :spawn, [Cluster, :spin, []])

    # Several times the detection time for a frozen node.
    Process.sleep(3 * @detection_limit)
    for pid <- spinning, do: Beam.on(busy, :erlang, :exit, [pid, :kill])

    for member <- Cluster.members(nodes),
        other <- nodes,
        do: assert(downs(member, other, since) == [])

    assert Cluster.full_mesh?(nodes)
  end

  # Megabytes to transfer per pair of nodes.
  @transfer String.to_integer(System.get_env("TIEBEAM_TRANSFER_MB", "128"))

  @tag :full
  test "a large transfer causes no eviction" do
    nodes = Cluster.start(@kinds)
    [sender | receivers] = Cluster.members(nodes)
    since = Cluster.now()

    for receiver <- receivers do
      # A BEAM process stalls while it receives a message. Under load, 64 MB take longer than the
      # one second that `:fast` allows.
      each = if receiver.kind == :rust, do: 64, else: 8

      # Send to the cluster server, where the data can delay probes most.
      Beam.on(
        sender,
        Cluster,
        :send_megabytes,
        [{:tiebeam, receiver.node}, @transfer, each],
        600_000
      )
    end

    # The requests are ordered after the data, so a reply confirms its delivery.
    for receiver <- receivers,
        do:
          assert(
            [_ | _] =
              Beam.on(sender, GenServer, :call, [{:tiebeam, receiver.node}, :members, 60_000])
          )

    for member <- Cluster.members(nodes),
        other <- nodes,
        do: assert(downs(member, other, since) == [])

    for node <- nodes, do: assert(Cluster.lost(node, nodes) == [])
    Cluster.await_mesh(nodes)
  end
end
