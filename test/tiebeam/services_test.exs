# `Tiebeam.Services` on one node.
defmodule Tiebeam.ServicesTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.{Group, Native, Registry, Service, Services}

  @cluster MyApp.Cluster

  setup do
    # This multiplier makes the suspicion timeout longer than any test.
    start_supervised!({Tiebeam, name: @cluster, timing: [suspicion_multiplier: 64]})
    :ok
  end

  doctest Tiebeam.Services

  defp idle, do: spawn_link(fn -> Process.sleep(:infinity) end)

  defp kill(pid) do
    Process.unlink(pid)
    monitor = Process.monitor(pid)
    Process.exit(pid, :kill)
    assert_receive {:DOWN, ^monitor, :process, ^pid, _reason}, 30_000
  end

  defp names(filter), do: @cluster |> Services.list(filter) |> Enum.map(& &1.name) |> Enum.sort()

  defp next_change(watch) do
    assert_receive {:tiebeam, @cluster, {:service, ^watch, change, %Service{} = service}}, 30_000
    {change, service.name, service.tags}
  end

  describe "list/2" do
    test "filters select the matching services" do
      :ok =
        Services.register(@cluster, "api", tags: ["http", "json"], meta: %{zone: "a", port: 1})

      :ok = Services.register(@cluster, "web", tags: ["http"], meta: %{zone: "b"})
      :ok = Services.register(@cluster, nil, meta: :any)
      :ok = Services.register(@cluster, "api", scope: :other)
      assert names([]) == [nil, "api", "web"]
      assert names(name: "api") == ["api"]
      assert names(name: nil) == [nil]
      assert names(tag: "http") == ["api", "web"]
      assert names(tag: ["http", "json"]) == ["api"]
      assert names(tag: :http) == []
      assert names(meta: %{zone: "a"}) == ["api"]
      assert names(meta: %{zone: "a", port: 2}) == []
      assert names(meta: %{port: 1.0}) == []
      assert names(status: :suspect) == []
      assert names(status: :any, tag: "json") == ["api"]
      assert names(scope: :other) == ["api"]
      assert names(scope: :none) == []
    end

    test "a process appears once per service" do
      [one, other] = pids = [idle(), idle()]

      for pid <- pids,
          name <- ["a", "b"],
          do: :ok = Services.register(@cluster, name, pid: pid, tags: [1])

      :ok = Services.register(@cluster, "a", pid: one, tags: [2])

      assert Enum.sort(for %{pid: pid} <- Services.list(@cluster, name: "a"), do: pid) ==
               Enum.sort(pids)

      assert for(%{pid: pid} <- Services.list(@cluster, tag: 2), do: pid) == [one]
      :ok = Services.unregister(@cluster, "a", pid: one)
      assert for(%{pid: pid} <- Services.list(@cluster, name: "a"), do: pid) == [other]
    end

    test "a draining provider is listed only if no other of its name matches" do
      [draining, other] = [idle(), idle()]
      metadata = %{tags: ["v1"], draining: true}
      :ok = Group.join(@cluster, "a", draining, metadata, scope: :services)
      :ok = Group.join(@cluster, "b", draining, metadata, scope: :services)
      :ok = Services.register(@cluster, "a", pid: other, tags: ["v2"])

      found =
        &Enum.sort(for service <- Services.list(@cluster, &1), do: {service.name, service.pid})

      assert found.([]) == [{"a", other}, {"b", draining}]
      assert found.(name: "a", tag: "v1") == [{"a", draining}]
    end

    test "exited local processes are omitted" do
      for _ <- 1..100 do
        pid = idle()
        :ok = Services.register(@cluster, "short", pid: pid)
        kill(pid)
        assert Services.list(@cluster, name: "short") == []
      end
    end

    # Any node could have written this metadata.
    test "arbitrary group metadata is tolerated" do
      for {name, metadata} <- [
            {"nothing", nil},
            {"number", %{tags: 7, meta: 1}},
            {"improper", %{tags: ["a" | "b"]}},
            {"list", [tags: ["a"]]}
          ],
          do: :ok = Group.join(@cluster, name, self(), metadata, scope: :services)

      assert names([]) == ["improper", "list", "nothing", "number"]

      assert [%Service{name: "improper", tags: ["a"], meta: nil}] =
               Services.list(@cluster, tag: "a")

      assert [%Service{name: "number", tags: [], meta: 1}] =
               Services.list(@cluster, name: "number")
    end

    test "invalid filters raise" do
      for {options, message} <- [
            {[status: :dead], ~r/:status cannot be :dead/},
            {[meta: [a: 1]], ~r/:meta cannot be/},
            {[tag: ["a" | "b"]], ~r/:tag cannot be/},
            {[scope: "x"], ~r/:scope cannot be "x"/},
            {[tags: ["a"]], ~r/unknown option :tags; the options are :name, :tag/}
          ] do
        assert_raise ArgumentError, message, fn -> Services.list(@cluster, options) end
        assert_raise ArgumentError, message, fn -> Services.watch(@cluster, options) end
      end

      for tags <- ["a", [& &1], ["a" | "b"]] do
        assert_raise ArgumentError, ~r/:tags must be a list of names/, fn ->
          Services.register(@cluster, "a", tags: tags)
        end
      end

      assert_raise ArgumentError, ~r/cluster Nobody is not running/, fn ->
        Services.list(Nobody)
      end

      long = String.duplicate("x", 4096)

      assert {:error, {:too_long, :metadata, _, 4096}} =
               Services.register(@cluster, "a", meta: long)
    end
  end

  describe "watch/2" do
    test "services entering and leaving the filter are reported" do
      pid = idle()
      :ok = Services.register(@cluster, "old", tags: ["http"])
      {:ok, watch, [%Service{name: "old"}]} = Services.watch(@cluster, tag: "http")
      {:ok, all, services} = Services.watch(@cluster)
      assert length(services) == 1

      :ok = Services.register(@cluster, "api", pid: pid)
      assert next_change(all) == {:up, "api", []}
      :ok = Services.register(@cluster, "api", pid: pid, tags: ["http"])
      assert next_change(watch) == {:up, "api", ["http"]}
      assert next_change(all) == {:changed, "api", ["http"]}
      :ok = Services.register(@cluster, "api", pid: pid, tags: ["http"], meta: 1)
      assert next_change(watch) == {:changed, "api", ["http"]}
      :ok = Services.register(@cluster, "api", pid: pid, tags: ["json"])
      assert next_change(watch) == {:down, "api", ["http"]}
      :ok = Services.register(@cluster, "api", scope: :other, tags: ["http"])
      :ok = Services.unwatch(@cluster, all)
      :ok = Services.register(@cluster, "api", pid: pid, tags: ["http"])
      assert next_change(watch) == {:up, "api", ["http"]}
      kill(pid)
      assert next_change(watch) == {:down, "api", ["http"]}
      refute_received {:tiebeam, @cluster, {:service, ^watch, _, _}}
    end

    test "struct metadata is supported" do
      server = Process.whereis(:tiebeam)
      home = URI.parse("http://127.0.0.1:80")
      {:ok, watch, []} = Services.watch(@cluster, meta: home)
      :ok = Group.join(@cluster, "bare", self(), home, scope: :services)
      :ok = Services.register(@cluster, "api", meta: home)
      assert next_change(watch) == {:up, "api", []}
      assert names([]) == ["api", "bare"]
      assert Process.whereis(:tiebeam) == server
    end

    test "a watch is removed when its process exits" do
      :ok = Services.register(@cluster, "api", scope: :one)
      task = Task.async(fn -> Services.watch(@cluster, scope: :one) end)
      {:ok, watch, [_api]} = Task.await(task)
      table = Services.Cache.new(@cluster).table
      eventually(fn -> :ets.tab2list(table) == [] end)
      # The watch belongs to another process.
      assert Services.unwatch(@cluster, watch) == :ok
    end

    test "a watch survives a server crash" do
      pid = idle()
      :ok = Services.register(@cluster, "api", pid: pid, tags: ["http"])
      {:ok, watch, [_api]} = Services.watch(@cluster, tag: "http")
      server = Process.whereis(:tiebeam)
      kill(server)
      :ok = Services.register(@cluster, "web", tags: ["http"])
      assert next_change(watch) == {:up, "web", ["http"]}
      kill(pid)
      assert next_change(watch) == {:down, "api", ["http"]}
    end

    test "a leave reports local services as down" do
      :ok = Services.register(@cluster, "api", [])
      {:ok, watch, [_api]} = Services.watch(@cluster)
      :ok = Tiebeam.leave(@cluster)
      assert next_change(watch) == {:down, "api", []}
      assert Services.list(@cluster, status: :any) == []
    end

    test "watches beyond the limit are rejected" do
      replies = for _ <- 1..4_100, do: Services.watch(@cluster, name: "nobody")
      assert Enum.count(replies, &match?({:ok, _, []}, &1)) == 4_096
      assert List.last(replies) == {:error, {:busy, 4_096}}
    end
  end

  describe "suspect nodes" do
    # This node is never connected: the test drives its core, and messages to it are dropped.
    @peer :"nobody@127.0.0.1"

    # Returns the core of a node that has seen another one, and its messages.
    defp core(node, other, creation \\ 1, incarnation \\ 1) do
      core = Support.SimulatedCore.new(node, %{creation: creation, incarnation: incarnation})
      {actions, _deadline} = Native.step(core, 0, [{:connected, other, true}])
      {core, sent(actions)}
    end

    defp sent(actions), do: for({:send, _node, bytes} <- actions, do: bytes)

    # Returns a pid on the peer, and the messages that replicate its group memberships and name.
    defp joins(metadata) do
      {core, hellos} = core(@peer, node())
      {_duplicate, local_hellos} = core(node(), @peer)

      pid =
        :erlang.binary_to_term(
          <<131, 88, 119, byte_size("#{@peer}"), "#{@peer}", 7::32, 0::32, 1::32>>
        )

      [name, bytes, no_meta] =
        for term <- ["api", pid, nil], do: :erlang.term_to_binary(term, minor_version: 2)

      metadata = :erlang.term_to_binary(metadata, minor_version: 2)

      commands = [
        {:join, :services, name, bytes, metadata},
        {:join, :default, name, bytes, metadata},
        {:register, :default, name, bytes, no_meta, :notify, false}
      ]

      requests = for {command, call} <- Enum.with_index(commands), do: {:asked, call, command}
      received = for hello <- local_hellos, do: {:received, node(), hello}
      {actions, _deadline} = Native.step(core, 1, received)
      {more, _deadline} = Native.step(core, 2, requests ++ [:woke])
      {pid, hellos ++ sent(actions) ++ sent(more)}
    end

    defp from_peer(bytes),
      do: for(message <- bytes, do: send(:tiebeam, {:"$tiebeam", @peer, message}))

    # The peer acks no probes, so it becomes suspect regardless of timing.
    test "services are flagged and can be hidden" do
      {pid, messages} = joins(%{tags: ["http"], meta: 1})
      {:ok, alive, []} = Services.watch(@cluster)
      {:ok, any, []} = Services.watch(@cluster, status: :any)
      {:ok, suspects, []} = Services.watch(@cluster, status: :suspect, tag: "http")
      send(:tiebeam, {:nodeup, @peer, [node_type: :visible]})
      from_peer(messages)
      assert next_change(alive) == {:up, "api", ["http"]}
      assert next_change(any) == {:up, "api", ["http"]}

      eventually(fn ->
        Registry.whereis(@cluster, "api") == pid and Group.members(@cluster, "api") == [pid]
      end)

      send(:tiebeam, {:nodedown, @peer, [node_type: :visible]})
      assert next_change(suspects) == {:up, "api", ["http"]}
      assert next_change(any) == {:changed, "api", ["http"]}
      assert next_change(alive) == {:down, "api", ["http"]}
      assert Services.list(@cluster) == []

      assert [%Service{status: :suspect, pid: ^pid, node: @peer, meta: 1}] =
               Services.list(@cluster, status: :any)

      assert [%Service{status: :suspect, pid: ^pid}] =
               Services.list(@cluster, status: :suspect, name: "api")

      assert seen() == {[], [], nil, nil}
      assert Group.call(@cluster, "api", :x, hide_suspect: true) == []
      assert Group.members(@cluster, "api") == [pid]
      assert Registry.whereis(@cluster, "api") == pid

      # The peer refutes the suspicion.
      send(:tiebeam, {:nodeup, @peer, [node_type: :visible]})

      eventually(fn ->
        {_core, hellos} =
          core(@peer, node(), 1, System.unique_integer([:positive, :monotonic]) + 1)

        from_peer(hellos)
        seen() == {[pid], [{pid, nil}], pid, {pid, nil}}
      end)

      assert next_change(suspects) == {:down, "api", ["http"]}
      assert next_change(any) == {:changed, "api", ["http"]}
      assert next_change(alive) == {:up, "api", ["http"]}

      # The restarted peer has no services.
      {_core, hellos} = core(@peer, node(), 2, System.unique_integer([:positive, :monotonic]) + 1)
      from_peer(hellos)
      eventually(fn -> Services.list(@cluster, status: :any) == [] end)
      assert next_change(alive) == {:down, "api", ["http"]}

      assert_raise ArgumentError, ~r/:hide_suspect cannot be 1/, fn ->
        Group.members(@cluster, "api", hide_suspect: 1)
      end
    end

    # Returns the results of lookups that hide suspects.
    defp seen do
      options = [hide_suspect: true]
      metadata = for {pid, %{meta: 1}} <- Group.lookup(@cluster, "api", options), do: {pid, nil}
      members = Group.members(@cluster, "api", options)

      {members, metadata, Registry.whereis(@cluster, "api", options),
       Registry.lookup(@cluster, "api", options)}
    end
  end

  describe "child_spec/1" do
    defmodule Child do
      use GenServer
      def start_link(argument), do: GenServer.start_link(__MODULE__, argument)
      @impl true
      def init({:ignore, _test}), do: :ignore

      def init({:ok, test}) do
        send(test, {:started, self()})
        {:ok, test}
      end

      @impl true
      def handle_call(:who, _from, test), do: {:reply, self(), test}
    end

    defmodule Observer do
      # Sends the test the services that exist when the next child starts.
      def start_link(test),
        do: Agent.start_link(fn -> send(test, {:seen, Services.list(MyApp.Cluster)}) end)
    end

    defp service(options \\ []) do
      child = {Child, {:ok, self()}}

      {Services,
       Keyword.merge([cluster: @cluster, name: "api", tags: ["http"], child: child], options)}
    end

    test "a child registers synchronously on every start" do
      observer = %{id: Observer, start: {Observer, :start_link, [self()]}}

      {:ok, supervisor} =
        Supervisor.start_link([service(), observer], strategy: :rest_for_one, max_restarts: 100)

      for _ <- 1..20 do
        assert_receive {:seen, [%Service{name: "api", tags: ["http"], pid: pid}]}, 30_000
        assert GenServer.call(pid, :who) == pid

        assert [{Observer, _, _, _}, {Child, ^pid, :worker, [Child]}] =
                 Supervisor.which_children(supervisor)

        kill(pid)
      end

      Supervisor.stop(supervisor)
      assert Services.list(@cluster) == []
    end

    test "the child's own specification is preserved" do
      slow = Supervisor.child_spec({Child, :x}, id: :slow, shutdown: 7, restart: :transient)
      {Services, options} = service(child: slow)

      assert %{id: :slow, shutdown: 7, restart: :transient, modules: [Child]} =
               Services.child_spec(options)

      {:ok, supervisor} =
        Supervisor.start_link([service(child: {Child, {:ignore, self()}})],
          strategy: :one_for_one
        )

      assert [{Child, :undefined, _, _}] = Supervisor.which_children(supervisor)
      Supervisor.stop(supervisor)
    end

    test "a failed registration stops the child" do
      Process.flag(:trap_exit, true)
      long = String.duplicate("x", 4096)

      for options <- [[meta: long], [cluster: Nobody]] do
        assert {:error, {:shutdown, {:failed_to_start_child, Child, {:not_registered, reason}}}} =
                 Supervisor.start_link([service(options)], strategy: :one_for_one)

        assert match?({:too_long, :metadata, _, 4096}, reason) or
                 match?({:error, %ArgumentError{}}, reason)

        assert_receive {:started, pid}
        refute Process.alive?(pid)
      end

      assert Services.list(@cluster) == []
    end

    test "missing and invalid options raise" do
      for {options, message} <- [
            {[cluster: @cluster, name: "a"], ~r/:child is required/},
            {[cluster: @cluster, name: "a", child: Child, pid: self()], ~r/:pid is not allowed/},
            {[cluster: @cluster, name: "a", child: Child, tag: "a"], ~r/unknown option :tag/}
          ],
          do: assert_raise(ArgumentError, message, fn -> Services.child_spec(options) end)
    end
  end
end
