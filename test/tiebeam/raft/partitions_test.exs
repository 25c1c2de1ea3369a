# Raft under netsplits, on five real BEAM and Rust nodes in network namespaces. Each node's
# history is recorded and checked afterwards. Run with `bin/test partitions`.
defmodule Tiebeam.Raft.PartitionsTest do
  use ExUnit.Case

  import Support.Eventually

  alias Support.{
    Beam,
    BeamMember,
    Cluster,
    Holder,
    Listener,
    Namespaces,
    Net,
    OsProcess,
    RaftHistory,
    RustMember
  }

  alias Tiebeam.{Leader, Lock}
  alias Tiebeam.Test.Pause

  @cluster BeamMember.cluster()
  @moduletag :partitions

  @kinds [:beam, :beam, :beam, :rust, :rust]

  # Netsplit duration, long enough for elections and session expiry. All three are in
  # milliseconds.
  @cut 10_000
  @deadline 120_000
  @session_ttl 2_000

  # After a stall of this many microseconds, a node may learn too late that it has lost a claim.
  # Only fencing tokens protect against that.
  @stall 100_000

  setup context do
    Support.FailureLog.enter(context.module, context.test)
    hosts = Namespaces.start(length(@kinds))
    for host <- hosts, do: start_epmd(host)

    names =
      for {kind, host} <- Enum.zip(@kinds, hosts),
          do: Net.name(if(kind == :rust, do: "r", else: "b"), host.host)

    nodes =
      for {kind, name, host} <- Enum.zip([@kinds, names, hosts]),
          do: start_node(kind, name, names, host)

    await_leader(nodes)
    %{hosts: hosts, nodes: nodes}
  end

  # Starts the epmd through which the nodes of a host find each other.
  defp start_epmd(%{wrapper: [command | arguments]}) do
    arguments = arguments ++ ["epmd", "-port", "#{Net.epmd_port()}"]
    start_supervised!({OsProcess, {command, arguments, label: "epmd"}})
  end

  # Starts a node, with the BEAM node that records it, and the target for the recorder.
  defp start_node(:beam, name, voters, host) do
    options = [
      join: voters,
      voters: voters,
      profile: :fast,
      session_ttl: @session_ttl,
      wrapper: host.wrapper
    ]

    peer = BeamMember.start(name, options)
    Map.merge(peer, %{kind: :beam, location: host, recorder: peer, target: {:beam, @cluster}})
  end

  defp start_node(:rust, name, voters, host) do
    args = ["--profile", "fast", "--voters", Enum.join(voters, ","), "--fixture"]
    member = RustMember.start(name, join: voters -- [name], wrapper: host.wrapper, args: args)
    %{listener: listener} = Cluster.location(host.host, host.wrapper)
    Map.merge(member, %{location: host, recorder: listener, target: {:rust, name}})
  end

  defp leader(%{kind: :beam} = node), do: Beam.on(node, Leader, :leader, [@cluster])

  defp leader(%{kind: :rust} = node),
    do: Listener.call(node.recorder, {:tiebeam, node.node}, :leader)

  defp await_leader(nodes) do
    names = for node <- nodes, do: node.node

    {:ok, leader, _term} =
      eventually(
        fn ->
          with [{:ok, leader, _term} = reply] <- nodes |> Enum.map(&leader/1) |> Enum.uniq(),
               true <- leader in names,
               do: reply,
               else: (_ -> nil)
        end,
        @deadline
      )

    Enum.find(nodes, &(&1.node == leader))
  end

  defp transfer_leadership(nodes, kind) do
    eventually(
      fn ->
        case await_leader(nodes) do
          %{kind: ^kind} = leader ->
            leader

          _ ->
            to = Enum.find(nodes, &(&1.kind == kind))
            _ = Beam.on(hd(nodes), Leader, :step_down, [@cluster, to.node])
            nil
        end
      end,
      @deadline
    )
  end

  defp put(node, key, value),
    do: Beam.on(node.recorder, RaftHistory, :put, [node.target, key, value], 60_000)

  defp list(node), do: Beam.on(node.recorder, RaftHistory, :list, [node.target], 60_000)

  defp locations(nodes), do: Enum.map(nodes, & &1.location)

  # Returns the switch rules that separate `some` from `others`.
  defp cuts(:both_ways, some, others), do: cuts(:from, some, others) ++ cuts(:to, some, others)
  defp cuts(:from, some, others), do: [{:cut, locations(some), locations(others)}]
  defp cuts(:to, some, others), do: [{:cut, locations(others), locations(some)}]

  for {label, kind, size, direction} <- [
        {"a BEAM leader is isolated", :beam, 1, :both_ways},
        {"a Rust leader is isolated", :rust, 1, :both_ways},
        {"the leader is in a minority", :beam, 2, :both_ways},
        {"the leader cannot send", :beam, 1, :from},
        {"the leader cannot receive", :rust, 1, :to}
      ] do
    test "Raft stays safe when #{label}", %{hosts: hosts, nodes: nodes} do
      first = transfer_leadership(nodes, unquote(kind))
      # The smaller side has nodes of both kinds, if it has two.
      some = [first | Enum.take(Enum.filter(nodes, &(&1.kind != first.kind)), unquote(size) - 1)]
      others = nodes -- some

      recorders =
        for node <- nodes, do: {node, Beam.on(node.recorder, RaftHistory, :start, [node.target])}

      lock = if first.kind == :beam, do: hold_lock(first, Enum.find(others, &(&1.kind == :beam)))

      Process.sleep(1_000)
      Namespaces.drop(hosts, cuts(unquote(direction), some, others))
      cut_at = Beam.on(first.recorder, RaftHistory, :now, [])
      Process.sleep(@cut)
      assert Namespaces.dropped(hosts) > 0
      next = await_leader(others)
      assert next in others
      healed_at = Beam.on(first.recorder, RaftHistory, :now, [])
      Namespaces.drop(hosts, [])

      # After healing there is a leader again, and all nodes accept writes.
      await_leader(nodes)

      for node <- nodes,
          do: eventually(fn -> match?({:ok, _}, put(node, "healed", 1)) end, @deadline)

      Process.sleep(1_000)

      histories =
        for {node, pids} <- recorders,
            do: {node.node, Beam.on(node.recorder, RaftHistory, :stop, [pids], 60_000)}

      summary = RaftHistory.verify(histories)
      Support.FailureLog.note("#{unquote(label)}: #{inspect(summary)}")
      if lock, do: lost_in_time(lock)

      # Each side had a leader at some point, but only the majority could write during the
      # netsplit.
      for node <- [first, next], do: assert(List.keymember?(summary.leaders, node.node, 0))
      assert summary.reads > 0 and summary.turns > 0

      for {node, history} <- histories do
        within =
          for {_, _, since, until, {:ok, _}} <- history.writes,
              since > cut_at and until < healed_at,
              do: until

        larger? = node in Enum.map(others, & &1.node)

        if larger?, do: assert(within != [], "#{node} wrote nothing")
        # A cut in only one direction need not separate the sides.
        if unquote(direction == :both_ways) and not larger?,
          do: assert(within == [], "a side without a majority wrote")
      end

      # Every acknowledged write can be read through every node.
      for node <- nodes do
        {:ok, rows} = eventually(fn -> with {:error, _} <- list(node), do: nil end, @deadline)
        registers = Map.new(rows, fn {key, value, _revision} -> {key, value} end)

        for {_, history} <- histories, {key, number, _, _, {:ok, _}} <- history.writes do
          assert Map.get(registers, key, 0) >= number,
                 "#{key}: #{number} was acknowledged, read: #{inspect(registers[key])}"
        end
      end
    end
  end

  # When the node resumes, the querying process may run before the cluster server.
  for kind <- [:beam, :rust] do
    test "a resumed #{kind} leader never claims stale leadership",
         %{
           hosts: hosts,
           nodes: nodes
         } do
      first = transfer_leadership(nodes, unquote(kind))
      others = nodes -- [first]

      recorders =
        for node <- nodes, do: {node, Beam.on(node.recorder, RaftHistory, :start, [node.target])}

      pollers = Beam.on(first.recorder, RaftHistory, :start_polling, [first.target])
      Process.sleep(300)
      os_pid = os_pid(first)
      start_supervised!({Pause, os_pid})
      Namespaces.drop(hosts, cuts(:both_ways, [first], others))
      next = await_leader(others)
      # The new leader reports its leadership throughout this delay.
      Process.sleep(300)
      thawed_at = Beam.on(next.recorder, RaftHistory, :now, [])
      stop_supervised!({Pause, os_pid})
      Process.sleep(500)
      samples = Beam.on(first.recorder, RaftHistory, :stop_polling, [pollers], 60_000)
      assert Namespaces.dropped(hosts) > 0
      Namespaces.drop(hosts, [])
      await_leader(nodes)

      histories =
        for {node, pids} <- recorders do
          history = Beam.on(node.recorder, RaftHistory, :stop, [pids], 60_000)
          more = if node == first, do: samples, else: []
          {node.node, %{history | leads: history.leads ++ more}}
        end

      summary = RaftHistory.verify(histories)
      Support.FailureLog.note("#{unquote(kind)} stands still: #{inspect(summary)}")

      # The first node led before, and another one led while it was frozen.
      assert Enum.any?(samples, fn {:leads, since, _until, _token} -> since < thawed_at end)
      {_node, %{leads: claims}} = List.keyfind(histories, next.node, 0)

      assert Enum.any?(
               claims,
               &match?({:leads, _since, until, _token} when until < thawed_at, &1)
             )
    end
  end

  defp os_pid(%{kind: :beam} = node), do: Beam.os_pid(node)
  defp os_pid(%{kind: :rust} = node), do: "#{OsProcess.os_pid(node.process)}"

  # Starts a process with a lock on one node, and a process that waits for it on another.
  defp hold_lock(one, other) do
    {holder, {:ok, token}} =
      eventually(fn ->
        with {_pid, {:error, _}} <-
               Beam.on(
                 one,
                 Holder,
                 :start,
                 [Lock, :acquire, [@cluster, "kept", [timeout: 20_000]]],
                 60_000
               ),
             do: nil
      end)

    waiting =
      Beam.on(other, Holder, :start_async, [
        Lock,
        :acquire,
        [@cluster, "kept", [timeout: 120_000]]
      ])

    %{one: one, holder: holder, token: token, other: other, waiting: waiting}
  end

  # Asserts that the holder was notified of the loss before the other process acquired the lock.
  defp lost_in_time(%{one: one, other: other, holder: holder, token: token} = lock) do
    {granted_at, {:ok, next}} = Beam.on(other, Holder, :timed_result, [lock.waiting], 150_000)
    assert next > token
    [{lost_at, {:lost, :lock, "kept", ^token}}] = Beam.on(one, Holder, :timed_events, [holder])
    assert lost_at < granted_at or Beam.on(one, Holder, :longest_stall, [holder]) > @stall
  end
end
