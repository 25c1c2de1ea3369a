# Requests that common tools send to any node. U must reply like a BEAM node, or at least not
# leave them hanging.
erl_call = Support.ExternalClients.erl_call()
no_erl_call = Support.ExternalClients.skip_reason(erl_call, "erl_call", "Debian: erlang-base")
jinterface = Support.ExternalClients.jinterface()

no_jinterface =
  Support.ExternalClients.skip_reason(
    jinterface,
    "JInterface",
    "Debian: erlang-jinterface and a JDK"
  )

for kind <- Support.Target.kinds() do
  defmodule Support.Target.module(Conformance.EcosystemTest, kind) do
    use Support.Case, async: true, kind: kind

    @moduletag :extended

    @erl_call erl_call
    @jinterface jinterface

    describe "node monitoring (#{kind})" do
      test "monitor_nodes reports each nodeup and nodedown once" do
        # The test node also sees unrelated nodes, whose events are ignored.
        :ok = :net_kernel.monitor_nodes(true)
        :ok = :net_kernel.monitor_nodes(true, [:nodedown_reason, node_type: :visible])
        u = Target.start(@kind)
        node = u.node

        for round <- 1..3 do
          # U comes up.
          assert :net_adm.ping(node) == :pong
          assert_receive {:nodeup, ^node}
          assert_receive {:nodeup, ^node, info}
          assert info[:node_type] == :visible

          # U goes down.
          if round < 3, do: Node.disconnect(node), else: Target.kill(u)
          assert_receive {:nodedown, ^node}
          assert_receive {:nodedown, ^node, info}

          assert info[:nodedown_reason] ==
                   if(round < 3, do: :disconnect, else: :connection_closed)
        end

        refute_received {_, ^node}
        refute_received {_, ^node, _}
        :net_kernel.monitor_nodes(false)
        :net_kernel.monitor_nodes(false, [:nodedown_reason, node_type: :visible])
      end

      test "a hidden U is reported only on request" do
        :ok = :net_kernel.monitor_nodes(true)
        :ok = :net_kernel.monitor_nodes(true, node_type: :hidden)
        u = Target.start(@kind, hidden: true)
        node = u.node
        assert :net_adm.ping(node) == :pong
        assert_receive {:nodeup, ^node, [node_type: :hidden]}
        Target.kill(u)
        assert_receive {:nodedown, ^node, [node_type: :hidden]}
        refute_received {_, ^node}
        :net_kernel.monitor_nodes(false)
        :net_kernel.monitor_nodes(false, node_type: :hidden)
      end

      test "Node.monitor reports exited and unknown nodes" do
        u = Target.start(@kind)
        node = u.node
        assert Node.connect(node)
        for _ <- 1..3, do: assert(Node.monitor(node, true))
        assert Node.monitor(node, false)
        assert node in Node.list()
        Target.kill(u)
        for _ <- 1..2, do: assert_receive({:nodedown, ^node})
        assert Node.monitor(node, true)
        assert_receive {:nodedown, ^node}
        refute_received {:nodedown, ^node}
      end

      test "Node.connect, ping, list and disconnect succeed" do
        u = Target.start(@kind)
        refute u.node in Node.list()
        assert Node.connect(u.node) == true
        assert u.node in Node.list()
        assert Node.ping(u.node) == :pong
        assert Node.disconnect(u.node) == true
        refute u.node in Node.list()
        assert Node.connect(u.node) == true
        eventually(fn -> node() in Target.on(u, :erlang, :nodes, []) end)
      end
    end

    describe "missing code (#{kind})" do
      test "Task.Supervisor.async fails immediately without a supervisor", %{u: u} do
        supervisor = {MyApp.TaskSupervisor, u.node}

        for start <- [
              fn -> Task.Supervisor.async(supervisor, fn -> 1 end) end,
              fn -> Task.Supervisor.async_nolink(supervisor, fn -> 1 end) end,
              fn -> Task.Supervisor.async(supervisor, :fixture, :add, [1, 2]) end,
              fn -> Task.Supervisor.start_child(supervisor, fn -> 1 end) end
            ] do
          assert {:noproc, {GenServer, :call, [^supervisor | _]}} = catch_exit(start.())
        end

        assert {:noproc, _} = catch_exit(DynamicSupervisor.which_children(supervisor))
      end

      test "Task.Supervisor.async fails on a non-supervisor", %{u: u} do
        task =
          Task.async(fn -> catch_error(Task.Supervisor.async({:echo, u.node}, fn -> 1 end)) end)

        assert {:ok, _error} = Task.yield(task, 20_000)
      end

      test "remote closures fail and name the missing code", %{u: u} do
        # No other node has the module of this test.
        fun = fn -> 1 end

        assert {:exception, :undef, [{^fun, [], []} | _]} =
                 catch_error(:erpc.call(u.node, fun, 10_000))

        Process.flag(:trap_exit, true)
        pid = Node.spawn_link(u.node, fn -> 1 end)
        assert_receive {:EXIT, ^pid, {:undef, [{_, [], []} | _]}}
      end

      test "check 51: observer and etop processes exit without hanging", %{u: u} do
        Process.flag(:trap_exit, true)

        # The modules of observer and etop start a linked process on U, which sends its results.
        for {function, arguments} <- [
              procs_info: [self()],
              fetch_stats: [self(), 100],
              no_such_function: [self()]
            ] do
          pid = Node.spawn_link(u.node, :observer_backend, function, arguments)
          send(pid, {self(), :fetch})
          unless replied?(pid, @kind), do: flunk("#{function} neither answers nor ends")
          Process.unlink(pid)
          Process.exit(pid, :kill)
        end

        assert Target.on(u, :add, [1, 2]) == 3
      end

      # A BEAM node has the module, so it sends a result.
      defp replied?(pid, :beam) do
        receive do
          {:EXIT, ^pid, _} -> true
          {:EXIT, _, _} -> replied?(pid, :beam)
          _ -> true
        after
          10_000 -> false
        end
      end

      defp replied?(pid, :rust) do
        receive do
          {:EXIT, ^pid, {:undef, [{:observer_backend, _, _, _} | _]}} -> true
        after
          10_000 -> false
        end
      end
    end

    describe "hidden clients (#{kind})" do
      setup do
        %{u: Target.start(@kind, cluster: true)}
      end

      # Such clients treat the next message as the reply to their request.
      test "a client receives no unsolicited messages", %{u: u} do
        raw = RawPeer.connect!(u.node, flags: RawPeer.hidden())
        assert RawPeer.round_trip_with_hellos(raw) == []
        # A cluster sends its first hellos within this time.
        assert RawPeer.receive_signal(raw, 3_000) == :timeout
      end

      @tag skip: no_erl_call || false
      test "repeated erl_call requests get replies", %{u: u} do
        for n <- 1..20,
            do: assert({n, erl_call(u, ["-a", "erlang node []"])} == {n, {"'#{u.node}'", 0}})
      end
    end

    describe "erl_call (#{kind})" do
      @describetag skip: no_erl_call || false

      test "a client connects and calls functions", %{u: u} do
        assert erl_call(u, []) == {"", 0}
        assert erl_call(u, ["-a", "erlang node []"]) == {"'#{u.node}'", 0}
        assert erl_call(u, ["-a", "fixture add [20,22]"]) == {"42", 0}
        # `erl_call` can use a random name, and can fetch stdout.
        assert erl_call(u, ["-r", "-a", "fixture add [1,2]"]) == {"3", 0}
        assert erl_call(u, ["-fetch_stdout", "-a", "fixture add [1,2]"]) == {"3", 0}
        assert {"{badrpc, {'EXIT', {oops, " <> _, 0} = erl_call(u, ["-a", "fixture raise [oops]"])
        assert {"{badrpc, {'EXIT', {undef, " <> _, 0} = erl_call(u, ["-a", "no_such_module f []"])
      end

      # A BEAM node may reject a call if it has not yet seen the previous connection close.
      if kind == :rust do
        test "sequential calls can reuse a node name", %{u: u} do
          for n <- 1..50, do: assert({n, erl_call(u, ["-h", "one"])} == {n, {"", 0}})
        end
      end

      test "concurrent calls succeed", %{u: u} do
        1..20
        |> Task.async_stream(
          fn i -> {i, erl_call(u, ["-h", "c#{i}", "-a", "fixture add [#{i},1]"])} end,
          timeout: 60_000
        )
        |> Enum.each(fn {:ok, {i, reply}} -> assert reply == {"#{i + 1}", 0} end)
      end

      test "a wrong cookie is rejected", %{u: u} do
        assert {output, 1} = erl_call(u, ["-a", "fixture add [1,2]"], "wrong")
        assert output =~ "failed to connect to node #{u.node}"
      end

      defp erl_call(u, arguments, cookie \\ Net.cookie()) do
        # Default to a fresh name: the node may not have seen the previous connection close yet.
        name =
          if "-h" in arguments or "-r" in arguments,
            do: [],
            else: ["-h", "c#{System.unique_integer([:positive])}"]

        arguments =
          ["-timeout", "20", "-name", to_string(u.node), "-c", cookie] ++ name ++ arguments

        System.cmd(@erl_call, arguments, stderr_to_stdout: true)
      end
    end

    describe "JInterface (#{kind})" do
      @describetag skip: no_jinterface || false

      test "a client can ping, call, send and link", %{u: u} do
        # Java starts slowly under load.
        arguments = [
          "-cp",
          @jinterface,
          "test/fixture/JInterfaceClient.java",
          to_string(Net.name("java"))
        ]

        arguments = arguments ++ [to_string(u.node), Net.cookie()]
        {:ok, java} = OsProcess.start_link("java", arguments, label: "java")
        {status, output} = OsProcess.await_exit(java, 50_000)
        assert {status, output} == {0, output}

        for done <- ["rpc", "node", "undef", "ping", "echo", "by name", "exit"],
            do: assert(output =~ ~r/^#{done}: /m)
      end
    end
  end
end
