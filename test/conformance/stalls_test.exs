# Peers that stall mid-handshake or stop responding.
for kind <- Support.Target.kinds() do
  defmodule Support.Target.module(Conformance.StallsTest, kind) do
    use Support.Case, async: true, kind: kind, start: false

    @moduletag :full

    # OTP allows 7 s per handshake step (net_setuptime). Load adds to that, especially with fifty
    # concurrent peers.
    @setup_time 7_000
    @timeout_range (@setup_time - 500)..(@setup_time + 20_000)

    describe "stalled peers (#{kind})" do
      @describetag timeout: 120_000

      test "check 11: a stalled handshake times out at every step" do
        u = Target.start(@kind)

        silent = fn -> RawPeer.open(u.node) end

        partial_name = fn ->
          socket = RawPeer.open(u.node)
          :ok = :inet.setopts(socket, packet: 0)
          :ok = :gen_tcp.send(socket, <<0, 30, "N", 0>>)
          socket
        end

        no_reply = fn ->
          socket = RawPeer.open(u.node)
          {:ok, "ok"} = RawPeer.start_handshake(socket, Net.name("raw"), RawPeer.pass_through())
          {:ok, _} = RawPeer.challenge(socket)
          socket
        end

        no_status = fn ->
          name = Net.name("raw")
          u.node |> RawPeer.connect!(name: name) |> RawPeer.round_trip()
          socket = RawPeer.open(u.node)
          {:ok, "alive"} = RawPeer.start_handshake(socket, name, RawPeer.pass_through())
          socket
        end

        silent_peers = for _ <- 1..50, do: silent
        steps = [partial_name, no_reply, no_status | silent_peers]

        tasks =
          for step <- steps do
            Task.async(fn ->
              socket = step.()
              RawPeer.await_closed(socket, 60_000)
            end)
          end

        # Meanwhile U still serves others.
        p = Beam.start_peer(Net.name("p"))
        assert Beam.on(p, :net_adm, :ping, [u.node]) == :pong

        for elapsed <- Task.await_many(tasks, 100_000) do
          assert elapsed in @timeout_range
        end
      end

      test "check 11: a thousand silent connections do not exhaust U" do
        u = Target.start(@kind)
        sockets = for _ <- 1..1000, do: open_with_retry(u.node)
        p = Beam.start_peer(Net.name("p"))
        assert eventually(fn -> Beam.on(p, :net_adm, :ping, [u.node]) == :pong end)
        Enum.each(sockets, &RawPeer.close/1)
        assert Beam.on(p, :rpc, :call, [u.node, :fixture, :add, [1, 2]]) == 3
      end

      # The listen backlog is short, so retry refused connections.
      defp open_with_retry(node), do: eventually(fn -> try_open(node) end)

      defp try_open(node) do
        case :gen_tcp.connect(
               {127, 0, 0, 1},
               Net.port_of(node),
               [:binary, active: false, packet: 2],
               2_000
             ) do
          {:ok, socket} -> socket
          {:error, _} -> nil
        end
      end

      test "check 11: a connect to a silent acceptor times out" do
        u = Target.start(@kind)
        listener = RawPeer.listen(Net.name("raw"))
        started = System.monotonic_time(:millisecond)
        task = Task.async(fn -> Target.try_on(u, :rpc, [listener.name, :erlang, :node, []]) end)
        {socket, _, _, _} = RawPeer.accept(listener)
        RawPeer.await_closed(socket, 60_000)
        elapsed = System.monotonic_time(:millisecond) - started
        assert elapsed in @timeout_range
        assert {:badrpc, _} = Task.await(task, 60_000)
      end
    end
  end
end
