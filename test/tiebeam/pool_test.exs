# Pool semantics on one node.
defmodule Tiebeam.PoolTest do
  use Support.NodeCase

  import Support.Notices, only: [capture_log: 1]
  import Support.Monitor

  alias Tiebeam.{Lock, Pool, Singleton}

  @cluster MyApp.Cluster
  @pool {@cluster, "p"}

  setup_all do: Support.SingleVoter.start(@cluster)

  # Waits for the registry to remove the previous test's workers.
  setup do
    eventually(fn -> Pool.workers(@pool) == [] end)
    :ok
  end

  defp start(options \\ []) do
    defaults = [cluster: @cluster, name: "p", child: {Agent, fn -> :state end}, settle: 100]
    start_supervised!({Pool, Keyword.merge(defaults, options)})
  end

  defp worker, do: eventually(fn -> List.first(Pool.workers(@pool)) end)

  defp crash(pid) do
    monitor = Process.monitor(pid)
    Process.exit(pid, :kill)
    assert_receive {:DOWN, ^monitor, :process, _, _}
  end

  test "a spread pool serves calls on every route" do
    start()
    worker = worker()
    get = {:get, & &1}

    for route <- [:any, :local_first, :leader, {:key, "k"}],
        do: assert(Pool.call(@pool, get, route: route, timeout: 30_000) == {:ok, :state})

    assert Pool.call(@pool, get, route: :all) == [{worker, {:ok, :state}}]
    assert Pool.cast(@pool, {:cast, fn _ -> :cast end}) == :ok
    assert Pool.call(@pool, get) == {:ok, :cast}
    assert Pool.cast(@pool, {:cast, fn _ -> :all end}, route: :all) == :ok
    assert Pool.call(@pool, get) == {:ok, :all}
    assert Pool.members(@pool) == [node()]

    # A Rust worker sends this reply if a request does not match its type.
    refused = {:error, {:bad_request, :why}}
    assert Pool.call(@pool, {:get, fn _ -> refused end}) == refused
    assert Pool.call(@pool, {:get, fn _ -> refused end}, route: :all) == [{worker, refused}]

    hang = {:get, fn _ -> Process.sleep(:infinity) end}
    assert Pool.call(@pool, hang, timeout: 50) == {:error, :timeout}
    assert Pool.call(@pool, hang, route: :all, timeout: 50) == [{worker, {:error, :timeout}}]

    # The worker still hangs, and the pool does not wait for it for long.
    stop_supervised!({Pool, @cluster, "p"})
    refute Process.alive?(worker)
    eventually(fn -> Pool.workers(@pool) == [] end)
    assert Pool.call(@pool, get, timeout: 50) == {:error, :no_worker}
    assert Pool.call(@pool, get, route: :all) == []
    assert Pool.cast(@pool, get) == {:error, :no_worker}
  end

  test "a drained worker handles its queued and late casts" do
    start()
    worker = worker()
    test = self()
    report = fn n -> {:cast, fn _state -> send(test, {:handled, n}) end} end
    :ok = Pool.cast(@pool, {:cast, fn _state -> receive(do: (:go -> :ok)) end})
    for n <- 1..100, do: :ok = Pool.cast(@pool, report.(n))
    drain = Task.async(fn -> Pool.drain(@pool) end)
    eventually(fn -> Pool.workers(@pool) == [] end)
    GenServer.cast(worker, report.(101))
    send(worker, :go)
    assert Task.await(drain, :infinity) == :ok
    for n <- 1..101, do: assert_received({:handled, ^n})
  end

  @tag :extended
  test "a stop waits while a worker's mailbox shrinks" do
    start()
    worker()
    test = self()
    for _ <- 1..60, do: :ok = Pool.cast(@pool, {:cast, fn _state -> Process.sleep(100) end})
    :ok = Pool.cast(@pool, {:cast, fn _state -> send(test, :last) end})
    stop_supervised!({Pool, @cluster, "p"})
    assert_received :last
  end

  @tag :extended
  test "a stop waits while the mailbox of a singleton's child shrinks" do
    start_supervised!({Singleton, cluster: @cluster, name: "s", child: {Agent, fn -> :state end}})
    cast = &(:ok = Singleton.cast({@cluster, "s"}, {:cast, &1}, 30_000))
    test = self()
    for _ <- 1..60, do: cast.(fn _state -> Process.sleep(100) end)
    cast.(fn _state -> send(test, :last) end)
    stop_supervised!({Singleton, @cluster, "s"})
    assert_received :last
  end

  @tag :extended
  test "a release timeout limits only the time without progress" do
    start(release_timeout: 1_000)
    worker()
    test = self()
    for _ <- 1..25, do: :ok = Pool.cast(@pool, {:cast, fn _state -> Process.sleep(100) end})

    :ok =
      Pool.cast(@pool, {:cast, fn _state -> send(test, :hung) && Process.sleep(:infinity) end})

    for _ <- 1..7, do: :ok = Pool.cast(@pool, {:cast, & &1})
    before = Tiebeam.Loss.total(@cluster, :casts)
    stop_supervised!({Pool, @cluster, "p"})
    assert_received :hung
    assert Tiebeam.Loss.total(@cluster, :casts) == before + 7
  end

  test "a starting worker's cast does not wait for itself" do
    test = self()
    start(child: {Agent, fn -> send(test, :timer.tc(Pool, :cast, [@pool, :any])) end})
    assert_receive {microseconds, {:error, :no_worker}}
    assert microseconds < 4_000_000
  end

  test "a short shutdown limits the wait for a singleton's hung child" do
    child = Supervisor.child_spec({Agent, fn -> :state end}, shutdown: 300)
    start_supervised!({Singleton, cluster: @cluster, name: "s", child: child})

    :ok =
      Singleton.cast({@cluster, "s"}, {:cast, fn _state -> Process.sleep(:infinity) end}, 30_000)

    assert Singleton.step_down(@cluster, "s", 15_000) == :ok
  end

  test "a cast waits for a worker that is starting" do
    test = self()
    init = fn -> send(test, {:starting, self()}) && receive(do: (:go -> :state)) end
    # Earlier tests leave "p" listed as failing.
    pool = {@cluster, "starting"}
    start(name: "starting", child: {Agent, init})
    assert_receive {:starting, worker}
    eventually(fn -> Pool.members(pool) == [node()] end)
    cast = Task.async(fn -> Pool.cast(pool, {:cast, fn _state -> send(test, :handled) end}) end)
    eventually(fn -> Tiebeam.Descendants.FencedCall.inside?(cast.pid) end)
    send(worker, :go)
    assert Task.await(cast, :infinity) == :ok
    assert_receive :handled
  end

  if String.to_integer(System.otp_release()) < 28, do: @tag(skip: "needs OTP 28")

  test "a worker that loses its claim leaves its casts to the next" do
    start(replicas: 1)
    worker()
    test = self()

    :ok =
      Pool.cast(@pool, {:cast, fn _state -> send(test, :hung) && Process.sleep(:infinity) end})

    for n <- 1..3, do: :ok = Pool.cast(@pool, {:cast, fn _state -> send(test, {:handled, n}) end})
    assert_receive :hung
    :tiebeam |> Process.whereis() |> Process.exit(:kill)

    for n <- 1..3 do
      assert_receive {:handled, handled}
      assert handled == n
    end
  end

  test "a crashing worker restarts up to the limit" do
    pid = start(max_restarts: 1, max_seconds: 60)
    first = worker()
    crash(first)
    second = eventually(fn -> Enum.find(Pool.workers(@pool), &(&1 != first)) end)
    monitor = monitor_alive(pid)
    crash(second)
    assert_receive {:DOWN, ^monitor, :process, _, {:shutdown, {:runner_ended, 0, _}}}
    # The pool's supervisor has restarted it.
    eventually(fn -> Enum.any?(Pool.workers(@pool), &(&1 not in [first, second])) end)
  end

  test "a failed worker start is retried up to the limit" do
    # A port may still be in use where the worker ran before.
    attempts = :counters.new(1, [])

    busy = fn free_after ->
      start = fn ->
        :counters.add(attempts, 1, 1)

        if :counters.get(attempts, 1) > free_after,
          do: Agent.start_link(fn -> :state end),
          else: {:error, :eaddrinuse}
      end

      %{id: :busy, start: {:erlang, :apply, [start, []]}}
    end

    pool = start(child: busy.(1))
    assert Pool.call(@pool, {:get, & &1}, timeout: 30_000) == {:ok, :state}
    assert {Process.alive?(pool), :counters.get(attempts, 1)} == {true, 2}
    stop_supervised!({Pool, @cluster, "p"})

    # The pool may give up before the test could monitor it.
    Process.flag(:trap_exit, true)
    options = [cluster: @cluster, name: "p", child: busy.(1_000), max_restarts: 1, settle: 100]
    {:ok, pool} = Pool.start_link(options)
    assert_receive {:EXIT, ^pool, {:shutdown, {:runner_ended, 0, _}}}
    assert :counters.get(attempts, 1) >= 4
  end

  test "a worker exit fails the pending call" do
    start()
    worker()

    assert {:error, {:down, :gone}} =
             Pool.call(@pool, {:get, fn _ -> exit(:gone) end}, timeout: 30_000)

    assert {:ok, :state} = Pool.call(@pool, {:get, & &1}, timeout: 30_000)
  end

  test "a pool survives a cluster server crash" do
    start()
    worker = worker()
    server = Process.whereis(:tiebeam)
    Process.exit(server, :kill)
    eventually(fn -> Process.whereis(:tiebeam) not in [nil, server] end)
    eventually(fn -> Pool.workers(@pool) == [worker] and Pool.members(@pool) == [node()] end)
    assert Pool.call(@pool, {:get, & &1}) == {:ok, :state}
  end

  test "a call waits for a worker" do
    early = Task.async(fn -> Pool.call(@pool, {:get, & &1}, timeout: 60_000) end)
    start()
    assert Task.await(early, 60_000) == {:ok, :state}
  end

  test "a drained pool starts no workers" do
    start()
    worker = worker()
    assert Pool.drain(@pool) == :ok
    refute Process.alive?(worker)
    assert Pool.members(@pool) == []
    eventually(fn -> Pool.workers(@pool) == [] end)
    assert Pool.drain(@pool) == :ok
    assert Pool.call(@pool, {:get, & &1}, timeout: 300) == {:error, :no_worker}
    assert Pool.drain({@cluster, "other"}) == {:error, :not_started}
  end

  test "replicas run one per node with increasing tokens" do
    start(replicas: 3, child: fn token -> {Agent, fn -> token end} end)
    assert {:ok, token} = Pool.call(@pool, {:get, & &1}, timeout: 30_000)
    assert is_integer(token)
    first = worker()
    # Two slots remain for other nodes.
    assert [_] = Pool.workers(@pool)
    assert Pool.drain(@pool) == :ok
    refute Process.alive?(first)
    stop_supervised!({Pool, @cluster, "p"})

    start(replicas: 1, child: fn token -> {Agent, fn -> token end} end)
    assert {:ok, next} = Pool.call(@pool, {:get, & &1}, timeout: 30_000)
    assert next > token

    # This node loses its session.
    second = worker()
    monitor = monitor_alive(second)
    :tiebeam |> Process.whereis() |> Process.exit(:kill)
    assert_receive {:DOWN, ^monitor, :process, _, :killed}
    eventually(fn -> Enum.find(Pool.workers(@pool), &(&1 not in [first, second])) end)
  end

  test "away_from avoids another pool's nodes" do
    start_supervised!({Pool, cluster: @cluster, name: "other", child: {Agent, fn -> nil end}})
    eventually(fn -> Pool.workers({@cluster, "other"}) != [] end)
    start(replicas: 1, away_from: "other")
    # The lock is granted after all earlier requests have been handled.
    eventually(fn -> Pool.members(@pool) == [node()] end)
    {:ok, token} = Lock.acquire(@cluster, "later")
    :ok = Lock.release(@cluster, "later", token)
    assert Pool.call(@pool, {:get, & &1}, timeout: 500) == {:error, :no_worker}
    assert Pool.drain({@cluster, "other"}) == :ok
    assert Pool.call(@pool, {:get, & &1}, timeout: 30_000) == {:ok, :state}
  end

  for promise <- [:strong, :eventual] do
    test "away_from follows a singleton with consistency: #{promise}" do
      start(replicas: 1, away_from: "db")
      monitor = monitor_alive(worker())
      options = [cluster: @cluster, name: "db", consistency: unquote(promise), settle: 0]
      start_supervised!({Tiebeam.Singleton, options}, id: :db)
      assert_receive {:DOWN, ^monitor, :process, _worker, :shutdown}
      stop_supervised!(:db)
      assert Pool.call(@pool, {:get, & &1}, timeout: 30_000) == {:ok, :state}
    end
  end

  test "a worker hanging at startup is killed" do
    Process.flag(:trap_exit, true)
    parent = self()

    child = %{
      id: :hangs,
      start:
        {Agent, :start_link,
         [
           fn ->
             # The timeout may kill the worker before the test could monitor it.
             Process.link(parent)
             send(parent, {:hangs, self()})
             Process.sleep(:infinity)
           end
         ]}
    }

    log =
      capture_log(fn ->
        start(child: child, start_timeout: 200, release_timeout: 200)
        assert_receive {:hangs, worker}
        assert_receive {:EXIT, ^worker, :killed}
        stop_supervised({Pool, @cluster, "p"})
      end)

    assert log =~ "worker 0 of the pool \"p\" was killed: timed out while starting"
  end

  test "a worker gets time to stop whatever its shutdown" do
    parent = self()

    run = fn ->
      Process.flag(:trap_exit, true)
      send(parent, :runs)
      receive do: ({:EXIT, _supervisor, :shutdown} -> send(parent, :ended_well))
    end

    start(child: %{id: :slow, start: {Task, :start_link, [run]}, shutdown: :brutal_kill})
    assert_receive :runs
    assert Pool.drain(@pool) == :ok
    assert_received :ended_well
  end

  @tag :full
  test "a worker's shutdown is honoured unless a release timeout is set" do
    parent = self()

    run = fn ->
      Process.flag(:trap_exit, true)
      send(parent, :runs)
      receive do: ({:EXIT, _supervisor, :shutdown} -> Process.sleep(6_000))
      send(parent, :ended_well)
    end

    for {timeout, honoured?} <- [{100, false}, {nil, true}] do
      start(
        child: %{id: 1, start: {Task, :start_link, [run]}, shutdown: 60_000},
        release_timeout: timeout
      )

      assert_receive :runs
      log = capture_log(fn -> stop_supervised!({Pool, @cluster, "p"}) end)

      assert log =~
               if(honoured?, do: "still waiting for worker 0", else: "raise :release_timeout")

      if honoured?, do: assert_received(:ended_well), else: refute_received(:ended_well)
    end
  end

  test "invalid arguments raise descriptive errors" do
    start_supervised!({Tiebeam, name: MyApp.Lone, process: :tiebeam_lone})
    Process.flag(:trap_exit, true)
    options = [cluster: @cluster, name: "p", child: {Agent, fn -> nil end}]

    assert {:error, {:no_group, text}} =
             Pool.start_link(Keyword.merge(options, cluster: MyApp.Lone, replicas: 1))

    assert text =~ "voters:"

    for {change, message} <- [
          {[child: nil], ~r/:child is required/},
          {[mode: :all], ~r/either mode: :spread or replicas: n/},
          {[mode: :spread, replicas: 2], ~r/either mode: :spread or replicas: n/},
          {[replicas: 0], ~r/from 1 to 4096/},
          {[away_from: "other"], ~r/:away_from needs the option :replicas/},
          {[name: nil], ~r/:name is required/},
          {[max_seconds: 0], ~r/:max_seconds/},
          {[release_timeout: false], ~r/:release_timeout must be milliseconds/},
          {[size: 8], ~r/unknown option :size/}
        ] do
      assert_raise ArgumentError, message, fn ->
        Pool.start_link(Keyword.merge(options, change))
      end
    end

    assert_raise ArgumentError, ~r/:route cannot be :none/, fn ->
      Pool.call(@pool, :x, route: :none)
    end
  end
end
