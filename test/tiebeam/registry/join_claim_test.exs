# Callers insert new memberships into the local table before the server sees them. Covers readers
# of such rows, concurrent callers and callers that die.
defmodule Tiebeam.Registry.JoinClaimTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.{GlobalRegistry, Group, Registry, Services, Table}
  alias Tiebeam.Registry.Writes.{Claim, Request}

  @moduletag :extended

  @cluster Tiebeam.Registry.JoinClaimTest.Cluster

  setup context do
    start_supervised!({Tiebeam, Keyword.merge([name: @cluster], context[:options] || [])})
    eventually(fn -> elem(Claim.gate(@cluster), 2) end)
    :ok
  end

  # The process is not linked, because tests kill it.
  defp idle do
    pid = spawn(Process, :sleep, [:infinity])
    on_exit(fn -> Process.exit(pid, :kill) end)
    pid
  end

  defp server, do: Process.whereis(Table.process(@cluster))
  defp counter, do: elem(Claim.gate(@cluster), 1)
  defp in_flight, do: :atomics.get(counter(), 1)

  defp claimed,
    do: :ets.select_count(Table.groups_of(@cluster), [{{:_, :_, :"$1"}, [], [{:is_pid, :"$1"}]}])

  # Stops like a caller between its insert and its message. Returns the message.
  defp claim_halfway(group, pid, caller, scope \\ :default) do
    {:ok, request} = Request.new(:join, scope, group, pid)
    :atomics.add(counter(), 1, 1)

    true =
      :ets.insert_new(Table.groups_of(@cluster), {{scope, group, pid}, nil, caller})

    {:claim, counter(), {{scope, group, pid}, nil, node()}, Request.command(request)}
  end

  defp kill(pid) do
    monitor = Process.monitor(pid)
    Process.exit(pid, :kill)
    assert_receive {:DOWN, ^monitor, :process, ^pid, _reason}, 5_000
    pid
  end

  for subscribed? <- [false, true] do
    test "a join does not wait for the server, and is listed (subscribed: #{subscribed?})" do
      if unquote(subscribed?), do: :ok = Registry.subscribe(@cluster)
      pid = idle()

      joins =
        for scope <- [:default, :chat], group <- ["g", :_, {1.0, %{a: 1}}], do: {scope, group}

      :ok = :sys.suspend(server())

      for {scope, group} <- joins do
        assert Group.join(@cluster, group, pid, :meta, scope: scope) == :ok
        assert Group.lookup(@cluster, group, scope: scope) == [{pid, :meta}]
        assert Group.local_members(@cluster, group, scope: scope) == [pid]
        assert group in Group.groups(@cluster, scope: scope)
      end

      assert [%{pid: ^pid, status: :alive}] = Services.list(@cluster, name: "g", scope: :chat)
      :ok = :sys.resume(server())
      eventually(fn -> claimed() == 0 end)
      kill(pid)

      for {scope, group} <- joins, unquote(subscribed?) do
        assert_receive {:tiebeam, @cluster, {:joined, ^scope, ^group, ^pid, :meta}}, 5_000
        assert_receive {:tiebeam, @cluster, {:left, ^scope, ^group, ^pid, :exited}}, 5_000
      end

      rows = [{{{:_, :_, pid}, :_, :_}, [], [true]}]
      eventually(fn -> :ets.select_count(Table.groups_of(@cluster), rows) == 0 end)
    end
  end

  test "a caller's joins, updates and leaves keep their order" do
    :ok = Registry.subscribe(@cluster, name: "g")
    pid = self()

    for n <- 1..500, group <- ["g", "unwatched"] do
      assert Group.join(@cluster, group, pid, n) == :ok
      assert Group.join(@cluster, group, pid, -n) == :ok
      assert Group.lookup(@cluster, group) == [{pid, -n}]
      assert Group.leave(@cluster, group, pid) == :ok
      assert Group.members(@cluster, group) == []
    end

    for n <- 1..500, {kind, detail} <- [joined: n, rejoined: -n, left: :unregistered] do
      assert_receive {:tiebeam, @cluster, event}, 5_000
      assert event == {kind, :default, "g", pid, detail}
    end
  end

  test "a join is indexed on return where a registry or a watch follows its scope" do
    start_supervised!({GlobalRegistry, name: Topics, cluster: @cluster, keys: :duplicate})
    {:ok, watch, []} = Services.watch(@cluster, scope: :apis)

    for n <- 1..100, pid = idle() do
      :ok = Group.join(@cluster, n, pid, nil, scope: Topics)
      assert GlobalRegistry.keys(Topics, pid) == [n]
      :ok = Services.register(@cluster, n, pid: pid, scope: :apis)
      kill(pid)
      assert_receive {:tiebeam, @cluster, {:service, ^watch, :up, %{pid: ^pid}}}, 5_000
    end
  end

  test "a leave waits for the claim that it has seen" do
    pid = idle()
    message = claim_halfway("g", pid, self())
    leave = Task.async(fn -> Group.leave(@cluster, "g", pid) end)
    assert Task.yield(leave, 50) == nil
    send(server(), message)
    assert Task.await(leave) == :ok
    assert Group.members(@cluster, "g") == []
  end

  test "an orphaned membership is replaced on demand, or swept without an event" do
    :ok = Registry.subscribe(@cluster, name: "forgotten")
    {pid, dead} = {idle(), kill(idle())}
    for group <- ["wanted", "forgotten"], do: claim_halfway(group, pid, dead)
    assert Group.join(@cluster, "wanted", pid, :new) == :ok
    eventually(fn -> claimed() == 0 and in_flight() == 0 end)
    assert Group.members(@cluster, "forgotten") == []
    assert Group.lookup(@cluster, "wanted") == [{pid, :new}]
    assert Group.leave(@cluster, "wanted", pid) == :ok
    refute_received {:tiebeam, @cluster, _event}
  end

  test "orphans are swept while other claims keep arriving" do
    {pid, dead} = {idle(), kill(idle())}

    for round <- 1..2 do
      claim_halfway(round, pid, dead)
      :atomics.add(counter(), 1, 1)
      true = :ets.insert_new(@cluster, {{:default, round}, pid, nil, {dead, :exit}})

      eventually(fn ->
        :ok = Group.join(@cluster, make_ref(), pid)
        Group.members(@cluster, round) == [] and Registry.whereis(@cluster, round) == nil
      end)
    end
  end

  test "a caller that stalls halfway, and is killed later, leaves no row" do
    {pid, caller} = {idle(), idle()}
    claim_halfway("g", pid, caller)
    claims = fn -> :sys.get_state(server()).names.claims end
    eventually(fn -> claims.().held == 1 end)
    Claim.refresh(claims.(), :sys.get_state(server()).core.cluster)
    assert in_flight() == 1
    kill(caller)
    eventually(fn -> claimed() == 0 and in_flight() == 0 end)
  end

  test "killed callers leave only rows that the core knows" do
    pid = idle()

    for round <- 1..200 do
      caller = spawn(fn -> for n <- 1..10_000, do: Group.join(@cluster, {round, n}, pid) end)
      for _ <- 1..:rand.uniform(2_000), do: :erlang.bump_reductions(1)
      kill(caller)
    end

    eventually(fn -> in_flight() == 0 and claimed() == 0 end)
    kill(pid)
    rows = [{{{:_, :_, pid}, :_, :_}, [], [true]}]
    eventually(fn -> :ets.select_count(Table.groups_of(@cluster), rows) == 0 end)
  end

  @tag :capture_log
  test "pending joins and their events survive a server crash" do
    :ok = Registry.subscribe(@cluster, name: "g")
    {server, pids} = {server(), for(_ <- 1..100, do: idle())}
    :erlang.suspend_process(server)
    for pid <- pids, do: assert(Group.join(@cluster, "g", pid) == :ok)
    kill(server)
    for pid <- pids, do: assert_receive({:tiebeam, _, {:joined, :default, "g", ^pid, nil}}, 5_000)
    for pid <- pids, do: assert(Group.leave(@cluster, "g", pid) == :ok)
    eventually(fn -> claimed() == 0 and in_flight() == 0 end)
  end

  @tag options: [entries_per_scope: 600]
  test "an acknowledged join keeps its place in a nearly full table" do
    pid = idle()
    message = claim_halfway("first", pid, self())

    callers =
      for caller <- 1..16 do
        Task.async(fn -> for n <- 1..100, do: Group.join(@cluster, {caller, n}, pid) end)
      end

    # The others must not take the last place.
    eventually(fn -> Claim.reserved?(:sys.get_state(server()).names.claims) end)
    send(server(), message)
    replies = callers |> Task.await_many(60_000) |> Enum.concat() |> Enum.frequencies()
    assert replies == %{:ok => 599, {:error, {:scope_full, 600}} => 1001}
    assert Group.leave(@cluster, "first", pid) == :ok
  end

  test "a join that races with a leave of the cluster stays local, and later ones fail" do
    message = claim_halfway("raced", self(), self())
    :ok = Tiebeam.leave(@cluster)
    send(server(), message)
    eventually(fn -> claimed() == 0 end)
    assert Group.members(@cluster, "raced") == [self()]
    assert Group.join(@cluster, "late", self()) == {:error, :left}
    assert Group.members(@cluster, "late") == []
  end
end
