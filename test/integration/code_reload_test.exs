# Hot code reloading while a cluster is running.
defmodule Integration.CodeReloadTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Contenders, Net, Reloading}
  alias Tiebeam.{KV, Registry}

  @moduletag :extended

  @cluster BeamMember.cluster()

  defp server(peer), do: Beam.on(peer, Process, :whereis, [:tiebeam])

  defp on(peer, module, function, arguments),
    do: Beam.on(peer, module, function, [@cluster | arguments])

  defp put(peer, value),
    do:
      eventually(fn ->
        match?({:ok, _revision}, on(peer, KV, :put, ["key", value, [timeout: 500]]))
      end)

  @tag :full
  test "a cluster survives repeated code reloads" do
    a = BeamMember.start(Net.name("a"), expect: 1, session_ttl: 60_000)
    b = BeamMember.start(Net.name("b"), join: [a.node])
    put(a, 0)
    [name] = on(a, Contenders, :start, [[{:plain, 1}]])
    workloads = on(a, Support.Workloads, :start, [])
    eventually(fn -> on(a, Support.Workloads, :running, [workloads]) end)
    before = {server(a), on(a, Support.Workloads, :running, [workloads])}
    Process.monitor({:leader_caller, a.node})

    # A process on a plain node, monitored by the member.
    remote_holder = spawn(fn -> Process.sleep(:infinity) end)

    assert GenServer.call({:tiebeam, a.node}, {:register, :default, "guest", remote_holder}) ==
             :ok

    for round <- 1..4 do
      assert Beam.on(a, Reloading, :reload, []) == []
      # Waiting processes need this time to enter the latest code.
      Process.sleep(1_500)
      assert {server(a), on(a, Support.Workloads, :running, [workloads])} == before
      put(a, round)
      assert on(a, Registry, :whereis, [{:plain, 1}]) == name
      assert on(b, Registry, :whereis, [{:plain, 1}]) == name
    end

    # It exits if the node's lease expires, but a code purge must not kill it.
    refute_received {:DOWN, _, :process, {:leader_caller, _}, :killed}
    assert on(b, Registry, :whereis, ["guest"]) == remote_holder
    Process.exit(remote_holder, :kill)
    eventually(fn -> on(b, Registry, :whereis, ["guest"]) == nil end)
  end

  test "a reload keeps the NIF, and refuses a copy of it" do
    directory = Support.Scratch.dir()
    a = BeamMember.start(Net.name("a"), expect: 1, data_dir: Path.join(directory, "data"))
    put(a, 0)
    [name] = on(a, Contenders, :start, [[{:plain, 1}]])
    before = server(a)

    assert Beam.on(a, Reloading, :reload, []) == []
    put(a, 1)
    Beam.on(a, Reloading, :install_copy, [Path.join(directory, "copy")])
    assert Beam.on(a, Reloading, :reload, []) == [{Tiebeam.Native, :on_load_failure}]
    put(a, 2)
    assert {server(a), on(a, Registry, :whereis, [{:plain, 1}])} == {before, name}
  end
end
