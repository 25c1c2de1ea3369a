# Links, monitors, exit signals and spawn requests between the test node and U, in both
# directions.
for kind <- Support.Target.kinds() do
  defmodule Support.Target.module(Conformance.SignalsTest, kind) do
    use Support.Case, async: true, kind: kind

    # Starts a process on U that replies like `echo`, and exits with Reason on {stop, Reason}.
    defp spawn_echo(u), do: Target.on(u, :spawn_echo, [])

    # Returns the pid of an exited process on U.
    defp dead(u) do
      pid = spawn_echo(u)
      ref = Process.monitor(pid)
      Process.exit(pid, :kill)
      assert_receive {:DOWN, ^ref, :process, ^pid, :killed}
      pid
    end

    # Returns a pid of U with a stale creation.
    defp stale_pid(u), do: stale(spawn_echo(u))

    # Waits until all earlier signals of `pid` to this process have arrived.
    defp round_trip(pid) do
      unique = make_ref()
      send(pid, {self(), unique})
      assert_receive {_, ^unique}
    end

    # Returns a function that checks that the connection has not been replaced meanwhile.
    defp watch_connection(u) do
      true = Node.monitor(u.node, true)
      fn -> refute_received {:nodedown, _} end
    end

    describe "monitors on U (#{kind})" do
      for reason <- [:normal, :shutdown, {:shutdown, "why"}, :kill, {:crashed, [1, 2.5, "three"]}] do
        @reason reason
        test "check 31: a monitor reports the exit reason #{inspect(reason)}", %{u: u} do
          pid = spawn_echo(u)
          ref = Process.monitor(pid)
          send(pid, {:stop, @reason})
          reason = @reason
          assert_receive {:DOWN, ^ref, :process, ^pid, ^reason}
        end
      end

      test "check 31: a registered name can be monitored", %{u: u} do
        ref = Process.monitor({:echo, u.node})
        round_trip({:echo, u.node})
        refute_received {:DOWN, ^ref, _, _, _}
        assert Process.demonitor(ref, [:flush, :info])
      end

      test "check 31: dead, stale and unknown targets report noproc", %{u: u} do
        node = u.node

        for pid <- [dead(u), stale_pid(u)] do
          ref = Process.monitor(pid)
          assert_receive {:DOWN, ^ref, :process, ^pid, :noproc}
        end

        ref = Process.monitor({:no_such_name, node})
        assert_receive {:DOWN, ^ref, :process, {:no_such_name, ^node}, :noproc}
      end

      test "check 31: each of many monitors fires once", %{u: u} do
        pid = spawn_echo(u)
        refs = for _ <- 1..500, do: Process.monitor(pid)
        send(pid, {:stop, :done})
        for ref <- refs, do: assert_receive({:DOWN, ^ref, :process, ^pid, :done})
        refute_received {:DOWN, _, _, _, _}
      end

      test "check 31: a disconnect reports noconnection" do
        u = Target.start(@kind)
        pid = spawn_echo(u)
        by_pid = Process.monitor(pid)
        by_name = Process.monitor({:echo, u.node})
        round_trip(pid)
        Node.disconnect(u.node)
        assert_receive {:DOWN, ^by_pid, :process, ^pid, :noconnection}
        node = u.node
        assert_receive {:DOWN, ^by_name, :process, {:echo, ^node}, :noconnection}
      end

      test "check 32: demonitor with flush discards a concurrent exit", %{u: u} do
        for _ <- 1..300 do
          pid = spawn_echo(u)
          ref = Process.monitor(pid)
          Process.exit(pid, :race)
          Process.demonitor(ref, [:flush])
          second = Process.monitor(pid)
          assert_receive {:DOWN, ^second, :process, ^pid, reason} when reason in [:race, :noproc]
          refute_received {:DOWN, ^ref, _, _, _}
        end
      end

      test "check 32: a removed monitor does not fire", %{u: u} do
        pid = spawn_echo(u)
        for _ <- 1..200, do: pid |> Process.monitor() |> Process.demonitor()
        kept = Process.monitor(pid)
        send(pid, {:stop, :end})
        assert_receive {:DOWN, ^kept, :process, ^pid, :end}
        refute_received {:DOWN, _, _, _, _}
      end
    end

    describe "monitors from U (#{kind})" do
      test "check 31, 39: BEAM pids and names can be monitored", %{u: u} do
        for reason <- [:normal, {:shutdown, 1}, {:crashed, "because"}] do
          pid = spawn(fn -> receive do: (:stop -> exit(reason)) end)
          Target.on(u, :watch, [pid, self()])
          assert_receive {:watching, watcher} when node(watcher) == u.node
          send(pid, :stop)
          assert_receive {:down, ^pid, ^reason}
        end

        name = :"watched_#{System.unique_integer([:positive])}"
        pid = spawn(fn -> receive do: (:stop -> exit(:by_name)) end)
        Process.register(pid, name)
        target = {name, node()}
        Target.on(u, :watch_name, [target, self()])
        assert_receive {:watching, _}
        send(pid, :stop)
        assert_receive {:down, ^target, :by_name}
      end

      test "check 31, 39: a missing process reports noproc", %{u: u} do
        dead = spawn(fn -> :ok end)
        eventually(fn -> not Process.alive?(dead) end)
        Target.on(u, :watch, [dead, self()])
        assert_receive {:down, ^dead, :noproc}

        stale = stale(self())
        Target.on(u, :watch, [stale, self()])
        assert_receive {:down, ^stale, :noproc}

        target = {:no_such_name, node()}
        Target.on(u, :watch_name, [target, self()])
        assert_receive {:down, ^target, :noproc}
      end

      test "check 31, 39: an unreachable node reports noconnection", %{u: u} do
        target = {:anybody, Net.name("absent")}
        Target.on(u, :watch_name, [target, self()])
        assert_receive {:down, ^target, :noconnection}
      end

      test "check 32, 39: a removed monitor does not fire", %{u: u} do
        pid = spawn(fn -> receive do: (:stop -> exit(:late)) end)
        Target.on(u, :monitor_then_demonitor, [pid, self()])
        assert_receive {:demonitored, _}
        send(pid, :stop)
        assert_receive quiet when quiet == :quiet or elem(quiet, 0) == :unexpected
        assert quiet == :quiet
      end
    end

    describe "links (#{kind})" do
      test "check 33: an exit on U signals the BEAM process", %{u: u} do
        Process.flag(:trap_exit, true)

        for reason <- [:normal, :shutdown, {:shutdown, 1}, {:crashed, %{why: "x"}}, :kill] do
          pid = spawn_echo(u)
          Process.link(pid)
          send(pid, {:stop, reason})
          assert_receive {:EXIT, ^pid, ^reason}
        end

        pid = spawn_echo(u)
        Process.link(pid)
        Process.exit(pid, :kill)
        assert_receive {:EXIT, ^pid, :killed}
      end

      test "check 33: only abnormal exits kill a linked BEAM process", %{u: u} do
        for {reason, expected} <- [normal: :alive, boom: :boom, kill: :kill] do
          pid = spawn_echo(u)
          test = self()

          {linked, ref} =
            spawn_monitor(fn ->
              Process.link(pid)
              send(test, :linked)
              receive do: (:stop -> exit(:alive))
            end)

          assert_receive :linked
          send(pid, {:stop, reason})

          if expected == :alive do
            assert_down(pid)
            send(linked, :stop)
          end

          assert_receive {:DOWN, ^ref, :process, ^linked, ^expected}
        end
      end

      # Waits for the process's `:DOWN`, which follows all of its earlier signals.
      defp assert_down(pid) do
        ref = Process.monitor(pid)
        assert_receive {:DOWN, ^ref, :process, ^pid, _}
      end

      test "check 33: an exit on the BEAM signals U's process", %{u: u} do
        for reason <- [:normal, :boom, {:crashed, [<<1, 2, 3>>]}] do
          pid = spawn(fn -> receive do: (:stop -> exit(reason)) end)
          Target.on(u, :linker, [pid, self()])
          assert_receive {:linked, _}
          send(pid, :stop)
          assert_receive {:exit_seen, ^pid, ^reason}
        end

        pid = spawn(fn -> receive do: (:stop -> :ok) end)
        Target.on(u, :linker, [pid, self()])
        assert_receive {:linked, _}
        Process.exit(pid, :kill)
        assert_receive {:exit_seen, ^pid, :killed}
      end

      test "check 33: only abnormal exits kill U's linked process", %{u: u} do
        for {reason, expected} <- [boom: :boom, kill: :kill, normal: :asked] do
          test = self()

          pid =
            spawn(fn ->
              linked = Target.on(u, :spawn_linked, [self()])
              send(test, {:linked, linked})
              receive do: (:stop -> exit(reason))
            end)

          assert_receive {:linked, linked}
          ref = Process.monitor(linked)
          # The process links first, so its reply proves that the link exists.
          round_trip(linked)
          send(pid, :stop)

          if expected == :asked do
            round_trip(linked)
            send(linked, {:stop, :asked})
          end

          assert_receive {:DOWN, ^ref, :process, ^linked, ^expected}
        end
      end

      test "check 33: a link to a missing process signals noproc", %{u: u} do
        Process.flag(:trap_exit, true)

        for pid <- [dead(u), stale_pid(u)] do
          Process.link(pid)
          assert_receive {:EXIT, ^pid, :noproc}
        end

        dead = spawn(fn -> :ok end)
        eventually(fn -> not Process.alive?(dead) end)

        for pid <- [dead, stale(self())] do
          Target.on(u, :linker, [pid, self()])
          assert_receive {:exit_seen, ^pid, :noproc}
        end
      end

      test "check 33: a disconnect signals noconnection on both sides" do
        Process.flag(:trap_exit, true)
        u = Target.start(@kind)
        p = Beam.start_peer(Net.name("p"))
        # U's process is linked to a process of P, and reports to this node.
        on_p = Beam.on(p, :erlang, :spawn, [:timer, :sleep, [:infinity]])
        Target.on(u, :linker, [on_p, self()])
        assert_receive {:linked, _}
        eventually(fn -> u.node in Beam.on(p, :erlang, :nodes, []) end)
        assert Beam.on(p, :erlang, :disconnect_node, [u.node])
        assert_receive {:exit_seen, ^on_p, :noconnection}

        pid = spawn_echo(u)
        Process.link(pid)
        round_trip(pid)
        Node.disconnect(u.node)
        assert_receive {:EXIT, ^pid, :noconnection}
      end

      test "check 33: either side can unlink", %{u: u} do
        Process.flag(:trap_exit, true)
        pid = spawn_echo(u)
        Process.link(pid)
        Process.unlink(pid)
        send(pid, {:stop, :boom})
        assert_down(pid)
        refute_received {:EXIT, _, _}

        other = spawn(fn -> receive do: (:stop -> exit(:boom)) end)
        Target.on(u, :link_then_unlink, [other, self()])
        assert_receive {:unlinked, _}
        send(other, :stop)
        assert_receive quiet when quiet == :quiet or elem(quiet, 0) == :unexpected
        assert quiet == :quiet
      end

      test "check 34: rapid links and unlinks leave no link", %{u: u} do
        pid = spawn_echo(u)
        test = self()

        {storm, ref} =
          spawn_monitor(fn ->
            for _ <- 1..10_000, do: Process.link(pid) && Process.unlink(pid)
            send(test, :done)
            receive do: (:stop -> exit(:survived))
          end)

        assert_receive :done
        send(pid, {:stop, :boom})
        assert_down(pid)
        send(storm, :stop)
        assert_receive {:DOWN, ^ref, :process, ^storm, :survived}
      end

      test "check 34: concurrent links and unlinks keep the last link", %{u: u} do
        Process.flag(:trap_exit, true)
        pid = spawn_echo(u)
        victims = for _ <- 1..100, do: spawn(fn -> receive do: (:stop -> exit(:boom)) end)
        for victim <- victims, do: Target.on(u, :link_then_unlink, [victim, self()])
        for _ <- 1..2_000, do: Process.link(pid) && Process.unlink(pid)
        Process.link(pid)
        for _ <- victims, do: assert_receive({:unlinked, _})
        for victim <- victims, do: send(victim, :stop)
        for _ <- victims, do: assert_receive(:quiet)
        send(pid, {:stop, :last})
        assert_receive {:EXIT, ^pid, :last}
        refute_received {:EXIT, _, _}
        refute_received {:unexpected, _}
      end

      test "check 34: every UNLINK_ID is acknowledged exactly once", %{u: u} do
        raw = RawPeer.connect!(u.node)
        raw_pid = RawPeer.pid(raw, 1)
        pid = spawn_echo(u)
        n = 10_000

        Task.async(fn ->
          for id <- 1..n do
            RawPeer.send_signal(raw, {1, raw_pid, pid})
            RawPeer.send_signal(raw, {35, id, raw_pid, pid})
          end
        end)

        ids =
          for _ <- 1..n do
            {id, _} =
              RawPeer.receive_until(raw, fn control, _ ->
                match?({36, _, ^pid, ^raw_pid}, control) && elem(control, 1)
              end)

            id
          end

        assert ids == Enum.to_list(1..n)

        dead = dead(u)
        RawPeer.send_signal(raw, {35, 0xFFFFFFFFFFFFFFFF, raw_pid, dead})

        {_, _} =
          RawPeer.receive_until(raw, fn control, _ ->
            control == {36, 0xFFFFFFFFFFFFFFFF, dead, raw_pid}
          end)

        # No link remains, so no exit signal is sent.
        send(pid, {:stop, :boom})
        assert_down(pid)

        refute Enum.any?(RawPeer.round_trip(raw), fn {control, _} ->
                 elem(control, 0) in [3, 24, 36]
               end)

        RawPeer.close(raw)
      end
    end

    describe "exit/2 (#{kind})" do
      test "check 35: kill is untrappable and becomes killed", %{u: u} do
        pid = spawn_echo(u)
        ref = Process.monitor(pid)
        Process.exit(pid, :kill)
        assert_receive {:DOWN, ^ref, :process, ^pid, :killed}
      end

      test "check 35: only an abnormal reason terminates the process", %{u: u} do
        pid = spawn_echo(u)
        ref = Process.monitor(pid)
        Process.exit(pid, :normal)
        round_trip(pid)
        refute_received {:DOWN, ^ref, _, _, _}
        Process.exit(pid, {:reason, %{any: "term"}})
        assert_receive {:DOWN, ^ref, :process, ^pid, {:reason, %{any: "term"}}}
      end

      test "check 35: a process that traps exits gets a message", %{u: u} do
        # `linker` traps exits, and ignores all but its peer's.
        pid = spawn(fn -> receive do: (:stop -> exit(:end)) end)
        linker = Target.on(u, :linker, [pid, self()])
        assert_receive {:linked, ^linker}
        ref = Process.monitor(linker)
        Process.exit(linker, :ignored_by_its_receive)
        Process.exit(linker, :normal)
        send(pid, :stop)
        assert_receive {:exit_seen, ^pid, :end}
        assert_receive {:DOWN, ^ref, :process, ^linker, :normal}
      end

      test "check 35, 39: a signal from U reaches a BEAM process", %{u: u} do
        {pid, ref} = spawn_monitor(fn -> Process.sleep(:infinity) end)
        assert Target.on(u, :exit_signal, [pid, {:from, "u"}]) == true
        assert_receive {:DOWN, ^ref, :process, ^pid, {:from, "u"}}

        {pid, ref} = spawn_monitor(fn -> Process.sleep(:infinity) end)
        Target.on(u, :exit_signal, [pid, :kill])
        assert_receive {:DOWN, ^ref, :process, ^pid, :killed}

        {pid, ref} = spawn_monitor(fn -> receive do: (:stop -> exit(:alive)) end)
        Target.on(u, :exit_signal, [pid, :normal])
        Target.on(u, :send, [pid, :stop])
        assert_receive {:DOWN, ^ref, :process, ^pid, :alive}
      end
    end

    describe "spawn on U (#{kind})" do
      test "check 36: spawn starts a process", %{u: u} do
        pid = Node.spawn(u.node, :fixture, :echo_loop, [])
        assert node(pid) == u.node
        round_trip(pid)
      end

      test "check 36: spawn_link links the child", %{u: u} do
        Process.flag(:trap_exit, true)
        pid = Node.spawn_link(u.node, :fixture, :exit, [{:linked, 1}])
        assert_receive {:EXIT, ^pid, {:linked, 1}}
        pid = Node.spawn_link(u.node, :fixture, :add, [1, 2])
        assert_receive {:EXIT, ^pid, :normal}
      end

      test "check 36: spawn_monitor monitors the child", %{u: u} do
        {pid, ref} = :erlang.spawn_monitor(u.node, :fixture, :exit, [{:monitored, 1}])
        assert node(pid) == u.node
        assert_receive {:DOWN, ^ref, :process, ^pid, {:monitored, 1}}
        {pid, ref} = :erlang.spawn_monitor(u.node, :fixture, :add, [1, 2])
        assert_receive {:DOWN, ^ref, :process, ^pid, :normal}
      end

      test "check 36: spawn_opt accepts link, monitor and process options", %{u: u} do
        Process.flag(:trap_exit, true)

        options = [
          :link,
          :monitor,
          priority: :high,
          fullsweep_after: 0,
          min_heap_size: 1000,
          max_heap_size: %{size: 0, kill: true, error_logger: true},
          message_queue_data: :off_heap
        ]

        {pid, ref} = :erlang.spawn_opt(u.node, :fixture, :exit, [:both], options)
        assert_receive {:EXIT, ^pid, :both}
        assert_receive {:DOWN, ^ref, :process, ^pid, :both}
      end

      test "check 36: spawn_request gets a reply", %{u: u} do
        request =
          :erlang.spawn_request(u.node, :fixture, :echo_loop, [], [
            :monitor,
            {:reply_tag, :answer}
          ])

        assert_receive {:answer, ^request, :ok, pid}
        round_trip(pid)
        send(pid, {:stop, :over})
        assert_receive {:DOWN, ^request, :process, ^pid, :over}

        silent = :erlang.spawn_request(u.node, :fixture, :send, [self(), :hello], [{:reply, :no}])
        assert_receive :hello
        refute_received {:spawn_reply, ^silent, _, _}

        for unknown <- [:no_such_option, {:no_such_option, 1}] do
          refused = :erlang.spawn_request(u.node, :fixture, :add, [1, 2], [:link, unknown])
          assert_receive {:spawn_reply, ^refused, :error, :badopt}
        end
      end

      test "check 36: the spawn reply precedes the child's signals", %{u: u} do
        requests =
          for _ <- 1..1000,
              do: :erlang.spawn_request(u.node, :fixture, :exit, [:at_once], [:monitor])

        for request <- requests do
          assert_receive {:spawn_reply, ^request, :ok, pid}
          assert_receive {:DOWN, ^request, :process, ^pid, :at_once}
        end
      end

      test "check 37: an unknown function exits with undef", %{u: u} do
        {pid, ref} = :erlang.spawn_monitor(u.node, :no_such_module, :f, [1, :two])

        assert_receive {:DOWN, ^ref, :process, ^pid,
                        {:undef, [{:no_such_module, :f, [1, :two], []} | _]}}

        {pid, ref} = :erlang.spawn_monitor(u.node, :fixture, :no_such_function, [])

        assert_receive {:DOWN, ^ref, :process, ^pid,
                        {:undef, [{:fixture, :no_such_function, [], []} | _]}}

        pid = Node.spawn(u.node, :no_such_module, :f, [])
        assert node(pid) == u.node
      end

      test "check 38: a closure fails without hanging", %{u: u} do
        captured = make_ref()
        {pid, ref} = :erlang.spawn_monitor(u.node, fn -> captured end)
        assert_receive {:DOWN, ^ref, :process, ^pid, {reason, stack}} when is_list(stack)
        # The reason is undef if the module is missing, and badfun if its version differs.
        assert reason == :undef or match?({:badfun, _}, reason)

        assert {:badrpc, {:EXIT, {_, _}}} =
                 :rpc.call(u.node, :erlang, :apply, [fn -> captured end, []], 10_000)
      end
    end

    describe "spawn by U (#{kind})" do
      test "check 39: a process starts on the BEAM node", %{u: u} do
        pid = Target.on(u, :remote_spawn, [node(), Kernel, :send, [self(), {:spawned, :by_u}]])
        assert_receive {:spawned, :by_u}
        assert node(pid) == node()
        eventually(fn -> not Process.alive?(pid) end)
      end

      test "check 39: an unknown function fails the child", %{u: u} do
        pid = Target.on(u, :remote_spawn, [node(), :no_such_module, :f, []])
        assert node(pid) == node()
        eventually(fn -> not Process.alive?(pid) end)
      end
    end

    describe "stale pids (#{kind})" do
      test "check 40: signals to U's stale pids keep the connection", %{u: u} do
        Process.flag(:trap_exit, true)
        connected = watch_connection(u)
        stale = stale_pid(u)
        alive = spawn_echo(u)

        for _ <- 1..10 do
          send(stale, :hello)
          send(stale, {self(), :answer_me})
          Process.exit(stale, :kill)
          ref = Process.monitor(stale)
          Process.demonitor(ref, [:flush])
          Process.link(stale)
          assert_receive {:EXIT, ^stale, :noproc}
          Process.group_leader(stale, self())

          assert catch_exit(GenServer.call(stale, :hello, 5_000)) ==
                   {:noproc, {GenServer, :call, [stale, :hello, 5_000]}}
        end

        # OTP 25 sends UNLINK_ID if it unlinks before receiving noproc, and a BEAM peer then
        # closes the connection. A Rust node keeps it open, and sends nothing that would make OTP
        # close it.
        if @kind == :rust do
          for _ <- 1..50, do: Process.link(stale) && Process.unlink(stale)
        end

        round_trip(alive)
        refute_received {_, :answer_me}
        connected.()
      end

      test "check 40: signals to stale BEAM pids keep the connection", %{u: u} do
        connected = watch_connection(u)
        stale = stale(self())
        assert Target.on(u, :send, [stale, :hello]) == :ok
        assert Target.on(u, :cast, [stale, :hello]) == :ok
        assert Target.on(u, :exit_signal, [stale, :kill]) == true
        Target.on(u, :watch, [stale, self()])
        assert_receive {:down, ^stale, :noproc}
        Target.on(u, :linker, [stale, self()])
        assert_receive {:exit_seen, ^stale, :noproc}
        Target.on(u, :monitor_then_demonitor, [stale, self()])
        assert_receive {:demonitored, _}
        linked = Target.on(u, :spawn_linked, [stale])
        ref = Process.monitor(linked)
        assert_receive {:DOWN, ^ref, :process, ^linked, :noproc}
        refute_received :hello
        connected.()

        # OTP closes the connection on an UNLINK_ID to such a pid, and OTP 25 itself sends one
        # here. A Rust node sends none.
        if @kind == :rust do
          Target.on(u, :link_then_unlink, [stale, self()])
          assert_receive {:unlinked, _}
          assert_receive reply when reply == :quiet or elem(reply, 0) == :unexpected
          assert Target.on(u, :add, [1, 2]) == 3
          connected.()
        end
      end

      test "check 40: a raw peer's stale signals are tolerated", %{u: u} do
        raw = RawPeer.connect!(u.node)
        raw_pid = RawPeer.pid(raw, 1)
        stale = stale_pid(u)
        ref = RawPeer.reference(raw, [1, 2, 3])

        RawPeer.send_signal(raw, {22, raw_pid, stale}, :hello)
        RawPeer.send_signal(raw, {1, raw_pid, stale})

        assert {_, _} =
                 RawPeer.receive_until(raw, fn control, reason ->
                   {control, reason} == {{24, stale, raw_pid}, :noproc}
                 end)

        RawPeer.send_signal(raw, {19, raw_pid, stale, ref})

        assert {_, _} =
                 RawPeer.receive_until(raw, fn control, reason ->
                   {control, reason} == {{28, stale, raw_pid, ref}, :noproc}
                 end)

        RawPeer.send_signal(raw, {20, raw_pid, stale, ref})
        RawPeer.send_signal(raw, {26, raw_pid, stale}, :kill)
        RawPeer.send_signal(raw, {28, raw_pid, stale, ref}, :whatever)

        RawPeer.send_signal(
          raw,
          {31, reference(u.node, creation(stale), [1, 2, 3]), stale, 0, raw_pid}
        )

        assert RawPeer.round_trip(raw) == []
        RawPeer.close(raw)
      end
    end

    describe "disconnect ordering (#{kind})" do
      test "check 41: exit signals precede nodedown, which precedes nodeup" do
        u = Target.start(@kind)
        Process.flag(:trap_exit, true)
        node = u.node
        pid = spawn_echo(u)
        Process.link(pid)
        ref = Process.monitor(pid)
        by_name = Process.monitor({:echo, node})
        round_trip(pid)
        :ok = :net_kernel.monitor_nodes(true)
        Target.kill(u)
        # The node restarts under the same name, and reconnects.
        eventually(fn -> Net.epmd_lookup(node) == :unknown end)
        second = Target.start(@kind, node: node)
        assert :net_adm.ping(second.node) == :pong
        eventually(fn -> {:nodeup, node} in messages() end)
        :ok = :net_kernel.monitor_nodes(false)

        concerns_u? = fn
          {:EXIT, p, _} -> p == pid
          {:DOWN, r, :process, _, _} -> r in [ref, by_name]
          {event, n} -> event in [:nodeup, :nodedown] and n == node
          _ -> false
        end

        {signals, nodes} = messages() |> Enum.filter(concerns_u?) |> Enum.split(3)
        assert nodes == [nodedown: node, nodeup: node]

        assert Enum.sort(signals) ==
                 Enum.sort([
                   {:EXIT, pid, :noconnection},
                   {:DOWN, ref, :process, pid, :noconnection},
                   {:DOWN, by_name, :process, {:echo, node}, :noconnection}
                 ])
      end

      defp messages do
        {:messages, messages} = Process.info(self(), :messages)
        messages
      end
    end
  end
end
