# A cluster's sibling processes keep running while it is stopped, as when an operator restarts a
# node's Raft member.
defmodule Integration.RestartTest do
  use Support.NodeCase

  alias Support.{Bank, Game}
  alias Tiebeam.{Capabilities, DynamicSupervisor, Pool, Singleton, Table}

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @supervisor {@cluster, "s"}

  # After how many milliseconds a sibling repeats a request that the cluster has failed.
  @retry_delay 100

  # How often a supervisor checks the names of its children, in microseconds.
  @check_interval 5_000_000

  defp start_game(id, options),
    do:
      DynamicSupervisor.start_child(
        @supervisor,
        Supervisor.child_spec({Game, {id, self()}}, [id: id] ++ options)
      )

  test "state machines and supervisors survive a cluster restart" do
    Process.flag(:trap_exit, true)

    children = [
      {Tiebeam, name: @cluster, process: :tiebeam_restarted, voters: [node()]},
      {Bank, cluster: @cluster, name: "bank"},
      {DynamicSupervisor, cluster: @cluster, name: "s", consistency: :eventual, settle: 100}
    ]

    # Not a single restart is allowed.
    {:ok, top} = Supervisor.start_link(children, strategy: :one_for_one, max_restarts: 0)
    eventually(fn -> Bank.command({:deposit, "a", 5}) == {:ok, :ok} end)
    {:ok, kept} = start_game("kept", [])
    {:ok, done} = start_game("done", restart: :transient)
    for id <- ["kept", "done"], do: assert_receive({:started, ^id, 0})

    :ok = Supervisor.terminate_child(top, {Tiebeam, @cluster})
    assert Bank.query({:balance, "a"}, consistency: :local) == {:ok, 5}
    assert Bank.query({:balance, "a"}) == {:error, :no_quorum}
    assert Bank.command({:deposit, "a", 1}) == {:error, :no_quorum}
    GenServer.call(done, {:stop, :normal})
    GenServer.call(kept, {:stop, :failed})
    assert_receive {:started, "kept", 0}

    {:ok, _pid} = Supervisor.restart_child(top, {Tiebeam, @cluster})
    # Nothing was persisted, so the Raft group bootstraps again.
    eventually(fn -> Bank.command({:deposit, "b", 7}) == {:ok, :ok} end)
    assert {:ok, b} = Bank.query({:balance, "b"})
    assert b >= 7 and rem(b, 7) == 0

    eventually(fn ->
      match?([{"kept", pid}] when is_pid(pid), DynamicSupervisor.children(@supervisor))
    end)

    assert Supervisor.stop(top) == :ok
  end

  test "eventual singletons and capabilities survive a cluster restart" do
    Process.flag(:trap_exit, true)
    parent = self()
    child = {Agent, fn -> 1 end}

    children = [
      {Tiebeam, name: @cluster, process: :tiebeam_restarted},
      {Capabilities, cluster: @cluster, capabilities: ["v1"]},
      {Singleton,
       cluster: @cluster,
       name: "db",
       consistency: :eventual,
       settle: 10,
       child: child,
       on_passive: &send(parent, {:passive, &1})}
    ]

    {:ok, top} = Supervisor.start_link(children, strategy: :one_for_one, max_restarts: 0)
    name = {@cluster, "db"}
    child = eventually(fn -> with :undefined <- Singleton.whereis_name(name), do: nil end)

    :ok = Tiebeam.leave(@cluster)
    :ok = Capabilities.put(@cluster, ["v2"])
    :ok = Supervisor.terminate_child(top, {Tiebeam, @cluster})
    # Meanwhile, both keep calling the stopped cluster.
    run_retries(
      for({_, pid, _, _} when is_pid(pid) <- Supervisor.which_children(top), do: pid),
      10
    )

    refute_received {:EXIT, ^top, _reason}
    assert Process.alive?(child)

    {:ok, _pid} = Supervisor.restart_child(top, {Tiebeam, @cluster})

    eventually(fn ->
      Capabilities.all?(@cluster, "v2") and Singleton.whereis_name(name) == child
    end)

    refute_received {:passive, _reason}
    assert Supervisor.stop(top) == :ok
    assert_received {:passive, :shutdown}
  end

  test "work started after a leave idles until rejoin" do
    supervisor =
      &{DynamicSupervisor, cluster: @cluster, name: &1, consistency: :eventual, settle: 100}

    children = [
      {Tiebeam, name: @cluster, process: :tiebeam_restarted},
      {Capabilities, cluster: @cluster, capabilities: ["v1"]},
      {Pool, cluster: @cluster, name: "p", child: {Agent, fn -> 1 end}},
      supervisor.("s")
    ]

    {:ok, top} = Supervisor.start_link(children, strategy: :one_for_one, max_restarts: 0)
    {:ok, child} = start_game("kept", [])
    assert_receive {:started, "kept", 0}
    worker = eventually(fn -> List.first(Pool.workers({@cluster, "p"})) end)

    :ok = Tiebeam.leave(@cluster)
    for pid <- [worker, child], do: Process.exit(pid, :kill)
    assert_receive {:started, "kept", 0}
    :ok = Capabilities.put(@cluster, ["v2"])
    {:ok, _pid} = Supervisor.start_child(top, supervisor.("late"))

    {_id, capabilities, _type, _modules} =
      List.keyfind(Supervisor.which_children(top), {Capabilities, @cluster}, 0)

    managers =
      for {kind, name} <- [pool: "p", ring: "s", replica: "s", ring: "late", replica: "late"] do
        {pid, _policy} = Table.Managers.get(@cluster, kind, name)
        pid
      end

    server = Process.whereis(:tiebeam_restarted)
    servers = [capabilities | managers] ++ [server]

    # Lets the initial requests complete. Only the checks of the child's name may follow.
    run_retries(servers, 5)
    :erlang.trace(server, true, [:receive])
    {elapsed, _rounds} = :timer.tc(fn -> run_retries(servers, 15) end)
    :erlang.trace(server, false, [:receive])
    delivered = :erlang.trace_delivered(server)
    assert_receive {:trace_delivered, ^server, ^delivered}
    assert length(requests(server)) <= 1 + div(elapsed, @check_interval)

    :ok = Supervisor.terminate_child(top, {Tiebeam, @cluster})
    {:ok, _pid} = Supervisor.restart_child(top, {Tiebeam, @cluster})
    eventually(fn -> Capabilities.all?(@cluster, "v2") end)
    eventually(fn -> match?([next] when next != worker, Pool.workers({@cluster, "p"})) end)
    eventually(fn -> DynamicSupervisor.whereis(@supervisor, "kept") not in [nil, child] end)
    agent = %{id: 1, start: {Agent, :start_link, [:erlang, :node, []]}}
    assert {:ok, _pid} = DynamicSupervisor.start_child({@cluster, "late"}, agent)
    assert Supervisor.stop(top) == :ok
  end

  # In each round, the servers handle the retry timers that they set in the previous one. A slow
  # machine therefore makes as many retries as a fast one.
  defp run_retries(servers, rounds) do
    for _round <- 1..rounds do
      Process.sleep(@retry_delay)
      Enum.each(servers, &:sys.get_state(&1, 30_000))
    end
  end

  defp requests(server) do
    receive do
      {:trace, ^server, :receive, {:"$gen_call", _from, request}} -> [request | requests(server)]
      {:trace, ^server, :receive, _message} -> requests(server)
    after
      0 -> []
    end
  end
end
