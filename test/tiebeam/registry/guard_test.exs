# What happens to the holder of a strong name with `on_conflict: :exit`. The tests report the
# changes of the lease themselves.
defmodule Tiebeam.Registry.GuardTest do
  use Support.NodeCase

  import Support.Monitor

  alias Support.{Account, SingleVoter}
  alias Tiebeam.{Registry, Table}
  alias Tiebeam.Placement.Worker
  alias Tiebeam.Registry.Strong.Guard

  @moduletag :extended

  @cluster Guard.Cluster
  @exit [scope: :strong, on_conflict: :exit]

  setup do: SingleVoter.start(@cluster)

  defp via(name), do: {:via, Registry, {@cluster, :strong, name, nil, on_conflict: :exit}}
  defp notify(name, pid, status), do: assert(Guard.notify(@cluster, name, pid, status))
  defp status(pid), do: pid |> :sys.get_status() |> elem(3) |> Enum.at(1)
  defp guards, do: :ets.match(Table.index_of(@cluster), {{{:guard}, :_, :_}, :"$1"})

  defp start_accounts(module, count) do
    options = [strategy: :one_for_one, max_restarts: 0]
    arguments = if module == Supervisor, do: [[], options], else: [options]
    spec = %{id: module, start: {module, :start_link, arguments}, restart: :temporary}
    supervisor = start_supervised!(spec)

    accounts =
      for id <- 1..count do
        {:ok, pid} = module.start_child(supervisor, {Account, {via(id), self()}})
        {id, pid}
      end

    {supervisor, accounts}
  end

  defp await_restarts(module, supervisor, accounts) do
    eventually(fn -> Enum.all?(accounts, fn {id, _pid} -> GenServer.whereis(via(id)) end) end)
    eventually(fn -> length(guards()) == length(accounts) end)
    assert module.count_children(supervisor).active == length(accounts)
  end

  test "a holder and its servers are suspended, and resume" do
    {_supervisor, [{1, pid}]} = start_accounts(Supervisor, 1)
    {:ok, agent} = GenServer.call(pid, fn -> Agent.start_link(Map, :new, []) end)
    notify(1, pid, :suspended)
    eventually(fn -> status(pid) == :suspended and status(agent) == :suspended end)
    notify(1, pid, :resumed)
    assert GenServer.call(via(1), fn -> Agent.get(agent, & &1) end, 30_000) == %{}
  end

  for order <- [[:slot, 1, 2], [2, 1, :slot]] do
    test "placed work resumes only with the last of its leases: #{inspect(order)}" do
      Process.flag(:trap_exit, true)
      worker = %Worker{cluster: nil, kind: :pool, child: {Account, {via(1), nil}}}
      runner = Worker.start_link(worker, 0, nil)
      assert_receive {:worker, ^runner, pid, _metadata}
      :ok = Registry.register(@cluster, 2, pid, nil, @exit)
      holders = [runner | List.flatten(guards())]

      send(runner, {:suspend, System.monotonic_time(:millisecond) + 60_000})
      for name <- [1, 2], do: notify(name, pid, :suspended)

      for lease <- unquote(order) do
        Enum.each(holders, &:sys.get_state(&1, 30_000))
        assert status(pid) == :suspended
        if lease == :slot, do: send(runner, {:resume, nil}), else: notify(lease, pid, :resumed)
      end

      assert GenServer.call(pid, fn -> :running end, 30_000) == :running
    end
  end

  for module <- [Supervisor, DynamicSupervisor], statuses <- [[:suspended, :lost], [:lost]] do
    test "holders under a #{inspect(module)} stop silently after #{inspect(statuses)}" do
      {supervisor, accounts} = start_accounts(unquote(module), 50)
      for status <- unquote(statuses), {id, pid} <- accounts, do: notify(id, pid, status)
      eventually(fn -> not Enum.any?(accounts, &Process.alive?(elem(&1, 1))) end)

      await_restarts(unquote(module), supervisor, accounts)
      refute_received {:terminate, _pid}
    end
  end

  for {trap_exit, reason} <- [true: :killed, false: {:shutdown, {:name_conflict, 1, nil}}] do
    test "a holder's servers stop silently if its trap_exit is #{trap_exit}" do
      {_supervisor, [{1, pid}]} = start_accounts(Supervisor, 1)
      monitor = Process.monitor(pid)
      GenServer.call(pid, fn -> Process.flag(:trap_exit, unquote(trap_exit)) end)
      helpers = Account.start_helpers(pid, 3_000)
      notify(1, pid, :lost)

      assert_receive {:DOWN, ^monitor, :process, _pid, unquote(Macro.escape(reason))}
      eventually(fn -> not Enum.any?(helpers, &Process.alive?/1) end)
      refute_received {:terminate, _pid}
    end
  end

  test "a holder that stays busy is stopped with its task, and restarted" do
    {supervisor, [{1, pid}]} = start_accounts(Supervisor, 1)
    task = GenServer.call(pid, fn -> spawn(Process, :sleep, [:infinity]) end)
    send(pid, {:run, fn -> Process.sleep(:infinity) end})
    notify(1, pid, :suspended)
    eventually(fn -> GenServer.whereis(via(1)) not in [nil, pid] and not Process.alive?(task) end)
    assert Process.alive?(supervisor)
  end

  for module <- [Supervisor, DynamicSupervisor] do
    test "busy holders do not exhaust a #{inspect(module)} that is busy too" do
      {supervisor, accounts} = start_accounts(unquote(module), 50)
      test = self()

      block = fn ->
        send(test, :blocked)
        receive(do: (:go -> :ignore))
      end

      slow = %{id: :slow, start: {:erlang, :apply, [block, []]}, restart: :temporary}
      start = Task.async(fn -> unquote(module).start_child(supervisor, slow) end)
      assert_receive :blocked

      log =
        ExUnit.CaptureLog.capture_log(fn ->
          for {_id, pid} <- accounts, do: send(pid, {:run, fn -> Process.sleep(:infinity) end})
          for {id, pid} <- accounts, do: notify(id, pid, :suspended)
          eventually(fn -> not Enum.any?(accounts, &Process.alive?(elem(&1, 1))) end)
        end)

      assert length(String.split(log, "holder(s)")) < 10
      send(supervisor, :go)
      Task.await(start, 30_000)
      await_restarts(unquote(module), supervisor, accounts)
    end

    test "a #{inspect(module)} retries a holder while its name is free" do
      {supervisor, _accounts} = start_accounts(unquote(module), 1)
      {test, failures} = {self(), start_supervised!({Agent, fn -> %{} end})}

      start = fn name ->
        send(test, {:start, name})
        fail? = Agent.get(failures, & &1[name])
        if fail?, do: {:error, :eaddrinuse}, else: Account.start_link({via(name), nil})
      end

      for {name, restart} <- [free: :permanent, temporary: :temporary] do
        spec = %{id: name, start: {:erlang, :apply, [start, [name]]}, restart: restart}
        {:ok, pid} = unquote(module).start_child(supervisor, spec)
        assert_received {:start, ^name}
        Agent.update(failures, &Map.put(&1, name, true))
        notify(name, pid, :lost)
      end

      for _attempt <- 1..2, do: assert_receive({:start, :free})
      Agent.update(failures, fn _ -> %{} end)
      eventually(fn -> GenServer.whereis(via(:free)) end)
      assert unquote(module).count_children(supervisor).active == 2
      refute_received {:start, :temporary}
    end
  end

  defmodule Simple do
    @behaviour :supervisor
    def init(nil) do
      flags = %{strategy: :simple_one_for_one, intensity: 0}
      {:ok, {flags, [%{id: Account, start: {Account, :start_link, []}}]}}
    end
  end

  test "a simple_one_for_one supervisor restarts a holder with its arguments" do
    supervisor =
      start_supervised!(%{id: Simple, start: {:supervisor, :start_link, [Simple, nil]}})

    {:ok, pid} = :supervisor.start_child(supervisor, [{via(1), nil}])
    notify(1, pid, :lost)
    eventually(fn -> GenServer.whereis(via(1)) not in [nil, pid] end)
  end

  test "an unsupervised holder exits with the conflict" do
    {:ok, pid} = Agent.start(Map, :new, [], name: via(1))
    monitor = monitor_alive(pid)
    notify(1, pid, :lost)
    assert_receive {:DOWN, ^monitor, :process, ^pid, {:shutdown, {:name_conflict, 1, nil}}}
  end

  test "only current holders stop with the cluster" do
    [holder, former, refused, notified] = for _ <- 1..4, do: spawn(Process, :sleep, [:infinity])
    :ok = Registry.register(@cluster, "a", former, nil, @exit)
    :ok = Registry.unregister(@cluster, "a", scope: :strong)
    for meta <- 1..2, do: :ok = Registry.register(@cluster, "a", holder, meta, @exit)
    {:error, {:taken, ^holder}} = Registry.register(@cluster, "a", refused, nil, @exit)
    :ok = Registry.register(@cluster, "b", notified, nil, @exit)
    :ok = Registry.register(@cluster, "b", notified, nil, scope: :strong)
    eventually(fn -> length(guards()) == 1 end)

    stop_supervised!({Tiebeam, @cluster})
    eventually(fn -> not Process.alive?(holder) end)
    assert Process.alive?(former) and Process.alive?(refused)

    assert {:messages, [{:tiebeam, @cluster, {:lost, :name, "b", _token}}]} =
             Process.info(notified, :messages)

    for pid <- [former, refused, notified], do: Process.exit(pid, :kill)
  end
end
