# Starts under a name whose holder is on another node.
defmodule Tiebeam.Registry.StartsTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, Net, Netsplit, RustMember, Starts}
  alias Tiebeam.{DynamicSupervisor, GlobalRegistry, Registry}

  @moduletag :extended

  @cluster BeamMember.cluster()

  defp start_nodes(count) do
    nodes = BeamMember.start_voters(count)
    registry = {GlobalRegistry, keys: :unique, name: Names, cluster: @cluster}
    for node <- nodes, do: {:ok, _pid} = Beam.start_child(node, registry)
    Netsplit.await_joined(nodes)
    nodes
  end

  defp strong(key), do: {:via, Registry, {@cluster, :strong, key}}

  defp names(key),
    do: [strong(key), {:via, Registry, {@cluster, key}}, {:via, GlobalRegistry, {Names, key}}]

  defp on_all(nodes, module, function, arguments) do
    call = [Enum.map(nodes, & &1.node), module, function, arguments]
    Enum.map(Beam.on(hd(nodes), :erpc, :multicall, call), fn {:ok, result} -> result end)
  end

  test "starts skip exited holders and stay exclusive" do
    [a, b] = nodes = start_nodes(2)

    for round <- 1..10, lookup? <- [true, false], name <- names({round, lookup?}) do
      assert {:ok, pid} = Beam.on(a, Starts, :replace, [b.node, name, lookup?])
      eventually(fn -> Beam.on(b, GenServer, :whereis, [name]) == pid end)
      assert Beam.on(b, Starts, :start, [name]) == {:error, {:already_started, pid}}
    end

    for key <- 1..20 do
      assert [error: {:already_started, pid}, ok: pid] =
               Enum.sort(on_all(nodes, Starts, :start, [strong(key)]))
    end

    {:ok, counter} = Beam.on(a, Agent, :start, [Function, :identity, [0]])
    on_all(nodes ++ nodes, Starts, :increment, [Names, counter, 20])
    assert Beam.on(a, :sys, :get_state, [counter]) == 80

    # Lookups hide an exit even if it never replicates.
    :ok = Beam.on(b, :sys, :suspend, [:tiebeam])

    for name <- names({1, true}) do
      Beam.on(a, Agent, :stop, [name])
      eventually(fn -> Beam.on(b, GenServer, :whereis, [name]) == nil end)
    end

    :ok = Beam.on(b, :sys, :resume, [:tiebeam])
  end

  test "a process keeps its name against an older registration whose process has exited" do
    [a, b] = start_nodes(2)
    name = &{:via, Registry, {@cluster, :default, &1, nil, on_conflict: &2}}
    watcher = Beam.on(b, :sys, :get_state, [:tiebeam]).names.holders.watcher

    # `a` sees the old registrations only after its own, and `b` is not told of the exits.
    :ok = Beam.on(a, :sys, :suspend, [:tiebeam])
    :ok = Beam.on(b, :sys, :suspend, [watcher])

    successors =
      for policy <- [:exit, :notify, :standby] do
        {:ok, pid} = Beam.on(a, Starts, :replace, [b.node, name.(policy, policy), false])
        :ok = Beam.on(a, :sys, :suspend, [pid])
        {policy, pid}
      end

    [ok: _winner, ok: loser] =
      for node <- [b, a], do: Beam.on(node, Starts, :start, [name.(:alive, :exit)])

    assert Beam.on(b, Registry, :count, [@cluster]) == 4
    :ok = Beam.on(a, :sys, :resume, [:tiebeam])
    eventually(fn -> not Beam.on(a, Process, :alive?, [loser]) end)

    for {key, pid} <- successors do
      eventually(fn -> on_all([a, b], Registry, :whereis, [@cluster, key]) == [pid, pid] end)
      assert Beam.on(a, Process, :info, [pid, :messages]) == {:messages, []}
    end

    :ok = Beam.on(b, :sys, :resume, [watcher])
  end

  test "only the first check of a holder waits for a hung node" do
    a = BeamMember.start(Net.name("a"))
    hung = BeamMember.start_node(Net.name("p"))
    exited = Beam.on(a, :erpc, :call, [hung.node, :erlang, :self, []])
    check = fn -> Beam.on(a, Registry.Reads.Liveness, :check, [@cluster, exited]) end
    eventually(fn -> check.() == :exited end)

    os_process = %{os_pid: Beam.os_pid(hung)}
    Support.Cluster.freeze(os_process)
    eventually(fn -> check.() == :alive end)
    # If each waited, net ticks would close the connection first.
    for _ <- 1..500, do: assert(check.() == :alive)
    Support.Cluster.thaw(os_process)
    eventually(fn -> check.() == :exited end)
  end

  test "a holder whose exit is known does not count as alive when its node hangs" do
    a = BeamMember.start(Net.name("a"))
    hung = BeamMember.start_node(Net.name("p"))
    exited = Beam.on(a, :erpc, :call, [hung.node, :erlang, :self, []])
    eventually(fn -> Beam.on(a, Registry.Reads.Liveness, :remote_exited?, [@cluster, exited]) end)

    os_process = %{os_pid: Beam.os_pid(hung)}
    Support.Cluster.freeze(os_process)
    checks = for _ <- 1..2, do: Beam.on(a, Registry.Reads.Liveness, :check, [@cluster, exited])
    Support.Cluster.thaw(os_process)
    assert checks == [:exited, :exited]
  end

  test "a Rust node confirms its own holders" do
    a = BeamMember.start(Net.name("b"))
    rust = RustMember.start(Net.name("r"), join: [a.node])
    eventually(fn -> rust.node in BeamMember.alive(a) end)
    alive = Beam.on(a, :erpc, :call, [rust.node, :erlang, :whereis, [:tiebeam]])
    probe = &catch_exit(Beam.on(a, Registry.Reads.Liveness, :probe, [&1]))
    assert probe.(alive) == {:shutdown, :alive}
    exited = Beam.on(a, :erlang, :spawn, [rust.node, :erlang, :node, []])
    eventually(fn -> probe.(exited) == {:shutdown, :exited} end)
  end

  for fault <- [:stops, :is_killed] do
    @tag :full
    test "linked supervisors survive when the holder's node #{fault}" do
      [first | others] = nodes = start_nodes(3)

      supervisors =
        for node <- nodes, name <- names(:linked) do
          if node != first, do: eventually(fn -> Beam.on(node, GenServer, :whereis, [name]) end)
          start = {Supervisor, :start_link, [[{Starts, name}], [strategy: :one_for_one]]}
          {:ok, pid} = Beam.start_child(node, %{id: name, start: start, restart: :temporary})
          {node, name, pid}
        end

      fail(unquote(fault), first)

      for {node, name, supervisor} <- supervisors, node in others do
        eventually(fn ->
          [{_id, child, _, _}] = Beam.on(node, Supervisor, :which_children, [supervisor])

          is_pid(child) and node(child) != first.node and
            on_all(others, GenServer, :whereis, [name]) == [child, child]
        end)
      end
    end
  end

  @tag :full
  test "a hung node blocks neither locks nor child starts" do
    [a, _b, hung] = nodes = start_nodes(3)
    supervisor = {@cluster, "s"}
    spec = {DynamicSupervisor, cluster: @cluster, name: "s", settle: 50}
    for node <- nodes, do: {:ok, _pid} = Beam.start_child(node, spec)

    owned? =
      &match?(
        {node, _token} when node == hung.node,
        Beam.on(a, Tiebeam.Ring, :owner, [supervisor, &1])
      )

    id = eventually(fn -> Enum.find(1..20, owned?) end)
    child = %{id: id, start: {Agent, :start_link, [Map, :new, []]}}
    lock = &Beam.on(&1, GlobalRegistry, :lock, [Names, :key, Function.capture(Map, :new, 0)])

    os_process = %{os_pid: Beam.os_pid(hung)}
    Support.Cluster.freeze(os_process)
    locked = Task.async(fn -> lock.(a) end)
    assert {:ok, _pid} = Beam.on(a, DynamicSupervisor, :start_child, [supervisor, child])
    assert Task.await(locked, 30_000) == %{}
    assert hung.node in Beam.on(a, Node, :list, [])
    Support.Cluster.thaw(os_process)
    assert lock.(hung) == %{}
  end

  defp fail(:is_killed, node), do: BeamMember.kill(node)

  defp fail(:stops, node) do
    for name <- names(:linked), do: Beam.on(node, Agent, :stop, [name, :shutdown])
    BeamMember.stop_cluster(node)
    BeamMember.kill(node)
  end

  @tag :full
  test ":max_children holds for concurrent starts on several nodes" do
    [a | _] = nodes = start_nodes(3)
    spec = {DynamicSupervisor, cluster: @cluster, name: "s", max_children: 10, settle: 50}
    for node <- nodes, do: {:ok, _pid} = Beam.start_child(node, spec)
    on = &Beam.on(a, DynamicSupervisor, &1, [{@cluster, "s"} | &2])
    start = &on.(:start_child, [%{id: &1, start: {Agent, :start_link, [Map, :new, []]}}])

    eventually(fn ->
      length(Beam.on(a, Tiebeam.Ring, :members, [{@cluster, "s"}])) == 3 and
        not Beam.on(a, Tiebeam.Ring, :rebalancing?, [{@cluster, "s"}])
    end)

    results = Task.async_stream(1..40, start, max_concurrency: 40, timeout: :infinity)
    assert Enum.count(results, &(&1 == {:ok, {:error, :max_children}})) == 30
    eventually(fn -> match?(%{specs: 10, active: 10}, on.(:count_children, [])) end)

    for {id, _pid} <- on.(:children, []) do
      eventually(fn -> on.(:terminate_child, [on.(:whereis, [id])]) == :ok end)
      assert {:ok, _pid} = start.({:next, id})
    end
  end
end
