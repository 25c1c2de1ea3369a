# Idle, frozen and closed connections. The tick tests use a tick time of 4 s instead of 60 s.
for kind <- Support.Target.kinds() do
  defmodule Support.Target.module(Conformance.IdleTest, kind) do
    use Support.Case, async: true, kind: kind, start: false

    @moduletag :extended

    @ticktime 4

    @tag :full
    test "check 28: an idle connection survives five tick periods" do
      u = Target.start(@kind, net_ticktime: @ticktime)
      p = Beam.start_peer(Net.name("p"), net_ticktime: @ticktime)
      assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
      observer = Beam.on(p, Support.NodeObserver, :start, [])
      # Real time must elapse here.
      Process.sleep(5 * @ticktime * 1_000)
      assert Beam.on(p, Support.NodeObserver, :events, [observer]) == []
      assert Beam.on(p, :rpc, :call, [u.node, :erlang, :nodes, []]) == [p.node]
    end
  end

  defmodule Support.Target.module(Conformance.TicksTest, kind) do
    use Support.Case, async: true, kind: kind, start: false

    @moduletag :extended

    @ticktime 4
    # A peer is declared down no earlier than three quarters of the tick time after its last
    # bytes. Each test starts its clock before these, so load cannot break the bound. Waiting ends
    # after 30 s, while the default tick time would take 45 s. The upper bound of a Rust node is
    # tested in virtual time, in the tests of its connections.
    @earliest 3_000
    @deadline 30_000

    # The test node has a tick time of 60 s, so it stays disconnected. Peers query U instead, and
    # are not introduced to each other.
    defp start_u, do: Target.start(@kind, net_ticktime: @ticktime)

    defp start_peer,
      do:
        Beam.start_peer(Net.name("p"),
          net_ticktime: @ticktime,
          args: ["-kernel", "connect_all", "false"]
        )

    defp connect(p, u) do
      assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
      Beam.on(p, Support.NodeObserver, :start, [])
    end

    defp now, do: System.monotonic_time(:millisecond)

    @tag :full
    test "check 28: a frozen P times out and can reconnect" do
      u = start_u()
      p = start_peer()
      q = start_peer()
      connect(p, u)
      connect(q, u)
      nodes = fn -> Beam.on(q, :rpc, :call, [u.node, :erlang, :nodes, []]) end
      assert p.node in nodes.()

      frozen = Beam.os_pid(p)
      started = now()
      assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
      Beam.signal(frozen, :STOP)
      eventually(fn -> p.node not in nodes.() end, @deadline)
      assert now() - started >= @earliest
      assert q.node in nodes.()

      Beam.signal(frozen, :CONT)
      assert eventually(fn -> Beam.on(p, :net_adm, :ping, [u.node]) == :pong end)
      assert p.node in nodes.()
    end

    @tag :full
    test "check 28: a frozen U times out and can reconnect" do
      u = start_u()
      p = start_peer()
      observer = connect(p, u)
      started = now()
      assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong
      Target.signal(u, :STOP)
      down = fn -> Beam.on(p, Support.NodeObserver, :events, [observer]) == [nodedown: u.node] end
      eventually(down, @deadline)
      assert now() - started >= @earliest
      Target.signal(u, :CONT)
      assert eventually(fn -> Beam.on(p, :net_adm, :ping, [u.node]) == :pong end)
      assert Beam.on(p, :rpc, :call, [u.node, :fixture, :add, [1, 2]]) == 3
    end

    test "check 28: a silent peer gets ticks, then times out" do
      u = start_u()
      started = now()
      raw = RawPeer.connect!(u.node)
      # One tick is sent in each quarter of the tick time.
      assert ticks_until_closed(raw, 0) in 2..6
      assert now() - started >= @earliest
    end

    @tag :full
    test "check 28: ticks or any bytes keep a connection alive" do
      u = start_u()
      raw = RawPeer.connect!(u.node)

      # For twice the tick time, the peer sends a tick or a message every second.
      for second <- 1..(2 * @ticktime) do
        if rem(second, 2) == 0,
          do: RawPeer.send_packet(raw, []),
          else: RawPeer.send_name_message(raw, :echo, :ignored)

        Process.sleep(1_000)
      end

      RawPeer.round_trip(raw)
      RawPeer.close(raw)
    end

    defp ticks_until_closed(raw, ticks) do
      case :gen_tcp.recv(raw.socket, 0, 60_000) do
        {:ok, ""} -> ticks_until_closed(raw, ticks + 1)
        {:ok, _} -> ticks_until_closed(raw, ticks)
        {:error, :closed} -> ticks
      end
    end
  end

  defmodule Support.Target.module(Conformance.ShutdownTest, kind) do
    use Support.Case, async: true, kind: kind, start: false

    @moduletag :extended

    # After a clean exit of a peer the reason is `connection_closed`.
    for {trigger, stop} <- ["by function call": :function, "by signal": :signal] do
      @stop stop
      test "check 30: a clean exit #{trigger} reports connection_closed" do
        u = Target.start(@kind)
        node = u.node
        echo = Target.on(u, :erlang, :whereis, [:echo])
        ref = Process.monitor(echo)
        # After the round trip the monitor exists.
        assert GenServer.call(echo, :hello) == :hello
        :ok = :net_kernel.monitor_nodes(true, [:nodedown_reason])

        case @stop do
          :function -> assert Target.on(u, :stop, []) == :ok
          :signal -> Target.signal(u, :TERM)
        end

        assert_receive {:nodedown, ^node, info}
        assert info[:nodedown_reason] == :connection_closed
        assert_received {:DOWN, ^ref, :process, ^echo, reason}

        # A BEAM node stops its processes first. On a Rust node, the connection may close first.
        assert reason in reasons(u.kind)
        assert {0, _} = OsProcess.await_exit(u.process)
        # epmd takes a moment to drop the registration.
        eventually(fn -> Net.epmd_lookup(node) == :unknown end)
      end
    end

    defp reasons(:beam), do: [:noconnection, :killed, :shutdown]
    defp reasons(:rust), do: [:noconnection, :shutdown]
  end
end
