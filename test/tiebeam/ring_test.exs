# Ring semantics on one node.
defmodule Tiebeam.RingTest do
  use Support.NodeCase

  import Support.Notices, only: [capture_log: 1]

  alias Support.{DelayedDown, RingRecorder}
  alias Tiebeam.Ring

  @cluster MyApp.Cluster
  @ring {@cluster, "r"}

  defmodule Slow do
    use Ring

    @impl true
    def on_own(_partition, _token, test), do: {:ok, {test, 0}}

    @impl true
    def on_release(_partition, _reason, {test, handled}), do: send(test, {:released, handled})

    @impl true
    def handle_call(_partition, _key, :ping, state), do: {:reply, :pong, state}

    @impl true
    def handle_cast(_partition, _key, n, {test, handled}) when n == handled + 1 do
      Process.sleep(50)
      {:noreply, {test, n}}
    end
  end

  setup_all do: Support.SingleVoter.start(@cluster)

  # Waits for the registry to remove the previous test's ring.
  setup do
    eventually(fn -> Ring.members(@ring) == [] end)
    :ok
  end

  defp start(options \\ [], child \\ []) do
    defaults = [
      cluster: @cluster,
      name: "r",
      partitions: 8,
      handler: {RingRecorder, self()},
      settle: 100
    ]

    start_supervised!({Ring, Keyword.merge(defaults, options)}, child)
  end

  defp settled,
    do: eventually(fn -> Ring.members(@ring) == [node()] and not Ring.rebalancing?(@ring) end)

  defp manager, do: Tiebeam.Placement.Manager.whereis(@cluster, :ring, "r")

  test "casts that a stop gives up are logged and counted" do
    start(partitions: 1, release_timeout: 200)
    assert Ring.call(@ring, :key, :get, 30_000) == {:ok, nil}
    before = Tiebeam.Loss.total(@cluster, :casts)

    log =
      capture_log(fn ->
        for n <- 1..100, do: :ok = Ring.cast(@ring, :key, n)
        assert Ring.call(@ring, :key, :get, 30_000) == {:ok, 100}
        assert Ring.call(@ring, :key, :hang, 1) == {:error, :timeout}
        for n <- 1..3, do: :ok = Ring.cast(@ring, :key, n)
        stop_supervised!({Ring, @cluster, "r"})
      end)

    assert log =~ ~s("r" dropped 3 casts: a stop gave up)
    assert Tiebeam.Loss.total(@cluster, :casts) == before + 3
  end

  test "a stop reclaims a partition for a cast that arrived after its release" do
    start(partitions: 1, handler: {Slow, self()})
    assert Ring.call(@ring, :key, :ping, 30_000) == {:ok, :pong}
    assert Ring.drain(@ring) == :ok
    assert_received {:released, 0}
    assert Ring.cast(@ring, :key, 1) == {:error, :no_owner}
    GenServer.cast(manager(), {:ring_cast, 0, :key, 1})
    stop_supervised!({Ring, @cluster, "r"})
    assert_received {:released, 1}
  end

  test "a cast waits for the first owner" do
    start(settle: 300)
    eventually(fn -> Ring.members(@ring) == [node()] end)
    for key <- 1..20, do: assert(Ring.cast(@ring, key, key) == :ok)
    for key <- 1..20, do: assert(Ring.call(@ring, key, :get, 30_000) == {:ok, key})
  end

  test "queued casts outlast a restart of their partition" do
    start(partitions: 1)
    assert Ring.call(@ring, :key, :get, 30_000) == {:ok, nil}
    [partition] = Map.keys(:sys.get_state(manager()).runners)
    :sys.suspend(partition)
    for n <- 1..3, do: :ok = Ring.cast(@ring, n, n)
    :sys.get_state(manager())

    capture_log(fn ->
      Process.exit(partition, :kill)
      assert_receive {:own, 0, token, nil}
      assert_receive {:own, 0, ^token, nil}
    end)

    for n <- 1..3, do: assert(Ring.call(@ring, n, :get, 30_000) == {:ok, n})
  end

  @tag :extended
  test "the last node handles a backlog for as long as it makes progress" do
    start(partitions: 1, release_timeout: 1_000, handler: {Slow, self()})
    assert Ring.call(@ring, :key, :ping, 30_000) == {:ok, :pong}
    for n <- 1..70, do: :ok = Ring.cast(@ring, :key, n)
    stop_supervised!({Ring, @cluster, "r"})
    assert_received {:released, 70}
  end

  test "a single node owns and releases every partition" do
    start()

    tokens =
      for partition <- 0..7, into: %{} do
        assert_receive {:own, ^partition, token, nil}
        {partition, token}
      end

    settled()
    refute_received {:own, _, _, _}
    assert Ring.owned(@ring) == Enum.to_list(0..7)
    assert Ring.partitions(@ring, node()) == Enum.to_list(0..7)
    assert Ring.partitions(@ring, :nobody@nowhere) == []
    for {partition, token} <- tokens, do: assert(Ring.owner(@ring, partition) == {node(), token})
    assert Ring.owner(@ring, 8) == nil

    assert Ring.partition_for(@ring, "user:1") == Tiebeam.Placement.partition("user:1", 8)
    assert Ring.node_for(@ring, "user:1") == node()
    assert Ring.owns?(@ring, "user:1")

    stop_supervised!({Ring, @cluster, "r"})

    for {partition, token} <- tokens do
      assert_received {:release, ^partition, ^token, :shutdown}
      # The claim was released after the partition.
      assert Ring.owner(@ring, partition) == nil
    end

    assert Ring.members(@ring) == []

    start()

    for {partition, token} <- tokens,
        do: assert_receive({:own, ^partition, next, nil} when next > token)
  end

  test "a call during shutdown is refused for retry" do
    ring = start([], restart: :temporary)
    settled()
    :ok = Ring.drain(@ring)
    server = @cluster |> Tiebeam.Table.process() |> Process.whereis()
    :sys.suspend(server)
    stopping = Task.async(fn -> GenServer.stop(ring, :shutdown) end)
    eventually(fn -> manager() == nil end)

    call = :gen_server.send_request(ring, {:ring_call, 0, "key", :request})
    :sys.resume(server)

    assert {:reply, {:error, {:not_owner, _other}}} =
             :gen_server.receive_response(call, :infinity)

    Task.await(stopping)
  end

  test "calls and casts reach the key's partition" do
    start()
    keys = for i <- 1..50, do: {:user, i}
    local = node()

    for key <- keys do
      partition = Tiebeam.Placement.partition(key, 8)
      assert Ring.call(@ring, key, {:put, key}, 30_000) == {:ok, {:put, partition, local}}
    end

    for key <- keys, do: assert(Ring.call(@ring, key, :get) == {:ok, key})
    assert Ring.cast(@ring, "cast", 1) == :ok
    assert Ring.call(@ring, "cast", :get) == {:ok, 1}
    assert Ring.call(@ring, "cast", :get, timeout: 30_000) == {:ok, 1}

    assert_raise ArgumentError, ~r/:timeout/, fn ->
      Ring.call(@ring, "k", :get, timeout: :soon)
    end

    assert Ring.call(@ring, "k", :hang, 50) == {:error, :timeout}
    assert_raise ArgumentError, fn -> Ring.call(@ring, & &1, :get) end
  end

  test "a call without an owner returns :no_owner" do
    assert Ring.call(@ring, "a", :get, 50) == {:error, :no_owner}
    assert Ring.cast(@ring, "a", :get) == {:error, :no_owner}

    assert_raise ArgumentError,
                 ~r/unknown ring "r": no known node of MyApp.Cluster runs it/,
                 fn ->
                   Ring.owns?(@ring, "a")
                 end

    early = Task.async(fn -> Ring.call(@ring, "a", {:put, 1}, 60_000) end)
    start()
    assert {:ok, {:put, _, _}} = Task.await(early, 60_000)
  end

  test "a partition that keeps exiting restarts with its token, and the ring stays" do
    ring = start(max_restarts: 0, max_seconds: 60, partitions: 1)
    assert_receive {:own, 0, token, nil}, 30_000

    log =
      capture_log(fn ->
        for _ <- 1..2 do
          assert Ring.call(@ring, "a", :token, 30_000) == {:ok, token}
          [{0, partition, _type, _modules}] = Supervisor.which_children(ring)
          Process.exit(partition, :kill)
          assert_receive {:own, 0, ^token, nil}, 30_000
        end
      end)

    assert log =~ ~s(partition 0 of the ring "r" exited)
    assert manager() == ring
  end

  test "a drain releases partitions and kills hung handlers" do
    start(release_timeout: 3_000)
    partition = Tiebeam.Placement.partition("hang", 8)
    {:ok, _} = Ring.call(@ring, "hang", {:put, true}, 30_000)
    settled()

    assert capture_log(fn -> assert Ring.drain(@ring) == :ok end) =~
             "partition #{partition} of the ring \"r\" was killed"

    for other <- 0..7, other != partition, do: assert_received({:release, ^other, _, :drain})
    refute_received {:release, ^partition, _, _}
    assert Ring.owned(@ring) == []
    assert Ring.members(@ring) == []
    Ring.rebalance(@ring)
    assert Ring.call(@ring, "a", :get, 500) == {:error, :no_owner}
    assert Ring.drain(@ring) == :ok
    assert Ring.drain({@cluster, "other"}) == {:error, :not_started}
  end

  test "partitions are released and reacquired after session loss" do
    start(lost_timeout: 30_000)
    {:ok, _} = Ring.call(@ring, "a", {:put, 1}, 30_000)
    settled()
    server = Process.whereis(:tiebeam)
    Process.exit(server, :kill)
    for partition <- 0..7, do: assert_receive({:release, ^partition, _, :lost})
    assert Ring.call(@ring, "a", :get, 60_000) == {:ok, nil}
  end

  test "partitions are reacquired despite a late server :DOWN" do
    manager = start(lost_timeout: 30_000)
    {:ok, _} = Ring.call(@ring, "a", {:put, 1}, 30_000)
    settled()
    delayed_down = DelayedDown.hold(manager)
    Process.exit(Process.whereis(:tiebeam), :kill)
    for partition <- 0..7, do: assert_receive({:release, ^partition, _, :lost}, 30_000)
    eventually(fn -> :sys.get_state(manager).pending != %{} end)
    DelayedDown.deliver(delayed_down)
    for key <- 1..50, do: assert(Ring.call(@ring, key, :get, 60_000) == {:ok, nil})
  end

  test "the partition count comes from the first valid member" do
    join = fn name, metadata, options ->
      pid = start_supervised!({Agent, fn -> nil end}, id: make_ref())
      :ok = Tiebeam.Group.join(@cluster, {:tiebeam, :ring, name}, pid, metadata, options)
    end

    # Neighbours in the table's order.
    for name <- [0, 2, 1.0], do: join.(name, %{partitions: 1}, [])
    join.(1, %{partitions: 1}, scope: :other)

    for invalid <- [nil, :text, 1..2, %{}, %{partitions: 0}, %{partitions: "8"}],
        do: join.(1, invalid, [])

    assert_raise ArgumentError, ~r/unknown ring 1/, fn ->
      Ring.partition_for({@cluster, 1}, :k)
    end

    join.(1, %{partitions: 4096}, [])
    assert Ring.partition_for({@cluster, 1}, :k) == Tiebeam.Placement.partition(:k, 4096)
    assert Ring.partition_for({@cluster, 1.0}, :k) == 0
  end

  test "a duplicate ring fails to start" do
    pid = start()
    settled()
    options = [cluster: @cluster, name: "r", partitions: 8, handler: RingRecorder]
    assert Ring.start_link(options) == {:error, {:already_started, pid}}
  end

  test "invalid arguments raise descriptive errors" do
    start_supervised!({Tiebeam, name: MyApp.Lone, process: :tiebeam_lone})
    Process.flag(:trap_exit, true)
    options = [cluster: @cluster, name: "r", partitions: 8, handler: RingRecorder]

    assert {:error, {:no_group, text}} =
             Ring.start_link(Keyword.put(options, :cluster, MyApp.Lone))

    assert text =~ "voters:"

    for {change, message} <- [
          {[partitions: 0], ~r/from 1 to 4096/},
          {[partitions: 4097], ~r/from 1 to 4096/},
          {[handler: nil], ~r/:handler/},
          {[handler: Enum], ~r/use Tiebeam.Ring/},
          {[name: nil], ~r/:name is required/},
          {[name: & &1], ~r/anonymous function/},
          {[cluster: nil], ~r/:cluster is required/},
          {[settle: -1], ~r/:settle must be milliseconds/},
          {[own_timeout: 0], ~r/:own_timeout must be/},
          {[partition: 8], ~r/unknown option :partition/}
        ] do
      assert_raise ArgumentError, message, fn ->
        Ring.start_link(Keyword.merge(options, change))
      end
    end
  end
end
