# The server handles other messages while many processes await registry events, and each process
# still gets its events in order.
defmodule Tiebeam.Server.FanOutTest do
  use Support.NodeCase

  import Tiebeam.OTP, only: :macros

  alias Tiebeam.{GlobalRegistry, Group, Leader, Lock, Registry, Services}
  alias Tiebeam.Server.Publisher

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @crowd 2_000

  setup do
    Support.SingleVoter.start(@cluster)
  end

  # Starts processes that run `fun`, and then leave their messages unread.
  defp crowd(count, fun) do
    test = self()
    run = fn -> fun.() && send(test, :ready) && Process.sleep(:infinity) end
    pids = for _ <- 1..count, do: spawn(run)
    on_exit(fn -> Enum.each(pids, &Process.exit(&1, :kill)) end)
    for _ <- pids, do: assert_receive(:ready)
    pids
  end

  defp watchers, do: crowd(@crowd, fn -> {:ok, _watch, _services} = Services.watch(@cluster) end)

  defp events(pid),
    do: for({:tiebeam, _, event} <- elem(Process.info(pid, :messages), 1), do: event)

  defp changes(pid),
    do: for({:service, _, change, service} <- events(pid), do: {change, service.name})

  defp queued(pids),
    do: Enum.sum(for pid <- pids, do: elem(Process.info(pid, :message_queue_len), 1))

  defp provider(names) do
    [pid] = crowd(1, fn -> true end)
    for name <- names, do: :ok = Services.register(@cluster, name, pid: pid)
    pid
  end

  # Suspends the server right after the turn for the messages that `fun` sends it.
  defp one_turn(fun) do
    server = Process.whereis(:tiebeam)
    :erlang.suspend_process(server)
    fun.()
    send(server, {:system, {self(), :suspended}, :suspend})
    :erlang.resume_process(server)
    assert_receive {:suspended, :ok}
  end

  defp exit_in_one_turn(pid) do
    watcher = :sys.get_state(:tiebeam).names.holders.watcher
    one_turn(fn -> send(:tiebeam, {:exited, watcher, [pid]}) end)
  end

  defp keeping_lock(fun) do
    {:ok, token} = Lock.acquire(@cluster, "lock")
    fun.()
    assert Lock.release(@cluster, "lock", token) == :ok
    refute_received {:tiebeam, @cluster, {:lost, :lock, _name, _token}}
  end

  test "service watchers cost the node no lock" do
    pid = provider(1..100)
    pids = watchers()

    keeping_lock(fn ->
      exit_in_one_turn(pid)
      assert queued(pids) < 10 * @crowd
      :sys.resume(:tiebeam)
      eventually(fn -> queued(pids) == 100 * @crowd end)
    end)

    assert [order] = Enum.uniq(Enum.map(pids, &changes/1))
    assert Enum.sort(order) == for(name <- 1..100, do: {:down, name})
  end

  test "a sequential caller's change has reached the watchers when it returns" do
    pids = crowd(200, fn -> {:ok, _watch, _services} = Services.watch(@cluster) end)

    for name <- 1..100 do
      :ok = Services.register(@cluster, name)
      assert queued(pids) == 200 * name
    end
  end

  test "a watcher has its changes before a reply, and none after unwatch" do
    watchers()

    for round <- 1..5 do
      Task.await(
        Task.async(fn ->
          {:ok, watch, _services} = Services.watch(@cluster)
          names = for name <- 1..10, do: {round, name}

          Task.await(
            Task.async(fn ->
              Enum.each(names, &Services.register(@cluster, &1, pid: Process.group_leader()))
            end)
          )

          :ok = Services.register(@cluster, round, pid: Process.group_leader())
          assert changes(self()) == for(name <- names ++ [round], do: {:up, name})

          Task.await(
            Task.async(fn ->
              Services.unregister(@cluster, round, pid: Process.group_leader())
            end)
          )

          :ok = Services.unwatch(@cluster, watch)
          received = changes(self())
          {:ok, _watch, _services} = Services.watch(@cluster, name: :none)
          :ok = Services.register(@cluster, :last, pid: Process.group_leader(), meta: round)
          assert changes(self()) == received
        end),
        60_000
      )
    end
  end

  test "a watch's list and its changes fit together while services change" do
    pid = provider(1..2_000)

    churn =
      Task.async(fn -> Enum.each(1..2_000, &Services.unregister(@cluster, &1, pid: pid)) end)

    watches = for _ <- 1..20, do: Services.watch(@cluster)
    Task.await(churn, 60_000)
    :ok = Services.unwatch(@cluster, make_ref())
    events = events(self())

    for {:ok, watch, services} <- watches do
      downs = for {:service, ^watch, change, service} <- events, do: {change, service.name}
      assert downs == Enum.sort(for service <- services, do: {:down, service.name})
    end
  end

  test "a crash of the server loses no deferred change" do
    pid = provider(1..20)
    pids = watchers()
    Process.exit(pid, :kill)
    eventually(fn -> queued(pids) > 0 end)
    :sys.suspend(:tiebeam)
    Process.exit(Process.whereis(:tiebeam), :kill)
    eventually(fn -> queued(pids) == 20 * @crowd end)

    assert Enum.uniq(for pid <- pids, do: Enum.sort(changes(pid))) == [
             Enum.map(1..20, &{:down, &1})
           ]
  end

  test "waiters for a name cost the node no lock" do
    await = {:await, {:default, "name"}, :infinity}
    pids = crowd(@crowd, fn -> send(:tiebeam, gen_call({self(), :tag}, await)) end)

    keeping_lock(fn ->
      one_turn(fn -> :ok = Registry.register(@cluster, "name", self()) end)
      assert queued(pids) < @crowd / 2
      :sys.resume(:tiebeam)
      eventually(fn -> queued(pids) == @crowd end)
    end)
  end

  defp add(:unique, name, pid), do: Registry.register(@cluster, name, pid, nil, scope: Late)
  defp add(:duplicate, name, pid), do: Group.join(@cluster, name, pid, nil, scope: Late)
  defp remove(:unique, name, _pid), do: Registry.unregister(@cluster, name, scope: Late)
  defp remove(:duplicate, name, pid), do: Group.leave(@cluster, name, pid, scope: Late)

  for keys <- [:unique, :duplicate] do
    test "a #{keys} registry that starts beside many entries costs the node no lock" do
      for name <- 1..5_000, do: :ok = add(unquote(keys), name, Process.group_leader())

      keeping_lock(fn ->
        churn =
          Task.async(fn ->
            for name <- 1..1_000, do: :ok = remove(unquote(keys), name, Process.group_leader())
          end)

        start_supervised!({GlobalRegistry, name: Late, cluster: @cluster, keys: unquote(keys)})
        Task.await(churn, 60_000)
      end)

      assert GlobalRegistry.count(Late) == 4_000

      assert Enum.sort(GlobalRegistry.keys(Late, Process.group_leader())) ==
               Enum.to_list(1_001..5_000)
    end
  end

  test "leader and member events overtake a busy topic, but no event of the same process" do
    both = fn -> [:ok, :ok] = [Leader.subscribe(@cluster), Tiebeam.subscribe(@cluster)] end
    room = crowd(100, fn -> Registry.subscribe(@cluster, name: :room) end)
    [inside] = crowd(1, fn -> both.() && Registry.subscribe(@cluster, name: :room) end)
    outside = crowd(100, fn -> both.() && Registry.subscribe(@cluster, name: :quiet) end)
    publisher = Publisher.new(@cluster)
    pid = Process.whereis(publisher.process)
    kinds = fn pid -> pid |> events() |> tl() |> Enum.map(&elem(&1, 0)) end

    keeping_lock(fn ->
      :sys.get_state(pid)
      :erlang.suspend_process(pid)
      for number <- 1..10, do: :ok = Group.join(@cluster, :room, self(), number)
      # The publisher handles the first ten messages, but twenty events precede the urgent ones.
      send(pid, {:system, {self(), :suspended}, :suspend})
      for number <- 11..20, do: :ok = Group.join(@cluster, :room, self(), number)
      Publisher.publish(publisher, [:subscriber], {:tiebeam, @cluster, {:down, nil}})
      Publisher.publish(publisher, [:leader_subscriber], {:tiebeam, @cluster, {:leader, nil, 0}})
      :erlang.resume_process(pid)
      assert_receive {:suspended, :ok}
      assert queued(room) == 10 * 100
      assert Enum.uniq(Enum.map(outside, kinds)) == [[:down, :leader]]
      :sys.resume(pid)
      eventually(fn -> :ets.info(publisher.queue, :size) == 0 end)
    end)

    assert kinds.(inside) == [:joined] ++ List.duplicate(:rejoined, 19) ++ [:down, :leader]
    assert Enum.uniq(Enum.map(outside, kinds)) == [[:down, :leader]]
  end
end
