# Handshakes: admission, simultaneous connects, and replacing an existing connection.
for kind <- Support.Target.kinds() do
  defmodule Support.Target.module(Conformance.HandshakeTest, kind) do
    use Support.Case, async: true, kind: kind
    import Bitwise

    describe "connecting (#{kind})" do
      test "check 4: ping connects U as a visible node", %{u: u} do
        p = Beam.start_peer(Net.name("p"))
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
        assert Beam.on(p, :erlang, :nodes, []) == [u.node]
        assert Beam.on(p, :erlang, :nodes, [:hidden]) == []
        assert p.node in Target.on(u, :erlang, :nodes, [])
      end

      for {order, prefix} <- [smaller: "a", greater: "z"] do
        @prefix prefix
        test "check 5: P connects to U (U's name is #{order})" do
          u = Target.start(@kind, prefix: @prefix)
          p = Beam.start_peer(Net.name("p"))
          assert Beam.on(p, :net_kernel, :connect_node, [u.node]) == true
          assert both_directions(p, u)
        end

        test "check 5: U connects to P (U's name is #{order})" do
          u = Target.start(@kind, prefix: @prefix)
          p = Beam.start_peer(Net.name("p"))
          assert Target.on(u, :rpc, [p.node, :erlang, :node, []]) == p.node
          assert both_directions(p, u)
        end

        test "check 6: simultaneous connects yield one connection (U's name is #{order})" do
          u = Target.start(@kind, prefix: @prefix)
          p = Beam.start_peer(Net.name("p"))
          observer = Beam.on(p, Support.NodeObserver, :start, [])
          rounds = "TIEBEAM_ROUNDS" |> System.get_env("30") |> String.to_integer()

          seed =
            "TIEBEAM_SEED"
            |> System.get_env("#{ExUnit.configuration()[:seed]}")
            |> String.to_integer()

          random = :rand.seed_s(:exsss, seed)

          Enum.reduce(1..rounds, random, fn round, random ->
            # One node dials a little later than the other, because the races happen in the first
            # milliseconds.
            {delay, random} = :rand.uniform_s(2_000, random)
            {first, random} = :rand.uniform_s(random)
            label = "round #{round} of #{rounds}, replay with TIEBEAM_SEED=#{seed}"

            dials = [
              fn -> Beam.on(p, :rpc, :call, [u.node, :fixture, :add, [1, 2]]) end,
              fn -> Target.on(u, :rpc, [p.node, :fixture, :add, [1, 2]]) end
            ]

            dials = if first < 0.5, do: dials, else: Enum.reverse(dials)
            [first, second] = Enum.with_index(dials)

            tasks =
              for {dial, wait} <- [first, second] do
                Task.async(fn ->
                  spin(wait * delay)
                  dial.()
                end)
              end

            assert Task.await_many(tasks, 60_000) == [3, 3], label
            events = Beam.on(p, Support.NodeObserver, :events, [observer])
            assert events == [nodeup: u.node], "#{label}: #{inspect(events)}"

            # A connection that comes up later belongs to the next round, and is reported there.
            eventually(fn ->
              disconnected?(p, u) and Beam.on(p, Support.NodeObserver, :forget, [observer]) == :ok and
                Beam.on(p, :erlang, :nodes, []) == []
            end)

            random
          end)
        end
      end

      # An in-flight `global` hello may reconnect the nodes.
      defp disconnected?(p, u) do
        Beam.on(p, :erlang, :disconnect_node, [u.node])
        Beam.on(p, :erlang, :nodes, []) == [] and p.node not in Target.on(u, :erlang, :nodes, [])
      end

      # Busy-waits, because timers lack microsecond resolution.
      defp spin(microseconds) do
        deadline = System.monotonic_time(:microsecond) + microseconds
        spin_until(deadline)
      end

      defp spin_until(deadline),
        do:
          if(System.monotonic_time(:microsecond) < deadline, do: spin_until(deadline), else: :ok)

      defp both_directions(p, u) do
        assert u.node in Beam.on(p, :erlang, :nodes, [])
        eventually(fn -> p.node in Target.on(u, :erlang, :nodes, []) end)
        assert Beam.on(p, :rpc, :call, [u.node, :fixture, :add, [1, 2]]) == 3
        assert Target.on(u, :rpc, [p.node, :fixture, :add, [3, 4]]) == 7
      end

      test "nodes reconnect after disconnect_node", %{u: _} do
        u = Target.start(@kind)

        for _ <- 1..5 do
          assert :net_adm.ping(u.node) == :pong
          assert u.node in Node.list()
          assert Node.disconnect(u.node) == true
          refute u.node in Node.list()
        end
      end
    end

    describe "statuses (#{kind})" do
      test "check 7: U continues after ok_simultaneous" do
        dialled("raw", fn listener, u, socket, flags ->
          RawPeer.send_status(socket, "ok_simultaneous")
          {:ok, raw} = RawPeer.finish_accept(socket, listener, u.node, flags)
          raw
        end)
      end

      test "check 7: U replies true to alive and continues" do
        dialled("raw", fn listener, u, socket, flags ->
          RawPeer.send_status(socket, "alive")
          assert {:ok, "true"} = RawPeer.status(socket)
          {:ok, raw} = RawPeer.finish_accept(socket, listener, u.node, flags)
          raw
        end)
      end

      test "check 7: U keeps queued messages after nok" do
        # Only the node with the greater name replies `nok`.
        dialled("z", fn listener, u, socket, _flags ->
          RawPeer.send_status(socket, "nok")
          RawPeer.close(socket)
          RawPeer.connect!(u.node, name: listener.name)
        end)
      end

      test "check 7: a simultaneous connect from a smaller name gets nok" do
        u = Target.start(@kind)
        listener = RawPeer.listen(Net.name("raw"))
        task = send_from(u, listener.name)
        {socket, name, flags, _} = RawPeer.accept(listener)
        assert name == u.node
        assert {:error, {:status, "nok"}} = RawPeer.connect(u.node, name: listener.name)
        RawPeer.send_status(socket, "ok")
        {:ok, raw} = RawPeer.finish_accept(socket, listener, u.node, flags)
        received(raw, u, task)
      end

      test "check 7: a simultaneous connect from a greater name gets ok_simultaneous" do
        u = Target.start(@kind)
        listener = RawPeer.listen(Net.name("z"))
        task = send_from(u, listener.name)
        {socket, _, _, _} = RawPeer.accept(listener)
        outgoing = RawPeer.open(u.node)

        assert {:ok, "ok_simultaneous"} =
                 RawPeer.start_handshake(outgoing, listener.name, RawPeer.pass_through())

        # U gave up its own attempt.
        RawPeer.await_closed(socket)

        {:ok, raw} =
          RawPeer.finish_handshake(outgoing, u.node, listener.name, RawPeer.pass_through())

        received(raw, u, task)
      end

      # Makes U dial a raw peer that responds with `reply`. U's queued data must arrive on the
      # winning connection.
      defp dialled(prefix, reply) do
        u = Target.start(@kind)
        listener = RawPeer.listen(Net.name(prefix))
        task = send_from(u, listener.name)
        {socket, name, flags, creation} = RawPeer.accept(listener)
        assert name == u.node
        assert creation == creation(Target.on(u, :erlang, :whereis, [:echo]))
        assert (flags &&& RawPeer.published()) == RawPeer.published()
        raw = reply.(listener, u, socket, flags)
        received(raw, u, task)
      end

      defp send_from(u, node),
        do: Task.async(fn -> Target.on(u, :send, [{:anybody, node}, {:from, u.node}]) end)

      defp received(raw, u, task) do
        u_node = u.node

        {true, before} =
          RawPeer.receive_until(raw, fn control, message ->
            match?({6, _, :"", :anybody}, control) and message == {:from, u_node}
          end)

        assert Task.await(task, 60_000) == :ok
        assert raw.name in Target.on(u, :erlang, :nodes, [])
        signals = RawPeer.round_trip(raw)

        refute Enum.any?(before ++ signals, fn {_, message} ->
                 is_tuple(message) and elem(message, 0) == :lost_connection
               end)

        RawPeer.close(raw)
        eventually(fn -> raw.name not in Target.on(u, :erlang, :nodes, []) end)
      end

      test "check 8: a new connection replaces a stale one", %{u: u} do
        name = Net.name("raw")
        old = RawPeer.connect!(u.node, name: name)
        # U sends the acknowledgement before it lists the connection.
        RawPeer.round_trip(old)
        assert old.name in Target.on(u, :erlang, :nodes, [])

        socket = RawPeer.open(u.node)
        assert {:ok, "alive"} = RawPeer.start_handshake(socket, name, RawPeer.pass_through(), 77)
        :ok = RawPeer.send_status(socket, "true")
        {:ok, new} = RawPeer.finish_handshake(socket, u.node, name, RawPeer.pass_through(), 77)
        RawPeer.await_closed(old)
        RawPeer.round_trip(new)
        assert name in Target.on(u, :erlang, :nodes, [])
        RawPeer.close(new)
      end

      test "check 8: replying false to alive keeps the old connection", %{u: u} do
        name = Net.name("raw")
        old = RawPeer.connect!(u.node, name: name)
        # U sends the acknowledgement before it treats the connection as up.
        RawPeer.round_trip(old)
        socket = RawPeer.open(u.node)
        assert {:ok, "alive"} = RawPeer.start_handshake(socket, name, RawPeer.pass_through(), 77)
        :ok = RawPeer.send_status(socket, "false")
        RawPeer.await_closed(socket)
        RawPeer.round_trip(old)

        # The old connection also survives if the peer disconnects or fails the cookie challenge.
        abandoned = RawPeer.open(u.node)

        assert {:ok, "alive"} =
                 RawPeer.start_handshake(abandoned, name, RawPeer.pass_through(), 78)

        RawPeer.close(abandoned)
        RawPeer.round_trip(old)

        wrong =
          eventually(fn -> with {:error, :closed} <- replace_connection(u, name), do: nil end)

        assert wrong == :wrong_cookie
        RawPeer.round_trip(old)
        RawPeer.close(old)
      end

      # Confirms the new connection, then fails the cookie challenge. U does not reply while an
      # earlier attempt holds the slot.
      defp replace_connection(u, name) do
        socket = RawPeer.open(u.node)

        with {:ok, "alive"} <- RawPeer.start_handshake(socket, name, RawPeer.pass_through(), 79) do
          :ok = RawPeer.send_status(socket, "true")

          assert {:error, :closed} =
                   RawPeer.finish_handshake(socket, u.node, name, RawPeer.pass_through(), 79,
                     cookie: "wrong"
                   )

          :wrong_cookie
        end
      end

      test "check 8: an immediately restarted U reconnects" do
        u = Target.start(@kind)
        p = Beam.start_peer(Net.name("p"))
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
        observer = Beam.on(p, Support.NodeObserver, :start, [])
        old_echo = Beam.on(p, :rpc, :call, [u.node, :erlang, :whereis, [:echo]])

        Target.kill(u)
        eventually(fn -> Net.epmd_lookup(u.node) == :unknown end)
        restarted = Target.start(@kind, node: u.node)
        eventually(fn -> Beam.on(p, :net_adm, :ping, [restarted.node]) == :pong end)

        assert Beam.on(p, Support.NodeObserver, :events, [observer]) == [
                 nodedown: u.node,
                 nodeup: u.node
               ]

        new_echo = Beam.on(p, :rpc, :call, [u.node, :erlang, :whereis, [:echo]])
        assert creation(new_echo) != creation(old_echo)
        assert Beam.on(p, :rpc, :call, [u.node, :erlang, :is_process_alive, [new_echo]]) == true
        # A call to the stale pid fails immediately, and does not reach the new process.
        assert Beam.on(p, Support.NodeObserver, :call_reason, [old_echo, :hello]) == :noproc
      end

      test "check 7: duplicate and invalid node names are rejected", %{u: u} do
        assert {:error, {:status, "nok"}} = RawPeer.connect(u.node, name: u.node)
        assert {:error, _} = RawPeer.connect(u.node, name: :no_host_part)
        assert {:error, _} = RawPeer.connect(u.node, name: :"@127.0.0.1")
        assert {:error, _} = RawPeer.connect(u.node, name: :"spa ce@127.0.0.1")
        assert Target.on(u, :add, [1, 2]) == 3
      end
    end

    describe "cookies (#{kind})" do
      test "check 9: a wrong cookie fails in both directions" do
        u = Target.start(@kind)
        p = Beam.start_peer(Net.name("p"), cookie: "wrong")
        for _ <- 1..3, do: assert(Beam.on(p, :net_adm, :ping, [u.node]) == :pang)
        assert {:badrpc, _} = Target.try_on(u, :rpc, [p.node, :erlang, :node, []])
        assert p.node not in Target.on(u, :erlang, :nodes, [])

        Beam.on(p, :erlang, :set_cookie, [:"#{Net.cookie()}"])
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
        assert Target.on(u, :rpc, [p.node, :erlang, :node, []]) == p.node
      end

      test "check 9: a wrong digest closes the connection", %{u: u} do
        name = Net.name("raw")

        for _ <- 1..20,
            do: assert({:error, :closed} = RawPeer.connect(u.node, name: name, cookie: "wrong"))

        raw =
          eventually(fn -> with {:error, _} <- RawPeer.connect(u.node, name: name), do: nil end)

        assert {:ok, raw} = raw
        RawPeer.round_trip(raw)
        RawPeer.close(raw)
      end

      test "check 9: U rejects an acceptor with a wrong digest", %{u: u} do
        listener = RawPeer.listen(Net.name("raw"))
        task = Task.async(fn -> Target.try_on(u, :rpc, [listener.name, :erlang, :node, []]) end)
        {socket, _, flags, _} = RawPeer.accept(listener)
        RawPeer.send_status(socket, "ok")
        text = to_string(listener.name)

        :ok =
          :gen_tcp.send(
            socket,
            <<"N", flags::64, 1::32, 5::32, byte_size(text)::16, text::binary>>
          )

        {:ok, <<"r", _::32, digest::binary>>} = :gen_tcp.recv(socket, 0, 10_000)
        assert digest == RawPeer.digest(Net.cookie(), 1)
        :ok = :gen_tcp.send(socket, ["a", :rand.bytes(16)])
        RawPeer.await_closed(socket)
        assert Task.await(task, 60_000) == {:badrpc, :nodedown}
      end

      test "check 10: a per-node cookie applies only to that node" do
        u = Target.start(@kind, cookie: "another_cookie")
        p = Beam.start_peer(Net.name("p"))
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pang
        Beam.on(p, :erlang, :set_cookie, [u.node, :another_cookie])
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
        assert u.node in Beam.on(p, :erlang, :nodes, [])
      end
    end

    describe "flags (#{kind})" do
      # UNLINK_ID and V4_NC, mandatory since OTP 26. A Rust node, like OTP 25, does not require
      # them.
      @since_26 [0x2000000, 0x400000000]

      defp requires_more_flags?(:rust), do: false
      defp requires_more_flags?(:beam), do: Support.Releases.own() >= 26

      test "check 12: a missing mandatory flag gets not_allowed", %{u: u} do
        # The flags that OTP 25 requires: extended references, fun tags, new fun tags, extended
        # pids and ports, export, bit binaries, new floats, UTF-8 atoms, maps, big creations, the
        # handshake of OTP 23.
        of_25 = [
          0x4,
          0x10,
          0x80,
          0x100,
          0x200,
          0x400,
          0x800,
          0x10000,
          0x20000,
          0x40000,
          0x1000000
        ]

        for flag <- if(requires_more_flags?(u.kind), do: of_25 ++ @since_26, else: of_25) do
          digest = 0x4000000
          flags = RawPeer.pass_through() &&& bnot(digest ||| flag)
          socket = RawPeer.open(u.node)

          assert {:ok, "not_allowed"} = RawPeer.start_handshake(socket, Net.name("raw"), flags),
                 "without flag 0x#{Integer.to_string(flag, 16)}"

          RawPeer.await_closed(socket)
        end
      end

      test "check 13: the digest flag implies all mandatory flags", %{u: u} do
        digest = 0x4000000

        # The digest flag covers only OTP 25's mandatory flags.
        if requires_more_flags?(u.kind) do
          socket = RawPeer.open(u.node)
          assert {:ok, "not_allowed"} = RawPeer.start_handshake(socket, Net.name("raw"), digest)
          RawPeer.close(socket)
        end

        socket = RawPeer.open(u.node)

        flags =
          if requires_more_flags?(u.kind),
            do: Enum.reduce(@since_26, digest, &bor/2),
            else: digest

        assert {:ok, "ok"} = RawPeer.start_handshake(socket, Net.name("raw"), flags)
        assert {:ok, %{flags: flags}} = RawPeer.challenge(socket)
        assert (flags &&& 0x4000000) != 0
        RawPeer.close(socket)
      end

      test "U offers only supported flags", %{u: u} do
        socket = RawPeer.open(u.node)
        {:ok, "ok"} = RawPeer.start_handshake(socket, Net.name("raw"), RawPeer.otp25())
        {:ok, %{flags: flags}} = RawPeer.challenge(socket)
        RawPeer.close(socket)
        # The flags that OTP 26 requires.
        assert (flags &&& 0x403070F94) == 0x403070F94
        assert (flags &&& bnot(offered(u.kind))) == 0
        assert (flags &&& RawPeer.published()) == RawPeer.published()
      end

      # OTP 25's flags, plus bit 37 (priority messages, OTP 28) and bit 38 (native records, OTP
      # 29).
      defp offered(:rust), do: RawPeer.otp25() ||| 1 <<< 37

      defp offered(:beam) do
        for {release, bit} <- [{28, 37}, {29, 38}],
            Support.Releases.own() >= release,
            reduce: RawPeer.otp25() do
          flags -> flags ||| 1 <<< bit
        end
      end

      test "unknown flags and trailing bytes are ignored", %{u: u} do
        socket = RawPeer.open(u.node)
        name = Net.name("raw")
        flags = RawPeer.pass_through() ||| 1 <<< 60
        :ok = :gen_tcp.send(socket, [RawPeer.send_name(name, flags), "more"])
        assert {:ok, "ok"} = RawPeer.status(socket)
        {:ok, raw} = RawPeer.finish_handshake(socket, u.node, name, RawPeer.pass_through())
        RawPeer.round_trip(raw)
        RawPeer.close(raw)
      end

      test "an invalid handshake closes only its socket", %{u: u} do
        for bytes <- [
              <<0, 0>>,
              <<0, 1, "x">>,
              <<0, 3, "n", 0, 5>>,
              <<0, 5, "GET /">>,
              <<0, 20, "N", 0::64, 0::32, 0xFFFF::16, "short">>
            ] do
          socket = RawPeer.open(u.node)
          :ok = :inet.setopts(socket, packet: 0)
          :ok = :gen_tcp.send(socket, bytes)
          RawPeer.await_closed(socket)
        end

        assert Target.on(u, :add, [1, 2]) == 3
      end

      test "an overlong name closes only its socket", %{u: u} do
        socket = RawPeer.open(u.node)
        name = String.duplicate("n", 250) <> "@127.0.0.1"
        :ok = :gen_tcp.send(socket, RawPeer.send_name(name, RawPeer.pass_through()))
        RawPeer.await_closed(socket)
        assert Target.on(u, :add, [1, 2]) == 3
      end

      test "check 15: an unnamed peer gets a name or not_allowed", %{u: u} do
        socket = RawPeer.open(u.node)
        flags = (RawPeer.pass_through() &&& bnot(RawPeer.published())) ||| RawPeer.name_me()

        case RawPeer.start_handshake(socket, "127.0.0.1", flags, 0) do
          {:ok, <<"named:", n::16, name::binary-size(n), creation::32>>} ->
            {:ok, raw} =
              RawPeer.finish_handshake(socket, u.node, String.to_atom(name), flags, creation)

            RawPeer.round_trip(raw)

          {:ok, "not_allowed"} ->
            assert u.kind == :rust
        end

        RawPeer.close(socket)
        assert Target.on(u, :add, [1, 2]) == 3
      end
    end

    describe "long and short names (#{kind})" do
      test "check 14: short names connect in both directions" do
        u = Target.start(@kind, node: Net.name("u", "localhost"))
        p = Beam.start_peer(Net.name("p", "localhost"))
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
        assert Beam.on(p, :erlang, :nodes, []) == [u.node]
        q = Beam.start_peer(Net.name("q", "localhost"))
        call = [u.node, :fixture, :rpc, [q.node, :erlang, :node, []]]
        assert Beam.on(p, :rpc, :call, call) == q.node
      end

      # In OTP the initiator decides: it rejects a host without a dot if its own has one, and vice
      # versa.
      test "check 14: long and short names cannot connect", %{u: u} do
        p = Beam.start_peer(Net.name("p", "localhost"))
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pang
        assert Target.try_on(u, :rpc, [p.node, :erlang, :node, []]) == {:badrpc, :nodedown}
        assert Beam.on(p, :erlang, :nodes, []) == []
      end
    end

    describe "hidden peers (#{kind})" do
      test "check 16: a hidden peer is not listed as visible", %{u: u} do
        p = Beam.start_peer(Net.name("p"), hidden: true)
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
        assert Beam.on(p, :erlang, :nodes, []) == []
        assert Beam.on(p, :erlang, :nodes, [:hidden]) == [u.node]
        assert p.node not in Target.on(u, :erlang, :nodes, [])
        assert Beam.on(p, :rpc, :call, [u.node, :fixture, :add, [1, 2]]) == 3
        assert Target.on(u, :rpc, [p.node, :fixture, :add, [1, 2]]) == 3
      end

      test "check 16: a hidden peer receives no service hellos", %{u: u} do
        raw =
          RawPeer.connect!(u.node, flags: RawPeer.pass_through() &&& bnot(RawPeer.published()))

        assert RawPeer.round_trip_with_hellos(raw) == []
        assert RawPeer.receive_signal(raw, 300) == :timeout
        RawPeer.close(raw)
      end
    end
  end
end
