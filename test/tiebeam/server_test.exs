defmodule Tiebeam.ServerTest do
  use ExUnit.Case

  import ExUnit.CaptureLog
  import Support.Eventually

  alias Support.SimulatedCore
  alias Tiebeam.{Member, Native}

  @cluster MyApp.Cluster
  @process :server_test
  # This node is never connected: messages to it are dropped, and the test injects its messages.
  @peer :"nobody@127.0.0.1"

  setup do
    # This multiplier makes the suspicion timeout longer than any test.
    timing = [suspicion_multiplier: 64]
    start_supervised!({Tiebeam, name: @cluster, process: @process, timing: timing})
    :ok = Tiebeam.subscribe(@cluster)
    %{peer: SimulatedCore.new(@peer)}
  end

  defp nodeup(info \\ [node_type: :visible]), do: send(@process, {:nodeup, @peer, info})
  defp nodedown, do: send(@process, {:nodedown, @peer, [node_type: :visible]})
  defp received(bytes), do: send(@process, {:"$tiebeam", @peer, bytes})

  defp hello(core) do
    {actions, _} = Native.step(core, 0, [{:connected, node(), true}])
    {:send, _node, bytes} = List.keyfind!(actions, :send, 0)
    bytes
  end

  defp closed?(core) do
    Native.view(core)
    false
  catch
    :error, :closed -> true
  end

  # The server handles this call after all earlier messages.
  defp settle, do: GenServer.call(@process, :members)

  # Waits until all earlier notices are in the log.
  defp reported do
    settle()
    :sys.get_state(Module.concat(@cluster, Reporter))
  end

  test "a member's join, leave and rejoin are published", %{peer: peer} do
    nodeup()
    received(hello(peer))
    assert_receive {:tiebeam, @cluster, {:member, :up, %Member{node: @peer, status: :alive}}}
    assert %Member{creation: 1} = Tiebeam.member(@cluster, @peer)

    nodedown()
    assert_receive {:tiebeam, @cluster, {:member, :suspect, %Member{node: @peer}}}
    assert Tiebeam.member(@cluster, @peer).status == :suspect

    # The node restarts with a new creation, which supersedes the old one.
    nodeup()
    received(hello(SimulatedCore.new(@peer, %{creation: 2, incarnation: 2})))

    assert_receive {:tiebeam, @cluster,
                    {:member, :down, %Member{node: @peer, creation: 1, status: :dead}}}

    assert_receive {:tiebeam, @cluster, {:member, :up, %Member{node: @peer, creation: 2}}}
  end

  test "a killed server's core is closed explicitly" do
    core = :sys.get_state(@process).core.cluster
    refute closed?(core)
    Process.exit(Process.whereis(@process), :kill)
    eventually(fn -> closed?(core) end)
  end

  test "queued messages are handled in order", %{peer: peer} do
    :sys.suspend(@process)
    nodeup()
    received(hello(peer))
    nodedown()
    nodeup()
    received(hello(SimulatedCore.new(@peer, %{creation: 2})))
    :sys.resume(@process)
    settle()

    for {change, creation} <- [up: 1, down: 1, up: 2] do
      assert_received {:tiebeam, @cluster,
                       {:member, first_change, %Member{creation: first_creation}}}
                      when first_change in [:up, :down]

      assert {first_change, first_creation} == {change, creation}
    end
  end

  test "a backlog of several batches is drained", %{peer: peer} do
    :sys.suspend(@process)
    nodeup()
    hello = hello(peer)
    for _ <- 1..1000, do: received(hello)
    received(leave_messages(peer))
    :sys.resume(@process)
    assert_receive {:tiebeam, @cluster, {:member, :up, _}}
    assert_receive {:tiebeam, @cluster, {:member, :left, _}}
  end

  defp leave_messages(core) do
    name = node()
    # A member announces its graceful leave to the members that it knows.
    other = SimulatedCore.new(name)
    {hellos, _} = Native.step(other, 0, [{:connected, @peer, true}])
    events = for {:send, @peer, bytes} <- hellos, do: {:received, name, bytes}
    {ready, _} = Native.step(core, 0, events ++ [{:asked, 1, :leave}])
    List.last(for {:send, ^name, bytes} <- ready, do: bytes)
  end

  test "a foreign cluster is published and logged" do
    log =
      capture_log(fn ->
        nodeup()
        received(hello(SimulatedCore.new(@peer, %{cluster: "blue"})))
        assert_receive {:tiebeam, @cluster, {:refused, @peer, "blue"}}
        reported()
      end)

    assert log =~ ~S[is connected but in another cluster ("blue")]
    assert Tiebeam.member(@cluster, @peer) == nil
  end

  test "invalid bytes are logged and ignored", %{peer: peer} do
    nodeup()
    received(hello(peer))
    # The peer acks no probes, so it may have become suspect.
    known = fn -> for member <- settle(), do: {member.node, member.incarnation} end
    before = known.()

    log =
      capture_log(fn ->
        received("garbage")
        assert known.() == before
        reported()
      end)

    assert log =~ "ignored a message from #{@peer}: malformed: unsupported version 103"
  end

  test "a restarted node's stale message logs no warning", %{peer: peer} do
    nodeup()
    received(hello(peer))
    settle()
    nodedown()
    nodeup()

    log =
      capture_log(fn ->
        received(hello(SimulatedCore.new(@peer, %{creation: 2, incarnation: 0})))
        reported()
      end)

    assert log =~
             "[debug] #{inspect(@cluster)}: ignored a stale message from #{@peer}"

    refute log =~ "[warning] #{inspect(@cluster)}: ignored"
  end

  test "unexpected messages are dropped" do
    pid = Process.whereis(@process)
    before = settle()

    unexpected = [:hello, {:"$tiebeam", "a@h", ""}, {:"$tiebeam", @peer, :a}, {make_ref(), 1}]

    for message <- unexpected ++ [{:timeout, make_ref(), :wake}, {:EXIT, self(), :normal}] do
      send(pid, message)
    end

    GenServer.cast(pid, :stop)

    for request <- [
          :stop,
          {:subscribe, :me},
          {:unsubscribe, 1},
          {:leave, :now},
          {:broadcast, :all}
        ] do
      assert GenServer.call(pid, request) == {:error, :unknown_request}
    end

    assert settle() == before
    assert Process.whereis(@process) == pid
  end

  test "a crash starts a new core and keeps subscribers", %{peer: peer} do
    nodeup()
    received(hello(peer))
    assert_receive {:tiebeam, @cluster, {:member, :up, %Member{node: @peer}}}

    pid = Process.whereis(@process)
    reference = Process.monitor(pid)
    Process.exit(pid, :kill)
    assert_receive {:DOWN, ^reference, _, _, :killed}

    assert_receive {:tiebeam, @cluster, {:member, :down, %Member{node: @peer, status: :dead}}}
    assert_receive {:tiebeam, @cluster, {:member, :up, %Member{node: local}}} when local == node()
    assert [%Member{status: :alive}] = Tiebeam.members(@cluster)
  end

  test "a restarted server keeps the metadata" do
    :ok = Tiebeam.set_metadata(@cluster, "zone=1")
    assert_receive {:tiebeam, @cluster, {:member, :updated, %Member{metadata: "zone=1"}}}
    Process.exit(Process.whereis(@process), :kill)
    assert_receive {:tiebeam, @cluster, {:member, :up, %Member{metadata: "zone=1"}}}
  end

  test "health and metrics are refreshed in the table", %{peer: peer} do
    before = Tiebeam.metrics(@cluster)
    nodeup()
    received(hello(peer))
    assert %{multiplier: _, stalls: _, minority: _} = Tiebeam.health(@cluster)
    assert GenServer.call(@process, :metrics).received == before.received + 1
    eventually(fn -> Tiebeam.metrics(@cluster).received == before.received + 1 end)
    assert GenServer.call(@process, :health).multiplier >= 1
  end

  test "a local stall is reported" do
    :sys.suspend(@process)
    # Longer than the stall threshold.
    Process.sleep(2_000)
    :sys.resume(@process)
    assert_receive {:tiebeam, @cluster, {:stalled, duration}} when duration >= 500
    assert_receive {:tiebeam, @cluster, {:health, multiplier}} when multiplier > 1
    eventually(fn -> Tiebeam.health(@cluster).stalls >= 1 end)
  end

  describe "telemetry" do
    test "handlers receive events without blocking the server", %{peer: peer} do
      Support.Telemetry.start()
      stop_supervised!({Tiebeam, @cluster})
      start_supervised!({Tiebeam, name: @cluster, process: @process, voters: [node()]})

      local = node()

      assert_receive {[:tiebeam, :member, :up], %{count: 1},
                      %{cluster: @cluster, member: %{node: ^local}}}

      assert_receive {[:tiebeam, :leader], %{term: _}, %{cluster: @cluster, node: ^local}}, 30_000

      nodeup()
      received(hello(peer))
      assert_receive {[:tiebeam, :member, :up], %{count: 1}, %{member: %Member{node: @peer}}}

      # The reporter hangs, as if a handler never returned.
      :sys.suspend(Module.concat(@cluster, Reporter))
      for _ <- 1..2_000, do: received("garbage")
      settle()

      {:message_queue_len, waiting} =
        Process.info(Process.whereis(Module.concat(@cluster, Reporter)), :message_queue_len)

      assert waiting in 500..1_100

      log =
        capture_log(fn ->
          :sys.resume(Module.concat(@cluster, Reporter))
          reported()
        end)

      assert log =~ ~r/dropped \d+ notices: log or telemetry handlers are too slow/
    end
  end
end
