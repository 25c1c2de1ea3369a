# The session is valid, but a claim is lost, and its manager has yet to read of that.
defmodule Tiebeam.Placement.LostClaimTest do
  use Support.NodeCase

  import Support.Monitor
  import Support.Runner, only: [status: 1]

  alias Support.CounterChild, as: Counter
  alias Support.RingCounter
  alias Tiebeam.{Codec, DynamicSupervisor, Lock, Pool, Ring, Singleton, Table}
  alias Tiebeam.Placement.{Lease, Worker}
  alias Tiebeam.Placement.Manager.CastQueue
  alias Tiebeam.Raft.{Leases, Watchdog}

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @name {@cluster, "n"}
  @options [cluster: @cluster, name: "n", settle: 0]
  @moduletag :capture_log

  defmodule Handler do
    use Ring

    @impl true
    def on_own(_partition, _token, test), do: {:ok, report(test, :on_own)}

    @impl true
    def on_release(_partition, reason, test), do: report(test, {:on_release, reason})

    @impl true
    def handle_call(_partition, _key, _request, test), do: {:reply, :ok, report(test, :call)}

    @impl true
    def handle_cast(_partition, _key, _request, test), do: {:noreply, report(test, :cast)}

    @impl true
    def handle_info(_partition, _message, test), do: {:noreply, report(test, :info)}

    defp report(test, event), do: tap(test, &send(&1, {:handled, event}))
  end

  setup do
    Process.flag(:trap_exit, true)
    start_supervised!({Tiebeam, name: @cluster, voters: [node()], session_ttl: 120_000})
    eventually(fn -> Tiebeam.Leader.leader?(@cluster) end)
    :ok
  end

  # Reports a loss as the core does, and returns the commands that complete it.
  defp lose_claims do
    leases = Leases.new(@cluster, Watchdog.process(@cluster))

    for {{:claim, kind, name}, lease, nil} <- :ets.tab2list(leases.table) do
      Watchdog.notify(leases, {:lost, Codec.encode(lease.pid), kind, name, lease.token})
      assert Table.Raft.covers?(@cluster, lease.token)
      {:release, kind, name, lease.token}
    end
  end

  test "a partition starts no handler" do
    call = {:"$gen_call", {self(), :tag}, {:ring_call, 0, "key", :request}}
    table = CastQueue.new()
    id = CastQueue.insert(table, 0, :own, {"key", :request})
    cast = {:"$gen_cast", {CastQueue, table, id, CastQueue.new_cell()}}

    for message <- [call, cast, :tick] do
      {:ok, token} = Lock.acquire(@cluster, make_ref())
      partition = RingCounter.start_partition(Handler, self(), Lease.new(@cluster, token))
      assert_receive {:handled, :on_own}
      lose_claims()
      send(partition, message)
      send(partition, {:release, :lost})
      assert_receive {:handled, event}
      assert event == {:on_release, :lost}
    end
  end

  test "neither a partition nor a worker starts after a late grant" do
    {:ok, token} = Lock.acquire(@cluster, "claim")
    lose_claims()
    test = self()
    report = &send(test, {:handled, &1})
    worker = %Worker{cluster: @cluster, kind: :singleton, child: nil}

    for runner <- [
          RingCounter.start_partition(Handler, test, Lease.new(@cluster, token)),
          Worker.start_link(%{worker | on_active: report, on_passive: report}, 0, token)
        ] do
      send(runner, {:release, :lost})
      assert_receive {:EXIT, ^runner, :shutdown}
    end

    refute_received {:handled, _event}
  end

  for {module, options} <- [{Pool, [replicas: 1]}, {Singleton, [cooldown: 0]}] do
    test "the child of a #{inspect(module)} is killed without its manager" do
      options = [child: {Counter, 1}] ++ unquote(options) ++ @options
      manager = start_supervised!({unquote(module), options})
      {:ok, child} = unquote(module).call(@name, {:apply, :erlang, :self, []}, timeout: 30_000)
      monitor = monitor_alive(child)
      :sys.suspend(manager)
      [release] = lose_claims()
      assert_receive {:DOWN, ^monitor, :process, _child, :killed}
      {:ok, _token} = Tiebeam.Raft.submit(@cluster, release, 30_000)
      :sys.resume(manager)
      assert unquote(module).call(@name, :up, timeout: 30_000) == {:ok, 1}
    end
  end

  test "a supervised child is suspended without its manager" do
    manager = start_supervised!({DynamicSupervisor, @options})
    {:ok, child} = DynamicSupervisor.start_child(@name, Counter.spec(1), 30_000)
    monitor = monitor_alive(child)
    :sys.suspend(manager)
    lose_claims()
    eventually(fn -> status(child) == :suspended end)
    :sys.resume(manager)
    assert_receive {:DOWN, ^monitor, :process, _child, :killed}
  end

  test "a detached partition outlasts its claim" do
    {:ok, token} = Lock.acquire(@cluster, "claim")
    [attached, detached] = for _ <- 1..2, do: Lease.new(@cluster, token)
    Lease.detach(detached)
    :ok = Lock.release(@cluster, "claim", token)
    assert {Lease.valid?(attached), Lease.valid?(detached)} == {false, true}
  end
end
