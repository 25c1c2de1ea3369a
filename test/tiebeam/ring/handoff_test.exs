# A partition's state on one node: through a stop, a bad release and an outage.
defmodule Tiebeam.Ring.HandoffTest do
  use Support.NodeCase

  import Support.Monitor
  import Support.Notices, only: [capture_log: 1, capture_notices: 2]
  import Support.Runner, only: [status: 1]

  alias Support.RingCounter.{Handoff, Plain, Releasing}
  alias Tiebeam.{KV, Ring, Table}

  @cluster __MODULE__.Cluster
  @ring {@cluster, "r"}
  @moduletag :capture_log

  setup do: Support.SingleVoter.start(@cluster)

  defp start(handler, options \\ []) do
    defaults = [cluster: @cluster, name: "r", partitions: 1, handler: handler, settle: 0]
    start_supervised!({Ring, Keyword.merge(defaults, options)})
  end

  defp stop, do: stop_supervised!({Ring, @cluster, "r"})
  defp call(key \\ :key, request), do: Ring.call(@ring, key, request, 60_000)
  defp get(key), do: call(key, fn _from, counts -> {:reply, counts[key], counts} end)
  defp partition, do: elem(call(fn _from, state -> {:reply, self(), state} end), 1)
  defp failing, do: Enum.map(Tiebeam.Registry.Reads.Scan.failing_work(@cluster), &elem(&1, 1))
  defp stored, do: elem(KV.list(@cluster, "tiebeam/handoff/"), 1)

  defp lost(what), do: Tiebeam.Loss.total(@cluster, what)
  defp health, do: Tiebeam.Status.Checks.failures(@cluster, :health)

  # Stores a state as release 0.2.0 does, without a partition count.
  defp put_part(index, state, offset, size) do
    {:ok, name} = Tiebeam.Registry.Name.encode("r")
    header = <<1, 0::16, 7::64, byte_size(state)::32, offset::32>>
    part = header <> binary_part(state, offset, size)
    assert {:ok, _} = KV.put(@cluster, "tiebeam/handoff/#{name}/0/part/#{index}", part)
  end

  defp keeps_state_of(bytes) do
    value = :binary.copy(<<7>>, bytes)
    start(Handoff, partitions: 4, release_timeout: 30_000)
    for key <- 1..20, do: assert(call(key, key) == {:ok, key})
    assert call(:large, {:put, value}) == {:ok, :ok}
    for key <- 1..20, do: assert(Ring.cast(@ring, key, 1) == :ok)
    stop()
    start(Handoff, partitions: 4)
    for key <- 1..20, do: assert(get(key) == {:ok, key + 1})
    assert get(:large) == {:ok, value}
    eventually(fn -> stored() == [] end)
  end

  test "a state outlasts a stop, and is then deleted", do: keeps_state_of(250_000)

  @tag :extended
  test "a state may have 8 MiB" do
    keeps_state_of(8 * 1024 * 1024 - 1_000)
    assert call(:large, {:put, :binary.copy(<<7>>, 8 * 1024 * 1024)}) == {:ok, :ok}
    assert capture_log(&stop/0) =~ "handoff failed: state too large"
  end

  @tag :extended
  test "a stop without a successor fills the store, and says when it is full" do
    start(Handoff, partitions: 10, release_timeout: 5_000)
    keys = Enum.uniq_by(1..200, &Ring.partition_for(@ring, &1))
    value = :binary.copy(<<7>>, 7_000_000)
    fill = fn keys -> for key <- keys, do: assert(call(key, {:put, value}) == {:ok, :ok}) end
    kept = fn -> Enum.count(keys, &(get(&1) == {:ok, value})) end
    fill.(Enum.take(keys, 9))
    stop()
    start(Handoff, partitions: 10, release_timeout: 3_000)
    assert kept.() == 9

    fill.(keys)
    assert capture_log(&stop/0) =~ ~r/dropped the states.*the key-value store is full/
    assert lost(:states) == 0
    start(Handoff, partitions: 10)
    assert kept.() + lost(:states) == 10
  end

  test "a value that works on one VM only fails a drain, and costs a stop no state" do
    start(Handoff)
    assert call(1) == {:ok, 1}
    assert call(:table, {:put, :ets.new(:table, [])}) == {:ok, :ok}

    log =
      capture_log(fn ->
        assert {:timeout, _call} = catch_exit(Ring.drain(@ring, 1_000))
        assert stored() == []
        stop()
      end)

    assert log =~ "cost a partition its state: an ETS table at path [:table"
    assert log =~ "may fail at its next use: an ETS table at path [:table"
    start(Handoff)
    assert get(:key) == {:ok, 1}
    assert lost(:states) == 0
  end

  test "a restart keeps the state, and a kill does not bring an old one back" do
    start(Handoff)
    assert call(1) == {:ok, 1}
    assert call(fn _from, counts -> {:stop, :normal, :ok, counts} end) == {:ok, :ok}
    assert call(1) == {:ok, 2}
    assert lost(:states) == 0
    Process.exit(partition(), :kill)
    eventually(fn -> get(:key) == {:ok, nil} end)
    eventually(fn -> lost(:states) == 1 end)
  end

  test "queued calls leave time for the handoff" do
    start(Handoff, release_timeout: 1_000)
    assert call(1) == {:ok, 1}
    pid = partition()
    :sys.suspend(pid)
    slow = fn _from, counts -> Process.sleep(100) && {:reply, :ok, counts} end
    for _ <- 1..50, do: Task.start(fn -> Ring.call(@ring, :key, slow, 1_000) end)
    eventually(fn -> Process.info(pid, :message_queue_len) == {:message_queue_len, 50} end)
    :sys.resume(pid)
    stop()
    start(Handoff)
    assert call(1) == {:ok, 2}
  end

  test "an unreadable state waits for the rollback" do
    start(Handoff)
    assert call(1) == {:ok, 1}
    stop()
    on_exit(fn -> :persistent_term.erase({Plain, :unreadable}) end)
    :persistent_term.put({Plain, :unreadable}, true)
    start(Handoff, max_restarts: 0)
    eventually(fn -> failing() == ["r"] end)
    stop()
    :persistent_term.erase({Plain, :unreadable})
    start(Handoff)
    assert call(1) == {:ok, 2}
    eventually(fn -> failing() == [] end)
  end

  @tag :extended
  test "one bad state among good ones stays until it is discarded" do
    start(Handoff, partitions: 8)
    for key <- 1..40, do: assert(call(key, key) == {:ok, key})
    poison = fn _from, _counts -> {:reply, :ok, %{0 => 1, unreadable: true}} end
    assert call(0, poison) == {:ok, :ok}
    stop()
    start(Handoff, partitions: 8)
    bad = Ring.partition_for(@ring, 0)
    eventually(fn -> Enum.any?(health(), &(&1 =~ "`tiebeam discard #{node()} r #{bad}`")) end)
    assert Ring.discard_state(@ring, rem(bad + 1, 8)) == {:error, :running}
    assert [_state] = stored()
    assert Ring.discard_state(@ring, bad) == :ok
    assert get(0) == {:ok, nil}
    eventually(fn -> health() == [] end)
    assert lost(:states) == 0
  end

  for {old, new} <- [{2, 4}, {4, 2}] do
    @tag :extended
    test "states of #{old} partitions are not read with #{new}" do
      start(Handoff, partitions: unquote(old))
      for key <- 1..20, do: assert(call(key, key) == {:ok, key})
      stop()
      start(Handoff, partitions: unquote(new))
      eventually(fn -> length(failing()) == unquote(new) end)
      stop()
      start(Handoff, partitions: unquote(old))
      for key <- 1..20, do: assert(get(key) == {:ok, key})
      stop()
      start(Handoff, partitions: unquote(new))
      for number <- 0..(unquote(old) - 1), do: assert(Ring.discard_state(@ring, number) == :ok)
      for key <- 1..20, do: assert(get(key) == {:ok, nil})
    end
  end

  test "a state without a partition count is read" do
    state = :erlang.term_to_binary(%{key: 5})
    put_part(0, state, 0, byte_size(state))
    start(Handoff)
    assert call(1) == {:ok, 6}
  end

  test "leftovers are deleted silently, and an incomplete state is a loss" do
    state = :erlang.term_to_binary(%{key: 5})
    put_part(1, state, 4, byte_size(state) - 4)
    start(Plain)
    assert call(1) == {:ok, 1}
    eventually(fn -> stored() == [] end)
    stop()
    assert lost(:states) == 0
    put_part(0, state, 0, 4)
    start(Handoff)
    assert call(1) == {:ok, 1}
    stop()
    assert lost(:states) == 1
  end

  @tag :extended
  test "a drain retries a failed handoff, and serves meanwhile" do
    start(Handoff)
    assert call(:poison) == {:ok, :ok}
    drain = Task.async(fn -> Ring.drain(@ring) end)
    eventually(fn -> Ring.members(@ring) == [] end)
    assert call(:cure) == {:ok, :ok}
    assert Task.await(drain, 30_000) == :ok
    stop()
    start(Handoff)
    assert call(1) == {:ok, 2}
  end

  test "the only owner handles each cast that it accepts while it restarts" do
    start(Handoff, partitions: 4)
    assert call(0) == {:ok, 0}

    cast = fn cast, accepted ->
      receive do
        :done -> accepted
      after
        1 -> cast.(cast, accepted + if(Ring.cast(@ring, :key, 1) == :ok, do: 1, else: 0))
      end
    end

    sender = Task.async(fn -> cast.(cast, 0) end)

    for _ <- 1..3 do
      {:ok, count} = call(0)
      eventually(fn -> call(0) > {:ok, count} end)
      stop()
      start(Handoff, partitions: 4)
    end

    send(sender.pid, :done)
    accepted = Task.await(sender, 30_000)
    assert call(0) == {:ok, accepted}
  end

  test "a handler without a handoff drops a stored state" do
    start(Handoff)
    assert call(1) == {:ok, 1}
    stop()
    start(Plain)
    assert capture_notices(@ring, fn -> assert call(1) == {:ok, 1} end) =~ "has no handoff/1"
    assert stored() == []
  end

  describe "an outage" do
    @describetag :extended

    defp outage(fun) do
      :sys.suspend(Table.process(@cluster))
      fun.()
      :sys.resume(Table.process(@cluster))
    end

    test "suspends a partition with its processes, casts and replies" do
      start(Plain)
      test = self()
      assert call(1) == {:ok, 1}
      pid = partition()

      defer = fn from, counts ->
        send(test, {from, Agent.start_link(&Map.new/0)})
        {:noreply, counts}
      end

      task = Task.async(fn -> call(defer) end)
      assert_receive {from, {:ok, agent}}

      outage(fn ->
        eventually(fn -> status(pid) == :suspended and status(agent) == :suspended end)
        GenServer.reply(from, :late)
        manager = Tiebeam.Placement.Manager.whereis(@cluster, :ring, "r")
        GenServer.cast(manager, {:ring_cast, 0, :key, 1})
        assert {:error, _reason} = Ring.call(@ring, :key, 1, 100)
        assert Task.yield(task, 0) == nil
      end)

      assert Task.await(task, 30_000) == {:ok, :late}
      assert call(1) == {:ok, 3}
      assert partition() == pid
    end

    test "restarts a partition that has a socket from its state" do
      start(Handoff)
      assert call(1) == {:ok, 1}

      assert call(fn _from, counts ->
               {:reply, :ok, Map.put(counts, :socket, :gen_tcp.listen(0, ip: :loopback))}
             end) == {:ok, :ok}

      monitor = monitor_alive(partition())
      outage(fn -> assert_receive {:DOWN, ^monitor, :process, _pid, :killed}, 30_000 end)
      assert call(1) == {:ok, 2}
    end

    test "keeps the state if on_release/3 hangs" do
      start(Releasing)
      assert call(1) == {:ok, 1}
      assert call(:hang, {:put, true}) == {:ok, :ok}
      monitor = monitor_alive(partition())
      outage(fn -> assert_receive {:DOWN, ^monitor, :process, _pid, :killed}, 30_000 end)
      assert call(fn _from, counts -> {:reply, counts.key, %{}} end) == {:ok, 1}
    end

    test "keeps the state of a partition that it interrupts in a drain" do
      start(Releasing)
      assert call(:test, {:put, self()}) == {:ok, :ok}
      assert call(1) == {:ok, 1}
      test = self()
      defer = fn _from, counts -> send(test, :deferred) && {:noreply, counts} end
      Task.start(fn -> call(defer) end)
      assert_receive :deferred
      drain = Task.async(fn -> Ring.drain(@ring, 60_000) end)
      eventually(fn -> Ring.members(@ring) == [] end)
      outage(fn -> assert_receive {:released, :lost}, 30_000 end)
      assert Task.await(drain, 60_000) == :ok
      stop()
      start(Releasing)
      assert call(1) == {:ok, 2}
    end

    defp request(:drain, _manager), do: Ring.drain(@ring)
    defp request(:stop, manager), do: GenServer.stop(manager)

    for request <- [:drain, :stop] do
      test "keeps an interrupted partition's state through a #{request} before its restart" do
        options = [cluster: @cluster, name: "r", partitions: 1, handler: Releasing, settle: 0]
        manager = start_supervised!({Ring, options}, restart: :temporary, id: :first)
        assert call(1) == {:ok, 1}
        pid = partition()
        test = self()

        outage(fn ->
          eventually(fn -> not Process.alive?(pid) end)
          Task.start_link(fn -> send(test, {:done, request(unquote(request), manager)}) end)
          # The manager publishes its drain through the suspended server.
          server = Process.whereis(Table.process(@cluster))

          eventually(fn ->
            :erlang.term_to_binary(Process.info(server, :messages)) =~ "draining"
          end)
        end)

        assert_receive {:done, :ok}, 30_000
        stop_supervised(:first)
        start(Releasing)
        assert call(1) == {:ok, 2}
      end
    end

    test "stores a state in memory with which the partition fails to restart" do
      start(Releasing)
      assert call(1) == {:ok, 1}
      pid = partition()
      on_exit(fn -> :persistent_term.erase({Plain, :unreadable}) end)
      :persistent_term.put({Plain, :unreadable}, true)
      outage(fn -> eventually(fn -> not Process.alive?(pid) end) end)
      eventually(fn -> failing() == ["r"] end)
      stop()
      :persistent_term.erase({Plain, :unreadable})
      start(Releasing)
      assert call(1) == {:ok, 2}
    end

    test "keeps the casts of a partition whose claim ends with the lease" do
      start({Support.RingRecorder, self()})
      assert call(:get) == {:ok, nil}
      manager = Tiebeam.Placement.Manager.whereis(@cluster, :ring, "r")

      outage(fn ->
        assert_receive {:release, 0, _token, :lost}, 30_000
        GenServer.cast(manager, {:ring_cast, 0, :key, :kept})
      end)

      assert call(:get) == {:ok, :kept}
    end

    test "releases a handler with on_release/3, and restarts it from its state" do
      start(Releasing)
      assert call(1) == {:ok, 1}
      assert call(:test, {:put, self()}) == {:ok, :ok}
      outage(fn -> assert_receive {:released, :lost}, 30_000 end)
      assert call(1) == {:ok, 2}
    end
  end
end
