# The logged diagnoses for unreachable nodes.
defmodule Tiebeam.Net.DiagnosisTest do
  use Support.Case, start: false

  import ExUnit.CaptureLog

  alias Tiebeam.Net.Diagnosis

  @moduletag :extended

  defp unreachable(cluster, node) do
    assert {:unreachable, reason} = Diagnosis.diagnose(cluster, node)
    reason
  end

  describe "diagnose" do
    test "a former member gets no advice on names or ports" do
      start_supervised!({Tiebeam, name: Former, process: :former})
      gone = %{Tiebeam.member(Former, node()) | node: Net.name("gone"), status: :dead}
      Tiebeam.Table.Members.put(Former, gone)
      assert unreachable(Former, gone.node) =~ "the node has exited"
    end

    test "an unregistered node is reported" do
      assert unreachable(NoCluster, Net.name("nobody")) =~
               "the node is not registered with epmd on 127.0.0.1"
    end

    test "mixed short and long names are reported" do
      assert {:rejected, reason} = Diagnosis.diagnose(NoCluster, :a@short)
      assert reason =~ "short is a short host name"
    end

    test "a failure to join at run time is explained" do
      peer = Support.BeamMember.start(Net.name("joiner"))
      file = Support.Scratch.file("")
      handler = %{config: %{file: to_charlist(file), filesync_repeat_interval: 10}}

      for console <- Beam.on(peer, :logger, :get_handler_ids, []),
          do: :ok = Beam.on(peer, :logger, :remove_handler, [console])

      :ok = Beam.on(peer, :logger, :add_handler, [:file, :logger_std_h, handler])
      :ok = Beam.on(peer, :logger, :set_primary_config, [:level, :info])
      nodes = [Net.name("absent"), :a@short, :"no.host", :a@]
      assert Beam.on(peer, Tiebeam, :join, [Support.BeamMember.cluster(), nodes]) == 0
      reasons = ["the node is not registered", "short and long", "invalid", "invalid"]

      for {node, reason} <- Enum.zip(nodes, reasons),
          do: eventually(fn -> File.read!(file) =~ "join #{inspect(node)}: #{reason}" end)

      refute File.read!(file) =~ "illegal"
    end

    @tag :full
    test "mixed names are logged once, and are the reason in the status" do
      options = [name: Mixed, process: :mixed, expect: 1..3, join: [:a@short, :b@short, :c@other]]

      log =
        capture_log(fn ->
          start_supervised!({Tiebeam, options})
          eventually(fn -> (Tiebeam.health(Mixed)[:reason] || "") =~ "short and long" end)
          outages = fn -> :sys.get_state(:mixed).membership.connections.unreachable end
          eventually(fn -> Enum.any?(outages.(), fn {_node, {_, logged, _}} -> logged end) end)
          stop_supervised!(Tiebeam.child_spec(options).id)
        end)

      assert [_once] = Regex.scan(~r/short and long/, log)
      refute log =~ "is illegal"
    end

    test "a release is told about its variables, and other nodes about flags" do
      peer = Beam.start_peer(Net.name("advised"))
      diagnose = &elem(Beam.on(peer, Diagnosis, :diagnose, [NoCluster, &1]), 1)
      nodes = [:a@short, Net.name("nobody")]
      for node <- nodes, do: assert(diagnose.(node) =~ "--name")

      Beam.on(peer, System, :put_env, ["RELEASE_ROOT", "/app"])

      for advice <- Enum.map(nodes, diagnose) do
        assert advice =~ "RELEASE_DISTRIBUTION"
        refute advice =~ "--name"
      end
    end

    test "an unresolvable host is reported" do
      assert unreachable(NoCluster, :"a@::1") =~ "failed to resolve ::1"
    end

    test "a rejected handshake suggests a cookie mismatch" do
      peer = Beam.start_peer(Net.name("other"), cookie: "another")
      refute Node.connect(peer.node)

      assert {:rejected, reason} = Diagnosis.diagnose(NoCluster, {Node, :connect, []}, peer.node)
      assert reason =~ "check for a cookie mismatch"
    end

    test "a custom connect function skips diagnosis" do
      assert {:unreachable, "Kernel.==" <> _} =
               Diagnosis.diagnose(NoCluster, {Kernel, :==, [nil]}, :"a@127.0.0.1")
    end

    # On Linux, 127.0.0.2 is a second address of this host.
    @tag skip: :os.type() != {:unix, :linux}
    test "a refusal at another address suggests loopback" do
      {:ok, listener} = :gen_tcp.listen(0, ip: {127, 0, 0, 1})
      {:ok, port} = :inet.port(listener)
      name = Net.name("local")
      Net.epmd_register(name, port)
      dialled = name |> Atom.to_string() |> String.replace("127.0.0.1", "127.0.0.2")
      assert Diagnosis.explain(String.to_atom(dialled)) =~ "listens only on loopback"
    end

    # Simulates a host that publishes epmd's port but not the node's.
    test "a closed port is reported while epmd lists it" do
      start_supervised!({Tiebeam, name: Shut, process: :shut, expect: 2})
      :erlang.trace(Process.whereis(:shut), true, [:receive])
      firewalled = Net.name("behind")
      registration = Net.epmd_register(firewalled, Net.free_port())

      assert unreachable(Shut, firewalled) =~
               ~r/connection refused at 127\.0\.0\.1, port \d+, although epmd lists the node/

      name = Atom.to_string(firewalled)
      assert_receive {:trace, _, :receive, {:tiebeam_contacts, [unreachable: ^name]}}

      :gen_tcp.close(registration)
      eventually(fn -> Net.epmd_lookup(firewalled) == :unknown end)

      assert unreachable(Shut, firewalled) =~
               "the node is not registered with epmd on 127.0.0.1"

      assert_receive {:trace, _, :receive, {:tiebeam_contacts, [not_running: ^name]}}
    end

    # A socket with a full backlog drops new connections, like a firewall or a host that is down.
    @tag skip: Net.skip_without_loopback_range()
    test "an unresponsive host is reported within seconds" do
      a = Tiebeam.Test.start_node()
      port = a |> Tiebeam.Test.call(System, :fetch_env!, ["ERL_EPMD_PORT"]) |> String.to_integer()
      {:ok, _listener} = :gen_tcp.listen(port, ip: {127, 0, 0, 2}, backlog: 0)
      eventually(fn -> :gen_tcp.connect({127, 0, 0, 2}, port, [], 200) == {:error, :timeout} end)

      {:unreachable, reason} =
        Tiebeam.Test.call(a, Diagnosis, :diagnose, [NoCluster, :"silent@127.0.0.2"], 20_000)

      assert reason =~ "127.0.0.2 did not respond"
    end
  end

  test "an unreachable seed is one warning, once that has lasted" do
    absent = Net.name("nobody")
    timing = [reconnect_min: 20, reconnect_max: 40]
    outage = fn -> :sys.get_state(:alone).membership.connections.unreachable[absent] end

    await_hellos = fn ->
      sent = GenServer.call(:alone, :metrics).sent
      eventually(fn -> GenServer.call(:alone, :metrics).sent > sent + 3 end)
      :sys.get_state(Alone.Reporter)
    end

    log =
      capture_log([level: :warning], fn ->
        start_supervised!({Tiebeam, name: Alone, process: :alone, join: [absent], timing: timing})
        {{:unreachable, since}, nil, 0} = eventually(outage)
        await_hellos.()
        assert {_outage, nil, 0} = outage.()

        lasting = {{:unreachable, since - 60_000_000}, nil, 0}

        :sys.replace_state(
          :alone,
          &put_in(&1.membership.connections.unreachable[absent], lasting)
        )

        eventually(fn -> elem(outage.(), 1) end)
        await_hellos.()
      end)

    assert [_, ", retrying: the node is not registered with epmd" <> _] =
             String.split(log, "failed to connect to #{absent} (listed in `join:`)")
  end
end
