# A crash of one of the cluster's processes costs no placed work and no strong name.
defmodule Tiebeam.Server.CrashTest do
  use Support.NodeCase

  alias Support.{Game, Holder, Scratch}
  alias Tiebeam.{DynamicSupervisor, Leader, Lock, Registry, Singleton, Table}
  alias Tiebeam.Raft.Watchdog
  alias Tiebeam.Server.{Publisher, Reporter}

  @moduletag :extended

  @cluster Crash.Cluster
  @games {@cluster, "games"}

  setup do
    start_supervised!({Tiebeam, name: @cluster, expect: 1, data_dir: Scratch.dir()})
    eventually(fn -> Leader.leader?(@cluster) end)
    :ok = Registry.register(@cluster, "name", self(), nil, scope: :strong)
    %{token: Registry.token(@cluster, "name")}
  end

  # The holder may miss what the server's last step reports, so that step must be a later one.
  defp kill(name) do
    {:ok, _revision} = Tiebeam.KV.put(@cluster, "key", 1)
    server = Process.whereis(:tiebeam)
    Process.exit(Process.whereis(name), :kill)
    eventually(fn -> Process.whereis(:tiebeam) != server end)
  end

  defp game(id), do: %{id: id, start: {Game, :start_link, [{id, self()}]}}

  for process <- [:tiebeam, Crash.Cluster.Store] do
    test "work continues after a crash of #{inspect(process)}", %{token: token} do
      start_supervised!({DynamicSupervisor, cluster: @cluster, name: "games"})
      start_supervised!({Singleton, cluster: @cluster, name: "one", child: game(0)})
      for id <- 1..20, do: {:ok, _pid} = DynamicSupervisor.start_child(@games, game(id), 30_000)

      add = fn points ->
        games = for id <- 1..20, do: DynamicSupervisor.call(@games, id, {:add, points})
        Enum.uniq([Singleton.call({@cluster, "one"}, {:add, points}) | games])
      end

      assert add.(7) == [ok: 7]
      {holder, {:ok, lock}} = Holder.start(Lock, :acquire, [@cluster, "lock"])
      kill(unquote(process))

      eventually(fn -> Holder.events(holder) == [{:lost, :lock, "lock", lock}] end)
      eventually(fn -> match?({:ok, _token}, Lock.try_acquire(@cluster, "lock")) end)
      assert add.(0) == [ok: 7]
      assert {:ok, _pid} = DynamicSupervisor.start_child(@games, game(21), 30_000)
      assert Registry.whereis(@cluster, "name", scope: :strong) == self()
      assert Registry.token(@cluster, "name") == token
      refute_received {:tiebeam, @cluster, {:lost, _kind, _name, _token}}
    end
  end

  for id <- [
        Table.Owner,
        Reporter,
        Publisher,
        Watchdog,
        Registry.Writes.Backpressure,
        Registry.Mutex
      ] do
    test "work continues after two crashes of #{inspect(id)}" do
      start_supervised!({DynamicSupervisor, cluster: @cluster, name: "games"})
      start_supervised!({Singleton, cluster: @cluster, name: "one", child: game(0)})
      {:ok, _pid} = DynamicSupervisor.start_child(@games, game(1), 30_000)
      :ok = Registry.register(@cluster, "scoped", self(), nil, scope: :other, on_conflict: :exit)

      :ok =
        Registry.register(@cluster, "guarded", self(), nil, scope: :strong, on_conflict: :exit)

      child = fn -> elem(List.keyfind(Supervisor.which_children(@cluster), unquote(id), 0), 1) end

      for count <- 1..3 do
        assert Singleton.call({@cluster, "one"}, {:add, 1}, timeout: 30_000) == {:ok, count}
        assert DynamicSupervisor.call(@games, 1, {:add, 1}, timeout: 30_000) == {:ok, count}
        pid = child.()
        :sys.get_state(pid)
        if count == 1, do: :sys.terminate(pid, :crash)
        if count == 2, do: Process.exit(pid, :kill)
        if count < 3, do: eventually(fn -> child.() != pid end)
      end

      assert Registry.whereis(@cluster, "scoped", scope: :other) == self()
      assert Registry.unregister(@cluster, "guarded", scope: :strong) == :ok
      refute_received {:tiebeam, @cluster, {:lost, _kind, _name, _token}}
    end
  end

  test "an inherited name is released when its holder exits" do
    holder = spawn(Process, :sleep, [:infinity])
    :ok = Registry.register(@cluster, "other", holder, nil, scope: :strong)
    kill(:tiebeam)
    eventually(fn -> Registry.whereis(@cluster, "other", scope: :strong) == holder end)
    Process.exit(holder, :kill)
    eventually(fn -> Registry.register(@cluster, "other", self(), nil, scope: :strong) == :ok end)
  end

  test "holders are notified if no server follows", %{token: token} do
    {_id, supervisor, _, _} =
      @cluster |> Supervisor.which_children() |> List.keyfind(Tiebeam.Raft.Store, 0)

    :sys.suspend(supervisor)
    kill(:tiebeam)
    assert_receive {:tiebeam, @cluster, {:lost, :name, "name", ^token}}
    :sys.resume(supervisor)
  end
end
