# A single-node Raft group, in memory and on disk.
defmodule Tiebeam.RaftTest do
  use Support.NodeCase

  import Support.Notices, only: [capture_log: 1]
  import Support.Monitor

  alias Support.{DelayedDown, Holder}
  alias Tiebeam.{Codec, KV, Leader, Lock, Raft, Registry, Singleton}
  alias Tiebeam.Registry.Name

  @cluster MyApp.Cluster

  setup context do
    if context[:group] != false, do: start(context[:options] || [])
    :ok
  end

  defp start(options) do
    start_supervised!({Tiebeam, Keyword.merge([name: @cluster, voters: [node()]], options)})
    await_leadership()
  end

  defp await_leadership, do: eventually(fn -> Leader.leader?(@cluster) end, 30_000)

  defp server, do: Process.whereis(:tiebeam)

  defp crash(pid) do
    monitor = Process.monitor(pid)
    Process.exit(pid, :kill)
    assert_receive {:DOWN, ^monitor, :process, _pid, :killed}, 30_000
  end

  defp await_restart(before) do
    eventually(fn -> server() not in [nil, before] and Process.alive?(server()) end)
    await_leadership()
  end

  # Starts a process that runs until it is told to stop.
  defp idle, do: spawn(fn -> receive(do: (:stop -> :ok)) end)

  describe "configuration" do
    @tag group: false
    test "requests without voters name the setting" do
      no_group = {:error, {:no_group, text}} = {:error, Tiebeam.Raft.no_group()}
      assert text =~ ":voters or :expect"
      start_supervised!({Tiebeam, name: @cluster})
      log = capture_log(fn -> for _ <- 1..3, do: assert(Leader.leader?(@cluster) == false) end)

      assert [_, "start the cluster on this node with the option :voters" <> _] =
               String.split(log, "leader queried, but Raft is not configured; ")

      assert Leader.leader(@cluster) == :none
      assert Leader.term(@cluster) == 0
      assert Leader.await(@cluster, timeout: 1_000) == no_group
      # A bare timeout is also accepted.
      assert Leader.await(@cluster, 1_000) == no_group
      assert Leader.subscribe(@cluster) == no_group
      assert Leader.members(@cluster) == no_group
      assert KV.put(@cluster, "a", 1) == no_group
      assert KV.get(@cluster, "a") == no_group
      assert KV.get(@cluster, "a", consistency: :local) == :not_found
      assert KV.watch(@cluster, "a") == no_group
      assert Lock.acquire(@cluster, "a") == no_group
      assert Registry.register(@cluster, "a", self(), nil, scope: :strong) == no_group
      assert Leader.with_leadership(@cluster, fn _ -> flunk() end) == {:error, {:not_leader, nil}}
      assert GenServer.call(:tiebeam, {:kv, :get, "a"}) == {:error, :no_group}
      assert GenServer.call(:tiebeam, :leader) == :none
      assert GenServer.call(:tiebeam, {:subscribe_leader, self()}) == {:error, :no_group}
    end

    test "non-binary keys and unknown options raise" do
      for call <- [
            &KV.put(&1, :a, 1),
            &KV.get(&1, :a),
            &KV.delete(&1, 1),
            &KV.list(&1, ~c"a"),
            &KV.watch(&1, nil)
          ] do
        assert_raise ArgumentError,
                     ~r/^invalid key: expected a binary, such as "user:1", got: /,
                     fn ->
                       call.(@cluster)
                     end
      end

      assert_raise ArgumentError, ~r/unknown option :within/, fn ->
        Leader.await(@cluster, within: 1)
      end

      assert_raise ArgumentError, ~r/:timeout cannot be "1"/, fn ->
        Leader.await(@cluster, timeout: "1")
      end
    end

    @tag group: false
    test "a singleton fails to start without voters" do
      start_supervised!({Tiebeam, name: @cluster})
      Process.flag(:trap_exit, true)
      child = %{id: :work, start: {Agent, :start_link, [fn -> :ok end]}}

      assert {:error, {:no_group, text}} =
               Singleton.start_link(cluster: @cluster, name: "s", child: child)

      assert text =~ ~r/consistency: :eventual.*start the cluster/
      eventual = [cluster: @cluster, name: "s", child: child, consistency: :eventual, settle: 0]
      singleton = start_supervised!({Singleton, eventual})
      eventually(fn -> Singleton.status(singleton) == {:active, nil} end)
      assert {:error, {:already_started, ^singleton}} = Singleton.start_link(eventual)
    end

    test "a killed cluster notifies holders and restarts" do
      {holder, {:ok, token}} = Holder.start(Lock, :acquire, [@cluster, "l"])
      before = server()

      log =
        capture_log(fn ->
          crash(Process.whereis(@cluster))
          await_restart(before)
        end)

      assert Holder.events(holder) == [{:lost, :lock, "l", token}]
      refute log =~ "ArgumentError"
    end

    @tag group: false
    test "Raft options without voters log a warning" do
      log =
        capture_log(fn -> start_supervised!({Tiebeam, name: @cluster, data_dir: "/nowhere"}) end)

      assert log =~
               "the option :data_dir has no effect: start the cluster on this node with the option :voters"
    end

    @tag group: false
    test "a lone voter reports the missing voters" do
      start_supervised!(
        {Tiebeam, name: @cluster, voters: [node(), :"x@127.0.0.1", :"y@127.0.0.1"]}
      )

      missing = {:not_founded, [:"x@127.0.0.1", :"y@127.0.0.1"]}
      assert KV.put(@cluster, "a", 1, timeout: 300) == {:error, missing}
      assert KV.get(@cluster, "a", timeout: 300) == {:error, missing}
      assert Lock.try_acquire(@cluster, "a", timeout: 300) == {:error, missing}
      assert Leader.add_voter(@cluster, node(), timeout: 300) == {:error, missing}
      assert GenServer.call(:tiebeam, :health).group == missing
      eventually(fn -> Tiebeam.health(@cluster).group == missing end)
      # The node knows that it is not the leader, and does not wait for one.
      assert KV.put(@cluster, "a", 1, on_follower: :error) == {:error, {:not_leader, nil}}

      assert KV.delete(@cluster, "a", on_follower: :error, expect: 1) ==
               {:error, {:not_leader, nil}}

      assert Leader.await(@cluster, 100) == {:error, :timeout}
      assert Leader.leader?(@cluster) == false
    end

    test "invalid arguments raise descriptive errors" do
      message =
        "cluster Nobody is not running on this node; start it in a supervision tree, " <>
          "before the children that use it: {Tiebeam, name: Nobody}"

      for call <- [
            &Leader.leader?/1,
            &Leader.leader/1,
            &Leader.members/1,
            &Lock.list/1,
            &KV.get(&1, "a")
          ] do
        assert_raise ArgumentError, message, fn -> call.(Nobody) end
      end

      assert_raise ArgumentError, ~r/^unknown option :consistence/, fn ->
        KV.get(@cluster, "a", consistence: :local)
      end

      assert_raise ArgumentError, ~r/:consistency cannot be :old/, fn ->
        KV.get(@cluster, "a", consistency: :old)
      end

      assert_raise ArgumentError, ~r/cannot be 0/, fn -> KV.put(@cluster, "a", 1, timeout: 0) end

      assert_raise ArgumentError, ~r/keyword list.*got: 5000/, fn ->
        KV.put(@cluster, "a", 1, 5000)
      end

      assert_raise ArgumentError, ~r/expected a revision/, fn -> KV.cas(@cluster, "a", -1, 1) end
      assert_raise ArgumentError, ~r/expected a token/, fn -> Lock.release(@cluster, "a", -1) end
      assert_raise ArgumentError, ~r/name@host/, fn -> Leader.add_voter(@cluster, :nobody) end
      assert_raise ArgumentError, ~r/i_know: true/, fn -> Leader.force_new_cluster(@cluster) end
      assert {:error, {:invalid_name, _}} = Lock.acquire(@cluster, & &1)
    end
  end

  describe "KV" do
    test "writes increase revisions and honour preconditions" do
      {:ok, r1} = KV.put(@cluster, "a", 1, on_follower: :error)
      {:ok, r2} = KV.put(@cluster, "b", <<0, 255>>)
      assert r2 > r1
      assert {:error, {:differs, ^r1}} = KV.cas(@cluster, "a", r2, :no)
      assert {:error, {:differs, ^r1}} = KV.cas(@cluster, "a", :absent, :no)
      assert {:error, {:differs, 0}} = KV.cas(@cluster, "c", 5, :no)
      assert {:error, {:differs, ^r1}} = KV.delete(@cluster, "a", expect: {:value, 2})
      {:ok, r3} = KV.cas(@cluster, "a", {:value, 1}, %{two: [2.0, self()]})
      assert KV.get(@cluster, "a") == {:ok, %{two: [2.0, self()]}, r3}
      {:ok, r4} = KV.delete(@cluster, "a", expect: r3)
      assert r4 > r3
      assert KV.get(@cluster, "a", min_revision: r4) == :not_found
      assert KV.get(@cluster, "b", consistency: :local) == {:ok, <<0, 255>>, r2}
    end

    test "cas compares values regardless of their encoding" do
      value = %{a: 1, b: 2}

      # One of these key orders differs from this node's. Nodes that created their atoms in
      # another order encode maps that way.
      for keys <- [[:a, :b], [:b, :a]] do
        pairs =
          for key <- keys,
              term <- [key, value[key]],
              do: binary_slice(Raft.encode(term), 1..-1//1)

        put = {:put, "map", IO.iodata_to_binary([<<131, ?t, 2::32>>, pairs]), :anything}
        {:ok, first} = Raft.submit(@cluster, put, 30_000)

        assert KV.cas(@cluster, "map", {:value, %{a: 1.0, b: 2}}, :no) ==
                 {:error, {:differs, first}}

        assert {:ok, _} = KV.cas(@cluster, "map", {:value, value}, :next)
        {:ok, _} = Raft.submit(@cluster, put, 30_000)
        assert {:ok, _} = KV.delete(@cluster, "map", expect: {:value, value})
      end
    end

    test "oversized keys and values are rejected" do
      assert {:error, {:too_long, :key, 1025, 1024}} =
               KV.put(@cluster, String.duplicate("k", 1025), 1)

      limit = 120 * 1024

      assert {:error, {:too_long, :value, bytes, ^limit}} =
               KV.put(@cluster, "k", String.duplicate("v", limit))

      assert bytes > limit
      assert {:ok, _} = KV.put(@cluster, "k", String.duplicate("v", limit - 10))
    end

    test "a long listing returns ordered keys" do
      put = fn n ->
        {:ok, _} = KV.put(@cluster, "page:#{String.pad_leading("#{n}", 4, "0")}", n)
      end

      1..1_100 |> Task.async_stream(put, max_concurrency: 64, timeout: 30_000) |> Stream.run()
      {:ok, _} = KV.put(@cluster, "pagf", :behind)
      {:ok, _} = KV.put(@cluster, "pag", :before)

      for options <- [[], [consistency: :local], [min_revision: 1]] do
        assert {:ok, rows} = KV.list(@cluster, "page:", options)
        assert Enum.map(rows, &elem(&1, 1)) == Enum.to_list(1..1_100)
      end

      assert {:ok, rows} = KV.list(@cluster)
      assert length(rows) == 1_102
      assert KV.list(@cluster, "nothing") == {:ok, []}
    end

    for count <- [10, 1_100] do
      test "a listing shows one revision, beside #{count} other keys" do
        put = &({:ok, _} = KV.put(@cluster, "job/" <> &1, &2))
        other = &put.("finished/#{&1}", &1)

        1..unquote(count)
        |> Task.async_stream(other, max_concurrency: 64, timeout: 30_000)
        |> Stream.run()

        put.("active", :job)

        # The job always has the first key or the last one.
        mover =
          Task.async(fn ->
            for _round <- 1..100, {from, to} <- [{"active", "waiting"}, {"waiting", "active"}] do
              put.(to, :job)
              {:ok, _} = KV.delete(@cluster, "job/" <> from)
            end
          end)

        [[], [consistency: :local], [min_revision: 1]]
        |> Stream.cycle()
        |> Stream.take_while(fn _options -> Process.alive?(mover.pid) end)
        |> Enum.each(fn options ->
          {:ok, rows} = KV.list(@cluster, "job/", options)
          assert Enum.count(rows, &(elem(&1, 1) == :job)) in 1..2, inspect(options)
        end)

        Task.await(mover)
        refute_received _message
      end
    end

    test "a local listing needs no server while no key changes" do
      {:ok, revision} = KV.put(@cluster, "a", 1)
      :sys.suspend(:tiebeam)
      assert KV.list(@cluster, "", consistency: :local) == {:ok, [{"a", 1, revision}]}
      :sys.resume(:tiebeam)
    end

    test "a watch reports changes in order until cancelled" do
      {:ok, since} = KV.watch(@cluster, "w")
      {:ok, _} = KV.watch(@cluster, "w")
      {:ok, r1} = KV.put(@cluster, "w1", 1)
      {:ok, _} = KV.put(@cluster, "other", 1)
      {:ok, r2} = KV.delete(@cluster, "w1")
      assert r1 > since
      assert_receive {:tiebeam, @cluster, {:kv, :put, "w1", 1, ^r1}}, 30_000
      assert_receive {:tiebeam, @cluster, {:kv, :delete, "w1", ^r2}}, 30_000
      assert KV.unwatch(@cluster, "w") == :ok
      assert KV.unwatch(@cluster, "w") == :ok
      {:ok, _} = KV.put(@cluster, "w2", 1)
      refute_received {:tiebeam, @cluster, {:kv, :put, _, _, _}}

      {watcher, {:ok, _}} = Holder.start(KV, :watch, [@cluster, "x"])
      {:ok, r3} = KV.put(@cluster, "x", 1)
      eventually(fn -> Holder.events(watcher) == [{:kv, :put, "x", 1, r3}] end)
      crash(watcher)
      eventually(fn -> :ets.info(:sys.get_state(server()).group.watches.table, :size) == 0 end)

      # The restarted server does not know the watch.
      {:ok, _} = KV.watch(@cluster, "y")
      before = server()
      crash(before)
      assert_receive {:tiebeam, @cluster, {:kv, :unwatched, "y"}}, 30_000
      await_restart(before)
    end
  end

  describe "locks" do
    test "the next holder gets a higher token" do
      {holder, {:ok, token}} = Holder.start(Lock, :acquire, [@cluster, "l", [metadata: :first]])
      assert [%{name: "l", token: ^token, pid: ^holder, metadata: :first}] = Lock.list(@cluster)
      assert Lock.try_acquire(@cluster, "l") == {:error, :held}
      assert Lock.acquire(@cluster, "l", timeout: 100) == {:error, :held}
      assert Lock.release(@cluster, "l", token + 1) == {:error, :not_held}

      waiting = Task.async(fn -> Lock.acquire(@cluster, "l", timeout: 30_000) end)
      crash(holder)
      assert {:ok, second} = Task.await(waiting, 30_000)
      assert second > token
      # The task has also exited, and released its lock.
      assert {:ok, third} = Lock.acquire(@cluster, "l", timeout: 30_000)
      assert Lock.release(@cluster, "l", third) == :ok
      assert Lock.release(@cluster, "l", third) == {:error, :not_held}
      eventually(fn -> Lock.list(@cluster) == [] end)
    end

    test "a holder exiting mid-acquire frees the lock" do
      for _ <- 1..200 do
        {holder, monitor} =
          spawn_monitor(fn ->
            value = Raft.holder(self(), nil)
            {:ok, name} = Name.encode("l")
            command = {:acquire, :lock, name, value, nil, Codec.encode(self()), false}
            Raft.request_async(:tiebeam, command, 5_000, self())
          end)

        assert_receive {:DOWN, ^monitor, :process, ^holder, :normal}, 30_000
        assert {:ok, token} = Lock.try_acquire(@cluster, "l")
        assert Lock.release(@cluster, "l", token) == :ok
      end
    end

    test "an expiring lock notifies its holder before reassignment" do
      {holder, {:ok, token}} = Holder.start(Lock, :acquire, [@cluster, "short", [ttl: 500]])
      assert {:ok, next} = Lock.acquire(@cluster, "short", ttl: 60_000, timeout: 30_000)
      assert next > token
      assert Holder.events(holder) == [{:lost, :lock, "short", token}]
      assert Lock.renew(@cluster, "short", next, 60_000) == :ok
      assert Lock.renew(@cluster, "short", token, 60_000) == {:error, :not_held}
      crash(holder)
    end

    test "with/4 runs a function only under the lock" do
      assert Lock.with(@cluster, "w", fn token -> {token, hd(Lock.list(@cluster)).token} end)
             |> then(fn {:ok, {token, token}} -> true end)

      assert Lock.with(@cluster, "w", [ttl: 500], fn _ -> Process.sleep(:infinity) end) ==
               {:error, :lost}

      assert catch_exit(Lock.with(@cluster, "w", fn _ -> exit(:mistake) end)) == :mistake

      parent = self()

      caller =
        spawn(fn ->
          Lock.with(@cluster, "w", fn _ ->
            send(parent, {:in, self()})
            Process.sleep(:infinity)
          end)
        end)

      assert_receive {:in, worker}, 30_000
      assert Lock.with(@cluster, "w", [timeout: 100], fn _ -> flunk() end) == {:error, :held}
      monitor = monitor_alive(worker)
      Process.exit(caller, :kill)
      assert_receive {:DOWN, ^monitor, :process, ^worker, :killed}, 30_000
      assert Lock.with(@cluster, "w", [timeout: 30_000], fn _ -> :free end) == {:ok, :free}
    end
  end

  describe "leadership" do
    test "a guarded function has the callers of a task" do
      await_leadership()
      callers = fn _token -> Enum.dedup(Process.get(:"$callers")) end

      for run <- [&Lock.with(@cluster, "c", &1), &Leader.with_leadership(@cluster, &1)] do
        assert run.(callers) == {:ok, [self() | Process.get(:"$callers", [])]}
        task = Task.async(fn -> run.(callers) end)
        assert {:ok, [inner, outer | _]} = Task.await(task, 30_000)
        assert {inner, outer} == {task.pid, self()}
      end
    end

    test "the tasks of a guarded function belong to it, not to its caller" do
      await_leadership()
      callers = fn -> {Process.get(:"$callers"), Tiebeam.Descendants.callers(self())} end
      in_task = fn _token -> {self(), Task.await(Task.async(callers), 30_000)} end
      {:ok, {worker, {all, attached}}} = Lock.with(@cluster, "d", in_task)
      assert self() in all
      assert attached == [worker]
    end

    test "with_leadership/2 kills its function on loss" do
      {:ok, term} = await_leadership()
      assert Leader.with_leadership(@cluster, & &1) == {:ok, term}
      assert catch_exit(Leader.with_leadership(@cluster, fn _ -> exit(:mistake) end)) == :mistake

      parent = self()

      running =
        Task.async(fn ->
          Leader.with_leadership(@cluster, fn _ ->
            send(parent, {:in, self()})
            Process.sleep(:infinity)
          end)
        end)

      assert_receive {:in, worker}, 30_000
      monitor = monitor_alive(worker)
      crash(server())
      assert Task.await(running, 30_000) == {:error, :lost}
      assert_receive {:DOWN, ^monitor, :process, ^worker, :killed}, 30_000
    end

    test "subscriptions survive a server crash" do
      :ok = Leader.subscribe(@cluster)
      {:ok, term} = await_leadership()
      parent = node()
      assert_receive {:tiebeam, @cluster, {:leader, ^parent, ^term}}, 30_000
      before = server()
      crash(before)
      assert_receive {:tiebeam, @cluster, {:leader, nil, _}}, 30_000
      assert_receive {:tiebeam, @cluster, {:leader, ^parent, _}}, 30_000
      assert Leader.unsubscribe(@cluster) == :ok
      publisher = Tiebeam.Server.Publisher.new(@cluster)
      assert Tiebeam.Server.Publisher.topics(publisher, :_, :leader_subscriber) == []
    end

    test "the only voter cannot step down" do
      assert {:error, _} = Leader.step_down(@cluster, nil, timeout: 2_000)
      assert {:error, _} = Leader.remove_voter(@cluster, node(), timeout: 2_000)
      await_leadership()
    end
  end

  describe "remote requests" do
    test "errors use atoms or strings as reasons" do
      call = &GenServer.call(:tiebeam, &1)
      {:ok, term} = await_leadership()
      assert call.(:leader) == {:ok, node(), term}
      assert {:ok, revision} = call.({:kv, :put, "a", {1, "two"}})
      assert call.({:kv, :get, "a"}) == {:ok, {1, "two"}, revision}
      assert call.({:kv, :list, "a"}) == {:ok, [{"a", {1, "two"}, revision}]}
      assert call.({:kv, :list, "a", :local}) == {:ok, [{"a", {1, "two"}, revision}]}
      assert call.({:kv, :cas, "a", 0, "three"}) == {:error, {:differs, revision}}
      assert {:ok, _swapped} = call.({:kv, :cas, "a", revision, "three"})
      assert {:ok, later} = call.({:kv, :delete, "a"})
      assert later > revision
      assert call.({:kv, :get, "a"}) == :not_found
      assert call.({:kv, :get, :a}) == {:error, {:invalid, "invalid key: expected a binary"}}
      assert {:error, {:invalid, text}} = call.({:kv, :put, String.duplicate("k", 2_000), 1})
      assert text =~ "the limit is 1024"
      assert call.({:kv, :increment, "a"}) == {:error, :unknown_request}
      assert call.({:step_down, :nobody@nowhere}) == {:error, {:no_member, :nobody@nowhere}}
      assert {:error, {:invalid, _}} = call.({:step_down, :nobody})
      assert {:ok, [%{node: parent, voter: true}]} = call.(:voters)
      assert parent == node()
      assert call.({:add_voter, :nobody@nowhere}) == {:error, {:no_member, :nobody@nowhere}}
      {:ok, token} = Lock.acquire(@cluster, "l", metadata: 1)
      assert call.(:locks) == [{"l", token, self(), 1}]
      assert call.({:leadership, :members, 0}) == {:error, :unknown_request}
    end
  end

  describe "leaving" do
    test "claims are released and their holders notified" do
      {holder, {:ok, token}} = Holder.start(Lock, :acquire, [@cluster, "l"])
      :ok = Leader.subscribe(@cluster)
      :ok = Tiebeam.leave(@cluster)
      assert Holder.events(holder) == [{:lost, :lock, "l", token}]
      assert_receive {:tiebeam, @cluster, {:stopped, :left}}, 30_000
      assert Leader.leader?(@cluster) == false
      assert KV.put(@cluster, "a", 1) == {:error, :left}
      crash(holder)
    end
  end

  describe "server crash" do
    test "an in-memory node notifies holders and resets" do
      {:ok, _} = KV.put(@cluster, "a", 1)
      {holder, {:ok, token}} = Holder.start(Lock, :acquire, [@cluster, "l"])
      before = server()
      crash(before)
      eventually(fn -> Holder.events(holder) == [{:lost, :lock, "l", token}] end)
      await_restart(before)
      assert KV.get(@cluster, "a") == :not_found
      assert {:ok, _} = Lock.acquire(@cluster, "l", timeout: 30_000)
      crash(holder)
    end
  end

  describe "on disk" do
    @describetag group: false

    setup do: %{directory: Support.Scratch.path()}

    test "committed data survives cluster, server and store restarts", %{directory: directory} do
      start(data_dir: directory)
      {:ok, revision} = KV.put(@cluster, "a", :kept)
      term = Leader.term(@cluster)

      stop_supervised!({Tiebeam, @cluster})
      start(data_dir: directory)
      assert KV.get(@cluster, "a") == {:ok, :kept, revision}
      assert Leader.term(@cluster) > term

      for process <- [:tiebeam, Tiebeam.Raft.Store.process(@cluster)] do
        before = server()
        crash(Process.whereis(process))
        await_restart(before)
        assert KV.get(@cluster, "a") == {:ok, :kept, revision}
      end

      # The writes are concurrent, so they may be persisted in batches.
      1..200
      |> Task.async_stream(&KV.put(@cluster, "n#{&1}", &1, timeout: 60_000),
        max_concurrency: 64,
        timeout: 90_000
      )
      |> Stream.run()

      before = server()
      crash(before)
      await_restart(before)
      assert {:ok, rows} = KV.list(@cluster, "n")
      assert length(rows) == 200
    end

    test "retrying an orphaned lock causes few writes", %{directory: directory} do
      start(data_dir: directory, session_ttl: 60_000)
      {holder, {:ok, _token}} = Holder.start(Lock, :acquire, [@cluster, "l"])
      before = server()
      crash(before)
      await_restart(before)
      crash(holder)

      {:ok, first} = KV.put(@cluster, "a", 1)
      assert Lock.try_acquire(@cluster, "l") == {:error, :held}
      {:ok, last} = KV.put(@cluster, "a", 2)
      assert last - first < 10
    end

    @tag :full
    test "a locked or foreign directory is rejected", %{directory: directory} do
      Process.flag(:trap_exit, true)
      start(data_dir: directory)

      refused = fn options ->
        options = [voters: [node()], data_dir: directory] ++ options

        assert {:error, {:shutdown, {:failed_to_start_child, Tiebeam.Raft.Store, reason}}} =
                 Tiebeam.start_link(options)

        assert {:shutdown, {:failed_to_start_child, Tiebeam.Server, %Tiebeam.Error{} = error}} =
                 reason

        Exception.message(error)
      end

      assert refused.(name: Another.Cluster, process: :another) =~ "in use"
      stop_supervised!({Tiebeam, @cluster})
      assert refused.(name: @cluster, cluster_id: "other") =~ "belongs to"
      File.write!(Path.join(directory, "leadership.redb"), "garbage")
      assert refused.(name: @cluster) =~ "damaged"
    end

    test "a failed write stops the member unacknowledged", %{directory: directory} do
      start(data_dir: directory)
      :ok = Leader.subscribe(@cluster)
      {:ok, _revision} = KV.watch(@cluster, "watched")
      {holder, {:ok, token}} = Holder.start(Lock, :acquire, [@cluster, "l"])
      instance_id = :sys.get_state(server()).group.instance_id

      log =
        capture_log(fn ->
          send(server(), {:tiebeam_store, instance_id, {:unpersisted, "no space left on device"}})
          assert_receive {:tiebeam, @cluster, {:stopped, :disk}}, 30_000
          assert_receive {:tiebeam, @cluster, {:kv, :unwatched, "watched"}}
          :sys.get_state(Module.concat(@cluster, Reporter))
        end)

      assert log =~ "no space left on device"
      assert Leader.leader?(@cluster) == false
      assert Leader.leader(@cluster) == :none
      assert KV.put(@cluster, "a", 1) == {:error, :stopped}
      eventually(fn -> Holder.events(holder) == [{:lost, :lock, "l", token}] end)
      crash(holder)
    end
  end

  describe ":strong scope" do
    test "a name has one holder and increasing tokens" do
      pid = idle()
      strong = [scope: :strong]
      assert Registry.register(@cluster, {:shard, 1}, pid, :old, strong) == :ok
      # The process keeps the name, and gets the new metadata.
      for _ <- 1..2,
          do: assert(Registry.register(@cluster, {:shard, 1}, pid, :meta, strong) == :ok)

      assert Registry.whereis(@cluster, {:shard, 1}, strong) == pid
      assert Registry.lookup(@cluster, {:shard, 1}, strong) == {pid, :meta}
      assert Registry.names(@cluster, strong) == [{:shard, 1}]
      assert Registry.local_names(@cluster, strong) == [{:shard, 1}]
      assert Registry.count(@cluster, strong) == 1
      token = Registry.token(@cluster, {:shard, 1})

      assert Registry.register(@cluster, {:shard, 1}, self(), nil, strong) ==
               {:error, {:taken, pid}}

      assert Registry.unregister(@cluster, {:shard, 1}, scope: :strong, pid: self()) ==
               {:error, {:taken, pid}}

      # Names of other scopes are independent.
      assert Registry.whereis(@cluster, {:shard, 1}) == nil
      assert GenServer.call(:tiebeam, {:names, :strong}) == [{{:shard, 1}, pid, :meta}]
      assert {:error, {:invalid, _}} = GenServer.call(:tiebeam, {:register, :strong, "x", pid})

      waiting =
        Task.async(fn ->
          Registry.register_with_retry(
            @cluster,
            {:shard, 1},
            Process.whereis(:init),
            nil,
            strong ++ [timeout: 30_000]
          )
        end)

      send(pid, :stop)
      assert Task.await(waiting, 40_000) == :ok
      assert Registry.token(@cluster, {:shard, 1}) > token
      assert Registry.unregister(@cluster, {:shard, 1}, strong) == :ok
      assert Registry.unregister(@cluster, {:shard, 1}, strong) == {:error, :unknown}
      assert Registry.whereis(@cluster, {:shard, 1}, strong) == nil
    end

    test "metadata updates and async registrations notify subscribers" do
      strong = [scope: :strong]
      assert Registry.subscribe(@cluster) == :ok
      pid = idle()

      waiting =
        Task.async(fn -> Registry.await(@cluster, "shard", scope: :strong, timeout: 30_000) end)

      reference = Registry.register_async(@cluster, "shard", pid, 1, strong)
      assert_receive {^reference, :ok}, 30_000
      assert Task.await(waiting, 40_000) == {:ok, pid, 1}
      token = Registry.token(@cluster, "shard")
      assert Registry.register(@cluster, "shard", pid, 1, strong) == :ok
      assert Registry.update_meta(@cluster, "shard", 2, strong) == :ok
      assert Registry.lookup(@cluster, "shard", strong) == {pid, 2}
      assert Registry.token(@cluster, "shard") == token
      assert Registry.update_meta(@cluster, "nobody", 2, strong) == {:error, :unknown}
      reference = Registry.register_async(@cluster, "shard", self(), 1, strong)
      assert_receive {^reference, {:error, {:taken, ^pid}}}, 30_000
      send(pid, :stop)
      assert_receive {:tiebeam, @cluster, {:registered, :strong, "shard", ^pid, 1}}, 30_000
      assert_receive {:tiebeam, @cluster, {:updated, :strong, "shard", ^pid, 2}}, 30_000
      assert_receive {:tiebeam, @cluster, {:unregistered, :strong, "shard", ^pid, :freed}}, 30_000
      # A no-op update emits no event.
      refute_received {:tiebeam, @cluster, {:updated, :strong, "shard", ^pid, 1}}
    end

    test "a dead holder's name is available immediately" do
      for _ <- 1..200 do
        {worker, {:ok, _token}} = Holder.start(Lock, :try_acquire, [@cluster, "job"])
        assert Registry.register(@cluster, "worker", worker, nil, scope: :strong) == :ok
        crash(worker)
      end
    end

    test "registration waits out a previous instance's claim" do
      dead = idle()
      crash(dead)

      # The Raft group learns of such a process's exit only when the session expires. Here another
      # process holds the claim and releases it.
      {:ok, name} = Name.encode("worker")

      claim =
        {:acquire, :name, name, Raft.holder(dead, nil), nil, Codec.encode(self()), false}

      {:done, token} = Raft.request(@cluster, claim, 5_000, self())
      wait = {Registry.Strong, :await_release, 4}
      Code.ensure_loaded!(Registry.Strong)
      1 = :erlang.trace_pattern(wait, true, [:call_count])
      on_exit(fn -> :erlang.trace_pattern(wait, false, [:call_count]) end)

      reference = Registry.register_async(@cluster, "worker", self(), nil, scope: :strong)
      eventually(fn -> :erlang.trace_info(wait, :call_count) > {:call_count, 1} end)
      refute_received {^reference, _refusal}
      {:ok, _token} = Raft.submit(@cluster, {:release, :name, name, token}, 5_000)
      assert_receive {^reference, :ok}, 30_000
    end

    test ":via tuples register and resolve names" do
      via = {:via, Registry, {@cluster, :strong, "agent"}}
      {:ok, agent} = Agent.start_link(fn -> 1 end, name: via)
      assert Agent.get(via, & &1) == 1
      assert {:error, {:already_started, ^agent}} = Agent.start_link(fn -> 2 end, name: via)
      assert Registry.await(@cluster, "agent", scope: :strong) == {:ok, agent, nil}
      assert Registry.await(@cluster, "nobody", scope: :strong, timeout: 30) == {:error, :timeout}
      Agent.stop(agent)
      eventually(fn -> GenServer.whereis(via) == nil end)
    end
  end

  describe "singletons" do
    defp singleton(options) do
      parent = self()

      defaults = [
        cluster: @cluster,
        name: "s",
        cooldown: 50,
        on_active: &send(parent, {:active, &1}),
        on_passive: &send(parent, {:passive, &1})
      ]

      start_supervised!({Singleton, Keyword.merge(defaults, options)})
    end

    defp active do
      assert_receive {:active, token}, 30_000
      token
    end

    test "step_down stops the child and starts a cooldown" do
      parent = self()

      child = fn token ->
        %{id: :c, start: {Agent, :start_link, [fn -> send(parent, {:child, self(), token}) end]}}
      end

      singleton = singleton(child: child)
      token = active()
      assert_receive {:child, pid, ^token}, 30_000
      eventually(fn -> Singleton.owner({@cluster, "s"}) == {node(), token} end)
      assert Singleton.owner({@cluster, "s"}) == {node(), token}
      assert Singleton.status(singleton) == {:active, token}

      assert Singleton.step_down(@cluster, "s") == :ok
      refute Process.alive?(pid)
      assert_received {:passive, :step_down}
      second = active()
      assert second > token
      assert_receive {:child, pid, ^second}, 30_000

      stop_supervised!({Singleton, @cluster, "s"})
      assert_received {:passive, :shutdown}
      refute Process.alive?(pid)
      eventually(fn -> Singleton.owner({@cluster, "s"}) == nil end)
      assert Singleton.step_down(@cluster, "s") == {:error, :passive}
    end

    test "a child exit causes a step-down and retry" do
      parent = self()

      child = fn _token ->
        {Task,
         fn ->
           send(parent, {:child, self()})
           receive(do: (:end -> exit(:broken)))
         end}
      end

      singleton(child: child)
      token = active()
      assert_receive {:child, pid}, 30_000
      send(pid, :end)
      assert_receive {:passive, {:exit, :broken}}, 30_000
      assert active() > token
    end

    test "a lost claim kills all descendants" do
      parent = self()

      start_below = fn start_below, depth ->
        Process.flag(:trap_exit, true)
        if depth > 0, do: spawn_link(fn -> start_below.(start_below, depth - 1) end)
        send(parent, {:started, depth, self()})
        Process.sleep(:infinity)
      end

      singleton(child: {Task, fn -> start_below.(start_below, 3) end})
      active()

      monitors =
        for depth <- 0..3 do
          assert_receive {:started, ^depth, pid}, 30_000
          monitor_alive(pid)
        end

      crash(server())

      for monitor <- monitors,
          do: assert_receive({:DOWN, ^monitor, :process, _pid, :killed}, 30_000)

      active()
    end

    test "on_passive runs after a failed start or a kill" do
      singleton(child: fn _token -> raise "no child" end)
      active()
      assert_receive {:passive, {:exit, {%RuntimeError{message: "no child"}, _stacktrace}}}
      stop_supervised!({Singleton, @cluster, "s"})

      parent = self()
      singleton = singleton(child: {Agent, fn -> send(parent, {:child, self()}) end})
      assert_receive {:child, child}
      Process.exit(singleton, :kill)
      assert_receive {:passive, {:exit, :killed}}
      refute Process.alive?(child)
    end

    test "a late server :DOWN does not prevent reactivation" do
      singleton = singleton([])
      active()
      delayed_down = DelayedDown.hold(singleton)
      crash(server())
      assert_receive {:passive, :lost}, 30_000
      eventually(fn -> :sys.get_state(singleton).pending != %{} end)
      DelayedDown.deliver(delayed_down)
      active()
    end

    # An in-memory Raft group bootstraps again after the crash, and reissues the same token.
    test "a stale loss notification does not prevent reactivation" do
      singleton = singleton([])
      token = active()
      crashed = server()
      :sys.suspend(singleton)
      crash(crashed)
      await_restart(crashed)
      :sys.suspend(server())
      :sys.resume(singleton)
      eventually(fn -> :sys.get_state(singleton).pending != %{} end)
      send(singleton, {:tiebeam, @cluster, {:lost, :singleton, "s", token}})
      :sys.resume(server())
      active()
    end

    test "a lost claim kills the child" do
      parent = self()

      child = fn ->
        Process.flag(:trap_exit, true)
        send(parent, {:child, self()})
      end

      singleton(child: {Agent, child})
      active()
      assert_receive {:child, pid}, 30_000
      monitor = monitor_alive(pid)
      crash(server())
      assert_receive {:DOWN, ^monitor, :process, ^pid, :killed}, 30_000
      assert_receive {:passive, :lost}, 30_000
      # The singleton becomes active again when the cluster is back.
      active()
    end
  end
end
