# A VM without a node name under `bin/my_app eval` or `mix run`, with the options of production.
defmodule Tiebeam.ReleaseTaskTest do
  use Support.NodeCase, async: true

  alias Support.{Beam, BeamMember, DeployedApplication, Net, ProductionTree, Scratch}
  alias Tiebeam.{DynamicSupervisor, KV, Lock, Pool, Registry, Singleton, StateMachine}
  alias Tiebeam.Plug.Health

  @moduletag :extended

  setup do
    peer = BeamMember.start_node(nil, logger_level: "warning")
    put_env(peer, %{"RELEASE_COMMAND" => "eval", "RELEASE_DISTRIBUTION" => "name"})
    log = Scratch.file()

    for id <- Beam.on(peer, :logger, :get_handler_ids, []),
        do: Beam.on(peer, :logger, :set_handler_config, [id, :level, :none])

    handler = %{config: log}
    :ok = Beam.on(peer, :logger, :add_handler, [:warnings, DeployedApplication, handler])
    %{peer: peer, log: log}
  end

  defp put_env(peer, variables), do: Beam.on(peer, System, :put_env, [variables])

  defp start_tree(peer, cluster, options) do
    options = [process: :"#{cluster}.Server"] ++ options
    Beam.on(peer, ProductionTree, :start, [cluster, options])
  end

  defp active?(peer, name), do: Beam.on(peer, Singleton, :owner, [{C, name}]) != nil

  defp checks(peer, cluster) do
    options = Health.init(cluster: cluster)
    for path <- ~w(serving health ready), do: Beam.on(peer, Health, :answer, [options, [path]])
  end

  defp passes_checks?(peer, cluster), do: Enum.all?(checks(peer, cluster), &(elem(&1, 0) == 200))

  test "it runs no singleton, warns once, and finishes its own work", %{peer: peer, log: log} do
    assert %{singletons: []} = start_tree(peer, C, expect: 1..3, data_dir: Scratch.dir())

    child = %{id: 1, start: {Agent, :start_link, [Map, :new, []]}}
    assert :ok = Beam.on(peer, Registry, :register, [C, :a, pid(peer), nil, [scope: :strong]])
    assert {:ok, _pid} = Beam.on(peer, DynamicSupervisor, :start_child, [{C, :strong}, child])
    eventually(fn -> Beam.on(peer, Pool, :workers, [{C, "pool"}]) != [] end)

    assert [warning] = log |> File.read!() |> String.split("\n") |> Enum.filter(&(&1 =~ "single"))
    assert warning =~ "bin/my_app rpc" and warning =~ "standalone: true"

    for name <- [:strong, :eventual] do
      refute active?(peer, name)

      assert Beam.on(peer, Singleton, :call, [{C, name}, :request]) ==
               {:error, {:no_group, warning}}
    end
  end

  test "it has no keys, locks or state machines until it has a name", %{peer: peer} do
    start_tree(peer, C, expect: 1..3, data_dir: Scratch.dir())
    machine = {Support.Bank, cluster: C, name: "bank", process: :bank, argument: nil}
    {:ok, _pid} = Beam.start_child(peer, machine)
    local = [consistency: :local]

    for {module, function, arguments} <- [
          {KV, :put, [C, "key", 1]},
          {KV, :cas, [C, "key", :absent, 1]},
          {KV, :delete, [C, "key"]},
          {KV, :get, [C, "key"]},
          {KV, :get, [C, "key", local]},
          {KV, :list, [C]},
          {KV, :list, [C, "", local]},
          {KV, :watch, [C, ""]},
          {KV, :export, [C]},
          {KV, :export, [C, local]},
          {KV, :import, [C, "backup"]},
          {KV, :restore, [C, "backup"]},
          {Lock, :acquire, [C, "lock"]},
          {Lock, :try_acquire, [C, "lock"]},
          {Lock, :with, [C, "lock", &Function.identity/1]},
          {StateMachine, :command, [:bank, :command]},
          {StateMachine, :query, [:bank, :query]}
        ] do
      assert {:error, {:no_group, text}} = Beam.on(peer, module, function, arguments)
      assert text =~ "bin/my_app rpc"
    end

    assert_raise ArgumentError, ~r"bin/my_app rpc", fn ->
      Beam.on(peer, Lock, :trans, [C, "lock", &Function.identity/1])
    end

    {:ok, _pid} = Beam.on(peer, Node, :start, [Net.name("a"), :longnames])
    eventually(fn -> match?({:ok, _revision}, Beam.on(peer, KV, :put, [C, "key", 1])) end)
  end

  defp pid(peer), do: Beam.on(peer, Process, :whereis, [C])

  test "it runs no singleton with other voters, or with none", %{peer: peer} do
    for {cluster, options} <- [{A, expect: 1}, {B, expect: 3}, {C, voters: [:a@h]}] do
      assert %{singletons: []} = start_tree(peer, cluster, options)
    end

    {:ok, _pid} = Beam.start_child(peer, {Tiebeam, name: D})
    options = [cluster: D, name: "job", child: {Agent, &Map.new/0}, consistency: :eventual]
    {:ok, _pid} = Beam.start_child(peer, {Singleton, options})
    assert {:error, {:no_group, _text}} = Beam.on(peer, Singleton, :call, [{D, "job"}, :request])
  end

  test "with a list or a discovery, any VM without a name is a script", %{peer: peer} do
    put_env(peer, %{"RELEASE_COMMAND" => "start"})
    static = {Tiebeam.Discovery.Static, nodes: [:a@h]}

    for {cluster, distribution, list} <- [
          {A, "name", join: [:a@h]},
          {B, "name", discovery: [static]},
          {C, "none", join: [:a@h, :b@h]}
        ] do
      put_env(peer, %{"RELEASE_DISTRIBUTION" => distribution})
      assert %{singletons: []} = start_tree(peer, cluster, [expect: 1..3] ++ list)
      assert {:error, {:no_group, text}} = Beam.on(peer, Lock, :try_acquire, [cluster, "lock"])
      assert text =~ "`config :tiebeam, standalone: true` to config/test.exs"

      for answer <- checks(peer, cluster),
          do: assert({503, _type, "this node has no name" <> _advice} = answer)
    end

    # A single machine without distribution lists itself.
    assert %{singletons: [:strong, :eventual]} = start_tree(peer, D, expect: 1..3, join: [:a@h])
    eventually(fn -> passes_checks?(peer, D) end)

    # No other node can connect to the name that a service gives the VM.
    name = Beam.on(peer, Tiebeam.Net.Naming, :private_name, ["a"])
    {:ok, _pid} = Beam.on(peer, Node, :start, [name, :longnames])
    assert {:error, {:no_group, _text}} = Beam.on(peer, KV, :get, [C, "key"])
  end

  test "it runs singletons once it has a name", %{peer: peer} do
    assert %{singletons: []} = start_tree(peer, C, expect: 1..3)
    {:ok, _pid} = Beam.on(peer, Node, :start, [Net.name("a"), :longnames])
    eventually(fn -> active?(peer, :strong) and active?(peer, :eventual) end)
    eventually(fn -> passes_checks?(peer, C) end)
  end

  test "other commands, RELEASE_DISTRIBUTION=none and standalone: true run them", context do
    %{peer: peer, log: log} = context

    for {cluster, command, distribution, standalone?} <- [
          {A, "start", "name", false},
          {B, "eval", "none", false},
          {C, "eval", "name", true}
        ] do
      put_env(peer, %{"RELEASE_COMMAND" => command, "RELEASE_DISTRIBUTION" => distribution})
      Beam.on(peer, Application, :put_all_env, [[tiebeam: [standalone: standalone?]]])
      assert %{singletons: [:strong, :eventual]} = start_tree(peer, cluster, expect: 1..3)
    end

    refute File.read!(log) =~ "node name"
  end
end
