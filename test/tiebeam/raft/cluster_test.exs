# Raft on three real nodes, in every combination of BEAM and Rust.
defmodule Tiebeam.Raft.ClusterTest do
  use Support.NodeCase

  alias Support.{
    Beam,
    BeamMember,
    Heartbeat,
    Holder,
    Net,
    OsProcess,
    RingRecorder,
    RustMember,
    Target
  }

  alias Tiebeam.{KV, Leader, Lock, Placement, Registry, Ring, Singleton}

  @cluster BeamMember.cluster()

  # The limit is generous; the usual time is printed.
  @deadline 30_000

  # Short, so that an isolated node's session expires soon. The holder's lease is a quarter
  # shorter.
  @session_ttl 2_000

  # After a stall of this many microseconds, a node may learn too late that it has lost a claim.
  # Only fencing tokens protect against that.
  @stall 100_000

  # For tests in which no claim may expire, even if a node stalls.
  @long_session [session_ttl: 60_000]

  @mixes [[:beam, :beam, :beam]] ++
           if(:rust in Target.kinds(),
             do: [[:beam, :beam, :rust], [:beam, :rust, :rust]],
             else: []
           )

  # Starts three voters that see each other and agree on a leader.
  defp start(kinds, overrides \\ []) do
    names = for kind <- kinds, do: Net.name(if kind == :rust, do: "r", else: "b")

    nodes =
      for {kind, name} <- Enum.zip(kinds, names), do: start_node(kind, name, names, overrides)

    await_leader(nodes)
    nodes
  end

  defp start_node(:beam, name, voters, overrides) do
    peer = BeamMember.start(name, options(voters, overrides))
    Map.merge(peer, %{kind: :beam, os_pid: Beam.os_pid(peer)})
  end

  defp start_node(:rust, name, voters, _overrides) do
    join = voters -- [name]

    member =
      RustMember.start(name,
        join: join,
        args: ["--profile", "fast", "--voters", Enum.join(voters, ","), "--fixture"]
      )

    Map.put(member, :os_pid, "#{OsProcess.os_pid(member.process)}")
  end

  # With `:expect`, nodes find each other through `join`, as with `:voters`.
  defp options(names, overrides) do
    voters = if overrides[:expect], do: [], else: [voters: names]
    Keyword.merge([join: names, profile: :fast, session_ttl: @session_ttl] ++ voters, overrides)
  end

  defp on(node, module, function, arguments, timeout \\ 60_000),
    do: Beam.on(node, module, function, [@cluster | arguments], timeout)

  defp leader(%{kind: :beam} = node), do: on(node, Leader, :leader, [])
  defp leader(%{kind: :rust} = node), do: RustMember.call(node, :leader)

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
        60_000
      )

    Enum.find(nodes, &(&1.node == leader))
  end

  # Retries a request until it has a definite result. Under load the leader occasionally changes,
  # and requests then fail or have an unknown outcome.
  defp retry_until_stable(call) do
    {:answer, reply} =
      eventually(
        fn ->
          case call.() do
            {:error, reason} when reason in [:no_quorum, :unknown] -> nil
            reply -> {:answer, reply}
          end
        end,
        @deadline
      )

    reply
  end

  defp put(node, key, value), do: retry_until_stable(fn -> try_put(node, key, value, 5_000) end)

  defp try_put(%{kind: :beam} = node, key, value, timeout),
    do: on(node, KV, :put, [key, value, [timeout: timeout]])

  defp try_put(%{kind: :rust} = node, key, value, _timeout),
    do: RustMember.call(node, {:kv, :put, key, value})

  defp get(%{kind: :beam} = node, key),
    do: retry_until_stable(fn -> on(node, KV, :get, [key]) end)

  defp get(%{kind: :rust} = node, key),
    do: retry_until_stable(fn -> RustMember.call(node, {:kv, :get, key}) end)

  # Notes how many milliseconds after `inject_fault` another node acknowledges a write.
  defp failover(label, mix, nodes, victim, inject_fault) do
    [client | _] = Enum.sort_by(List.delete(nodes, victim), & &1.kind)
    since = System.monotonic_time(:microsecond)
    inject_fault.()
    {:ok, _} = written(client, since + 1000 * @deadline)
    elapsed = div(System.monotonic_time(:microsecond) - since, 1000)

    Support.FailureLog.note(
      "#{label} of the leader (#{victim.kind} of #{inspect(mix)}): next acknowledged write after #{elapsed} ms"
    )

    assert elapsed < @deadline
  end

  defp written(node, deadline) do
    case try_put(node, "failover", deadline, 1_000) do
      {:ok, revision} ->
        {:ok, revision}

      {:error, reason} when reason in [:no_quorum, :unknown] ->
        assert System.monotonic_time(:microsecond) < deadline
        written(node, deadline)
    end
  end

  for mix <- @mixes do
    @mix mix
    test "three voters elect, transfer and fail over: #{inspect(mix)}" do
      nodes = start(@mix, @long_session)
      beams = Enum.filter(nodes, &(&1.kind == :beam))
      first = await_leader(nodes)
      {:ok, _, term} = leader(first)

      # The leader has a token, and no other node has one.
      eventually(fn ->
        holders = for node <- beams, {:ok, _token} <- [on(node, Leader, :leader?, [])], do: node
        holders == Enum.filter(beams, &(&1 == first))
      end)

      # A value that was written through any node can be read through any other.
      for node <- nodes, do: {:ok, _} = put(node, "by:#{node.node}", {node.node, 1})

      for node <- nodes,
          other <- nodes,
          do: assert({:ok, {_, 1}, _} = get(node, "by:#{other.node}"))

      {:ok, revision} = put(first, "last", "text")

      for node <- beams do
        assert on(node, KV, :get, ["last", [min_revision: revision]]) == {:ok, "text", revision}
        assert {:ok, [_, _, _]} = on(node, KV, :list, ["by:", [consistency: :local]])
      end

      # With `on_follower: :error` a follower rejects writes, and at most one node is the leader.
      if length(beams) > 1 do
        put = &on(&1, KV, :put, ["refused", 1, [on_follower: :error]])
        assert beams |> Enum.map(put) |> Enum.any?(&match?({:error, {:not_leader, _}}, &1))
      end

      # Locks and strong names have one holder cluster-wide.
      [one, other] = [hd(beams), List.last(beams)]

      {holder, {:ok, token}} =
        Beam.on(one, Holder, :start, [Lock, :acquire, [@cluster, {:lock, 1}, [timeout: 20_000]]])

      if one != other,
        do:
          assert(
            retry_until_stable(fn -> on(other, Lock, :try_acquire, [{:lock, 1}]) end) ==
              {:error, :held}
          )

      init = Beam.on(one, :erlang, :whereis, [:init])

      assert retry_until_stable(fn ->
               on(one, Registry, :register, ["strong", init, nil, [scope: :strong]])
             end) == :ok

      for node <- beams,
          do:
            eventually(fn ->
              on(node, Registry, :whereis, ["strong", [scope: :strong]]) == init
            end)

      for node <- nodes,
          do: eventually(fn -> match?([{{:lock, 1}, ^token, ^holder, nil}], locks(node)) end)

      Beam.on(one, :erlang, :exit, [holder, :kill])
      for node <- nodes, do: eventually(fn -> locks(node) == [] end)

      # The test node is not in the Raft group, but can subscribe to leader changes on each node.
      for node <- nodes, do: :ok = RustMember.call(node, {:subscribe_leader, self()})

      followed = fn term ->
        for _ <- nodes do
          assert_receive {:tiebeam, "default", {:leader, node, t}} when node != nil and t >= term,
                         @deadline
        end
      end

      followed.(term)

      # The leader steps down gracefully.
      {:ok, next} = retry_until_stable(fn -> step_down(hd(beams)) end)
      assert next > term
      followed.(next)
      second = await_leader(nodes)

      # The leader freezes, then resumes.
      failover("SIGSTOP", @mix, nodes, second, fn ->
        start_supervised!({Tiebeam.Test.Pause, second.os_pid})
      end)

      stop_supervised!({Tiebeam.Test.Pause, second.os_pid})
      third = await_leader(nodes)

      # The leader is killed.
      failover("kill -9", @mix, nodes, third, fn -> OsProcess.send_signal(third.os_pid, :KILL) end)

      rest = List.delete(nodes, third)
      await_leader(rest)

      for node <- rest,
          other <- nodes,
          do: assert({:ok, {_, 1}, _} = get(node, "by:#{other.node}"))
    end
  end

  # Under load the leadership transfer may time out. The leader then stays, and the caller
  # retries.
  defp step_down(node) do
    since = System.monotonic_time(:microsecond)

    with {:ok, term} <- on(node, Leader, :step_down, []),
         {:ok, _} <- try_put(node, "handed", "over", 5_000) do
      elapsed = System.monotonic_time(:microsecond) - since
      Support.FailureLog.note("step-down: next acknowledged write after #{div(elapsed, 1000)} ms")
      {:ok, term}
    else
      {:error, _reason} -> {:error, :no_quorum}
    end
  end

  defp locks(%{kind: :rust} = node), do: RustMember.call(node, :locks)
  defp locks(%{kind: :beam} = node), do: Beam.on(node, GenServer, :call, [:tiebeam, :locks])

  # Mismatched cookies make each side reject the other's connections. Unlike with a pulled cable,
  # the nodes notice the cut immediately.
  defp cut(one, others) do
    for {from, to} <- both_directions(one, others),
        do: Beam.on(from, :erlang, :set_cookie, [to.node, from.node])

    for {from, to} <- both_directions(one, others),
        do: Beam.on(from, :erlang, :disconnect_node, [to.node])
  end

  defp heal(one, others) do
    for {from, to} <- both_directions(one, others),
        do:
          Beam.on(from, :erlang, :set_cookie, [to.node, Beam.on(from, :erlang, :get_cookie, [])])
  end

  defp both_directions(one, others),
    do: for(other <- others, pair <- [{one, other}, {other, one}], do: pair)

  @tag :full
  test "an isolated holder loses its claim before reassignment" do
    nodes = start([:beam, :beam, :beam])
    [one | others] = nodes

    {holder, {:ok, token}} =
      Beam.on(one, Holder, :start, [Lock, :acquire, [@cluster, "l", [timeout: 20_000]]])

    waiting =
      Beam.on(hd(others), Holder, :start_async, [
        Lock,
        :acquire,
        [@cluster, "l", [timeout: 60_000]]
      ])

    cut(one, others)
    {granted_at, {:ok, next}} = Beam.on(hd(others), Holder, :timed_result, [waiting], 60_000)
    assert next > token

    [{lost_at, {:lost, :lock, "l", ^token}}] =
      eventually(fn -> with [] <- Beam.on(one, Holder, :timed_events, [holder]), do: nil end)

    Support.FailureLog.note(
      "lock of a node that was cut off: known there #{div(granted_at - lost_at, 1000)} ms before it was granted anew"
    )

    assert lost_at < granted_at or Beam.on(one, Holder, :longest_stall, [holder]) > @stall

    # The isolated node fails quorum requests, but still serves its local data.
    for {function, arguments} <- [put: ["a", 1], get: ["a"]] do
      assert {:error, reason} = on(one, KV, function, arguments ++ [[timeout: 500]])
      assert reason in [:no_quorum, :unknown]
    end

    assert on(one, KV, :get, ["a", [consistency: :local]]) == :not_found
    assert on(one, Leader, :leader?, []) == false

    heal(one, others)
    await_leader(nodes)
    {:ok, _} = put(one, "a", 1)
  end

  @tag :full
  test "a singleton is never active twice" do
    # The voters are counted (`:expect`), not named.
    nodes = start([:beam, :beam, :beam], expect: 3)
    file = Support.Scratch.file()

    for node <- nodes,
        do: {:ok, _} = Beam.start_child(node, Heartbeat.singleton(@cluster, "s", file))

    # Returns the node that is active with a higher token than `before`.
    active = fn nodes, before ->
      {_time, token, name} =
        eventually(
          fn -> Enum.find(Heartbeat.beats(file), fn {_, token, _} -> token > before end) end,
          60_000
        )

      {Enum.find(nodes, &("#{&1.node}" == name)), token}
    end

    {one, token} = active.(nodes, 0)

    for node <- nodes,
        do:
          eventually(fn ->
            Beam.on(node, Singleton, :owner, [{@cluster, "s"}]) == {one.node, token}
          end)

    # The active node steps down gracefully.
    assert on(one, Singleton, :step_down, ["s"]) == :ok
    {two, token} = active.(nodes, token)
    assert two != one

    # The active node is cut off, and stops its child by itself.
    others = List.delete(nodes, two)
    cut(two, others)
    {three, token} = active.(others, token)
    heal(two, others)
    await_leader(nodes)

    # The cluster on the active node stops.
    BeamMember.stop_cluster(three)
    {four, token} = active.(List.delete(nodes, three), token)

    {:ok, _} = BeamMember.start_tiebeam(three, options(Enum.map(nodes, & &1.node), expect: 3))
    # The node rejoins as a new member, and becomes a voter.
    all_vote(nodes)

    # The active node is killed.
    OsProcess.send_signal(four.os_pid, :KILL)
    {_five, _token} = active.(List.delete(nodes, four), token)

    # Each run ended before any run with a higher token began.
    runs =
      file
      |> Heartbeat.beats()
      |> Enum.group_by(fn {_, token, _} -> token end, fn {time, _, _} -> time end)

    runs = for {_token, times} <- Enum.sort(runs), do: Enum.sort(times)
    assert length(runs) >= 5

    for {run, [started | _]} <- Enum.zip(runs, tl(runs)) do
      gaps = for {time, next} <- Enum.zip(run, tl(run)), do: next - time
      stopped = List.last(run)
      stalled? = Enum.max(gaps, fn -> 0 end) > @stall
      assert stopped < started or stalled?, "active twice for #{stopped - started} µs"
    end
  end

  if :rust in Target.kinds() do
    test "calls follow partitions between BEAM and Rust nodes" do
      [beam, rust, _] = start([:beam, :rust, :rust], @long_session)

      file = Support.Scratch.file()
      options = [cluster: @cluster, name: "r", partitions: 12, handler: {RingRecorder, file}]
      {:ok, _} = Beam.start_child(beam, {Ring, options})

      ring = fn function, arguments ->
        Beam.on(beam, Ring, function, [{@cluster, "r"} | arguments])
      end

      count = fn node -> length(ring.(:partitions, [node.node])) end
      eventually(fn -> count.(beam) == 12 and length(RingRecorder.read(file)) == 12 end, 60_000)

      # The Rust node gets its share after the BEAM node has released it.
      true = :net_kernel.hidden_connect_node(rust.node)
      pid = :erpc.call(rust.node, :fixture, :take_part, ["r", 12, self()], @deadline)
      rust_node = rust.node

      owned =
        for _ <- 1..6 do
          assert_receive {:owned, ^rust_node, partition, token}, @deadline

          assert Enum.any?(
                   RingRecorder.read(file),
                   &match?({_, :release, ^partition, _, _, _}, &1)
                 )

          {partition, token}
        end

      eventually(fn -> count.(beam) == 6 and count.(rust) == 6 end, 60_000)

      assert Enum.sort(for {partition, _} <- owned, do: partition) ==
               ring.(:partitions, [rust.node])

      # Both nodes find the owner of a key.
      for key <- 1..20 do
        partition = ring.(:partition_for, [key])

        if List.keymember?(owned, partition, 0) do
          assert ring.(:call, [key, :hello]) == {:ok, {rust.node, :hello}}

          assert :erpc.call(rust.node, :fixture, :call_ring, ["r", 12, key, :hello]) ==
                   {rust.node, :hello}
        else
          assert :erpc.call(rust.node, :fixture, :call_ring, ["r", 12, key, {:put, 1}]) ==
                   {:put, partition, beam.node}

          assert ring.(:call, [key, :get]) == {:ok, 1}
        end
      end

      # The Rust node applies admin requests from the BEAM node, which reads its participant
      # metadata.
      admin = fn function, arguments ->
        Beam.on(beam, Placement, function, [{@cluster, {:ring, "r"}} | arguments], @deadline)
      end

      assert admin.(:label, [rust.node, [zone: "b"]]) == :ok
      assert admin.(:weight, [rust.node, 200]) == :ok
      attributes = fn -> admin.(:participants, [])[rust.node] end
      eventually(fn -> match?(%{weight: 200, labels: %{"zone" => "b"}}, attributes.()) end)
      eventually(fn -> count.(beam) == 4 and count.(rust) == 8 end, 60_000)
      [moved | _] = ring.(:partitions, [rust.node])
      assert admin.(:move, [moved, beam.node]) == :ok
      eventually(fn -> moved in ring.(:partitions, [beam.node]) end, 60_000)
      assert admin.(:cordon, [rust.node]) == :ok
      assert admin.(:move, [moved, rust.node]) == {:error, :cordoned}

      # The Rust node loses its partitions when its process exits, and the BEAM node takes over.
      # After any other reason, the ring would restart and reclaim them.
      true = Process.exit(pid, :shutdown)
      eventually(fn -> count.(beam) == 12 end, 60_000)
    end
  end

  # Waits until the leader is in contact with all voters, under their current member IDs.
  defp all_vote(nodes) do
    eventually(
      fn ->
        with {:ok, members} <- on(await_leader(nodes), Leader, :members, []),
             do:
               length(members) == length(nodes) and
                 Enum.all?(members, &(&1.voter and &1.heard == true))
      end,
      60_000
    )
  end

  # Waits until all of `nodes` agree on the voters and learners.
  defp voters(nodes, voters, learners) do
    expected =
      Enum.sort(
        for(node <- voters, do: {node.node, true}) ++
          for(node <- learners, do: {node.node, false})
      )

    for node <- nodes do
      eventually(fn ->
        with {:ok, members} <- on(node, Leader, :members, []),
             do: Enum.sort(for member <- members, do: {member.node, member.voter}) == expected
      end)
    end
  end

  @tag :full
  test "voters can be added, removed and force-recovered" do
    [a, b, c] = start([:beam, :beam, :beam])
    names = for node <- [a, b, c], do: node.node
    {:ok, revision} = put(a, "kept", 1)

    # A fourth node is a learner: it replicates the data and forwards requests to the leader.
    d = start_node(:beam, Net.name("b"), names, [])
    nodes = [a, b, c, d]
    await_leader(nodes)
    voters(nodes, [a, b, c], [d])
    assert on(d, KV, :get, ["kept", [min_revision: revision]]) == {:ok, 1, revision}
    assert {:ok, _} = put(d, "by the fourth", 1)
    assert on(d, Leader, :leader?, []) == false

    assert retry_until_stable(fn -> on(a, Leader, :add_voter, [d.node, [timeout: 30_000]]) end) ==
             :ok

    voters(nodes, nodes, [])

    assert retry_until_stable(fn -> on(d, Leader, :remove_voter, [a.node, [timeout: 30_000]]) end) ==
             :ok

    voters(nodes, [b, c, d], [a])
    assert await_leader(nodes).node != a.node
    add_unknown = fn -> on(a, Leader, :add_voter, [:"nobody@127.0.0.1"]) end
    assert retry_until_stable(add_unknown) == {:error, {:no_member, :"nobody@127.0.0.1"}}

    # Two of three voters are permanently lost.
    {:ok, revision} = put(d, "last", 2)
    assert on(d, KV, :get, ["last", [min_revision: revision]]) == {:ok, 2, revision}
    for node <- [b, c], do: OsProcess.send_signal(node.os_pid, :KILL)
    eventually(fn -> leader(d) == :none end)
    assert {:error, _} = on(d, KV, :put, ["a", 1, [timeout: 500]])
    assert on(d, Leader, :force_new_cluster, [[i_know: true]]) == :ok
    assert await_leader([d]) == d
    assert get(d, "last") == {:ok, 2, revision}
    assert {:ok, _} = put(d, "last", 3)
  end
end
