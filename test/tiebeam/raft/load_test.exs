# Many watchers and readers cost their node no lock, and change no order.
defmodule Tiebeam.Raft.LoadTest do
  use Support.NodeCase

  import ExUnit.CaptureLog

  alias Support.Holder
  alias Tiebeam.{Codec, KV, Lock, Raft, Table}
  alias Tiebeam.Raft.{Fanout, Watches}

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @watchers 2_000
  @changes 200

  defmodule Counter do
    use Tiebeam.StateMachine

    @impl true
    def handle_command(:add, count), do: {:reply, count + 1, count + 1}

    @impl true
    def handle_query(:count, count), do: count
  end

  setup do
    Support.SingleVoter.start(@cluster)
    {holder, {:ok, token}} = Holder.start(Lock, :acquire, [@cluster, "lock"])
    on_exit(fn -> Process.exit(holder, :kill) end)
    %{lock: {holder, token}}
  end

  defp assert_lock_kept({holder, token}) do
    assert Holder.events(holder) == []
    assert [%{token: ^token}] = Lock.list(@cluster)
  end

  # Starts watchers, which report their last number once they get `:unwatched` or a deletion. A gap
  # crashes them.
  defp start_watchers do
    test = self()

    watchers =
      for _ <- 1..@watchers do
        Task.async(fn ->
          send(test, KV.watch(@cluster, "flags/"))
          follow(0)
        end)
      end

    for _ <- watchers, do: assert_receive({:ok, _revision}, 30_000)
    watchers
  end

  defp follow(last) do
    receive do
      {:tiebeam, @cluster, {:kv, :put, _key, number, _revision}} ->
        ^number = last + 1
        follow(number)

      {:tiebeam, @cluster, event} ->
        {elem(event, 1), last}
    end
  end

  defp results(tasks), do: tasks |> Task.await_many(60_000) |> Enum.uniq()

  # Has the server handle these commands, and suspend itself before it continues any deferred work.
  # The replies go to the caller, tagged with the command's number.
  defp submit_and_suspend(commands) do
    test = self()

    :sys.replace_state(:tiebeam, fn state ->
      for {command, number} <- Enum.with_index(commands, 1),
          do: send(self(), {:"$gen_call", {test, number}, {:leadership, command, 60_000, nil}})

      send(self(), {:system, {test, :suspended}, :suspend})
      state
    end)

    assert_receive {:suspended, :ok}, 30_000
  end

  defp queue_changes do
    put = &{:put, "flags/#{&1}", Codec.encode(&1), :anything}
    submit_and_suspend(Enum.map(1..@changes, put))
    assert :ets.member(@cluster, :key_events_queued)
  end

  defp changes do
    receive do
      {:tiebeam, @cluster, {:kv, :put, _key, number, _revision}} -> [number | changes()]
    after
      0 -> []
    end
  end

  test "many watchers get every change in order, and the lock is kept", %{lock: lock} do
    watchers = start_watchers()
    test = self()

    calls = [
      fn -> {:ok, _revision} = KV.put(@cluster, "other", 1) end,
      fn -> {:ok, _rows} = KV.list(@cluster, "flags/") end,
      fn -> {:ok, _token} = Lock.acquire(@cluster, "other") end,
      fn -> :ok = KV.unwatch(@cluster, "flags/") end
    ]

    # Each has two watches, and all changes in its mailbox when its call returns.
    callers =
      for call <- calls do
        Task.async(fn ->
          for prefix <- ["flags/", "flags"], do: {:ok, _revision} = KV.watch(@cluster, prefix)
          send(test, :watching)
          receive do: (:call -> call.())
          changes()
        end)
      end

    for _ <- callers, do: assert_receive(:watching, 30_000)
    queue_changes()
    for caller <- callers, do: send(caller.pid, :call)
    :sys.resume(:tiebeam)
    assert results(callers) == [Enum.flat_map(1..@changes, &[&1, &1])]

    # A later watcher gets none of the queued changes.
    {:ok, _revision} = KV.watch(@cluster, "flags/")
    {:ok, _revision} = KV.delete(@cluster, "flags/1")
    assert_received {:tiebeam, @cluster, {:kv, :delete, "flags/1", _revision}}
    assert results(watchers) == [delete: @changes]
    assert changes() == []
    eventually(fn -> length(Lock.list(@cluster)) == 1 end)
    assert_lock_kept(lock)
  end

  test "a write returns once the local watchers have its change" do
    watchers = start_watchers()
    {:ok, _revision} = KV.watch(@cluster, "flags/")
    queue_changes()
    writer = Task.async(KV, :put, [@cluster, "flags/last", @changes + 1, [timeout: 60_000]])
    :sys.resume(:tiebeam)
    assert {:ok, _revision} = Task.await(writer, 60_000)
    assert changes() == Enum.to_list(1..(@changes + 1))
    {:ok, _revision} = KV.delete(@cluster, "flags/1")
    assert results(watchers) == [delete: @changes + 1]
  end

  test "a new watcher gets exactly the changes after its revision" do
    {:ok, _revision} = Task.await(Task.async(KV, :watch, [@cluster, "other"]))
    put = &{:put, "flags/all", Codec.encode(&1), :anything}
    submit_and_suspend([put.(1), {:watch, "flags/"}, put.(2)])
    :sys.resume(:tiebeam)
    assert_receive {2, {:done, since}}, 30_000
    {:ok, _revision} = KV.put(@cluster, "flags/all", 3)
    assert_received {1, {:done, first}}
    assert_received {3, {:done, second}}
    assert changes() == for({n, at} <- [{1, first}, {2, second}], at > since, do: n) ++ [3]
  end

  @tag :capture_log
  test "a crash of the server ends the watches whose changes it loses" do
    watchers = start_watchers()
    queue_changes()
    Process.exit(Process.whereis(:tiebeam), :kill)
    assert Enum.all?(results(watchers), &match?({:unwatched, _last}, &1))
    eventually(fn -> not :ets.member(@cluster, :key_events_queued) end)
  end

  test "a stopping server sends the queued changes before it ends the watches" do
    {:ok, _revision} = KV.watch(@cluster, "flags/")
    watchers = start_watchers()
    queue_changes()
    Enum.each(watchers, &Task.shutdown(&1, :brutal_kill))
    :sys.resume(:tiebeam)
    stop_supervised!({Tiebeam, @cluster})
    assert follow(0) == {:unwatched, @changes}
  end

  test "a full queue ends the watch after its earlier changes" do
    watches = Watches.new(@cluster, Table.Config.reporter(@cluster))
    watcher = Task.async(fn -> count_changes(0) end)
    {:ok, {:watch, id, _}, watches} = Watches.handle_request(watches, {:watch, "k"}, watcher.pid)
    {_reply, watches} = Watches.handle_reply(watches, id, watcher.pid, {:leadership, {:done, 0}})
    # The turn's slice is over.
    watches = put_in(watches.fanout.deadline, 0)
    value = Codec.encode(:binary.copy("x", 1024 * 1024))

    {watches, log} =
      with_log(fn ->
        watches = Enum.reduce(1..200, watches, &Watches.notify(&2, id, "k", value, &1))
        :sys.get_state(watches.reporter.process)
        watches
      end)

    assert log =~ ~s(cancelled the watches of "k")
    assert_received {:cancel_watch, ^id}
    Fanout.flush(watches.fanout, 60_000)
    assert Task.await(watcher, 60_000) == 128
  end

  defp count_changes(count) do
    receive do
      {:tiebeam, @cluster, {:kv, :put, _key, _value, _revision}} -> count_changes(count + 1)
      {:tiebeam, @cluster, {:kv, :unwatched, _prefix}} -> count
    end
  end

  defp put_settings do
    1..1000
    |> Task.async_stream(&KV.put(@cluster, "settings/#{&1}", &1), max_concurrency: 50)
    |> Stream.run()
  end

  test "many lists are served in slices, and the lock is kept", %{lock: lock} do
    put_settings()
    list = {:list, "settings/", {:at_least, 0}}
    submit_and_suspend(List.duplicate(list, 50) ++ [{:get, "settings/1", {:at_least, 0}}])
    assert_received {51, {:value, {_revision, _value}}}
    refute_received {50, _reply}
    :sys.resume(:tiebeam)

    count = fn options -> length(elem(KV.list(@cluster, "settings/", options), 1)) end
    options = [[timeout: 60_000], [timeout: 60_000, min_revision: 0]]
    readers = for _ <- 1..500, options <- options, do: Task.async(fn -> count.(options) end)
    assert results(readers) == [1000]
    assert_lock_kept(lock)
  end

  test "concurrent exports each get all keys, and the lock is kept", %{lock: lock} do
    value = :binary.copy("x", 100_000)
    for number <- 1..50, do: {:ok, _revision} = KV.put(@cluster, "#{number}", value)
    export = fn -> byte_size(elem(KV.export(@cluster, timeout: 60_000), 1)) end
    assert [bytes] = results(for _ <- 1..1000, do: Task.async(export))
    assert bytes > 50 * 100_000
    assert_lock_kept(lock)
  end

  test "a state machine's watch does not count toward the limit" do
    machine = &{Counter, cluster: @cluster, name: "#{&1}", process: &1, argument: 0}
    start_supervised!(machine.(:first), id: :first)
    for number <- 1..4096, do: {:ok, _revision} = KV.watch(@cluster, "#{number}")
    assert Task.await(Task.async(KV, :watch, [@cluster, "1"])) == {:error, {:busy, 4096}}
    assert {:ok, _revision} = KV.watch(@cluster, "1")

    start_supervised!(machine.(:second), id: :second)
    assert Tiebeam.StateMachine.command(:second, :add) == {:ok, 1}
    assert {:ok, _revision} = Raft.watch_internal(@cluster, "tiebeam/imported")
    :ok = KV.unwatch(@cluster, "1")
    assert {:ok, _revision} = KV.watch(@cluster, "another")
  end
end
