# `Tiebeam.DynamicSupervisor` semantics on one node.
defmodule Tiebeam.DynamicSupervisorTest do
  use Support.NodeCase

  import Support.Notices

  alias Support.Closure
  alias Tiebeam.{DynamicSupervisor, KV}

  @cluster MyApp.Cluster
  @supervisor {@cluster, "s"}

  setup_all do: Support.SingleVoter.start(@cluster)

  setup do
    start()

    on_exit(fn ->
      {:ok, keys} = KV.list(@cluster, "tiebeam/")
      for {key, _value, _revision} <- keys, do: KV.delete(@cluster, key)
    end)
  end

  defp start(options \\ []) do
    defaults = [cluster: @cluster, name: "s", settle: 100, release_timeout: 60_000]
    start_supervised!({DynamicSupervisor, Keyword.merge(defaults, options)})
  end

  defp restart(options \\ []) do
    stop_supervised!({DynamicSupervisor, @cluster, "s"})
    start(options)
  end

  defp child(id, options \\ []),
    do: Supervisor.child_spec({Support.Game, {id, self()}}, [id: id] ++ options)

  defp temporary_agent,
    do: %{id: "temporary", restart: :temporary, start: {Agent, :start_link, [Map, :new, []]}}

  defp call(id, request), do: GenServer.call(DynamicSupervisor.via(@supervisor, id), request)

  test "return values match OTP's DynamicSupervisor" do
    {:ok, otp} = Elixir.DynamicSupervisor.start_link(strategy: :one_for_one)

    # Both get the same requests. Pids are replaced by a placeholder.
    [expected, actual] =
      for {module, supervisor} <- [
            {Elixir.DynamicSupervisor, otp},
            {DynamicSupervisor, @supervisor}
          ] do
        {:ok, one} = module.start_child(supervisor, child("one"))

        {:ok, two} =
          module.start_child(supervisor, child("two", type: :supervisor, modules: :dynamic))

        replies = [
          module.start_child(
            supervisor,
            child("ignored", start: {Function, :identity, [:ignore]})
          ),
          module.start_child(
            supervisor,
            child("failed", start: {Function, :identity, [{:error, :no}]})
          ),
          module.start_child(
            supervisor,
            child("info", start: {Support.Game, :start_with_info, [self()]})
          ),
          module.count_children(supervisor),
          Enum.sort_by(module.which_children(supervisor), &Tuple.delete_at(&1, 1)),
          module.terminate_child(supervisor, one),
          module.terminate_child(supervisor, one),
          module.count_children(supervisor)
        ]

        refute Process.alive?(one)
        assert Process.alive?(two)
        inspect(replies) |> String.replace(~r/#PID<[0-9.]+>/, "pid")
      end

    assert actual == expected
  end

  test "a crashing child restarts alone, up to its limit" do
    restart(on_give_up: :delete)

    children =
      for restart <- [:permanent, :transient, :temporary], do: child(restart, restart: restart)

    for child <- children,
        do: assert({:ok, _pid} = DynamicSupervisor.start_child(@supervisor, child))

    {:ok, other} = DynamicSupervisor.start_child(@supervisor, child("other"))

    for id <- [:permanent, :transient, :temporary, "other"],
        do: assert_receive({:started, ^id, 0})

    # Each fails once, and only the temporary child is removed.
    for id <- [:permanent, :transient, :temporary], do: call(id, {:stop, :failed})
    for id <- [:permanent, :transient], do: assert_receive({:started, ^id, 0})
    eventually(fn -> ids() == [:permanent, :transient, "other"] end)

    # A transient child that exits normally is removed.
    eventually(fn -> DynamicSupervisor.whereis(@supervisor, :transient) end)
    call(:transient, {:stop, :normal})
    eventually(fn -> ids() == [:permanent, "other"] end)

    # A child that exits immediately must not be restarted forever.
    log =
      capture_notices(@supervisor, fn ->
        crashing = child("endless", start: {Task, :start_link, [:erlang, :exit, [:at_once]]})
        assert {:ok, _pid} = DynamicSupervisor.start_child(@supervisor, crashing)
        eventually(fn -> ids() == [:permanent, "other"] end)
      end)

    assert log =~ ~s(gave up on the child "endless", which exited more than 3 times in 5 s)
    assert DynamicSupervisor.whereis(@supervisor, "other") == other

    # This is how the registry stops a child that lost its name.
    {:parent, supervisor} = Process.info(other, :parent)
    :ok = :supervisor.terminate_child(supervisor, other)
    assert_receive {:started, "other", 0}
  end

  @tag :full
  test "a short job reruns only after a failure" do
    parent = self()

    job = fn id, run ->
      child(id, restart: :transient, start: {Task, :start_link, Closure.arguments(run)})
    end

    for id <- 1..50,
        do:
          {:ok, _pid} =
            DynamicSupervisor.start_child(
              @supervisor,
              job.(id, fn -> send(parent, {:ran, id}) end)
            )

    attempts = :counters.new(1, [])

    fails_once = fn ->
      :counters.add(attempts, 1, 1)
      if :counters.get(attempts, 1) == 1, do: exit(:at_once), else: send(parent, {:ran, "again"})
    end

    {:ok, _pid} = DynamicSupervisor.start_child(@supervisor, job.("again", fails_once))
    for id <- ["again" | Enum.to_list(1..50)], do: assert_receive({:ran, ^id})
    eventually(fn -> ids() == [] end)
    refute_received {:ran, _id}
  end

  test "a job finishing during shutdown runs once" do
    parent = self()

    run = fn ->
      Process.flag(:trap_exit, true)
      send(parent, :started)
      receive do: ({:EXIT, _supervisor, :shutdown} -> send(parent, :done))
    end

    job = child("job", restart: :transient, start: {Task, :start_link, Closure.arguments(run)})
    {:ok, _pid} = DynamicSupervisor.start_child(@supervisor, job)

    {:ok, _pid} =
      DynamicSupervisor.start_child(@supervisor, child("interrupted", restart: :transient))

    assert_receive :started
    assert_receive {:started, "interrupted", 0}

    restart()
    assert_receive :done
    assert_receive {:started, "interrupted", 0}
    eventually(fn -> ids() == ["interrupted"] end)
    refute_received :started
  end

  defp slow_to_stop(milliseconds) do
    parent = self()

    run = fn ->
      Process.flag(:trap_exit, true)
      send(parent, :started)
      receive do: ({:EXIT, _supervisor, :shutdown} -> Process.sleep(milliseconds))
      send(parent, :saved)
    end

    slow = child("slow", shutdown: 60_000, start: {Task, :start_link, Closure.arguments(run)})
    {:ok, _pid} = DynamicSupervisor.start_child(@supervisor, slow)
    assert_receive :started
    capture_log(fn -> stop_supervised!({DynamicSupervisor, @cluster, "s"}) end)
  end

  @tag :full
  test "a child's shutdown outlasts the default release timeout" do
    restart(release_timeout: nil)
    assert slow_to_stop(11_000) =~ ~s(still waiting for the child "slow" to exit)
    assert_received :saved
  end

  test "a release timeout cuts a shutdown short, with a warning" do
    restart(release_timeout: 500)
    assert slow_to_stop(:infinity) =~ ~s(killed the child "slow" before the end of the :shutdown)
  end

  test "a child's termination finishes the transient children linked to it" do
    {:ok, room} = DynamicSupervisor.start_child(@supervisor, child("room"))

    player =
      child("player", restart: :transient, start: {Agent, :start_link, [Process, :link, [room]]})

    {:ok, _pid} = DynamicSupervisor.start_child(@supervisor, player)
    :ok = DynamicSupervisor.terminate_child(@supervisor, "room")
    eventually(fn -> ids() == [] end)
  end

  @tag :full
  test "an expired lease counts the children that it resets" do
    {:ok, idle} = DynamicSupervisor.start_child(@supervisor, temporary_agent())

    monitors =
      for id <- 1..3 do
        busy = child(id, start: {Task, :start_link, [Process, :sleep, [:infinity]]})
        {:ok, pid} = DynamicSupervisor.start_child(@supervisor, busy)
        Process.monitor(pid)
      end

    server = Tiebeam.Table.process(@cluster)

    log =
      capture_notices(@supervisor, fn ->
        :sys.suspend(server)
        eventually(fn -> not Tiebeam.Table.Raft.covers?(@cluster, 2 ** 60) end)
        # A request makes a partition check its lease.
        for id <- [1, 2, 3, "temporary"],
            do: DynamicSupervisor.terminate_child(@supervisor, id, 50)

        for monitor <- monitors, do: assert_receive({:DOWN, ^monitor, :process, _pid, _reason})
        :sys.resume(server)
        for id <- 1..3, do: {:error, {:already_started, _pid}} = await_child(id)
      end)

    assert log =~ ~r/stopped (\d children|the child).* and dropped the state/
    assert Agent.get(idle, & &1) == %{}
  end

  defp await_child(id),
    do:
      eventually(fn ->
        with(
          {:error, :already_present} <- DynamicSupervisor.start_child(@supervisor, child(id)),
          do: nil
        )
      end)

  test "admin requests take a supervisor by that name" do
    task = {@cluster, {:supervisor, "s"}}
    assert Tiebeam.Placement.weight(task, node(), 200) == :ok
    assert Tiebeam.Placement.move(task, 0, node()) == :ok
    assert %{weight: 200, pinned: [0]} = Tiebeam.Placement.participants(task)[node()]
    assert Tiebeam.Placement.unpin(task, 0) == :ok
  end

  test "imported children start in a running supervisor" do
    for id <- 1..5, do: {:ok, _pid} = DynamicSupervisor.start_child(@supervisor, child(id))
    for id <- 1..5, do: assert_receive({:started, ^id, 0})
    {:ok, backup} = KV.export(@cluster)
    for id <- 1..5, do: :ok = DynamicSupervisor.terminate_child(@supervisor, id)

    assert {:ok, _count} = KV.import(@cluster, backup)
    for id <- 1..5, do: assert_receive({:started, ^id, 0})
  end

  test "token/0 returns the token of the child's partition" do
    agent = %{id: 1, start: {Agent, :start_link, [DynamicSupervisor, :token, []]}}
    {:ok, pid} = DynamicSupervisor.start_child(@supervisor, agent)
    {_node, token} = Tiebeam.Ring.owner(@supervisor, Tiebeam.Placement.partition(1, 256))

    assert Agent.get(pid, &{&1, Task.await(Task.async(DynamicSupervisor, :token, []))}) ==
             {token, token}

    assert_raise ArgumentError, ~r/must be called by a child/, &DynamicSupervisor.token/0
  end

  test "a restart restores children with their handoff state" do
    for id <- 1..20 do
      {:ok, _pid} = DynamicSupervisor.start_child(@supervisor, child(id))
      assert call(id, {:add, id}) == id
      assert_receive {:started, ^id, 0}
    end

    {:ok, _pid} = DynamicSupervisor.start_child(@supervisor, child("large"))
    large = Bitwise.bsl(1, 8 * 110_000)
    call("large", {:add, large})

    {:ok, _pid} =
      DynamicSupervisor.start_child(@supervisor, temporary_agent())

    assert capture_log(fn -> restart() end) =~ ~s(not restarting the child "temporary")

    for id <- 1..20, do: assert_receive({:started, ^id, ^id})
    assert_receive {:started, "large", ^large}
    eventually(fn -> ids() == Enum.to_list(1..20) ++ ["large"] end)
    eventually(fn -> KV.list(@cluster, "tiebeam/handoff/") == {:ok, []} end)

    # Handoff state is used only once.
    eventually(fn -> DynamicSupervisor.whereis(@supervisor, 7) end)
    call(7, {:stop, :failed})
    assert_receive {:started, 7, 0}
  end

  test "terminated children leave no handoff state" do
    stop = fn -> stop_supervised!({DynamicSupervisor, @cluster, "s"}) end
    handoffs = fn -> KV.list(@cluster, "tiebeam/handoff/") end

    {:ok, _pid} =
      DynamicSupervisor.start_child(@supervisor, temporary_agent())

    stop.()
    assert handoffs.() == {:ok, []}

    # Orphaned state from elsewhere is not handed off again.
    key = "tiebeam/handoff/#{Tiebeam.Codec.encode("s")}/0/orphan"
    {:ok, _revision} = KV.put(@cluster, key, [{"gone", [1]}])
    start()
    eventually(fn -> handoffs.() == {:ok, []} end)
    stop.()
    assert handoffs.() == {:ok, []}
  end

  test "a child with missing code keeps its state" do
    {:module, module, binary, _} =
      defmodule NewGame do
        @behaviour Tiebeam.DynamicSupervisor
        def start_link(args, score \\ 0), do: Support.Game.start_link(args, score)

        @impl true
        defdelegate handoff(state), to: Support.Game
      end

    new = child("new", start: {module, :start_link, [{"new", self()}]})
    {:ok, _pid} = DynamicSupervisor.start_child(@supervisor, new)
    assert_receive {:started, "new", 0}
    assert call("new", {:add, 5}) == 5

    # The node that gets the child next runs an older release.
    stop_supervised!({DynamicSupervisor, @cluster, "s"})
    :code.delete(module)
    :code.purge(module)

    assert capture_log(fn ->
             start()
             # The reply comes from the process that tried to load the code.
             assert DynamicSupervisor.start_child(@supervisor, new) == {:error, :already_present}
             restart()
           end) =~ ~s(missing code for the child "new", retrying)

    assert DynamicSupervisor.children(@supervisor) == [{"new", :restarting}]
    {:module, ^module} = :code.load_binary(module, ~c"new", binary)
    assert_receive {:started, "new", 5}
  end

  test "a killed parent leaves no duplicate child" do
    {:ok, pid} = DynamicSupervisor.start_child(@supervisor, child("slow"))
    assert_receive {:started, "slow", 0}
    # The child does not notice its supervisor's exit, so only the next supervisor can stop it.
    :sys.suspend(pid)
    {:parent, supervisor} = Process.info(pid, :parent)
    {:parent, partition} = Process.info(supervisor, :parent)

    capture_log(fn ->
      Process.exit(partition, :kill)
      assert_receive {:started, "slow", 0}
      refute Process.alive?(pid)
    end)
  end

  test "invalid requests return descriptive errors" do
    start = &DynamicSupervisor.start_child(@supervisor, &1)
    assert_raise ArgumentError, ~r/child specification/, fn -> start.(%{id: 1, start: :wrong}) end

    assert_raise ArgumentError, ~r/child specification/, fn ->
      start.(child(1, restart: :never))
    end

    assert_raise ArgumentError, ~r/anonymous function/, fn -> start.(child(& &1)) end

    assert_raise ArgumentError, ~r/unknown option :partitions/, fn ->
      DynamicSupervisor.start_link(partitions: 8)
    end

    # A child whose specification is too large to replicate does not run.
    assert {:error, {:too_long, _, _, _}} =
             start.(
               child("large",
                 start:
                   {Support.Game, :start_link,
                    [{"large", self()}, String.duplicate("x", 200_000)]}
               )
             )

    assert ids() == []

    # Requests from another release or a faulty client do not affect the other children.
    for request <- [:unknown, {:start_child, :wrong}, {:start_child, %{id: 1, start: {1, 2, 3}}}] do
      assert Tiebeam.Ring.call(@supervisor, 1, request) == {:error, {:bad_request, request}}
    end

    # No node runs this supervisor.
    unknown = {@cluster, "nobody"}

    assert DynamicSupervisor.start_child(unknown, child(1), 100) == {:error, :no_owner}
    assert DynamicSupervisor.terminate_child(unknown, self()) == {:error, :not_found}
    assert DynamicSupervisor.children(unknown) == []
  end

  defp ids, do: Enum.sort(for {id, _pid} <- DynamicSupervisor.children(@supervisor), do: id)
end
