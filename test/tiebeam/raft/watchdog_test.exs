# The server is stalled, and the rest of the VM runs. No work outlives its lease.
defmodule Tiebeam.Raft.WatchdogTest do
  use Support.NodeCase

  import Support.Monitor
  import Support.Runner, only: [status: 1]

  alias Support.CounterChild, as: Counter
  alias Support.Holder
  alias Tiebeam.{DynamicSupervisor, Leader, Lock, Placement, Pool, Registry, Ring, Singleton}
  alias Tiebeam.Raft.{Leases, Watchdog}

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @name {@cluster, "n"}

  defmodule Handler do
    use Ring

    @impl true
    def handle_call(_partition, _key, :self, state), do: {:reply, self(), state}

    @impl true
    def on_release(_partition, _reason, _state), do: :ok
  end

  defmodule BlockedLog do
    def log(_event, %{config: test}) do
      monitor = Process.monitor(test)
      receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> :ok)
    end
  end

  setup context do
    ttl = context[:session_ttl] || 1_500
    start_supervised!({Tiebeam, name: @cluster, voters: [node()], session_ttl: ttl})
    eventually(fn -> Leader.leader?(@cluster) end)
    :ok
  end

  defp stalled(fun) do
    :sys.suspend(:tiebeam)
    fun.()
  after
    :sys.resume(:tiebeam)
  end

  defp child_of(module) do
    {:ok, pid} = module.call(@name, {:apply, :erlang, :self, []}, timeout: 30_000)
    pid
  end

  defp forever(test) do
    fn _token ->
      send(test, {:running, self()})
      Process.sleep(:infinity)
    end
  end

  test "children, singletons and guarded names are suspended, and resume with their state" do
    start_supervised!({Singleton, cluster: @cluster, name: "n", child: {Counter, 1}, settle: 0})
    start_supervised!({DynamicSupervisor, cluster: @cluster, name: "s", settle: 0})
    {:ok, child} = DynamicSupervisor.start_child({@cluster, "s"}, Counter.spec(1), 30_000)
    named = start_supervised!({Counter, 2})
    :ok = Registry.register(@cluster, "guarded", named, nil, scope: :strong, on_conflict: :exit)
    servers = [child_of(Singleton), child, named]
    for server <- servers, do: assert(GenServer.call(server, :up) == 1)

    stalled(fn -> eventually(fn -> Enum.all?(servers, &(status(&1) == :suspended)) end) end)
    for server <- servers, do: assert(GenServer.call(server, :up, 30_000) == 2)
  end

  test "partitions with on_release, replicas, and the bodies of locks and leadership are stopped" do
    options = [cluster: @cluster, name: "n", settle: 0]
    start_supervised!({Pool, [child: {Counter, 1}, replicas: 1] ++ options})
    start_supervised!({Ring, [handler: Handler, partitions: 1] ++ options})
    {:ok, partition} = Ring.call(@name, "key", :self, 30_000)
    lock = Task.async(Lock, :with, [@cluster, "lock", forever(self())])
    leader = Task.async(Leader, :with_leadership, [@cluster, forever(self())])
    bodies = for _ <- 1..2, do: elem(assert_receive({:running, _pid}), 1)
    monitors = Enum.map([child_of(Pool), partition | bodies], &monitor_alive/1)

    stalled(fn ->
      for monitor <- monitors, do: assert_receive({:DOWN, ^monitor, :process, _pid, _reason})
      assert Task.await_many([lock, leader], 30_000) == [error: :lost, error: :lost]
    end)

    assert {:ok, _pid} = Ring.call(@name, "key", :self, 30_000)
    assert {:ok, _token} = Lock.acquire(@cluster, "lock", timeout: 30_000)
  end

  test "each holder is notified once, also by a restarted watchdog" do
    {holder, {:ok, lock}} = Holder.start(Lock, :acquire, [@cluster, "lock"])
    :ok = Registry.register(@cluster, "name", self(), nil, scope: :strong)
    token = Registry.token(@cluster, "name")

    stalled(fn ->
      Process.exit(Process.whereis(Watchdog.process(@cluster)), :kill)
      assert_receive {:tiebeam, @cluster, {:lost, :name, "name", ^token}}
      eventually(fn -> Holder.events(holder) != [] end)
    end)

    assert_receive {:tiebeam, @cluster, {:resumed, :name, "name", _token}}
    assert {:ok, _token} = Lock.acquire(@cluster, "lock", timeout: 30_000)
    assert Holder.events(holder) == [{:lost, :lock, "lock", lock}]
    refute_received {:tiebeam, @cluster, _event}
  end

  test "a lost name is unlisted at once, and its subscribers are notified later" do
    :ok = Registry.register(@cluster, "name", self(), nil, scope: :strong)
    Registry.subscribe(@cluster, scope: :strong)

    stalled(fn ->
      assert_receive {:tiebeam, @cluster, {:lost, :name, "name", _token}}
      assert Registry.whereis(@cluster, "name", scope: :strong) == nil
    end)

    assert_receive {:tiebeam, @cluster, event} when elem(event, 0) == :unregistered
    eventually(fn -> Registry.whereis(@cluster, "name", scope: :strong) == self() end)
  end

  test "a holder that reads its notification late gets no later deadline" do
    named = start_supervised!({Counter, 1})
    :ok = Registry.register(@cluster, "guarded", named, nil, scope: :strong, on_conflict: :exit)

    stalled(fn ->
      {_settle_until, deadline} = eventually(fn -> Tiebeam.Descendants.Suspender.times(named) end)
      eventually(fn -> System.monotonic_time(:millisecond) > deadline + 100 end)
      assert Tiebeam.Table.Raft.suspension_deadline(@cluster) <= deadline
    end)
  end

  test "work has the whole margin after a pause of any length, and no more" do
    {:ok, _token} = Lock.acquire(@cluster, "session")

    [{:session_lease, session, _until, name, server} = lease] =
      :ets.lookup(@cluster, :session_lease)

    stalled(fn ->
      :sys.suspend(Watchdog.process(@cluster))

      # With this TTL, the margin is 375 ms, of which work gets 275.
      for late <- [150, 250, 370, 400, 5_000] do
        until = Tiebeam.Native.now() - late * 1_000
        :ets.insert(@cluster, {:session_lease, session, until, name, server})
        woke = System.monotonic_time(:millisecond)
        deadline = Tiebeam.Table.Raft.suspension_deadline(@cluster)
        assert (deadline - 275) in woke..System.monotonic_time(:millisecond)
      end

      :ets.insert(@cluster, lease)
      :sys.resume(Watchdog.process(@cluster))
    end)
  end

  if String.to_integer(System.otp_release()) < 28, do: @tag(skip: "needs OTP 28")

  test "children and singletons are suspended ahead of their backlog" do
    start_supervised!({Singleton, cluster: @cluster, name: "n", child: {Counter, 1}, settle: 0})
    start_supervised!({DynamicSupervisor, cluster: @cluster, name: "s", settle: 0})
    {:ok, child} = DynamicSupervisor.start_child({@cluster, "s"}, Counter.spec(1), 30_000)
    servers = [child_of(Singleton), child]
    for server <- servers, do: assert(GenServer.call(server, :up) == 1)
    slow = {:run, &(Process.sleep(5) && {:noreply, &1})}
    for server <- servers, _message <- 1..600, do: send(server, slow)

    stalled(fn -> eventually(fn -> Enum.all?(servers, &(status(&1) == :suspended)) end) end)
    for server <- servers, do: assert(GenServer.call(server, :up, 30_000) == 2)
  end

  @tag session_ttl: 120_000
  test "a lock expires with its TTL, and spares the others" do
    {:ok, _token} = Lock.acquire(@cluster, "other")
    {:ok, token} = Lock.acquire(@cluster, "timed", ttl: 1_000)

    stalled(fn ->
      assert_receive {:tiebeam, @cluster, {:lost, :lock, "timed", ^token}}
      assert [%{name: "other"}] = Lock.list(@cluster)
    end)

    assert {:ok, _token} = Lock.acquire(@cluster, "timed", timeout: 30_000)
    refute_received {:tiebeam, @cluster, _event}
  end

  @tag session_ttl: 120_000
  test "a holder cannot renew a lock once it is notified of the loss" do
    renew = fn name ->
      {:ok, token} = Lock.acquire(@cluster, name, ttl: 1_000 + 10 * name, timeout: 30_000)
      assert_receive {:tiebeam, @cluster, {:lost, :lock, ^name, ^token}}
      Lock.renew(@cluster, name, token, 60_000, timeout: 30_000)
    end

    for {:ok, reply} <- Task.async_stream(1..50, renew, max_concurrency: 50, timeout: :infinity),
        do: assert(reply == {:error, :not_held})
  end

  @tag session_ttl: 120_000
  test "a renewal fails if the lock expires before the watchdog learns of it" do
    {:ok, token} = Lock.acquire(@cluster, "timed", ttl: 2_000)
    watchdog = Process.whereis(Watchdog.process(@cluster))
    leases = Leases.new(@cluster, watchdog)
    :sys.suspend(watchdog)
    {expires_at, ^token, _expiry} = Leases.next_expiry(leases)

    # After this request, the watchdog checks the time before it reads the new expiry.
    earlier = Task.async(Watchdog, :update, [leases, [], 0])
    eventually(fn -> Tiebeam.OTP.called_by?(watchdog, earlier.pid) end)
    renewal = Task.async(Lock, :renew, [@cluster, "timed", token, 60_000, [timeout: 30_000]])
    eventually(fn -> Tiebeam.Native.now() > expires_at end)
    :sys.resume(watchdog)

    assert_receive {:tiebeam, @cluster, {:lost, :lock, "timed", ^token}}
    assert Task.await(renewal, 30_000) == {:error, :not_held}
  end

  test "a manager that waits for the server, beside a blocked log, still stops its work" do
    start_supervised!(
      {Pool, cluster: @cluster, name: "n", child: {Counter, 1}, replicas: 1, settle: 0}
    )

    worker = monitor_alive(child_of(Pool))
    manager = Placement.Manager.whereis(@cluster, :pool, "n")
    {:ok, token} = Lock.acquire(@cluster, "lock")
    :ok = :logger.add_handler(BlockedLog, BlockedLog, %{config: self(), level: :warning})

    try do
      stalled(fn ->
        send(manager, {:"$gen_call", {self(), :weight}, {:weight, 50}})
        assert_receive {:tiebeam, @cluster, {:lost, :lock, "lock", ^token}}
        # Sooner than an ordinary call to the server would time out.
        assert_receive {:DOWN, ^worker, :process, _pid, _reason}, 3_000
      end)
    after
      :logger.remove_handler(BlockedLog)
    end
  end
end
