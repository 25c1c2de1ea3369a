# What tools such as LiveDashboard and `:release_handler` ask of a child of type `:supervisor`.
defmodule Tiebeam.Placement.TreeTest do
  use Support.NodeCase

  alias Support.CounterChild, as: Counter
  alias Tiebeam.{DynamicSupervisor, Pool, Ring, Singleton}
  alias Tiebeam.Descendants.FencedCall
  alias Tiebeam.Placement.{Lease, Manager}

  @moduletag :extended

  @cluster __MODULE__.Cluster
  @moduletag :capture_log

  @tree %{
    id: :tree,
    start: {Supervisor, :start_link, [[Counter.spec(:leaf)], [strategy: :one_for_one]]},
    type: :supervisor
  }

  defmodule Handler do
    use Ring

    @impl true
    def handle_call(_partition, _key, :pid, state), do: {:reply, self(), state}
    def handle_call(_partition, _key, :state, state), do: {:reply, state, state}

    @impl true
    def code_change(version, state, extra), do: {:ok, {version, state, extra}}
  end

  setup_all do: Support.SingleVoter.start(@cluster)

  setup context, do: %{name: "#{context.test}"}

  defp start(module, name, options) do
    spec = module.child_spec([cluster: @cluster, name: name, settle: 0] ++ options)
    assert spec.type == :supervisor
    start_supervised!(spec)
  end

  # Returns all descendants.
  defp walk(supervisor) do
    assert {:status, _pid, _module, [_dictionary, :running | _]} = :sys.get_status(supervisor)
    assert is_atom(:supervisor.get_callback_module(supervisor))

    Enum.flat_map(Supervisor.which_children(supervisor), fn
      {_id, pid, :supervisor, _modules} = child -> [child | walk(pid)]
      child -> [child]
    end)
  end

  defp await_children(supervisor, count),
    do: eventually(fn -> Supervisor.count_children(supervisor).active == count end)

  for {module, options} <- [
        {Singleton, []},
        {Singleton, consistency: :eventual},
        {Pool, []},
        {Pool, replicas: 1}
      ] do
    test "#{inspect(module)} #{inspect(options)} lists its child", %{name: name} do
      manager = start(unquote(module), name, [child: @tree] ++ unquote(options))
      await_children(manager, 1)

      assert [{:tree, _, :supervisor, [Supervisor]}, {:leaf, _, :worker, [Counter]}] =
               walk(manager)

      assert Supervisor.count_children(manager) ==
               %{specs: 1, active: 1, supervisors: 1, workers: 0}
    end
  end

  # Its start reports to the test, and waits for `:go` or `:fail`.
  defp slow_child(id) do
    test = self()

    init = fn ->
      send(test, {:starting, self()})
      receive do: (message when message in [:go, :fail] -> :go = message)
    end

    %{id: id, start: {Agent, :start_link, Support.Closure.arguments(init)}, restart: :temporary}
  end

  # Returns a request for the children, once it waits for this child's start.
  defp list_during_start(manager, child) do
    request = :gen_server.send_request(manager, :which_children)

    eventually(fn ->
      {:messages, messages} = Process.info(parent(child), :messages)
      Enum.any?(messages, &match?({:"$gen_call", _from, :which_children}, &1))
    end)

    request
  end

  defp response(request) do
    assert {:reply, children} = :gen_server.receive_response(request, 30_000)
    children
  end

  defp start_slowly(DynamicSupervisor, name, options) do
    start(DynamicSupervisor, name, options)
    child = slow_child(:slow)
    spawn_link(fn -> DynamicSupervisor.start_child({@cluster, name}, child, 30_000) end)
    assert_receive {:starting, child}
    {Manager.whereis(@cluster, :ring, name), child}
  end

  defp start_slowly(module, name, options) do
    manager = start(module, name, [child: slow_child(:slow)] ++ options)
    assert_receive {:starting, child}
    {manager, child}
  end

  for {module, options} <- [
        {Singleton, []},
        {Pool, []},
        {Pool, replicas: 1},
        {DynamicSupervisor, []},
        {DynamicSupervisor, consistency: :eventual}
      ] do
    test "#{inspect(module)} #{inspect(options)} lists a child that was starting", %{name: name} do
      {manager, child} = start_slowly(unquote(module), name, unquote(options))
      request = list_during_start(manager, child)
      assert Supervisor.count_children(manager).active == 0
      send(child, :go)
      assert response(request) == [{:slow, child, :worker, [Agent]}]
    end
  end

  test "a child is not listed after a failed start", %{name: name} do
    {manager, child} = start_slowly(Singleton, name, cooldown: 600_000)
    request = list_during_start(manager, child)
    send(child, :fail)
    assert response(request) == []
  end

  test "a child is not listed after a step-down", %{name: name} do
    manager = start(Singleton, name, child: @tree, cooldown: 600_000)
    await_children(manager, 1)
    assert Singleton.step_down(@cluster, name) == :ok
    assert walk(manager) == []
  end

  test "a start that never finishes is logged", %{name: name} do
    {_manager, child} = start_slowly(Singleton, name, [])

    log =
      ExUnit.CaptureLog.capture_log(fn -> Manager.Starts.await([parent(child)], self(), 1) end)

    assert log =~ "omits children that are still starting"
    send(child, :go)
  end

  test "a starting child can list its own supervisor", %{name: name} do
    test = self()
    list = fn -> self() |> parent() |> parent() |> GenServer.call(:which_children, 20_000) end
    start(Singleton, name, child: {Agent, fn -> send(test, {:listed, list.()}) end})
    assert_receive {:listed, []}
  end

  test "a wait for a start does not end while work that was listed earlier is suspended", %{
    name: name
  } do
    singleton = start(Singleton, name, child: Counter.spec(:leaf))
    await_children(singleton, 1)
    [{:leaf, leaf, :worker, [Counter]}] = walk(singleton)
    {:active, token} = Singleton.status(singleton)
    {pool, child} = start_slowly(Pool, name, [])
    request = list_during_start(pool, child)

    send(parent(leaf), {:suspend, System.monotonic_time(:millisecond) + 60_000})
    eventually(fn -> Support.Runner.status(leaf) == :suspended end)
    send(child, :go)
    await_children(pool, 1)
    assert :gen_server.wait_response(request, 200) == :timeout
    send(parent(leaf), {:resume, token})
    assert response(request) == [{:slow, child, :worker, [Agent]}]
  end

  test "a ring lists its partitions, even if they are busy", %{name: name} do
    manager = start(Ring, name, partitions: 3, handler: Handler)
    await_children(manager, 3)
    {:ok, partition} = Ring.call({@cluster, name}, "key", :pid)
    :erlang.suspend_process(partition)
    assert [{0, a, :worker, _}, {1, b, :worker, _}, {2, c, :worker, _}] = walk(manager)
    assert partition in [a, b, c]
    :erlang.resume_process(partition)
  end

  test "an upgrade of a ring's handler migrates its state", %{name: name} do
    manager = start(Ring, name, partitions: 1, handler: {Handler, :old})
    await_children(manager, 1)
    assert [{0, partition, :worker, [Handler]}] = walk(manager)
    :ok = :sys.suspend(partition)
    :ok = :sys.change_code(partition, Handler, 1, :extra)
    :ok = :sys.resume(partition)
    assert Ring.call({@cluster, name}, "key", :state) == {:ok, {1, :old, :extra}}
  end

  for consistency <- [:strong, :eventual] do
    test "a #{consistency} dynamic supervisor lists its children", %{name: name} do
      top = start(DynamicSupervisor, name, consistency: unquote(consistency))
      supervisor = {@cluster, name}
      {:ok, tree} = DynamicSupervisor.start_child(supervisor, @tree, 30_000)
      {:ok, game} = DynamicSupervisor.start_child(supervisor, Counter.spec({:game, 1}), 30_000)
      manager = Manager.whereis(@cluster, :ring, name)

      children = [
        {:tree, tree, :supervisor, [Supervisor]},
        {{:game, 1}, game, :worker, [Counter]}
      ]

      assert Enum.sort(Supervisor.which_children(manager)) == children
      assert children -- walk(top) == []

      assert Supervisor.count_children(manager) ==
               %{specs: 2, active: 2, supervisors: 1, workers: 1}

      assert DynamicSupervisor.terminate_child(supervisor, :tree) == :ok
      await_children(manager, 1)
    end
  end

  test "a manager does not wait for its partitions", %{name: name} do
    manager = start(DynamicSupervisor, name, [])
    {:ok, tree} = DynamicSupervisor.start_child({@cluster, name}, @tree, 30_000)
    partition = parent(parent(tree))
    :erlang.suspend_process(partition)
    request = :gen_server.send_request(manager, :which_children)
    assert GenServer.call(manager, :needs_quorum?, 30_000)
    :erlang.resume_process(partition)
    assert {:reply, [{:tree, ^tree, _, _}]} = :gen_server.receive_response(request, 30_000)
  end

  test "tools do not call a singleton's suspended child", %{name: name} do
    manager = start(Singleton, name, child: @tree)
    await_children(manager, 1)
    [{:tree, tree, :supervisor, _modules} | _] = running = walk(manager)
    {:active, token} = Singleton.status(manager)
    send(manager, {:tiebeam, @cluster, {:suspended, :singleton, name, token}})
    assert walk(manager) == [{:tree, tree, :worker, []}]
    send(manager, {:tiebeam, @cluster, {:resumed, :singleton, name, token}})
    eventually(fn -> Support.Runner.status(tree) == :running end)
    assert Singleton.status(manager) == {:active, token}
    assert hd(Supervisor.which_children(manager)) == hd(running)
  end

  test "tools do not call a supervisor's suspended child", %{name: name} do
    manager = start(DynamicSupervisor, name, [])
    {:ok, tree} = DynamicSupervisor.start_child({@cluster, name}, @tree, 30_000)
    partition = parent(parent(tree))
    lease = :sys.get_state(partition).store.lease
    token = Lease.token(lease)
    Lease.put_token(lease, 0)
    send(partition, {:suspend, nil})
    assert walk(manager) == [{:tree, tree, :worker, []}]
    send(partition, {:resume, token})
    assert [{:tree, ^tree, :supervisor, _modules}] = Supervisor.which_children(manager)
  end

  describe "a hot upgrade without a lease" do
    defmodule Upgraded do
      @moduledoc false
      def start(_type, child), do: Supervisor.start_link([child], strategy: :one_for_one)
      def stop(_state), do: :ok
    end

    defmodule Versioned do
      use GenServer

      def start_link(_argument), do: GenServer.start_link(__MODULE__, 1)
      def init(version), do: {:ok, version}
      def code_change(_old, _state, version), do: {:ok, version}
      def handle_call(:version, _from, version), do: {:reply, version, version}

      def handle_cast({:fenced, wait}, version),
        do: FencedCall.run(wait) && {:noreply, version}
    end

    # Starts a singleton in an application, where an upgrade finds it.
    defp start_application(name, child) do
      singleton = {Singleton, cluster: @cluster, name: name, child: child}
      :ok = :application.load({:application, :upgraded, mod: {Upgraded, singleton}})
      :ok = :application.start(:upgraded)
      on_exit(fn -> :application.stop(:upgraded) && :application.unload(:upgraded) end)
      eventually(fn -> GenServer.whereis({:via, Singleton, {@cluster, name}}) end)
    end

    defp suspend(child) do
      Support.Runner.suspend(parent(child), 0)
      Support.Runner.await_settled(parent(child))
    end

    defp upgrade(
           steps \\ [suspend: [Versioned], code_change: [{Versioned, 2}], resume: [Versioned]]
         ) do
      Enum.each(Path.wildcard("#{:code.lib_dir()}/sasl-*/ebin"), &Code.append_path/1)
      Code.ensure_loaded!(:release_handler)

      assert apply(:release_handler_1, :eval_script, [
               [:point_of_no_return | steps],
               [],
               [],
               [],
               []
             ]) == {:ok, []}
    end

    test "migrates a child and the servers under it, and resumes none", %{name: name} do
      tree = %{@tree | start: {Supervisor, :start_link, [[Versioned], [strategy: :one_for_one]]}}

      for spec <- [Versioned, tree] do
        child = start_application(name, spec)
        server = List.last([child | Tiebeam.Descendants.linked(child)])
        suspend(child)
        upgrade()
        assert {:sys.get_state(server), Support.Runner.status(server)} == {2, :suspended}
        send(parent(child), {:resume, nil})
        assert GenServer.call(server, :version) == 2
        :application.stop(:upgraded) && :application.unload(:upgraded)
      end
    end

    test "keeps a child suspended if the lease returns meanwhile", %{name: name} do
      child = start_application(name, Versioned)
      suspend(child)
      send_resume = {:apply, {:erlang, :send, [parent(child), {:resume, nil}]}}
      await_resume = {:apply, {:sys, :get_state, [parent(child)]}}
      change = [code_change: [{Versioned, 2}], resume: [Versioned]]
      upgrade([{:suspend, [Versioned]}, send_resume, await_resume | change])
      assert GenServer.call(child, :version) == 2
    end

    test "migrates a child that is suspended in a call when that returns", %{name: name} do
      child = start_application(name, Versioned)
      GenServer.cast(child, {:fenced, fn -> receive do: (:go -> :ok) end})
      eventually(fn -> FencedCall.inside?(child) end)
      suspend(child)
      upgrade()
      send(parent(child), {:resume, nil})
      send(child, :go)
      assert GenServer.call(child, :version) == 2
    end
  end

  defp parent(pid), do: pid |> Process.info(:parent) |> elem(1)
end
