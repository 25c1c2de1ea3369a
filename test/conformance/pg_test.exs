# Process groups: `pg` on U and on BEAM nodes.
for kind <- Support.Target.kinds() do
  defmodule Support.Target.module(Conformance.PgTest, kind) do
    use Support.Case, async: true, kind: kind

    # The test node is connected to every U, so each test has its own scope.
    defp scope do
      name = :"pg_test_#{System.unique_integer([:positive])}"
      start_supervised!(%{id: name, start: {:pg, :start_link, [name]}, restart: :temporary})
      name
    end

    defp shared_scope(u) do
      scope = scope()
      assert Target.on(u, :pg_start, [scope]) == :ok
      scope
    end

    defp process,
      do: start_supervised!({Task, fn -> Process.sleep(:infinity) end}, id: make_ref())

    # Starts a process on U that joins a group of a scope.
    defp join(u, scope, group) do
      pid = Target.on(u, :spawn_echo, [])
      assert Target.on(u, :pg, :join, [scope, group, pid]) == :ok
      pid
    end

    # Waits until both sides see exactly these members, including duplicates.
    defp agree(u, scope, group, members) do
      members = Enum.sort(members)
      eventually(fn -> Enum.sort(:pg.get_members(scope, group)) == members end)
      eventually(fn -> Enum.sort(Target.on(u, :pg, :get_members, [scope, group])) == members end)

      for node <- [node(), u.node] do
        local = Enum.filter(members, &(node(&1) == node))
        assert Enum.sort(:rpc.call(node, :pg, :get_local_members, [scope, group])) == local
        lister = if node == u.node, do: u, else: &apply(:pg, &1, &2)
        assert group in groups(lister, scope) == (members != [])
        assert group in :rpc.call(node, :pg, :which_local_groups, [scope]) == (local != [])
      end
    end

    # Returns the groups of U, or of the BEAM node whose `:pg` the function calls. OTP 29.0 keeps
    # listing a group whose last member was on another node.
    defp groups(%Target{kind: :rust} = u, scope),
      do: Enum.sort(Target.on(u, :pg, :which_groups, [scope]))

    defp groups(%Target{} = u, scope), do: groups(&Target.on(u, :pg, &1, &2), scope)

    defp groups(pg, scope) do
      listed = Enum.sort(pg.(:which_groups, [scope]))

      if Support.Releases.own() == 29,
        do: Enum.reject(listed, &(pg.(:get_members, [scope, &1]) == [])),
        else: listed
    end

    # Starts a peer that runs the default scope.
    defp start_peer(opts \\ []),
      do: Beam.start_peer(opts[:node] || Net.name("p"), args: ["-kernel", "start_pg", "true"])

    defp process_on(p), do: Beam.on(p, :erlang, :spawn, [:timer, :sleep, [:infinity]])

    defp agree_with_peer(u, p, group, members) do
      members = Enum.sort(members)
      eventually(fn -> Enum.sort(Beam.on(p, :pg, :get_members, [group])) == members end)
      eventually(fn -> Enum.sort(Target.on(u, :pg_members, [group])) == members end)
    end

    describe "members (#{kind})" do
      test "check 68: members merge on connect and vanish on disconnect" do
        u = Target.start(@kind)
        p = start_peer()
        [u1, u2] = for _ <- 1..2, do: Target.on(u, :pg_join, [:g])
        only_u = Target.on(u, :pg_join, [{:only, u.node}])
        [p1, p2] = for _ <- 1..2, do: process_on(p)
        assert Beam.on(p, :pg, :join, [:g, [p1, p2]]) == :ok
        assert Beam.on(p, :pg, :join, [:only_p, p1]) == :ok

        for _ <- 1..3 do
          assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
          agree_with_peer(u, p, :g, [u1, u2, p1, p2])
          agree_with_peer(u, p, {:only, u.node}, [only_u])
          agree_with_peer(u, p, :only_p, [p1])

          assert Beam.on(p, :erlang, :disconnect_node, [u.node])

          eventually(fn ->
            # An in-flight `global` hello may reconnect the nodes.
            Beam.on(p, :erlang, :disconnect_node, [u.node])

            Enum.sort(Beam.on(p, :pg, :get_members, [:g])) == Enum.sort([p1, p2]) and
              groups(&Beam.on(p, :pg, &1, &2), :pg) == [:g, :only_p] and
              Enum.sort(Target.on(u, :pg_members, [:g])) == Enum.sort([u1, u2])
          end)
        end
      end

      test "check 68: joins and leaves replicate both ways", %{u: u} do
        scope = shared_scope(u)
        local = process()
        remote = join(u, scope, "g")
        assert :pg.join(scope, "g", local) == :ok
        agree(u, scope, "g", [local, remote])

        assert :pg.leave(scope, "g", local) == :ok
        agree(u, scope, "g", [remote])
        assert Target.on(u, :pg, :leave, [scope, "g", remote]) == :ok
        agree(u, scope, "g", [])
      end

      test "check 68: batched and repeated joins replicate", %{u: u} do
        scope = shared_scope(u)
        [a, b, c] = for _ <- 1..3, do: process()
        [x, y, z] = for _ <- 1..3, do: Target.on(u, :spawn_echo, [])
        assert :pg.join(scope, :g, [a, b, a]) == :ok
        assert Target.on(u, :pg, :join, [scope, :g, [x, y, x]]) == :ok
        assert Target.on(u, :pg, :join, [scope, :g, x]) == :ok
        agree(u, scope, :g, [a, a, b, x, x, x, y])

        # `leave` ignores non-members if at least one process is a member.
        assert :pg.leave(scope, :g, [a, b]) == :ok
        assert Target.on(u, :pg, :leave, [scope, :g, [x, y, x, z]]) == :ok
        agree(u, scope, :g, [a, x])
        assert Target.on(u, :pg, :leave, [scope, :g, [y, z]]) == :not_joined
        assert Target.on(u, :pg, :leave, [scope, :other, x]) == :not_joined
        assert :pg.leave(scope, :g, [c]) == :not_joined
        assert Target.on(u, :pg, :leave, [scope, :g, x]) == :ok
        assert :pg.leave(scope, :g, a) == :ok
        agree(u, scope, :g, [])
      end

      test "check 68: the fixture's pg functions manage members", %{u: u} do
        group = {:group, make_ref()}
        pid = Target.on(u, :pg_join, [group])
        assert Target.on(u, :pg_members, [group]) == [pid]
        assert Target.on(u, :pg_leave, [group, pid]) == :ok
        assert Target.on(u, :pg_leave, [group, pid]) == :not_joined
        assert Target.on(u, :pg_members, [group]) == []
      end

      test "check 68: an exited process leaves all groups", %{u: u} do
        scope = shared_scope(u)
        {local, remote} = {process(), join(u, scope, :a)}
        assert :pg.join(scope, :a, local) == :ok

        for {group, times} <- [b: 1, c: 3], _ <- 1..times do
          assert :pg.join(scope, group, local) == :ok
          assert Target.on(u, :pg, :join, [scope, group, remote]) == :ok
        end

        agree(u, scope, :c, List.duplicate(local, 3) ++ List.duplicate(remote, 3))
        send(remote, {:stop, :done})

        for {group, times} <- [a: 1, b: 1, c: 3],
            do: agree(u, scope, group, List.duplicate(local, times))

        Process.exit(local, :kill)
        for group <- [:a, :b, :c], do: agree(u, scope, group, [])

        # A dead process joins and immediately leaves.
        assert Target.on(u, :pg, :join, [scope, :a, remote]) == :ok
        agree(u, scope, :a, [])
      end

      test "check 68: only local processes can join", %{u: u} do
        scope = shared_scope(u)

        for {function, arguments} <- [join: [scope, :g, self()], leave: [scope, :g, [self()]]] do
          sender = self()

          assert {:badrpc, {:EXIT, {{:nolocal, ^sender}, [_ | _]}}} =
                   nolocal(Target.try_on(u, :pg, function, arguments))
        end

        agree(u, scope, :g, [])
      end

      # Errors raised by a Rust node have no stack trace.
      defp nolocal({:badrpc, {:EXIT, {reason, []}}}), do: {:badrpc, {:EXIT, {reason, [:none]}}}
      defp nolocal(reply), do: reply

      test "check 68: any term is a distinct group name", %{u: u} do
        scope = shared_scope(u)

        groups = [
          1,
          1.0,
          0.0,
          -1,
          Integer.pow(2, 70),
          "1",
          ~c"1",
          :"1",
          :"",
          [],
          {},
          %{},
          %{a: 1, b: [2]},
          [1 | 2],
          <<1::3>>,
          self(),
          make_ref(),
          {:"Elixir.Phoenix", "rooms:lobby", nil},
          &Enum.map/2,
          fn -> u.node end,
          nested(100),
          String.duplicate("long", 1_000)
        ]

        members =
          for group <- groups do
            {local, remote} = {process(), join(u, scope, group)}
            assert :pg.join(scope, group, local) == :ok
            [local, remote]
          end

        for {group, members} <- Enum.zip(groups, members), do: agree(u, scope, group, members)

        for {group, [local, remote]} <- Enum.zip(groups, members) do
          assert :pg.leave(scope, group, local) == :ok
          assert Target.on(u, :pg, :leave, [scope, group, remote]) == :ok
        end

        for group <- groups, do: agree(u, scope, group, [])
        eventually(fn -> groups(&apply(:pg, &1, &2), scope) == [] end)
        eventually(fn -> groups(u, scope) == [] end)
      end

      @tag :full
      test "check 68: thousands of members and groups replicate", %{u: u} do
        scope = shared_scope(u)
        local = for _ <- 1..500, do: spawn_link(fn -> Process.sleep(:infinity) end)
        remote = for _ <- 1..500, do: Target.on(u, :spawn_echo, [])
        assert :pg.join(scope, :many, local) == :ok
        assert Target.on(u, :pg, :join, [scope, :many, remote]) == :ok
        agree(u, scope, :many, local ++ remote)
        for i <- 1..2_000, do: assert(:pg.join(scope, {:room, i}, hd(local)) == :ok)

        for i <- 1..2_000,
            do: assert(Target.on(u, :pg, :join, [scope, {:room, i}, hd(remote)]) == :ok)

        agree(u, scope, {:room, 2_000}, [hd(local), hd(remote)])
        for pid <- remote, do: send(pid, {:stop, :done})
        agree(u, scope, :many, local)
        agree(u, scope, {:room, 2_000}, [hd(local)])
      end
    end

    describe "restarts (#{kind})" do
      test "check 69: a restarted U replaces its members" do
        u = Target.start(@kind)
        p = start_peer()
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
        on_p = process_on(p)
        assert Beam.on(p, :pg, :join, [:g, on_p]) == :ok
        old = Target.on(u, :pg_join, [:g])
        agree_with_peer(u, p, :g, [old, on_p])

        Target.kill(u)
        eventually(fn -> Beam.on(p, :pg, :get_members, [:g]) == [on_p] end)
        restarted = Target.start(@kind, node: u.node)
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
        new = Target.on(restarted, :pg_join, [:g])
        agree_with_peer(restarted, p, :g, [new, on_p])
      end

      test "check 69: an undetected restart of U replaces its members" do
        u = Target.start(@kind)
        p = start_peer()
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
        for _ <- 1..10, do: Target.on(u, :pg_join, [:g])
        eventually(fn -> length(Beam.on(p, :pg, :get_members, [:g])) == 10 end)
        Target.kill(u)
        restarted = Target.start(@kind, node: u.node)
        new = Target.on(restarted, :pg_join, [:g])
        # U must initiate scope discovery: nothing on P requested the connection.
        assert Target.on(restarted, :net_adm, :ping, [p.node]) == :pong
        agree_with_peer(restarted, p, :g, [new])
      end

      test "check 69: a restarted scope on P resyncs" do
        u = Target.start(@kind)
        p = start_peer()
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
        on_p = process_on(p)
        assert Beam.on(p, :pg, :join, [:g, on_p]) == :ok
        on_u = Target.on(u, :pg_join, [:g])
        agree_with_peer(u, p, :g, [on_p, on_u])

        # A restarted scope loses its own members, as in OTP.
        old = Beam.on(p, :erlang, :whereis, [:pg])
        Beam.on(p, :erlang, :exit, [old, :kill])

        eventually(fn ->
          is_pid(Beam.on(p, :erlang, :whereis, [:pg])) and
            Beam.on(p, :erlang, :whereis, [:pg]) != old
        end)

        agree_with_peer(u, p, :g, [on_u])
        assert Beam.on(p, :pg, :join, [:g, on_p]) == :ok
        agree_with_peer(u, p, :g, [on_p, on_u])
      end

      test "check 69: a restarted P resyncs" do
        u = Target.start(@kind)
        node = Net.name("p")
        on_u = Target.on(u, :pg_join, [:g])

        for _ <- 1..2 do
          p = start_peer(node: node)
          assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
          on_p = process_on(p)
          assert Beam.on(p, :pg, :join, [:g, on_p]) == :ok
          agree_with_peer(u, p, :g, [on_p, on_u])
          stop_supervised!(node)
          eventually(fn -> Target.on(u, :pg_members, [:g]) == [on_u] end)
        end
      end
    end

    describe "scopes (#{kind})" do
      test "check 70: different scopes are isolated", %{u: u} do
        [one, two] = for _ <- 1..2, do: shared_scope(u)
        local = process()
        remote = join(u, one, :g)
        assert :pg.join(two, :g, local) == :ok
        agree(u, one, :g, [remote])
        agree(u, two, :g, [local])
      end

      test "check 70: a scope started later on U syncs", %{u: u} do
        scope = scope()
        local = process()
        assert :pg.join(scope, :g, local) == :ok
        assert Target.on(u, :pg_start, [scope]) == :ok
        remote = join(u, scope, :g)
        agree(u, scope, :g, [local, remote])
      end

      test "check 70: a scope started later on P syncs", %{u: u} do
        name = :"pg_test_#{System.unique_integer([:positive])}"
        assert Target.on(u, :pg_start, [name]) == :ok
        remote = join(u, name, :g)

        for _ <- 1..3 do
          {:ok, scope} = :pg.start(name)
          local = process()
          assert :pg.join(name, :g, local) == :ok
          agree(u, name, :g, [local, remote])
          GenServer.stop(scope)
          eventually(fn -> Target.on(u, :pg, :get_members, [name, :g]) == [remote] end)
        end
      end

      test "check 70: requests to a missing scope fail", %{u: u} do
        assert Target.on(u, :pg, :get_members, [:no_such_scope, :g]) == []
        pid = Target.on(u, :spawn_echo, [])

        assert {:badrpc, {:EXIT, {:noproc, {:gen_server, :call, [:no_such_scope, _, :infinity]}}}} =
                 Target.try_on(u, :pg, :join, [:no_such_scope, :g, pid])
      end
    end

    describe "protocol (#{kind})" do
      test "check 71: scopes converge under random operations", %{u: u} do
        scope = shared_scope(u)
        before = Process.whereis(scope)
        fuzz(u, scope, seed(), fn step -> step <= 400 end)

        for group <- Target.on(u, :pg, :which_groups, [scope]),
            do: agree(u, scope, group, Target.on(u, :pg, :get_members, [scope, group]))

        assert Process.whereis(scope) == before
      end

      # Rust only: OTP's scope may send a leave before its initial sync, which crashes the peer's
      # scope.
      if kind == :rust do
        # Allows for a large `TIEBEAM_ROUNDS`.
        @tag timeout: 600_000
        test "check 71: scopes converge despite repeated disconnects" do
          u = Target.start(@kind)
          p = start_peer()
          before = Beam.on(p, :erlang, :whereis, [:pg])
          cutting = :atomics.new(1, [])
          seed = seed()

          fuzzing =
            Task.async(fn -> fuzz(u, :pg, seed, fn _ -> :atomics.get(cutting, 1) == 0 end) end)

          for _ <- 1..("TIEBEAM_ROUNDS" |> System.get_env("50") |> String.to_integer()) do
            assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
            # Disconnect at a random point in the exchange.
            Process.sleep(:rand.uniform(20) - 1)
            Beam.on(p, :erlang, :disconnect_node, [u.node])
          end

          :atomics.put(cutting, 1, 1)
          Task.await(fuzzing, :infinity)
          assert Beam.on(p, :erlang, :whereis, [:pg]) == before
          groups = Target.on(u, :pg, :which_groups, [])
          assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong

          for group <- groups,
              do: agree_with_peer(u, p, group, Target.on(u, :pg_members, [group]))

          eventually(fn -> groups(&Beam.on(p, :pg, &1, &2), :pg) == groups(u, :pg) end)
        end
      end

      # Starts four clients that make seeded random calls to U's scope while `continue?` holds.
      defp fuzz(u, scope, seed, continue?) do
        work = fn client ->
          :rand.seed(:exsss, {seed, client, 0})

          Stream.iterate(1, &(&1 + 1))
          |> Stream.take_while(continue?)
          |> Enum.reduce([], fn _, pids -> step(u, scope, pids) end)
        end

        1..4 |> Task.async_stream(work, timeout: :infinity) |> Stream.run()
      end

      # Returns the seed, which a failed test prints.
      defp seed do
        seed =
          String.to_integer(System.get_env("TIEBEAM_SEED") || "#{ExUnit.configuration()[:seed]}")

        Support.FailureLog.add(
          {Support.FailureLog.scope(), "the clients"},
          "replay with TIEBEAM_SEED=#{seed}\n"
        )

        seed
      end

      # There are few groups, and all clients use them, so they are emptied and filled all the
      # time.
      @groups [:a, "a", 1, 1.0, {:a, 1}]

      defp step(u, scope, pids) do
        group = Enum.random(@groups)

        case :rand.uniform(10) do
          n when n <= 2 or pids == [] ->
            pid = Target.on(u, :spawn_echo, [])
            :ok = Target.on(u, :pg, :join, [scope, group, pid])
            [pid | pids]

          n when n <= 4 ->
            # Some of the processes are dead.
            :ok = Target.on(u, :pg, :join, [scope, group, some(pids)])
            pids

          n when n <= 8 ->
            # Most of the processes are not members.
            members = if n == 8, do: Enum.random(pids), else: some(pids)
            assert Target.on(u, :pg, :leave, [scope, group, members]) in [:ok, :not_joined]
            pids

          9 ->
            send(Enum.random(pids), {:stop, :done})
            pids

          10 ->
            assert Target.on(u, :pg, :leave, [scope, {:never, make_ref()}, pids]) == :not_joined
            Enum.take(pids, 20)
        end
      end

      defp some(pids), do: for(_ <- 1..:rand.uniform(5), do: Enum.random(pids))

      # Rust only: OTP's scope sends such a peer joins and leaves before its initial sync.
      if kind == :rust do
        test "check 71: an unsolicited sync is answered before any update", %{u: u} do
          scope = shared_scope(u)
          remote = join(u, scope, :before)
          raw = RawPeer.connect!(u.node)
          {sender, on_u} = {RawPeer.pid(raw, 3), Target.on(u, :erlang, :whereis, [scope])}
          RawPeer.receive_until(raw, fn _, message -> message == {:discover, on_u} end)
          # U does not know the peer's scope yet.
          assert Target.on(u, :pg, :join, [scope, :before, remote]) == :ok
          assert messages(RawPeer.round_trip(raw), sender) == []

          RawPeer.send_signal(
            raw,
            {22, sender, on_u},
            {:"$gen_cast", {:sync, sender, [{:g, [sender]}]}}
          )

          RawPeer.receive_until(raw, fn control, _ -> match?({19, ^on_u, ^sender, _}, control) end)

          assert Target.on(u, :pg, :get_members, [scope, :g]) == [sender]
          assert Target.on(u, :pg, :join, [scope, :after, remote]) == :ok
          assert Target.on(u, :pg, :leave, [scope, :before, remote]) == :ok

          assert messages(RawPeer.round_trip(raw), sender) == [
                   {:"$gen_cast", {:sync, on_u, [{:before, [remote, remote]}]}},
                   {:join, on_u, :after, remote},
                   {:leave, on_u, remote, [:before]}
                 ]

          RawPeer.send_signal(raw, {22, sender, on_u}, {:discover, sender})

          {{:"$gen_cast", {:sync, ^on_u, groups}}, _} =
            RawPeer.receive_until(raw, fn control, message ->
              elem(control, 2) == sender and message
            end)

          assert Enum.sort(groups) == [after: [remote], before: [remote]]
        end

        defp messages(signals, to),
          do: for({{op, _, ^to}, message} when op in [2, 22] <- signals, do: message)
      end

      # The scope of a BEAM node crashes on most of these terms.
      if kind == :rust do
        test "check 71: unknown messages are harmless", %{u: u} do
          scope = shared_scope(u)
          remote = join(u, scope, :g)
          agree(u, scope, :g, [remote])
          before = Target.on(u, :erlang, :whereis, [scope])
          on_p = Process.whereis(scope)

          for malformed <- [
                :hello,
                {:discover, :nobody},
                {:discover, on_p, 2},
                {:leave, on_p, self(), [:never]},
                {:leave, self(), self(), [:g]},
                {:join, on_p, :g},
                {:join, on_p, :g, [self() | :improper]},
                {:join, on_p, :g, [remote]},
                {:nodeup, node()},
                {:DOWN, make_ref(), :process, on_p, :noconnection}
              ] do
            send({scope, u.node}, malformed)
            GenServer.cast({scope, u.node}, malformed)
          end

          assert GenServer.call({scope, u.node}, {:join_local, :g, self()}) == {:error, :notsup}
          assert Target.on(u, :erlang, :whereis, [scope]) == before
          agree(u, scope, :g, [remote])
        end
      end
    end

    describe "monitors (#{kind})" do
      test "check 72: pg:monitor on P sees U's joins and leaves", %{u: u} do
        scope = shared_scope(u)
        first = join(u, scope, :g)
        agree(u, scope, :g, [first])
        assert {group, [^first]} = :pg.monitor(scope, :g)
        assert {scope_monitor, %{g: [^first]}} = :pg.monitor_scope(scope)

        second = join(u, scope, :g)
        for ref <- [group, scope_monitor], do: assert_receive({^ref, :join, :g, [^second]})
        other = join(u, scope, :h)
        assert_receive {^scope_monitor, :join, :h, [^other]}
        assert Target.on(u, :pg, :join, [scope, :g, [first, second]]) == :ok
        for ref <- [group, scope_monitor], do: assert_receive({^ref, :join, :g, [_, _]})

        assert Target.on(u, :pg, :leave, [scope, :g, first]) == :ok
        for ref <- [group, scope_monitor], do: assert_receive({^ref, :leave, :g, [^first]})
        send(other, {:stop, :done})
        assert_receive {^scope_monitor, :leave, :h, [^other]}
        # The process has joined twice.
        send(second, {:stop, :done})

        for ref <- [group, scope_monitor] do
          assert_receive {^ref, :leave, :g, [^second | _] = left}
          if left == [second], do: assert_receive({^ref, :leave, :g, [^second]})
        end

        refute_received {^group, _, :h, _}
      end
    end

    describe "Phoenix.PubSub (#{kind})" do
      # The adapter has its own scope and one group, whose members are the workers, one per node.
      # A broadcast goes to the members on other nodes, which pass it on to their own subscribers.
      defmodule Worker do
        @moduledoc "The worker of one node, with one subscriber."
        use GenServer

        def start_link({scope, group, subscriber}),
          do: GenServer.start_link(__MODULE__, {scope, group, subscriber})

        @impl true
        def init({scope, group, subscriber}) do
          :ok = :pg.join(scope, group, self())
          {:ok, subscriber}
        end

        @impl true
        def handle_info({:forward_to_local, topic, message, _dispatcher}, subscriber) do
          send(subscriber, {:broadcast, topic, message})
          {:noreply, subscriber}
        end
      end

      test "check 76: broadcasts reach remote members in order", %{u: u} do
        {scope, group} = {shared_scope(u), MyApp.PubSub.Adapter}

        workers =
          for _ <- 1..2, do: start_supervised!({Worker, {scope, group, self()}}, id: make_ref())

        remote = join(u, scope, group)
        agree(u, scope, group, [remote | workers])

        # Broadcasts from the test node. U's member echoes each message.
        for i <- 1..200, pid <- :pg.get_members(scope, group), node(pid) != node() do
          send(pid, {self(), {:forward_to_local, "rooms:lobby", i, Phoenix.PubSub}})
        end

        for i <- 1..200, do: assert_receive({^remote, {:forward_to_local, "rooms:lobby", ^i, _}})

        # Broadcasts from U.
        for i <- 1..50,
            pid <- Target.on(u, :pg, :get_members, [scope, group]),
            node(pid) != u.node do
          message = {:forward_to_local, "rooms:lobby", %{id: i}, Phoenix.PubSub}
          assert Target.on(u, :send, [pid, message]) == :ok
        end

        for i <- 1..50, _ <- workers, do: assert_receive({:broadcast, "rooms:lobby", %{id: ^i}})
      end

      test "check 76: epmd discovery finds U and its members" do
        u = Target.start(@kind)
        on_u = Target.on(u, :pg_join, [MyApp.PubSub.Adapter])
        p = start_peer()
        {:ok, names} = Beam.on(p, :erl_epmd, :names, [~c"127.0.0.1"])
        found = for {name, _port} <- names, do: :"#{name}@127.0.0.1"
        assert u.node in found
        assert Beam.on(p, :net_kernel, :connect_node, [u.node])
        assert u.node in Beam.on(p, :erlang, :nodes, [])
        agree_with_peer(u, p, MyApp.PubSub.Adapter, [on_u])
      end
    end
  end
end
