# Checks the work that both languages share: with twenty names or keys, because the ranking of nodes
# depends on a hash; with both consistencies; and with each setting that must match made different.
#
# All tests use one cluster, of a voter and two nodes per language. Every node is a caller.
defmodule Parity.SharingTest do
  use Support.NodeCase, async: true

  import Support.Parity

  alias Support.OsProcess
  alias Support.Parity.Sharing
  alias Tiebeam.{DynamicSupervisor, Group, Ring}

  @moduletag :extended

  @keys 1..20
  @kinds [:beam, :rust]

  setup_all do
    voter = start_caller()
    nodes = for kind <- @kinds, _ <- 1..2, do: start_callee(voter, kind, [:sharing])
    await(fn -> assert length(on(voter, Tiebeam, :members, [Parity])) == 5 end)
    %{voter: voter, nodes: nodes}
  end

  setup do: %{name: "task#{System.unique_integer([:positive])}"}

  for consistency <- [:strong, :eventual], kind <- @kinds do
    test "#{consistency} singletons move from #{kind} to one standby of either language", c do
      names = for key <- @keys, do: "#{c.name}/#{key}"
      settings = %{consistency: unquote(consistency)}
      {first, [beam, rust] = standbys} = one_and_pair(c, unquote(kind))

      for name <- names, do: join(c, [first], :singleton, name, settings)
      for name <- names, do: await_singleton(c, name, [first])
      for name <- names, do: join(c, standbys, :singleton, name, settings)

      # A standby that is still settling would not compete.
      for name <- names, unquote(consistency == :eventual) do
        await(fn ->
          assert [_, _, _] = all = participants(c, :singleton, name)
          refute Enum.any?(all, &(&1[:cordoned] == true))
        end)
      end

      for name <- names, do: leave(c, [first], name)
      for name <- names, do: await_singleton(c, name, standbys)
      for name <- names, do: leave(c, [beam], name)
      for name <- names, do: await_singleton(c, name, [rust])
      for name <- names, do: leave(c, [rust], name)
    end
  end

  for {feature, settings} <- [ring: [], pool: [], pool: [replicas: 3]] do
    test "all callers route alike to a #{feature} with #{inspect(settings)}", c do
      join(c, c.nodes, unquote(feature), c.name, Map.new(unquote(settings)))
      assert_shared(c, unquote(feature), c.nodes)
      leave(c, c.nodes, c.name)
      refute warned?(c, c.nodes, "differs")
    end
  end

  for {kind, consistency} <- [beam: :strong, beam: :eventual, rust: :strong] do
    test "both languages call, list and end #{consistency} #{kind} children",
         c do
      owners = of_kind(c, unquote(kind))
      join(c, owners, :supervisor, c.name, %{consistency: unquote(consistency)})
      await_partitions(c, owners)
      start_stores(c, unquote(kind))
      assert_shared(c, :supervisor, c.nodes)

      for {caller, id} <- Enum.zip(c.nodes, @keys) do
        await(fn -> assert children(c, caller) == Enum.to_list(id..20) end)
        assert rpc(c, caller, :terminate_child, [c.name, id]) == :ok
        assert {:error, ended} = rpc(c, caller, :terminate_child, [c.name, id])
        assert {:error, unknown} = rpc(c, caller, :call, [:supervisor, c.name, {:get, 99}])
        assert unknown == ended
        assert unknown == %{beam: :not_found, rust: "no child with this id"}[caller.kind]
      end

      leave(c, owners, c.name)
    end
  end

  for kind <- @kinds do
    describe "on one #{kind} node" do
      @describetag odd: kind

      for count <- [4, 16] do
        test "#{count} partitions in place of 8 change no routing", c do
          {odd, owners} = one_and_pair(c, c.odd)
          join(c, owners, :ring, c.name, %{})
          await_partitions(c, owners)
          put_all(c, :ring)

          join(c, [odd], :ring, c.name, %{partitions: unquote(count)})
          for node <- [odd | owners], do: await_warning(c, [node], "partitions")
          assert_found(c, :ring, c.nodes)

          for key <- @keys do
            assert rpc(c, odd, :cast, [c.name, key, -key + 100]) == {:ok, true}
            await(fn -> assert get(c, hd(owners), :ring, key) == -key + 100 end)
          end

          leave(c, [odd | owners], c.name)
        end
      end

      for {feature, setting, common, changed} <- [
            {:ring, "followers", [], [followers: 1]},
            {:ring, "placement", [], [avoid: "hdd"]},
            {:ring, "rebalance", [], [threshold: 3]},
            {:pool, "replicas", [replicas: 2], [replicas: 3]},
            {:pool, "replicas", [replicas: 2], []},
            {:pool, "placement", [replicas: 2], [replicas: 2, avoid: "hdd"]},
            {:pool, "away_from", [replicas: 2], [replicas: 2, away_from: "db"]},
            {:pool, "rebalance", [replicas: 2], [replicas: 2, threshold: 3]},
            {:singleton, "consistency", [], [consistency: :eventual]},
            {:singleton, "consistency", [consistency: :eventual], []}
          ] do
        test "a #{feature} with #{inspect(changed)} beside #{inspect(common)} is logged", c do
          {odd, others} = one_and_pair(c, c.odd)
          join(c, others, unquote(feature), c.name, Map.new(unquote(common)))
          put_all(c, unquote(feature))
          join(c, [odd], unquote(feature), c.name, Map.new(unquote(changed)))
          await_warning(c, [odd | others], unquote(setting))
          assert_shared(c, unquote(feature), c.nodes)

          # An eventual singleton stands by beside a strong one.
          for node <- c.nodes, unquote(feature == :singleton) do
            request = [
              {:tiebeam, node.node},
              {:whereis, :default, {:tiebeam, :singleton, c.name}}
            ]

            await(fn -> assert on(hd(of_kind(c, :beam)), GenServer, :call, request) == nil end)
          end

          leave(c, [odd | others], c.name)
        end
      end

      test "another snapshot_every of a state machine is logged", c do
        {odd, others} = one_and_pair(c, c.odd)
        join(c, others, :machine, c.name, %{snapshot_every: 7})
        join(c, [odd], :machine, c.name, %{snapshot_every: 1_000})

        await(fn ->
          for key <- @keys, do: put(c, hd(others), :machine, key, key)
          assert warned?(c, [odd], "snapshot_every")
        end)

        assert_found(c, :machine, [odd | others])
        leave(c, [odd | others], c.name)
      end

      for {setting, changed} <- [placement: [avoid: "hdd"], rebalance: [threshold: 3]] do
        test "another #{setting} of a supervisor is logged", c do
          [odd, other] = of_kind(c, c.odd)
          join(c, [other], :supervisor, c.name, %{})
          join(c, [odd], :supervisor, c.name, Map.new(unquote(changed)))
          await_warning(c, [odd], "#{unquote(setting)}")
          start_stores(c, c.odd)
          assert_shared(c, :supervisor, c.nodes)
          leave(c, [odd, other], c.name)
        end
      end
    end
  end

  for {kind, consistency, odd_kind, odd_consistency} <- [
        {:beam, :strong, :beam, :eventual},
        {:beam, :eventual, :beam, :strong},
        {:beam, :eventual, :rust, :strong},
        {:rust, :strong, :beam, :eventual}
      ] do
    test "#{consistency} #{kind} children outlast #{odd_consistency} #{odd_kind} newcomers",
         c do
      {[owner, _], [_, odd]} = {of_kind(c, unquote(kind)), of_kind(c, unquote(odd_kind))}
      join(c, [owner], :supervisor, c.name, %{consistency: unquote(consistency)})
      start_stores(c, unquote(kind))
      put_all(c, :supervisor)

      join(c, [odd], :supervisor, c.name, %{consistency: unquote(odd_consistency)})
      for node <- [odd, owner], do: await_warning(c, [node], "consistency")
      await(fn -> assert Enum.any?(participants(c, :ring, c.name), & &1[:cordoned]) end)
      assert_found(c, :supervisor, c.nodes)
      for caller <- c.nodes, do: assert(children(c, caller) == Enum.to_list(@keys))
      await_partitions(c, [owner])
      leave(c, [odd, owner], c.name)
    end
  end

  test "children that are left in Raft do not displace eventual ones", c do
    [owner, odd] = of_kind(c, :beam)
    join(c, [odd], :supervisor, c.name, %{})
    start_stores(c, :beam)
    leave(c, [odd], c.name)
    await(fn -> assert on(c.voter, Ring, :owner, [{Parity, c.name}, 0]) == nil end)
    join(c, [owner], :supervisor, c.name, %{consistency: :eventual})
    start_stores(c, :beam)
    put_all(c, :supervisor)

    join(c, [odd], :supervisor, c.name, %{})
    await_warning(c, [odd], "gets no partitions")
    assert_found(c, :supervisor, c.nodes)
    leave(c, [odd, owner], c.name)
  end

  test "all callers reach one or all partitions of both languages", c do
    owners = for kind <- @kinds, do: hd(of_kind(c, kind))
    join(c, owners, :ring, c.name, %{})
    await_partitions(c, owners)

    replies =
      for partition <- 0..7, caller = Enum.at(c.nodes, rem(partition, 4)) do
        {owner, _token} = on(c.voter, Ring, :owner, [{Parity, c.name}, partition])
        arguments = [c.name, partition, {:put, 0, partition}]
        assert rpc(c, caller, :call_partition, arguments) == {:ok, {owner, nil}}
        {owner, partition}
      end

    for caller <- c.nodes do
      assert rpc(c, caller, :call_all, [c.name, {:get, 0}]) == {:ok, replies}
      assert {:error, _reason} = rpc(c, caller, :call_partition, [c.name, 8, {:get, 0}])
    end

    leave(c, owners, c.name)
  end

  for kind <- @kinds do
    test "a #{kind} owner refuses a key of another partition, and logs such a cast", c do
      [owner, _] = of_kind(c, unquote(kind))
      [pid] = join(c, [owner], :ring, c.name, %{})
      put_all(c, :ring)

      for key <- @keys do
        partition = rem(Tiebeam.Placement.partition(key, 8) + 1, 8)
        request = {:ring_call, partition, key, {:get, key}}
        assert {:error, {:bad_request, text}} = on(c.voter, GenServer, :call, [pid, request])
        assert text == "key #{key} does not belong to partition #{partition} of 8"
        on(c.voter, GenServer, :cast, [pid, {:ring_cast, partition, key, {:put, key, 0}}])
      end

      await_warning(c, [owner], "casts.* another partition")
      leave(c, [owner], c.name)
    end
  end

  for from <- @kinds, to <- @kinds do
    test "a ring's casts stay whole and in order while it moves from #{from} to #{to}", c do
      [old, _] = of_kind(c, unquote(from))
      [_, new] = of_kind(c, unquote(to))
      # The backlog takes longer.
      settings = %{release_timeout: 1_000}
      join(c, [old, new], :ring, c.name, settings)
      await_partitions(c, [old, new])
      key = Enum.find(@keys, &(on(c.voter, Ring, :node_for, [{Parity, c.name}, &1]) == old.node))
      stop = {:erpc, :call, [old.node, Sharing, :leave, [c.name]]}

      assert [{count, numbers}] = on(c.voter, Sharing, :cast_during, [c.name, [key], 100, stop])
      assert numbers == Enum.to_list(1..count)
      refute warned?(c, [old, new], "dropped")
      leave(c, [new], c.name)
    end
  end

  for {from, to} <- [beam: :rust, rust: :beam], phase <- [:running, :draining, :left] do
    test "a #{from} ring with pending claims passes on the casts that it gets when #{phase}", c do
      [old, _] = of_kind(c, unquote(from))
      [new, _] = of_kind(c, unquote(to))
      # A node without a session requests no claims.
      other = %{c | name: "other#{c.name}"}
      join(c, [old], :ring, other.name, %{})
      await_partitions(other, [old])

      {received?, stopping} =
        with_suspended_voter(c, fn server ->
          [pid] = join(c, [old], :ring, c.name, %{})
          await_claim_requests(c, server)
          join(c, [new], :ring, c.name, %{})

          for %{node: node} <- c.nodes do
            members = [{:tiebeam, node}, {:members, :default, {:tiebeam, :ring, c.name}}]
            await(fn -> assert [_, _] = on(c.voter, GenServer, :call, members) end)
          end

          stop_with_casts(c, old, pid, unquote(phase))
        end)

      Task.await(stopping, :infinity)
      refute warned?(c, [old, new], "dropped")
      # On a loaded machine, the participant may exit before the casts are sent.
      if received?, do: await(fn -> assert_found(c, :ring, [new]) end)
      leave(c, [new], c.name)
      leave(c, [old], other.name)
    end
  end

  test "Rust's processes answer system messages, or refuse them", c do
    [%{node: node} = rust, _] = of_kind(c, :rust)
    names = for feature <- ~w(ring pool singleton machine)a, do: {feature, "#{c.name}#{feature}"}
    pids = for {feature, name} <- names, pid <- join(c, [rust], feature, name, %{}), do: pid
    services = for name <- ~w(tiebeam rex global_name_server net_kernel user)a, do: {name, node}
    get_state = &on(c.voter, :rpc, :call, [c.voter.node, :sys, :get_state, [&1, 60_000]])

    assert [_, _] = get_state.({:workers, node})

    for process <- pids ++ services,
        do:
          assert({:badrpc, {:EXIT, {{:unknown_system_msg, :get_state}, _}}} = get_state.(process))

    for {_feature, name} <- names, do: leave(c, [rust], name)
  end

  defp of_kind(c, kind), do: Enum.filter(c.nodes, &(&1.kind == kind))

  # Returns a node of this kind, and one other node of each kind. Of its kind, the former sorts
  # first by name.
  defp one_and_pair(c, kind) do
    [[beam, other_beam], [rust, other_rust]] =
      for kind <- @kinds, do: Enum.sort_by(of_kind(c, kind), & &1.node)

    {if(kind == :beam, do: beam, else: rust), [other_beam, other_rust]}
  end

  defp rpc(c, %{node: node}, function, arguments),
    do: on(c.voter, :erpc, :call, [node, Sharing, function, arguments])

  defp join(c, nodes, feature, name, settings) do
    for node <- nodes do
      assert {:ok, pid} = rpc(c, node, :join, [feature, name, settings])
      pid
    end
  end

  defp leave(c, nodes, name),
    do: for(node <- nodes, do: assert(rpc(c, node, :leave, [name]) == :ok))

  defp participants(c, kind, name),
    do: for({_, meta} <- on(c.voter, Group, :lookup, [Parity, {:tiebeam, kind, name}]), do: meta)

  # Begins to stop a ring, and casts a value for each key to its participant in this phase.
  defp stop_with_casts(c, owner, pid, phase) do
    [_, sender] = of_kind(c, :beam)

    casts =
      for key <- @keys,
          do: {:ring_cast, Tiebeam.Placement.partition(key, 8), key, {:put, key, key}}

    {early, late} = if phase == :running, do: {casts, []}, else: {[], casts}
    for cast <- early, do: on(c.voter, GenServer, :cast, [pid, cast])
    arguments = [c.name, pid, if(phase == :left, do: :left, else: :draining), late]
    sending = Task.async(fn -> on(sender, Sharing, :cast_when, arguments) end)
    stopping = Task.async(fn -> leave(c, [owner], c.name) end)
    {Task.await(sending, :infinity) or late == [], stopping}
  end

  defp with_suspended_voter(c, fun) do
    server = on(c.voter, Tiebeam.Table, :process, [Parity])
    on(c.voter, :sys, :suspend, [server])

    try do
      fun.(on(c.voter, Process, :whereis, [server]))
    after
      on(c.voter, :sys, :resume, [server])
    end
  end

  # Waits until the suspended server's mailbox has a request for each partition of the ring.
  defp await_claim_requests(c, server) do
    await(fn ->
      mailbox = :erlang.term_to_binary(on(c.voter, Process, :info, [server, :messages]))

      for partition <- 0..7 do
        {:ok, claim} = Tiebeam.Registry.Name.encode({:ring, c.name, partition})
        assert mailbox =~ claim
      end
    end)
  end

  defp start_stores(c, kind) do
    start = %{beam: {Sharing.Server, :start_link, [nil]}, rust: {:factory, "store", nil}}

    for id <- @keys do
      arguments = [{Parity, c.name}, %{id: id, start: start[kind]}]
      assert {:ok, _pid} = on(c.voter, DynamicSupervisor, :start_child, arguments)
    end
  end

  defp children(c, caller) do
    assert {:ok, ids} = rpc(c, caller, :children, [c.name])
    Enum.sort(ids)
  end

  # Waits until one server runs, on one of these nodes, and all callers reach it.
  defp await_singleton(c, name, candidates) do
    await(fn ->
      assert [server] = on(c.voter, Group, :members, [Parity, {:tiebeam, :child, name}])
      assert node(server) in Enum.map(candidates, & &1.node)

      for caller <- c.nodes,
          do:
            assert(
              rpc(c, caller, :call, [:singleton, name, {:get, 1}]) == {:ok, {node(server), nil}}
            )
    end)
  end

  # Waits until these nodes have equal shares of all partitions.
  defp await_partitions(c, owners) do
    await(fn ->
      assert [%{partitions: count} | _] = participants(c, :ring, c.name)

      for %{node: node} <- owners do
        owned = on(c.voter, Ring, :partitions, [{Parity, c.name}, node])
        assert length(owned) * length(owners) == count
      end
    end)
  end

  defp put(c, caller, feature, key, value),
    do: assert({:ok, _reply} = rpc(c, caller, :call, [feature, c.name, {:put, key, value}]))

  defp get(c, caller, feature, key) do
    assert {:ok, {_node, value}} = rpc(c, caller, :call, [feature, c.name, {:get, key}])
    value
  end

  defp put_all(c, feature), do: for(key <- @keys, do: put(c, hd(c.nodes), feature, key, key))

  defp assert_found(c, feature, callers) do
    for caller <- callers do
      found = for key <- @keys, do: get(c, caller, feature, key)
      assert {caller.node, found} == {caller.node, Enum.to_list(@keys)}
    end
  end

  # Work that is still moving may lose its state.
  defp assert_shared(c, feature, callers) do
    await(fn ->
      put_all(c, feature)
      assert_found(c, feature, callers)
    end)
  end

  defp logs(nodes) do
    Enum.map_join(nodes, fn
      %{kind: :beam} = node -> on(node, Sharing, :warnings, [])
      %{kind: :rust, process: process} -> Enum.join(List.wrap(OsProcess.output(process)), "\n")
    end)
  end

  defp warned?(c, nodes, pattern) do
    lines = nodes |> logs() |> String.split("\n")
    Enum.any?(lines, &(&1 =~ ~r/#{c.name}\b/ and &1 =~ Regex.compile!(pattern)))
  end

  defp await_warning(c, nodes, pattern), do: await(fn -> assert warned?(c, nodes, pattern) end)
end
