# Checks the cluster's features from the caller's side, with the same assertions for Elixir and Rust
# callees. An assertion may depend on the language only for a difference that docs/porting.md lists.
#
# Each test has a caller and two callees, which offer all features. The old callee starts first, so
# it has the name and the singleton. It is the one that crashes, drains or stops.
for {old, old_title} <- [beam: "Elixir", rust: "Rust"],
    {new, new_title} <- [beam: "Elixir", rust: "Rust"] do
  defmodule Module.concat(Parity, "#{old_title}To#{new_title}Test") do
    use Support.NodeCase, async: true

    import Support.Parity

    alias Support.Parity.{Caller, Load}
    alias Tiebeam.{Placement, Ring, Singleton}

    @moduletag :extended
    @moduletag kinds: {old, new}, callees: "#{old}_#{new}"

    # Tiebeam routes these calls, and repeats those that no callee has received.
    @routed [:pool, :ring, :singleton, :supervisor]
    # The caller finds a process, and calls it as in OTP.
    @direct [:name, :group, :service, :machine]
    @features @direct ++ @routed

    setup %{kinds: {old_kind, new_kind}} do
      caller = start_caller()
      old = start_callee(caller, old_kind, @features)
      start_children(caller, old_kind, Caller.keys())

      # Children cannot change their language, so they need a second node of their own kind.
      spares =
        if old_kind == new_kind, do: [], else: [start_callee(caller, old_kind, [:supervisor])]

      cluster = %{caller: caller, old: old, spares: spares, new_kind: new_kind}
      await_served(cluster, [old])
      cluster
    end

    test "a burst is handled in full and in order", %{caller: caller} = cluster do
      join(cluster)

      each(@features, fn feature ->
        # These three wait for each cast's delivery, so no queue builds up.
        size = if feature in [:singleton, :supervisor, :machine], do: 100, else: 10_000
        batches = [Enum.to_list(1..size) | Enum.chunk_every(1..100, 2)]

        for {node, key} <- on(caller, Caller, :survey, [feature]) do
          found = on(caller, Caller, :cast_batches, [feature, key, batches])
          assert {node, Enum.map(found, &length/1)} == {node, Enum.map(batches, &length/1)}
          assert found == batches, "#{node} reordered casts"

          calls = for item <- 1..300, do: {key, {:add, item}}
          assert Enum.uniq(on(caller, Caller, :call_many, [feature, calls])) == [ok: {node, []}]
          assert take(cluster, feature, [key]) == Enum.to_list(1..300)
        end
      end)
    end

    test "a process that crashes is replaced", %{caller: caller, old: old} = cluster do
      new = join(cluster)

      each(@features -- [:machine], fn feature ->
        key = Map.fetch!(on(caller, Caller, :survey, [feature]), old.node)
        assert {:ok, _reply} = on(caller, Caller, :call, [feature, key, {:add, 1}])
        assert {:error, {tag, _reason}} = on(caller, Caller, :call, [feature, key, :crash])

        case feature do
          :ring -> assert tag == :failed
          feature when feature in @routed -> assert tag == :down
          _direct -> assert tag == :exit
        end

        if feature in @direct, do: await_served(cluster, [old, new], [feature])
        # A failure ends one call to a ring, and the handler lives on.
        kept = if feature == :ring, do: [1], else: []
        assert take(cluster, feature, [key]) == kept
      end)

      key = Map.fetch!(on(caller, Caller, :survey, [:machine]), old.node)
      assert {:ok, _reply} = on(caller, Caller, :call, [:machine, key, {:add, 1}])
      on(caller, Caller, :kill_replica, [old.node])
      await_served(cluster, [old, new])
      assert take(cluster, :machine, [key]) == [1]

      # The replacements can take over in turn.
      stop(new)
      await_served(cluster, [old])
    end

    test "a node that crashes fails only its running calls", %{old: old} = cluster do
      new = join(cluster)
      start_load(cluster)
      await_served(cluster, [old, new])
      token = token(cluster, old)
      kill(old)
      await_served(cluster, [new])
      assert token(cluster, new) > token

      each(@features, fn feature ->
        load = stop_load(cluster, feature)
        if feature == :machine, do: assert_state_kept(cluster, feature, load)

        if feature in @routed do
          assert Enum.uniq(load.errors) -- [down: {:nodedown, old.node}] == []
          assert length(load.errors) <= Load.concurrency()
        else
          assert Enum.uniq(load.errors) -- [exit: {:nodedown, old.node}, exit: :noproc] == []
        end
      end)
    end

    test "an operator's drain fails no call, and can be undone", cluster do
      %{caller: caller, old: old} = cluster
      new = join(cluster)
      start_load(cluster)
      token = token(cluster, old)

      assert on(caller, Placement, :drain, [Parity, old.node, 60_000]) == :ok
      assert on(caller, Singleton, :step_down, [Parity, "singleton"]) == :ok
      await_served(cluster, [new], @routed)
      await_served(cluster, [old, new], @direct)
      assert token(cluster, new) > token

      assert on(caller, Placement, :uncordon, [Parity, old.node]) == :ok
      await_served(cluster, [old, new])
      assert_graceful(cluster, [])
    end

    test "a graceful stop fails no routed call, however long its cleanup", cluster do
      %{caller: caller, old: old} = cluster
      new = join(cluster)
      start_load(cluster)

      stop(caller, old, fn ->
        each(@features, fn feature ->
          # These stay listed, but a Rust node's calls exit from the start of its shutdown.
          refuses? = old.kind == :rust and feature in [:name, :group]

          await(fn ->
            errors = for {{:error, error}, _} <- on(caller, Caller, :survey, [feature]), do: error
            assert errors == if(refuses?, do: [exit: :noproc], else: [])
          end)
        end)
      end)

      await_served(cluster, [new])
      assert_graceful(cluster, [old])
    end

    test "a canary, its rollout and a rollback fail no routed call", cluster do
      %{caller: caller, old: old} = cluster
      start_load(cluster)
      new = join(cluster)

      pool = {Parity, {:pool, "pool"}}
      assert on(caller, Placement, :weight, [pool, new.node, 10]) == :ok

      # The canary's expected share is 18 calls, and would be 100 without its weight.
      await(fn ->
        results = on(caller, Caller, :call_many, [:pool, List.duplicate({:any, :ping}, 200)])
        assert Enum.count(results, &(&1 == {:ok, {new.node, []}})) in 1..45
      end)

      assert on(caller, Placement, :weight, [pool, new.node, 100]) == :ok
      stop(old)
      await_served(cluster, [new])

      restored = start_callee(caller, old.kind, @features)
      await_served(cluster, [new, restored])
      stop(new)
      await_served(cluster, [restored])
      assert_graceful(cluster, [old, new])
    end

    test "a server that two nodes start at once ends for good", cluster do
      %{caller: caller, old: old} = cluster
      callees = [old.node, join(cluster).node]
      holders = &on(caller, Caller, :holders, [[caller.node | callees], &1])

      duplicated =
        Stream.iterate(1, &(&1 + 1))
        |> Stream.filter(&on(caller, Caller, :open, [callees, &1]))
        |> Enum.take(5)

      for name <- duplicated do
        await(fn -> assert match?([pid] when is_pid(pid), holders.(name)) end)
        assert on(caller, GenServer, :stop, holders.(name)) == :ok
        # A standby would have the name as soon as its node saw it free.
        await(fn -> assert holders.(name) == [nil] end)
      end
    end

    # These need only one callee.
    if old == new do
      test "a slow cast delays its own key, and keeps its order", %{caller: caller} = cluster do
        [busy | others] = Enum.to_list(Caller.keys())
        partition = &on(caller, Ring, :partition_for, [{Parity, "ring"}, &1])
        blocker = on(caller, :erlang, :spawn, [Process, :sleep, [:infinity]])
        casts = [{:wait, blocker} | Enum.map(1..20, &{:add, &1})]
        assert on(caller, Caller, :cast_all, [:ring, busy, casts]) == :ok

        await(fn -> assert {_, [_call]} = on(caller, Process, :info, [blocker, :messages]) end)
        # An Elixir partition handles one request at a time.
        waits? = &(cluster.old.kind == :beam and partition.(&1) == partition.(busy))
        assert take(cluster, :ring, Enum.reject(others, waits?)) == []

        on(caller, Process, :exit, [blocker, :kill])
        assert {:ok, {_node, items}} = on(caller, Caller, :call, [:ring, busy, :take])
        assert items == Enum.to_list(1..20)
      end

      test "a handler that fails while it holds its state keeps serving", cluster do
        %{caller: caller, old: old} = cluster
        partition = &on(caller, Ring, :partition_for, [{Parity, "ring"}, &1])
        other = Enum.find(Caller.keys(), &(partition.(&1) != partition.(1)))
        assert {:ok, _reply} = on(caller, Caller, :call, [:ring, other, {:add, 7}])

        assert {:error, {:failed, _text}} = on(caller, Caller, :call, [:ring, 1, :crash])
        await_served(cluster, [old], [:ring])
        assert on(caller, Caller, :cast_all, [:ring, 1, [:crash]]) == :ok
        await_served(cluster, [old], [:ring])
        assert take(cluster, :ring, Caller.keys()) == [7]
      end

      test "a direct call during a shutdown is served, or exits", %{caller: caller, old: old} do
        stop(caller, old, fn ->
          each(@direct, fn feature ->
            outcomes = caller |> on(Caller, :survey, [feature]) |> Map.keys()
            assert outcomes -- [old.node, {:error, {:exit, :noproc}}] == []
          end)
        end)
      end
    end

    # Starts the new callee, which takes its share, but neither the name nor the singleton.
    defp join(%{caller: caller, old: old} = cluster) do
      new = start_callee(caller, cluster.new_kind, @features)
      await_served(cluster, [old, new])
      await_served(cluster, [old], [:name, :singleton])
      start_children(caller, old.kind, 101..120)
      new
    end

    # Waits until every call succeeds, and exactly these callees serve them.
    defp await_served(cluster, callees, features \\ @features) do
      nodes = fn callees -> callees |> Enum.map(& &1.node) |> Enum.sort() end
      supervisors = Enum.filter(callees ++ cluster.spares, &(&1.kind == cluster.old.kind))

      each(features, fn feature ->
        await(fn ->
          serving = cluster.caller |> on(Caller, :survey, [feature]) |> Map.keys() |> Enum.sort()

          case feature do
            :supervisor -> assert serving == nodes.(supervisors)
            one when one in [:name, :singleton] -> assert serving in Enum.map(callees, &[&1.node])
            _shared -> assert serving == nodes.(callees)
          end
        end)
      end)
    end

    # Returns the fencing token of the singleton, which must be active on this callee.
    defp token(%{caller: caller}, %{node: node}) do
      assert {^node, token} = on(caller, Singleton, :owner, [{Parity, "singleton"}])
      token
    end

    defp start_load(%{caller: caller}),
      do: for(feature <- @features, do: {:ok, _pid} = on(caller, Load, :start, [feature]))

    # Whatever has happened, no call was handled twice.
    defp stop_load(%{caller: caller}, feature) do
      load = on(caller, Load, :stop, [feature])
      assert load.acknowledged != []
      assert load.handled -- Enum.uniq(load.handled) == []
      # A command has no side effects.
      if feature != :machine, do: assert(load.acknowledged -- load.handled == [])
      load
    end

    # No state was lost, and only direct calls to the `stopped` callees have failed.
    defp assert_graceful(cluster, stopped) do
      each(@features, fn feature ->
        load = stop_load(cluster, feature)
        excused? = fn error -> feature in @direct and Enum.any?(stopped, &stopped?(error, &1)) end
        assert Enum.reject(load.errors, excused?) == []
        if feature in [:supervisor, :machine], do: assert_state_kept(cluster, feature, load)
      end)
    end

    defp stopped?({:exit, reason}, callee),
      do: reason in [:noproc, :shutdown, {:nodedown, callee.node}]

    defp stopped?(_error, _callee), do: false

    defp assert_state_kept(cluster, feature, load) do
      items = take(cluster, feature, Caller.keys())
      assert load.acknowledged -- items == []
      assert items -- Enum.uniq(items) == []
    end

    defp take(%{caller: caller}, feature, keys) do
      caller
      |> on(Caller, :call_many, [feature, Enum.map(keys, &{&1, :take})])
      |> Enum.flat_map(fn result ->
        assert {:ok, {_node, items}} = result
        items
      end)
      |> Enum.sort()
    end
  end
end
