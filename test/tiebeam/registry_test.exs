# The registry on one node.
defmodule Tiebeam.RegistryTest do
  use ExUnit.Case

  import ExUnit.CaptureLog
  import Support.Eventually

  alias Tiebeam.{Group, Registry}

  @cluster MyApp.Cluster

  setup context do
    start_supervised!({Tiebeam, Keyword.merge([name: @cluster], context[:options] || [])})
    :ok
  end

  doctest Tiebeam.Registry
  doctest Tiebeam.Group

  defp idle, do: spawn_link(fn -> Process.sleep(:infinity) end)

  defp kill(pid) do
    Process.unlink(pid)
    Process.exit(pid, :kill)
  end

  describe "registration" do
    test "a name lasts until its process exits" do
      pid = idle()
      names = for n <- 1..500, do: {:room, n}
      for name <- names, do: assert(:ok = Registry.register(@cluster, name, pid))
      assert Enum.sort(Registry.names(@cluster)) == names
      assert Enum.sort(Registry.local_names(@cluster)) == names
      assert Registry.count(@cluster) == 500
      kill(pid)
      eventually(fn -> Registry.count(@cluster) == 0 end)
      assert Registry.names(@cluster) == []
    end

    test "a dead process is rejected" do
      {dead, monitor} = spawn_monitor(fn -> :ok end)
      assert_receive {:DOWN, ^monitor, :process, ^dead, _reason}
      assert Registry.register(@cluster, "a", dead) == {:error, :noproc}
      assert Group.join(@cluster, "a", dead) == {:error, :noproc}
      reference = Registry.register_async(@cluster, "a", dead)
      assert_receive {^reference, {:error, :noproc}}
    end

    test "all supported name types round-trip" do
      names =
        [
          :atom,
          :ünïcode,
          "",
          "text",
          "日本",
          0,
          -1,
          255,
          256,
          1_000_000_000_000,
          -2 ** 2000,
          {},
          {:a, 1}
        ] ++
          [[], [1, 2], [1, :a], ~c"text", {{{"deep"}}}, ["a", ["b"]], nil]

      for name <- names do
        assert :ok = Registry.register(@cluster, name, self(), name)
        assert Registry.lookup(@cluster, name) == {self(), name}
      end

      assert Enum.sort(Registry.names(@cluster)) == Enum.sort(names)
    end

    test "unsupported name types are rejected" do
      nested = Enum.reduce(1..17, :a, fn _, inner -> {inner} end)

      for {name, reason} <- [
            {fn -> :ok end, :invalid_name},
            {%{a: [fn -> :ok end]}, :invalid_name},
            {nested, :invalid_name}
          ] do
        assert {:error, {^reason, text}} = Registry.register(@cluster, name, self())
        assert is_binary(text)
        assert {:error, {^reason, _}} = Group.join(@cluster, name, self())
        assert {:error, {^reason, _}} = Registry.await(@cluster, name)
      end

      assert {:error, {:invalid_scope, _}} =
               Registry.register(@cluster, :a, self(), nil, scope: "text")

      assert {:error, {:invalid_scope, _}} =
               Registry.register(@cluster, :a, self(), nil, scope: :global)

      assert Registry.count(@cluster) == 0
    end

    test "a scope that is no atom is an error in every function" do
      for {module, function, arguments} <- [
            {Registry, :whereis, ["n"]},
            {Registry, :lookup, ["n"]},
            {Registry, :registered?, ["n"]},
            {Registry, :await, ["n"]},
            {Registry, :count, []},
            {Registry, :names, []},
            {Registry, :names_of, [self()]},
            {Registry, :local_names, []},
            {Registry, :select, [[{{:_, :_, :_}, [], [true]}]]},
            {Registry, :subscribe, []},
            {Registry, :unsubscribe, []},
            {Group, :members, ["g"]},
            {Group, :local_members, ["g"]},
            {Group, :lookup, ["g"]},
            {Group, :groups, []},
            {Group, :publish, ["g", :message]},
            {Group, :call, ["g", :request]}
          ] do
        assert_raise ArgumentError, ~r/:scope cannot be "s"; it must be an atom/, fn ->
          apply(module, function, [@cluster | arguments] ++ [[scope: "s"]])
        end
      end

      for {module, function, arguments} <- [
            {Registry, :unregister, ["n"]},
            {Registry, :update_meta, ["n", 1]},
            {Registry, :update_meta, ["n", & &1]},
            {Group, :join, ["g", self(), nil]},
            {Group, :leave, ["g", self()]}
          ] do
        assert {:error, {:invalid_scope, _reason}} =
                 apply(module, function, [@cluster | arguments] ++ [[scope: "s"]])
      end

      # The server runs these reads itself.
      for scope <- [true, "false"],
          do: assert(GenServer.call(:tiebeam, {:whereis, scope, "n"}) == nil)

      assert_raise ArgumentError, ~r/must be an atom/, fn ->
        GenServer.whereis({:via, Registry, {@cluster, "s", "n", nil}})
      end
    end

    test "metadata may have the key :replace" do
      assert Registry.register(@cluster, "n", self(), replace: true) == :ok
      assert Registry.lookup(@cluster, "n") == {self(), [replace: true]}
    end

    test "strong names and :via names refuse :replace" do
      for function <- [:register, :register_async, :register_with_retry] do
        assert_raise ArgumentError, ~r/:replace is not available in the :strong scope/, fn ->
          apply(Registry, function, [@cluster, "n", self(), nil, [scope: :strong, replace: true]])
        end
      end

      assert_raise ArgumentError, ~r/unknown option :replace/, fn ->
        Registry.register_name({@cluster, :default, "n", nil, [replace: true]}, self())
      end
    end

    for {scope, options, updaters} <- [{:default, [], 20}, {:strong, [expect: 1], 2}] do
      @tag options: options
      test "concurrent updates in scope #{scope} are atomic" do
        scope = [scope: unquote(scope)]
        :ok = Registry.register(@cluster, "counter", self(), 0, scope)

        add = fn ->
          for _ <- 1..10, do: :ok = Registry.update_meta(@cluster, "counter", &(&1 + 1), scope)
        end

        1..unquote(updaters)
        |> Enum.map(fn _ -> Task.async(add) end)
        |> Task.await_many(:infinity)

        assert Registry.lookup(@cluster, "counter", scope) == {self(), 10 * unquote(updaters)}
        assert Registry.update_meta(@cluster, "nobody", &(&1 + 1), scope) == {:error, :unknown}
      end
    end

    test "oversized entries return the limit" do
      long = String.duplicate("x", 1024)
      assert {:error, {:too_long, :name, 1030, 1024}} = Registry.register(@cluster, long, self())
      meta = String.duplicate("x", 4096)

      assert {:error, {:too_long, :metadata, 4102, 4096}} =
               Registry.register(@cluster, :a, self(), meta)

      assert {:error, {:too_long, :metadata, 4102, 4096}} = Group.join(@cluster, :a, self(), meta)
      assert :ok = Registry.register(@cluster, :a, self())

      assert {:error, {:too_long, :metadata, 4102, 4096}} =
               Registry.update_meta(@cluster, :a, meta)

      assert Registry.lookup(@cluster, :a) == {self(), nil}
      assert Registry.count(@cluster) == 1
    end

    @tag options: [entries_per_scope: 3]
    test "a full scope returns its limit" do
      for n <- 1..3, do: assert(:ok = Registry.register(@cluster, n, self()))
      assert {:error, {:scope_full, 3}} = Registry.register(@cluster, 4, self())
      assert {:error, {:scope_full, 3}} = Group.join(@cluster, 4, self())
      assert :ok = Registry.register(@cluster, 4, self(), nil, scope: :other)
      assert Registry.count(@cluster) == 3
      assert :ok = Registry.unregister(@cluster, 1)
      assert :ok = Registry.register(@cluster, 4, self())
    end

    test "a taken name accepts only its holder's updates" do
      pid = idle()
      assert :ok = Registry.register(@cluster, :a, pid, 1)
      assert {:error, {:taken, ^pid}} = Registry.register(@cluster, :a, self(), 2)
      assert Registry.lookup(@cluster, :a) == {pid, 1}
      assert :ok = Registry.register(@cluster, :a, pid, 3)
      assert Registry.lookup(@cluster, :a) == {pid, 3}
      assert {:error, {:taken, ^pid}} = Registry.unregister(@cluster, :a, pid: self())
      assert :ok = Registry.unregister(@cluster, :a, pid: pid)
      assert {:error, :unknown} = Registry.update_meta(@cluster, :a, 1)
    end

    test "Unicode scopes are supported" do
      server = Process.whereis(Tiebeam.Table.process(@cluster))

      for scope <- [:café, :日本, String.to_atom(String.duplicate("語", 85))] do
        assert :ok = Registry.register(@cluster, :a, self(), nil, scope: scope)
        assert :ok = Group.join(@cluster, :g, self(), nil, scope: scope)
        assert Registry.count(@cluster, scope: scope) == 1
        assert :ok = Registry.unregister(@cluster, :a, scope: scope)
        assert Registry.names(@cluster, scope: scope) == []
      end

      assert Process.whereis(Tiebeam.Table.process(@cluster)) == server
    end

    test "scopes are isolated" do
      pid = idle()
      assert :ok = Registry.register(@cluster, :a, self(), nil, scope: :one)
      assert :ok = Registry.register(@cluster, :a, pid, nil, scope: :two)
      assert Registry.whereis(@cluster, :a) == nil
      assert Registry.whereis(@cluster, :a, scope: :one) == self()
      assert Registry.whereis(@cluster, :a, scope: :two) == pid
      assert Registry.count(@cluster, scope: :one) == 1
    end

    test "the :global scope exposes OTP's names" do
      :yes = :global.register_name({:test, self()}, self())
      assert Registry.whereis(@cluster, {:test, self()}, scope: :global) == self()
      assert Registry.lookup(@cluster, {:test, self()}, scope: :global) == {self(), nil}
      assert {:test, self()} in Registry.names(@cluster, scope: :global)
      assert GenServer.call(:tiebeam, {:whereis, :global, {:test, self()}}) == self()
      :global.unregister_name({:test, self()})
      assert Registry.whereis(@cluster, {:test, self()}, scope: :global) == nil
    end

    test "an exited process frees its name immediately" do
      for n <- 1..200 do
        pid = idle()
        :ok = Registry.register(@cluster, :a, pid)
        monitor = Process.monitor(pid)
        kill(pid)
        assert_receive {:DOWN, ^monitor, _, _, _}
        assert Registry.whereis(@cluster, :a) in [nil, self()]
        assert {n, :ok} == {n, Registry.register(@cluster, :a, self())}
        :ok = Registry.unregister(@cluster, :a)
      end
    end

    test "await/3 returns on registration or timeout" do
      waiting =
        for n <- 1..10, do: Task.async(fn -> Registry.await(@cluster, {:later, rem(n, 2)}) end)

      dead = spawn(fn -> Registry.await(@cluster, {:later, 0}, timeout: :infinity) end)
      # All callers are waiting.
      eventually(fn -> :sys.get_state(:tiebeam).names.notifier.waiters.count == 11 end)
      Process.exit(dead, :kill)
      eventually(fn -> :sys.get_state(:tiebeam).names.notifier.waiters.count == 10 end)
      for n <- 0..1, do: :ok = Registry.register(@cluster, {:later, n}, self(), n)

      assert Enum.sort(Task.await_many(waiting, 60_000)) ==
               Enum.sort(for n <- 1..10, do: {:ok, self(), rem(n, 2)})

      assert {:error, :timeout} = Registry.await(@cluster, :never, timeout: 0)
      %{count: count, table: table} = :sys.get_state(:tiebeam).names.notifier.waiters
      assert {count, :ets.info(table, :size)} == {0, 0}
    end

    # The server sees the first process's exit last.
    test "await/3 ignores a dead holder" do
      first = idle()
      :ok = Registry.register(@cluster, "db", first)
      watcher = :sys.get_state(:tiebeam).names.holders.watcher
      :erlang.suspend_process(watcher)
      kill(first)
      eventually(fn -> not Process.alive?(first) end)

      waiting = Task.async(fn -> Registry.await(@cluster, "db") end)
      eventually(fn -> :sys.get_state(:tiebeam).names.notifier.waiters.count == 1 end)
      successor = idle()
      :ok = Registry.register(@cluster, "db", successor)
      assert Task.await(waiting) == {:ok, successor, nil}
      :erlang.resume_process(watcher)
    end

    # A caller could claim a name that has no row.
    test "a name never appears free during a takeover" do
      first = idle()
      :ok = Registry.register(@cluster, "db", first)
      :erlang.suspend_process(:sys.get_state(:tiebeam).names.holders.watcher)
      kill(first)
      eventually(fn -> not Process.alive?(first) end)

      server = Process.whereis(:tiebeam)
      :erlang.trace_pattern({:ets, :delete, 2}, true, [])
      :erlang.trace(server, true, [:call])
      assert :ok = Registry.register(@cluster, "db", self())
      :erlang.trace(server, false, [:call])
      :erlang.trace_pattern({:ets, :delete, 2}, false, [])
      assert Registry.whereis(@cluster, "db") == self()
      delivered = :erlang.trace_delivered(server)
      assert_receive {:trace_delivered, ^server, ^delivered}
      refute_received {:trace, ^server, :call, {:ets, :delete, [@cluster, {:default, "db"}]}}
    end

    test "select/3 matches on name, pid and metadata" do
      pid = idle()
      for n <- 1..50, do: :ok = Registry.register(@cluster, {:room, n}, pid, %{floor: rem(n, 5)})
      :ok = Registry.register(@cluster, {:hall, 1}, self(), %{floor: 1})
      :ok = Registry.register(@cluster, {:room, 1}, self(), nil, scope: :other)
      select = fn spec, options -> @cluster |> Registry.select(spec, options) |> Enum.sort() end

      assert select.([{{{:hall, :"$1"}, :"$2", :_}, [], [{{:"$1", :"$2"}}]}], []) == [{1, self()}]

      assert select.([{{{:_, :"$1"}, pid, %{floor: 3}}, [{:<, :"$1", 20}], [:"$1"]}], []) == [
               3,
               8,
               13,
               18
             ]

      assert select.([{{:_, self(), :_}, [], [:"$_"]}], []) == [{{:hall, 1}, self(), %{floor: 1}}]

      assert select.([{{:_, self(), :_}, [{:==, {:size, :"$_"}, 3}], [{:const, :"$_"}]}], []) == [
               :"$_"
             ]

      assert select.([{{:"$1", :_, :"$2"}, [], [:"$$"]}], scope: :other) == [[{:room, 1}, nil]]

      assert select.(
               [{{:"$1", pid, %{floor: 0}}, [], [:"$1"]}, {{:"$1", self(), :_}, [], [:"$1"]}],
               []
             ) ==
               [{:hall, 1} | for(n <- 5..50//5, do: {:room, n})]

      for limit <- [0, 1, 7, 51, 52, :infinity] do
        found = Registry.select(@cluster, [{{:"$1", :_, :_}, [], [:"$1"]}], limit: limit)
        assert length(Enum.uniq(found)) == length(found)
        assert length(found) == min(limit, 51)
      end

      assert Enum.sort(Registry.names_of(@cluster, pid)) == for(n <- 1..50, do: {:room, n})
      assert Registry.names_of(@cluster, self(), scope: :other) == [{:room, 1}]
      kill(pid)
      eventually(fn -> Registry.names_of(@cluster, pid) == [] end)

      for spec <- [
            :x,
            [:x],
            [{:_, [], [:"$_"]}],
            [{{:_, :_, :_}, [], [:"$1"]}],
            [{{:_, :_, :_}, :x, [1]}]
          ] do
        assert_raise ArgumentError, ~r/expected a match specification/, fn ->
          Registry.select(@cluster, spec)
        end
      end

      assert_raise ArgumentError, ~r/:limit cannot be -1/, fn ->
        Registry.select(@cluster, [], limit: -1)
      end

      assert_raise ArgumentError, ~r/cluster Nobody is not running/, fn ->
        Registry.select(Nobody, [{{:_, :_, :_}, [], [1]}])
      end
    end

    test "names/2 filters by tag and supports :global" do
      for {name, meta} <- [
            a: %{tags: [:x, "y"]},
            b: %{tags: ["y"]},
            c: %{tags: :x},
            d: %{tags: [1 | "y"]},
            e: ["y"]
          ],
          do: :ok = Registry.register(@cluster, name, self(), meta)

      assert Registry.names(@cluster, tag: :x) == [:a]
      assert Enum.sort(Registry.names(@cluster, tag: "y")) == [:a, :b]
      assert Registry.names(@cluster, tag: 1) == [:d]
      assert Registry.names(@cluster, tag: nil) == []
      :yes = :global.register_name({:tagged, self()}, self())
      assert Registry.names(@cluster, tag: "y", scope: :global) == []
      assert Registry.names_of(@cluster, self(), scope: :global) == [{:tagged, self()}]
      assert Registry.registered?(@cluster, {:tagged, self()}, scope: :global)
      :global.unregister_name({:tagged, self()})
    end

    test "an invalid cluster name raises" do
      assert_raise ArgumentError, ~r/cluster Nobody is not running/, fn ->
        Registry.whereis(Nobody, :a)
      end

      assert_raise ArgumentError, ~r/cluster Nobody is not running/, fn ->
        Registry.register(Nobody, :a, self())
      end

      assert_raise ArgumentError, ~r/cluster Nobody is not running/, fn ->
        Registry.count(Nobody)
      end

      assert_raise ArgumentError, ~r/cluster Nobody is not running/, fn ->
        Group.members(Nobody, :a)
      end

      assert_raise ArgumentError, ~r/unknown option :foo/, fn ->
        Registry.whereis(@cluster, :a, foo: 1)
      end

      assert_raise ArgumentError, ~r/keyword list.*got: 5000/, fn ->
        Registry.await(@cluster, :a, 5000)
      end

      assert_raise ArgumentError, ~r/:on_conflict cannot be :x/, fn ->
        Registry.register(@cluster, :a, self(), nil, on_conflict: :x)
      end
    end
  end

  describe "server crash" do
    test "local names and groups are restored" do
      pid = idle()
      :ok = Registry.subscribe(@cluster)

      for n <- 1..100,
          do: :ok = Registry.register(@cluster, n, pid, {:meta, n}, on_conflict: :exit)

      :ok = Group.join(@cluster, :group, pid, :member)
      server = Process.whereis(:tiebeam)
      Process.exit(server, :kill)
      eventually(fn -> Process.whereis(:tiebeam) not in [nil, server] end)
      :sys.get_state(:tiebeam)
      assert Registry.count(@cluster) == 100
      for n <- 1..100, do: assert(Registry.lookup(@cluster, n) == {pid, {:meta, n}})
      assert Group.lookup(@cluster, :group) == [{pid, :member}]
      refute_received {:tiebeam, @cluster, {:unregistered, _scope, _name, _pid, _reason}}
      assert {:error, {:taken, ^pid}} = Registry.register(@cluster, 1, self())
      kill(pid)

      eventually(fn ->
        Registry.count(@cluster) == 0 and Group.members(@cluster, :group) == []
      end)
    end
  end

  describe "groups" do
    test "a membership lasts until its process exits" do
      [a, b] = [idle(), idle()]

      for pid <- [a, b],
          group <- [:x, {:y, 1}, :"$1", {:_, 1}],
          do: :ok = Group.join(@cluster, group, pid)

      for group <- [:x, {:y, 1}, :"$1", {:_, 1}] do
        assert Enum.sort(Group.members(@cluster, group)) == [a, b]
        assert Enum.sort(Group.local_members(@cluster, group)) == [a, b]
      end

      assert Group.members(@cluster, {:y, 2}) == []
      assert Enum.sort(Group.groups(@cluster)) == Enum.sort([:x, {:y, 1}, :"$1", {:_, 1}])
      assert :ok = Group.leave(@cluster, :x, a)
      assert Group.members(@cluster, :x) == [b]
      assert {:error, :unknown} = Group.leave(@cluster, :x, a)
      kill(b)
      eventually(fn -> Group.members(@cluster, :x) == [] end)
      assert Group.members(@cluster, {:y, 1}) == [a]
      assert GenServer.call(:tiebeam, {:members, :default, {:y, 1}}) == [a]
    end
  end

  describe "Group.call/4" do
    defmodule Member do
      use GenServer
      def start(name), do: GenServer.start(__MODULE__, name)
      @impl true
      def init(name), do: {:ok, name}
      @impl true
      def handle_call(:name, _from, name), do: {:reply, name, name}
      def handle_call(:stop, _from, name), do: {:stop, :asked, name}
      def handle_call(:late, _from, name), do: {:noreply, name}
    end

    test "each member yields a reply or an error" do
      members =
        for n <- 1..20, into: %{} do
          {:ok, pid} = Member.start(n)
          :ok = Group.join(@cluster, "all", pid)
          {pid, n}
        end

      assert Map.new(Group.call(@cluster, "all", :name, timeout: 60_000)) ==
               Map.new(members, fn {pid, n} -> {pid, {:ok, n}} end)

      assert Group.call(@cluster, "nobody", :name) == []

      # This member exits instead of replying.
      test = self()
      silent = spawn(fn -> receive do: ({:"$gen_call", _from, :name} -> send(test, :asked)) end)
      :ok = Group.join(@cluster, "all", silent)
      replies = Map.new(Group.call(@cluster, "all", :name, timeout: 60_000))
      assert_received :asked
      assert map_size(replies) == 21 and match?({:error, _}, replies[silent])
      assert Enum.all?(members, fn {pid, n} -> replies[pid] == {:ok, n} end)
      eventually(fn -> length(Group.members(@cluster, "all")) == 20 end)
      stopped = Group.call(@cluster, "all", :stop, timeout: 60_000)

      assert Map.new(stopped) ==
               Map.new(members, fn {pid, _n} -> {pid, {:error, {:down, :asked}}} end)
    end

    test "members beyond the concurrency limit are reached" do
      members = for n <- 1..2_500, do: n |> Member.start() |> elem(1)
      for pid <- members, do: :ok = Group.join(@cluster, "many", pid)
      replies = Group.call(@cluster, "many", :name, timeout: 60_000)
      assert replies |> Enum.map(&elem(&1, 1)) |> Enum.sort() == for(n <- 1..2_500, do: {:ok, n})
      for pid <- members, do: Process.exit(pid, :kill)
    end

    test "a finished call leaks nothing" do
      {:ok, pid} = Member.start(1)
      :ok = Group.join(@cluster, "late", pid)
      assert Group.call(@cluster, "late", :late, timeout: 10) == [{pid, {:error, :timeout}}]
      assert Group.call(@cluster, "late", :late, timeout: 0) == [{pid, {:error, :timeout}}]

      assert Process.info(self(), [:messages, :monitors, :links])
             |> Keyword.take([:messages, :monitors]) == [
               messages: [],
               monitors: []
             ]

      assert_raise ArgumentError, ~r/:timeout cannot be :never; it must be milliseconds/, fn ->
        Group.call(@cluster, "late", :late, timeout: :never)
      end
    end
  end

  describe "use Tiebeam.Registry" do
    defmodule Rooms do
      use Tiebeam.Registry, cluster: MyApp.Cluster, scope: :rooms
    end

    test "generated functions manage names in their scope" do
      pid = idle()
      assert Rooms.lookup_name({:room, 7}) == {:error, :not_found}
      assert Rooms.register_name({:room, 7}, pid) == :ok
      assert Rooms.register_name({:room, 7}, self()) == {:error, :already_registered}
      assert {:error, {:invalid_name, _}} = Rooms.register_name(& &1, self())
      assert Rooms.lookup_name({:room, 7}) == {:ok, pid}
      assert Registry.whereis(@cluster, {:room, 7}, scope: :rooms) == pid
      assert Registry.whereis(@cluster, {:room, 7}) == nil
      assert Rooms.unregister_name({:room, 7}) == :ok
      assert Rooms.unregister_name({:room, 7}) == {:error, :not_found}
      {:ok, agent} = Agent.start_link(fn -> 1 end, name: Rooms.via(:agent))
      assert Rooms.lookup_name(:agent) == {:ok, agent}
      assert Agent.get(Rooms.via(:agent), & &1) == 1
    end

    test "via/1 includes the conflict policy" do
      defmodule Standbys do
        use Tiebeam.Registry, cluster: MyApp.Cluster, scope: :standbys, on_conflict: :standby
      end

      via = Standbys.via(7)
      assert via == {:via, Registry, {@cluster, :standbys, 7, nil, [on_conflict: :standby]}}
      {:ok, agent} = Agent.start_link(fn -> 1 end, name: via)
      assert {:error, {:already_started, ^agent}} = Agent.start_link(fn -> 2 end, name: via)
      assert {Standbys.lookup_name(7), Agent.get(via, & &1)} == {{:ok, agent}, 1}
      Agent.stop(via)
      assert Standbys.lookup_name(7) == {:error, :not_found}

      Process.flag(:trap_exit, true)
      wrong = {:via, Registry, {@cluster, :default, 7, nil, on_conflict: :kill}}

      assert {:error, {%ArgumentError{message: text}, _}} =
               Agent.start_link(fn -> 1 end, name: wrong)

      assert text =~ ":on_conflict cannot be :kill"
    end

    test "the child spec requires a running cluster" do
      {:ok, supervisor} = Supervisor.start_link([Rooms], strategy: :one_for_one)
      assert [{Rooms, :undefined, :worker, _}] = Supervisor.which_children(supervisor)
      Supervisor.stop(supervisor)
      Process.flag(:trap_exit, true)
      :ok = stop_supervised({Tiebeam, @cluster})

      assert {:error,
              {:shutdown,
               {:failed_to_start_child, Rooms, {:EXIT, {%ArgumentError{message: text}, _}}}}} =
               Supervisor.start_link([Rooms], strategy: :one_for_one)

      assert text =~ "cluster MyApp.Cluster is not running"
    end

    test "a :strong registry starts without voters" do
      defmodule Agreed do
        use Tiebeam.Registry, cluster: MyApp.Cluster, scope: :strong
      end

      log =
        capture_log(fn ->
          assert {:ok, _} = Supervisor.start_link([Agreed], strategy: :one_for_one)
        end)

      assert log =~ "start the cluster on this node with the option :voters"
      assert {:error, {:no_group, _text}} = Agreed.register_name("a", self())
    end

    test "invalid options raise at compile time" do
      for {options, message} <- [
            {[], ~r/needs the option :cluster/},
            {[cluster: C, on_conflict: :x], ~r/:on_conflict cannot be :x/}
          ] do
        assert_raise ArgumentError, message, fn ->
          Code.eval_quoted(
            quote do: defmodule(Wrong, do: use(Tiebeam.Registry, unquote(options)))
          )
        end
      end
    end
  end

  describe "remote requests" do
    test "the server handles every documented request" do
      assert GenServer.call(:tiebeam, {:whereis, :default, "a"}) == nil
      assert GenServer.call(:tiebeam, {:register, :default, "a", self()}) == :ok
      assert GenServer.call(:tiebeam, {:register, :s, "a", self(), 1}) == :ok
      assert GenServer.call(:tiebeam, {:whereis, :default, "a"}) == self()
      assert GenServer.call(:tiebeam, {:lookup, :s, "a"}) == {self(), 1}
      assert {:error, {:taken, _}} = GenServer.call(:tiebeam, {:register, :default, "a", idle()})
      assert GenServer.call(:tiebeam, {:unregister, :default, "a"}) == :ok
      assert GenServer.call(:tiebeam, {:unregister, :default, "a"}) == {:error, :unknown}

      assert {:error, :unknown_request} = GenServer.call(:tiebeam, {:register, :default, "a", 1})

      assert {:error, {:invalid, text}} =
               GenServer.call(:tiebeam, {:register, :default, & &1, self()})

      assert text =~ "anonymous function"
      assert GenServer.call(:tiebeam, {:lookup, "s", "a"}) == {self(), 1}
      assert GenServer.call(:tiebeam, {:names, :s}) == [{"a", self(), 1}]
      assert GenServer.call(:tiebeam, {:join, "g", self()}) == :ok
      assert GenServer.call(:tiebeam, {:groups, :default}) == [{"g", [{self(), nil}]}]
      assert GenServer.call(:tiebeam, {:leave, "g", self()}) == :ok
      assert GenServer.call(:tiebeam, {:members, :default, "g"}) == []
      assert {:error, {:invalid, _}} = GenServer.call(:tiebeam, {:whereis, 1, "a"})
    end
  end

  # A child is killed repeatedly while other processes call it by name.
  @tag :full
  test "a restarted child regains its name" do
    defmodule Child do
      use GenServer
      def start_link(name), do: GenServer.start_link(__MODULE__, nil, name: name)
      @impl true
      def init(nil), do: {:ok, nil}
      @impl true
      def handle_call(:who, _from, state), do: {:reply, self(), state}
    end

    name = {:via, Registry, {@cluster, {:child, 1}}}
    # Failed starts count as restarts, so the limit is high.
    options = [strategy: :one_for_one, max_restarts: 1_000, max_seconds: 3_600]
    {:ok, supervisor} = Supervisor.start_link([{Child, name}], options)
    stop = :atomics.new(1, [])

    callers =
      for _ <- 1..8 do
        Task.async(fn -> call_until(name, stop, %{}) end)
      end

    pids =
      for _ <- 1..1_000 do
        pid = eventually(fn -> Registry.whereis(@cluster, {:child, 1}) end)
        monitor = Process.monitor(pid)
        Process.exit(pid, :kill)
        assert_receive {:DOWN, ^monitor, :process, ^pid, :killed}
        pid
      end

    last = eventually(fn -> Registry.whereis(@cluster, {:child, 1}) end)
    :atomics.put(stop, 1, 1)

    seen =
      callers
      |> Task.await_many(60_000)
      |> Enum.reduce(&Map.merge(&1, &2, fn _, a, b -> a + b end))

    {replied, failed} = Enum.split_with(seen, &match?({{:answered, _pid}, _}, &1))
    assert Keyword.keys(failed) -- [:noproc, :killed] == []
    assert for({{:answered, pid}, _} <- replied, do: pid) -- [last | pids] == []
    assert length(Enum.uniq(pids)) == 1_000 and replied != []
    assert Process.alive?(supervisor)
    assert [{_, pid, _, _}] = Supervisor.which_children(supervisor)
    assert Registry.whereis(@cluster, {:child, 1}) == pid
    Supervisor.stop(supervisor)
  end

  defp call_until(name, stop, seen) do
    observed =
      try do
        {:answered, GenServer.call(name, :who)}
      catch
        :exit, {:noproc, _} -> :noproc
        :exit, {:killed, _} -> :killed
        kind, reason -> {kind, reason}
      end

    seen = Map.update(seen, observed, 1, &(&1 + 1))
    if :atomics.get(stop, 1) == 1, do: seen, else: call_until(name, stop, seen)
  end
end
