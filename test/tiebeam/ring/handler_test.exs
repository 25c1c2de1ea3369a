# A ring's handler replies later like a GenServer, and its failures harm only their own requests.
defmodule Tiebeam.Ring.HandlerTest do
  use Support.NodeCase

  import Support.Notices, only: [capture_notices: 2]

  alias Support.RingCounter.Plain
  alias Tiebeam.Ring

  @cluster __MODULE__.Cluster
  @ring {@cluster, "r"}
  @moduletag :capture_log

  setup do: Support.SingleVoter.start(@cluster)

  defp start(handler, options \\ []) do
    defaults = [cluster: @cluster, name: "r", partitions: 1, handler: handler, settle: 0]
    start_supervised!({Ring, defaults ++ options}, restart: :temporary)
  end

  defp call(key \\ :key, request), do: Ring.call(@ring, key, request, 30_000)
  defp partition, do: elem(call(fn _from, state -> {:reply, self(), state} end), 1)
  defp raising, do: fn _from, _state -> raise "on purpose" end

  # Returns the caller's task, and the `from` of its call.
  defp defer do
    test = self()

    task =
      Task.async(fn ->
        call(fn from, state -> send(test, {:from, from}) && {:noreply, state} end)
      end)

    assert_receive {:from, from}
    {task, from}
  end

  describe "failures" do
    test "a bad request fails only itself" do
      start(Plain)
      assert call(:good, 1) == {:ok, 1}
      pid = partition()

      log =
        capture_notices(@ring, fn ->
          for bad <- [
                "1",
                fn _from, _state -> throw(:up) end,
                fn _from, _state -> exit(:out) end,
                fn _from, _state -> :invalid end,
                fn _from, _state -> {:reply, :ok, %{}, -1} end
              ],
              do: assert({:error, {:failed, _text}} = call(:bad, bad))

          assert Ring.cast(@ring, :bad, "1") == :ok
          assert Ring.cast(@ring, :good, 1) == :ok
          send(pid, :stray)
          assert call(:good, 1) == {:ok, 3}
        end)

      assert log =~ ~r/"r" had \d failures in its handler, the first in partition 0: .*Arithmetic/
      assert partition() == pid
    end

    test "a failure in the handler's own work restarts the partition" do
      start(Plain)
      failing = fn _state -> raise "on purpose" end

      for fail <- [
            fn -> send(partition(), failing) end,
            fn -> call(fn _from, state -> {:reply, :ok, state, {:continue, failing}} end) end
          ] do
        monitor = Process.monitor(partition())
        fail.()
        assert_receive {:DOWN, ^monitor, :process, _pid, {:shutdown, {:broken, _text}}}
      end
    end

    @tag :extended
    test "lasting failures restart a partition whose state has a dead process or table" do
      start(Plain)
      {dead, monitor} = spawn_monitor(fn -> :ok end)
      assert_receive {:DOWN, ^monitor, :process, _pid, :normal}

      for handle <- [dead, tap(:ets.new(:prices, []), &:ets.delete/1)] do
        assert call(fn _from, state -> {:reply, :ok, Map.put(state, :db, handle)} end) ==
                 {:ok, :ok}

        pid = partition()
        eventually(fn -> call(raising()) && not Process.alive?(pid) end)
      end
    end

    test "the casts that wait for a partition are bounded" do
      start({Plain, fn -> raise "on purpose" end}, max_restarts: 1_000)
      manager = Tiebeam.Placement.Manager.whereis(@cluster, :ring, "r")
      cast = {:ring_cast, 0, :key, :binary.copy(<<0>>, 1_048_576)}

      eventually(fn ->
        capture_notices(@ring, fn -> for _ <- 1..600, do: GenServer.cast(manager, cast) end) =~
          "too many wait for their partition"
      end)
    end

    test "a closed socket or an exited process is replaced" do
      start(
        {Plain,
         fn ->
           {:ok,
            %{socket: :gen_tcp.listen(0, ip: :loopback), agent: Agent.start_link(&Map.new/0)}}
         end}
      )

      for close <- [&:gen_tcp.close(elem(&1.socket, 1)), &Agent.stop(elem(&1.agent, 1))] do
        pid = partition()
        assert {:error, {:failed, _text}} = call(raising())
        assert call(fn _from, state -> {:reply, close.(state), state} end) == {:ok, :ok}
        assert partition() == pid
        assert {:error, {:failed, _text}} = call(raising())
        assert partition() != pid
      end
    end

    @tag :extended
    test "lasting failures restart a partition with a connection, but none that holds data" do
      start(Plain)

      start_supervised!(
        {Ring,
         cluster: @cluster,
         name: "db",
         partitions: 1,
         settle: 0,
         handler: {Plain, fn -> Agent.start_link(&Map.new/0) end}}
      )

      connection = fn ->
        Ring.call({@cluster, "db"}, :key, fn _from, agent -> {:reply, agent, agent} end, 30_000)
      end

      assert call(1) == {:ok, 1}
      {:ok, first} = connection.()

      eventually(fn ->
        assert {:error, {:failed, _text}} = call(raising())
        assert {:error, {:failed, _text}} = Ring.call({@cluster, "db"}, :key, raising(), 30_000)
        not Process.alive?(first)
      end)

      assert {:error, {:failed, _text}} = call(raising())
      assert call(1) == {:ok, 2}
      assert {:ok, second} = connection.()
      assert Process.alive?(second)
    end

    test "a partition that cannot start fails the health check, and not the ring" do
      broken = :atomics.new(1, [])
      :atomics.put(broken, 1, 1)

      ring =
        start({Plain, fn -> if :atomics.get(broken, 1) == 0, do: {:ok, %{}} end}, max_restarts: 0)

      health = fn ->
        Tiebeam.Status.Checks.failures(@cluster, :health)
      end

      eventually(fn ->
        health.() == [~s(is waiting to restart its failed ring "r"; see its log)]
      end)

      :atomics.put(broken, 1, 0)
      assert call(1) == {:ok, 1}
      eventually(fn -> health.() == [] end)
      assert Process.alive?(ring)
    end
  end

  describe "deferred replies" do
    test "any process replies, in any order" do
      start(Plain)
      [{first, first_from}, {second, second_from}] = [defer(), defer()]
      assert call(1) == {:ok, 1}
      GenServer.reply(second_from, :second)
      assert Task.await(second) == {:ok, :second}
      GenServer.reply(first_from, :first)
      assert Task.await(first) == {:ok, :first}
    end

    test "a handler returns what a GenServer does" do
      start({Plain, fn -> {:ok, %{}, {:continue, &{:noreply, Map.put(&1, :key, 10)}}} end})
      assert call(1) == {:ok, 11}
      replying = fn from, reply -> &(GenServer.reply(from, reply) && {:noreply, &1}) end
      assert call(&{:noreply, &2, {:continue, replying.(&1, :continued)}}) == {:ok, :continued}
      assert call(&{:noreply, Map.put(&2, :on_timeout, replying.(&1, :idle)), 1}) == {:ok, :idle}
      assert call(fn _from, state -> {:reply, :ok, state, :hibernate} end) == {:ok, :ok}
      assert call(fn _from, state -> {:stop, :normal, :bye, state} end) == {:ok, :bye}
      assert call(1) == {:ok, 11}
    end

    test "a release handles the handler's messages until the last reply" do
      start(Plain, release_timeout: 60_000)
      pid = partition()
      {task, from} = defer()
      drain = Task.async(fn -> Ring.drain(@ring) end)
      eventually(fn -> Ring.members(@ring) == [] end)
      send(pid, &(GenServer.reply(from, :flushed) && {:noreply, &1}))
      assert Task.await(task) == {:ok, :flushed}
      assert Task.await(drain, 20_000) == :ok
    end

    @tag :extended
    test "a drain awaits what it has admitted, beside urgent calls only" do
      start(Plain)
      {first, first_from} = defer()
      drain = Task.async(fn -> Ring.drain(@ring, 60_000) end)
      manager = Tiebeam.Placement.Manager.whereis(@cluster, :ring, "r")
      release = fn -> :sys.get_state(manager).partitions.releases[0] end
      eventually(fn -> match?(%{step: :replies}, release.()) end)
      {task, from} = defer()
      GenServer.reply(first_from, :slow)
      assert Task.await(first) == {:ok, :slow}
      eventually(fn -> release.().urgent? end)

      # A caller that does not say that it can wait is served.
      read = fn _from, state -> {:reply, :read, state} end
      assert GenServer.call(manager, {:ring_call, 0, :key, read}) == :read
      patient = Task.async(fn -> call(10) end)
      assert Ring.call(@ring, :key, 1, 8_000) == {:ok, 1}
      assert Ring.call(@ring, :key, 1, 5_200) == {:ok, 2}
      GenServer.reply(from, :slow)
      assert Task.await(task) == {:ok, :slow}
      assert Task.await(drain, 20_000) == :ok
      assert Task.shutdown(patient) == nil
    end

    test "a reply that never comes does not block a release" do
      start(Plain, release_timeout: 200)
      {task, _from} = defer()
      log = capture_notices(@ring, fn -> assert Ring.drain(@ring) == :ok end)
      assert {:error, {:failed, _text}} = Task.await(task)
      assert log =~ "stopped 1 partitions with unanswered calls"
    end

    test "a killed partition's deferred calls are not repeated" do
      start(Plain)
      pid = partition()
      calls = [defer(), defer(), defer()]
      assert call(1) == {:ok, 1}
      Process.exit(pid, :kill)
      for {task, _from} <- calls, do: assert({:error, {:failed, _text}} = Task.await(task))
    end
  end
end
