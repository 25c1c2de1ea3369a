# The logged diagnoses for unreachable nodes.
defmodule Tiebeam.Net.DiagnosisTest do
  use Support.Case, start: false

  import ExUnit.CaptureLog

  alias Tiebeam.Net.Diagnosis

  describe "diagnose" do
    test "an unregistered node is reported" do
      assert Diagnosis.diagnose(NoCluster, Net.name("nobody")) =~
               "the node is not registered with epmd on 127.0.0.1"
    end

    test "mixed short and long names are reported" do
      assert Diagnosis.diagnose(NoCluster, :a@short) =~ "short is a short host name"
    end

    test "a release is told about its variables, and other nodes about flags" do
      peer = Beam.start_peer(Net.name("advised"))
      diagnose = &Beam.on(peer, Diagnosis, :diagnose, [NoCluster, &1])
      nodes = [:a@short, Net.name("nobody")]
      for node <- nodes, do: assert(diagnose.(node) =~ "--name")

      Beam.on(peer, System, :put_env, ["RELEASE_ROOT", "/app"])

      for advice <- Enum.map(nodes, diagnose) do
        assert advice =~ "RELEASE_DISTRIBUTION"
        refute advice =~ "--name"
      end
    end

    test "an unresolvable host is reported" do
      assert Diagnosis.diagnose(NoCluster, :"a@::1") =~ "failed to resolve ::1"
    end

    test "a rejected handshake suggests a cookie mismatch" do
      peer = Beam.start_peer(Net.name("other"), cookie: "another")
      refute Node.connect(peer.node)

      assert Diagnosis.diagnose(NoCluster, {Node, :connect, []}, peer.node) =~
               "check for a cookie mismatch"
    end

    test "a custom connect function skips diagnosis" do
      assert Diagnosis.diagnose(NoCluster, {Kernel, :==, [nil]}, :"a@127.0.0.1") =~ "Kernel.=="
    end

    # Simulates a host that publishes epmd's port but not the node's.
    test "a closed port is reported while epmd lists it" do
      start_supervised!({Tiebeam, name: Shut, process: :shut})
      firewalled = Net.name("behind")
      registration = Net.epmd_register(firewalled, Net.free_port())

      assert Diagnosis.diagnose(Shut, firewalled) =~
               ~r/connection refused at 127\.0\.0\.1, port \d+, although epmd lists the node/

      assert :ets.take(Shut, :missed) != []

      :gen_tcp.close(registration)
      eventually(fn -> Net.epmd_lookup(firewalled) == :unknown end)

      assert Diagnosis.diagnose(Shut, firewalled) =~
               "the node is not registered with epmd on 127.0.0.1"

      refute :ets.member(Shut, :missed)
    end

    # A socket with a full backlog drops new connections, like a firewall or a host that is down.
    @tag skip: Net.skip_without_loopback_range()
    test "an unresponsive host is reported within seconds" do
      a = Tiebeam.Test.start_node()
      port = a |> Tiebeam.Test.call(System, :fetch_env!, ["ERL_EPMD_PORT"]) |> String.to_integer()
      {:ok, _listener} = :gen_tcp.listen(port, ip: {127, 0, 0, 2}, backlog: 0)
      eventually(fn -> :gen_tcp.connect({127, 0, 0, 2}, port, [], 200) == {:error, :timeout} end)

      reason =
        Tiebeam.Test.call(a, Diagnosis, :diagnose, [NoCluster, :"silent@127.0.0.2"], 20_000)

      assert reason =~ "127.0.0.2 did not respond"
    end
  end

  @tag :full
  test "an unreachable seed is logged once" do
    absent = Net.name("nobody")
    timing = [reconnect_min: 100, reconnect_max: 200]

    log =
      capture_log(fn ->
        start_supervised!({Tiebeam, name: Alone, process: :alone, join: [absent], timing: timing})
        server = Process.whereis(:alone)
        # When the reporter is idle, it has logged the reason.
        eventually(fn ->
          match?(
            %{^absent => {_, reason, _}} when reason != nil,
            :sys.get_state(server).membership.connections.unreachable
          )
        end)

        {_since, _reason, logged_at} =
          :sys.get_state(server).membership.connections.unreachable[absent]

        # Wait for several more hellos to the node.
        sent = Tiebeam.metrics(Alone).sent
        eventually(fn -> Tiebeam.metrics(Alone).sent > sent + 3 end)

        assert {_since, _reason, ^logged_at} =
                 :sys.get_state(server).membership.connections.unreachable[absent]

        :sys.get_state(Alone.Reporter)
      end)

    assert [_, ", retrying: the node is not registered with epmd" <> _] =
             String.split(log, "failed to connect to #{absent} (listed in `join:`)")
  end
end
