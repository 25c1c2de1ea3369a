# A wrong argument may fail its caller, but never the cluster's server.
defmodule Tiebeam.Server.WrongArgumentsTest do
  use Support.NodeCase

  alias Support.CounterChild, as: Counter
  alias Tiebeam.{Capabilities, DynamicSupervisor, GlobalRegistry, Group, KV, Leader, Lock}
  alias Tiebeam.{Outbox, Placement, Pool, Registry, Ring, Services, Singleton, StateMachine}

  @moduletag :extended
  @moduletag :capture_log
  @moduletag timeout: 600_000

  @cluster __MODULE__.Cluster
  @registry __MODULE__.Registry
  @machine __MODULE__.Replica

  # How long a batch of calls may wait, in milliseconds. A wrong timeout can be a long one.
  @patience 30

  defmodule Handler do
    use Ring

    @impl true
    def handle_call(_partition, _key, request, state), do: {:reply, request, state}
  end

  defmodule Machine do
    use StateMachine

    @impl true
    def init(_argument), do: {:ok, nil}

    @impl true
    def handle_command(command, _state), do: {:reply, :ok, command}

    @impl true
    def handle_query(_query, state), do: state
  end

  defp wrong_values(holder) do
    [nil, false, true, :infinity, :_, :"$1", :"", :strong, :global, :@] ++
      [-1, 0, 1, 2.5, 2 ** 32, 2 ** 64 - 1, 2 ** 64] ++
      ["", <<255>>, <<1::3>>, :binary.copy("x", 130_000), [], [nil], [1 | 2], [a: 1]] ++
      [{}, {nil, nil}, {:value, nil}, %{}, 1..2, make_ref(), holder, fn -> :ok end]
  end

  # Valid calls with all their options, by module.
  defp calls(pid, token, backup) do
    {c, r, t, fun} = {@cluster, @registry, [timeout: 20], &Function.identity/1}
    {named, task} = {{c, "n"}, {c, {:ring, "n"}}}
    scope = [scope: :default]
    find = [hide_suspect: true] ++ scope
    read = [consistency: :linear, min_revision: 1] ++ t
    lock = [ttl: 1_000, metadata: 1] ++ t
    conflict = [on_conflict: :exit, resolve: {Kernel, :min}]
    filter = [name: "s", tag: "t", meta: %{}, status: :any, scope: :services]
    spec = [{{:"$1", :_, :_}, [], [:"$1"]}]
    start = [cluster: c, name: "other", settle: 0]
    placed = [weight: 1, labels: [a: "b"], release_timeout: 10, max_restarts: 1] ++ start

    registry =
      for scope <- [[scope: :default], [scope: :strong]],
          call <- [
            register: [c, "a", pid, 1, conflict ++ scope],
            register_async: [c, "a", pid, 1, conflict ++ scope],
            register_with_retry: [c, "a", pid, 1, t ++ scope],
            update_meta: [c, "a", 2, scope],
            await: [c, "b", t ++ scope],
            subscribe: [c, [name: "a"] ++ scope],
            unsubscribe: [c, [prefix: "a"] ++ scope],
            unregister: [c, "a", [pid: pid] ++ scope]
          ],
          do: call

    [
      {Tiebeam,
       [members: [c], nodes: [c, [kind: :beam]], member: [c, node()], health: [c], metrics: [c]] ++
         [set_metadata: [c, "m"], broadcast: [c, "m"], subscribe: [c], unsubscribe: [c]]},
      {Lock,
       [acquire: [c, "a", lock], try_acquire: [c, "a", lock], with: [c, "a", lock, fun]] ++
         [trans: [c, "a", [metadata: 1] ++ t, fun], renew: [c, "held", token, 1_000, t]] ++
         [release: [c, "a", token, t], list: [c]]},
      {Leader,
       [leader?: [c], leader: [c], term: [c], await: [c, t], subscribe: [c], unsubscribe: [c]] ++
         [with_leadership: [c, fun], step_down: [c, node(), t], members: [c, t]] ++
         [add_voter: [c, node(), t], remove_voter: [c, node(), t]] ++
         [force_new_cluster: [c, [i_know: true] ++ t], advance_tokens: [c, t]]},
      {KV,
       [put: [c, "k", 1, [on_follower: :error] ++ t], cas: [c, "k", 1, 2, t]] ++
         [delete: [c, "k", [expect: 1] ++ t], get: [c, "k", read], list: [c, "k", read]] ++
         [export: [c, read], import: [c, backup, t], restore: [c, backup, t]] ++
         [watch: [c, "k"], unwatch: [c, "k"]]},
      {Registry,
       registry ++
         [validate_name: ["a"], whereis: [c, "a", find], lookup: [c, "a", find]] ++
         [registered?: [c, "a", find], token: [c, "a"], count: [c, scope]] ++
         [names: [c, [tag: "t"] ++ scope], names_of: [c, pid, scope]] ++
         [select: [c, spec, [limit: 1] ++ scope], local_names: [c, scope]]},
      {Group,
       [join: [c, "g", pid, 1, scope], members: [c, "g", find], local_members: [c, "g", scope]] ++
         [lookup: [c, "g", find], groups: [c, scope], publish: [c, "g", :m, find]] ++
         [call: [c, "g", :m, t ++ find], leave: [c, "g", pid, scope]]},
      {Services,
       [register: [c, "s", [pid: pid, tags: ["t"], meta: %{}, scope: :services]]] ++
         [list: [c, filter], watch: [c, filter], unwatch: [c, make_ref()]] ++
         [unregister: [c, "s", [pid: pid, scope: :services]]]},
      {GlobalRegistry,
       [start_link: [[keys: :unique, name: Other, cluster: c, scope: :other, meta: [a: 1]]]] ++
         [register: [r, "a", 1], unregister: [r, "a"], unregister_match: [r, "a", :_, []]] ++
         [update_value: [r, "a", fun], put_meta: [r, :a, 1], delete_meta: [r, :a]] ++
         [lock: [r, "a", fn -> :ok end]]},
      {Capabilities, [start_link: [[cluster: c, capabilities: ["a"], version: "1"]]]},
      {Outbox, [send: [c, "a", :m, scope], publish: [c, "g", :m, scope]]},
      {Singleton,
       [start_link: [[child: {Counter, 1}, cooldown: 0, metadata: %{}] ++ start]] ++
         [call: [named, :get, t], step_down: [c, "none", 20]]},
      {Pool,
       [start_link: [[child: {Counter, 1}, replicas: 1] ++ placed], call: [named, :get, t]]},
      {Ring,
       [start_link: [[handler: Handler, partitions: 1, followers: 0] ++ placed]] ++
         [call: [named, "key", :m, t], owner: [named, 0], followers: [named, 0]]},
      {Placement,
       [move: [task, 0, node()], unpin: [task, 0], weight: [task, node(), 1]] ++
         [label: [task, node(), [a: "b"]], uncordon: [task, node()]]},
      {DynamicSupervisor,
       [start_child: [named_supervisor(), Counter.spec(1), 20]] ++
         [call: [named_supervisor(), 1, :get, t], terminate_child: [named_supervisor(), 1, 20]]},
      {StateMachine,
       [start_link: [Machine, [cluster: c, name: "other", snapshot_every: 10]]] ++
         [command: [@machine, 1, t], query: [@machine, 1, [consistency: :linear] ++ t]]}
    ]
  end

  defp named_supervisor, do: {@cluster, "supervisor"}

  # The place of each argument, and of each option's value.
  defp places(arguments) do
    for {argument, index} <- Enum.with_index(arguments),
        keys = if(Keyword.keyword?(argument), do: Keyword.keys(argument), else: []),
        key <- [nil | keys],
        do: {index, key}
  end

  defp replace(arguments, {index, nil}, value), do: List.replace_at(arguments, index, value)

  defp replace(arguments, {index, key}, value) do
    List.update_at(arguments, index, fn options ->
      if Keyword.keyword?(options), do: Keyword.put(options, key, value), else: options
    end)
  end

  # Each call has a process that stays, so that the server also handles what it has set up.
  defp run(module, function, variants) do
    test = self()

    callers =
      for arguments <- variants do
        spawn_monitor(fn ->
          try do
            apply(module, function, arguments)
          catch
            _kind, _reason -> :ok
          end

          send(test, {:returned, self()})
          Process.sleep(:infinity)
        end)
      end

    for {pid, _monitor} <- callers,
        do: eventually(fn -> Process.info(pid, :status) in [nil, {:status, :waiting}] end)

    deadline = System.monotonic_time(:millisecond) + @patience

    for {pid, _monitor} <- callers do
      remaining = max(deadline - System.monotonic_time(:millisecond), 0)
      receive do: ({:returned, ^pid} -> :ok), after: (remaining -> :ok)
    end

    for {pid, monitor} <- callers do
      Process.exit(pid, :kill)
      assert_receive {:DOWN, ^monitor, :process, _pid, _reason}
    end
  end

  test "no wrong value crashes the server" do
    seed = ExUnit.configuration()[:seed]
    :rand.seed(:exsss, seed)
    start_supervised!({Tiebeam, name: @cluster, voters: [node()], session_ttl: 120_000})
    eventually(fn -> Leader.leader?(@cluster) end)
    options = [cluster: @cluster, name: "n", settle: 0]

    for child <- [
          {GlobalRegistry, keys: :unique, name: @registry, cluster: @cluster},
          {Outbox, cluster: @cluster},
          {Singleton, [child: {Counter, 1}] ++ options},
          {Pool, [child: {Counter, 1}, replicas: 1] ++ options},
          {Ring, [handler: Handler, partitions: 1] ++ options},
          {DynamicSupervisor, Keyword.put(options, :name, "supervisor")},
          {Machine, cluster: @cluster, name: "n", process: @machine}
        ],
        do: start_supervised!(child)

    holder = start_supervised!({Task, fn -> Process.sleep(:infinity) end})
    {:ok, token} = Lock.acquire(@cluster, "held")
    {:ok, backup} = KV.export(@cluster)
    {server, values} = {Process.whereis(:tiebeam), wrong_values(holder)}

    for {module, calls} <- calls(holder, token, backup), {function, arguments} <- calls do
      assert Code.ensure_loaded?(module) and
               function_exported?(module, function, length(arguments))

      places = places(arguments)
      single = for place <- places, value <- values, do: replace(arguments, place, value)

      double =
        for _ <- 1..20, do: replace(Enum.random(single), Enum.random(places), Enum.random(values))

      run(module, function, Enum.shuffle(single ++ double) ++ [arguments])

      assert Tiebeam.Table.if_running(false, fn -> is_map(:sys.get_state(server, 30_000)) end),
             "#{inspect(module)}.#{function} crashed the server; replay with --seed #{seed}"
    end
  end
end
