# Supervised children on real nodes, through pauses, busy neighbours and large handoffs.
defmodule Tiebeam.DynamicSupervisor.FaultsTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, CallerChild}
  alias Support.CounterChild, as: Counter
  alias Tiebeam.{DynamicSupervisor, KV, Placement, Ring}

  @moduletag :extended

  @cluster BeamMember.cluster()
  @supervisor {@cluster, "s"}
  @ids Enum.to_list(1..40)

  setup context, do: %{nodes: BeamMember.start_voters(context[:nodes] || 2)}

  defp start(node, options \\ []) do
    options = [cluster: @cluster, name: "s", settle: 50] ++ options
    {:ok, _pid} = Beam.start_child(node, {DynamicSupervisor, options})
  end

  defp stop(node), do: Beam.stop_child(node, {DynamicSupervisor, @cluster, "s"})

  defp on(node, function, arguments),
    do: Beam.on(node, DynamicSupervisor, function, [@supervisor | arguments])

  defp call(node, id, request), do: on(node, :call, [id, request, [timeout: 30_000]])

  defp start_counters(node, ids, options \\ []) do
    for id <- ids do
      {:ok, pid} = on(node, :start_child, [Counter.spec(id, options)])
      {:ok, 1} = call(node, id, :up)
      pid
    end
  end

  defp await_settled(nodes) do
    for node <- nodes do
      eventually(fn ->
        length(Beam.on(node, Ring, :members, [@supervisor])) == length(nodes) and
          not Beam.on(node, Ring, :rebalancing?, [@supervisor])
      end)
    end
  end

  defp while_paused(node, function) do
    os_pid = Beam.os_pid(node)
    Beam.signal(os_pid, :STOP)

    try do
      function.()
    after
      Beam.signal(os_pid, :CONT)
    end
  end

  test "quorum loss suspends children and preserves their state", %{nodes: [one, two]} do
    start(one)
    pids = start_counters(one, @ids)
    suspended? = &match?({_, _, _, [_, :suspended | _]}, Beam.on(one, :sys, :get_status, [&1]))

    requests =
      while_paused(two, fn ->
        early = Task.async(fn -> on(one, :start_child, [Counter.spec(:early)]) end)
        eventually(fn -> Enum.all?(pids, suspended?) end)
        late = Task.async(fn -> on(one, :start_child, [Counter.spec(:late)]) end)
        [early, late, Task.async(fn -> call(one, 1, :get) end)]
      end)

    assert [{:ok, _early}, {:ok, _late}, {:ok, 1}] = Task.await_many(requests, 30_000)
    assert Enum.map(@ids, &on(one, :whereis, [&1])) == pids
    for id <- @ids, do: assert(call(one, id, :get) == {:ok, 1})
  end

  test "a start returns a pid only once its name has arrived", %{nodes: [one, two] = nodes} do
    for node <- nodes, do: start(node, consistency: :eventual)
    await_settled(nodes)
    id = Enum.find(@ids, &(Beam.on(one, Ring, :node_for, [@supervisor, &1]) == two.node))
    :ok = Beam.on(one, :sys, :suspend, [:tiebeam])
    starts = for _ <- 1..2, do: Task.async(fn -> on(one, :start_child, [Counter.spec(id)]) end)
    pid = eventually(fn -> on(two, :whereis, [id]) end)

    assert [{_first, nil}, {_second, nil}] = Task.yield_many(starts, 150)
    :ok = Beam.on(one, :sys, :resume, [:tiebeam])
    assert Enum.sort(Task.await_many(starts)) == [error: {:already_started, pid}, ok: pid]
    assert on(one, :whereis, [id]) == pid
  end

  test "a suspended child answers an unsettled remote one", %{nodes: [one, two] = nodes} do
    Enum.each(nodes, &start/1)
    await_settled(nodes)
    by_node = Enum.group_by(@ids, &Beam.on(one, Ring, :node_for, [@supervisor, &1]))
    [caller, callee] = start_counters(one, [hd(by_node[one.node]), hd(by_node[two.node])])

    suspend = fn node, pid ->
      {:parent, runner} = Beam.on(node, Process, :info, [pid, :parent])
      deadline = Beam.on(node, System, :monotonic_time, [:millisecond]) + 600_000
      Beam.on(node, :erlang, :send, [runner, {:suspend, deadline}])
      state = fn -> Beam.on(node, :sys, :get_state, [runner, 30_000]) end
      eventually(fn -> state.().suspension.phase == :suspended end)
      assert state.().cause == nil
    end

    suspend.(two, callee)
    sink = Beam.on(one, :erlang, :spawn, [Function, :identity, [nil]])
    request = {:apply, GenServer, :call, [callee, :up, 30_000]}
    Beam.on(one, :erlang, :send, [caller, {:"$gen_call", {sink, :ignored}, request}])
    suspend.(one, caller)
    assert {_id, 2} = Beam.on(two, :sys, :get_state, [callee])
  end

  for fault <- [:quorum_loss, :pause_of_all_nodes] do
    @tag :full
    test "children that call others outlive a #{fault}", %{nodes: [one, two] = nodes} do
      Enum.each(nodes, &start/1)
      await_settled(nodes)
      by_node = Enum.group_by(@ids, &Beam.on(one, Ring, :node_for, [@supervisor, &1]))
      [[local | ids], [remote | _]] = [by_node[one.node], by_node[two.node]]
      [local_pid, _remote_pid] = start_counters(one, [local, remote])
      timeout = [timeout: 30_000]

      calls = [
        {GenServer, :call, [local_pid, :get, 30_000]},
        {DynamicSupervisor, :call, [@supervisor, local, :get, timeout]},
        {DynamicSupervisor, :call, [@supervisor, remote, :get, timeout]},
        {KV, :put, [@cluster, "key", 1, timeout]}
      ]

      pids =
        for {id, call} <- Enum.zip(ids, Stream.cycle(calls)) do
          {:ok, pid} = on(one, :start_child, [CallerChild.spec(id, call)])
          {:ok, 1} = call(one, id, :up)
          pid
        end

      outage = fn -> Process.sleep(4_000) end

      if unquote(fault == :quorum_loss),
        do: while_paused(two, outage),
        else: while_paused(two, fn -> while_paused(one, outage) end)

      for id <- ids, do: assert(call(one, id, :get) == {:ok, 1})
      assert Enum.map(ids, &on(one, :whereis, [&1])) == pids
    end
  end

  @tag :full
  test "a child that is given up restarts with its state", %{nodes: [one, two]} do
    start(one)
    [pid] = start_counters(one, [1])
    {:parent, runner} = Beam.on(one, Process, :info, [pid, :parent])

    while_paused(two, fn ->
      state = fn -> Beam.on(one, :sys, :get_state, [runner]) end
      eventually(fn -> match?(%{suspension: %{phase: :suspended}}, state.()) end)
      Beam.on(one, Code, :eval_string, ["for _ <- 0..10_000, do: send(pid, :tick)", [pid: pid]])
      check = {:suspension, state.().suspension.deadline, :mailboxes}
      Beam.on(one, :erlang, :send, [runner, check])
      eventually(fn -> not Beam.on(one, Process, :alive?, [pid]) end)
    end)

    assert call(one, 1, :get) == {:ok, 1}
  end

  @tag :full
  test "quorum loss stops a listening child, keeping its state", %{nodes: [one, two]} do
    start(one)
    [pid] = start_counters(one, [1])
    {:ok, {:ok, _socket}} = call(one, 1, {:apply, :gen_tcp, :listen, [0, [ip: :loopback]]})
    while_paused(two, fn -> eventually(fn -> not Beam.on(one, Process, :alive?, [pid]) end) end)
    assert call(one, 1, :get) == {:ok, 1}
  end

  @tag :full
  test "quorum loss stops only the children that stay in a callback", %{nodes: [one, two]} do
    start(one)
    [idle | busy] = start_counters(one, 1..4)
    sleep = {:"$gen_call", {idle, :ignored}, {:apply, Process, :sleep, [:infinity]}}
    for pid <- busy, do: Beam.on(one, :erlang, :send, [pid, sleep])
    alive? = &Beam.on(one, Process, :alive?, [&1])
    while_paused(two, fn -> eventually(fn -> not Enum.any?(busy, alive?) end) end)
    assert Enum.map(1..4, &call(one, &1, :get)) == [ok: 1, ok: 0, ok: 0, ok: 0]
  end

  for promise <- [:strong, :eventual] do
    @tag :full
    @tag nodes: 3
    test "#{promise}: a thawed node carries out no late request", %{nodes: nodes} do
      [one, _two, three] = nodes
      for node <- nodes, do: start(node, consistency: unquote(promise))
      await_settled(nodes)
      ids = Enum.filter(@ids, &(Beam.on(one, Ring, :node_for, [@supervisor, &1]) == three.node))
      {ended, replaced} = Enum.split(ids, div(length(ids), 2))
      start_counters(one, replaced)
      start_child = &({:ok, _pid} = on(one, :start_child, [Counter.spec(&1)]))
      terminate = &(:ok = on(one, :terminate_child, [&1]))

      while_paused(three, fn ->
        tasks =
          for {ids, steps} <- [
                {ended, [start_child, terminate]},
                {replaced, [terminate, start_child]}
              ],
              id <- ids,
              do: Task.async(fn -> Enum.each(steps, & &1.(id)) end)

        Task.await_many(tasks, 60_000)
      end)

      eventually(fn -> Beam.on(one, Ring, :partitions, [@supervisor, three.node]) != [] end)
      await_settled(nodes)
      for id <- replaced, do: assert({:ok, _count} = call(one, id, :get))
      for id <- ended, do: assert(call(three, id, :get) == {:error, :not_found})
    end

    @tag full: promise == :eventual
    test "#{promise}: a move deletes no linked transient child", %{nodes: [one, two] = nodes} do
      start(one, consistency: unquote(promise))
      pids = start_counters(one, @ids, restart: :transient)
      start(two, consistency: unquote(promise))
      await_settled(nodes)

      # Chains of four children, across partitions and nodes.
      for [id, other] <-
            Enum.flat_map(Enum.chunk_every(@ids, 4), &Enum.chunk_every(&1, 2, 1, :discard)) do
        {:ok, pid} = call(one, other, {:apply, :erlang, :self, []})
        {:ok, true} = call(one, id, {:apply, Process, :link, [pid]})
      end

      stop(two)
      eventually(fn -> on(one, :count_children, []).active == length(pids) end)
      for id <- @ids, do: assert({:ok, _count} = call(one, id, :get))
    end
  end

  @tag :full
  @tag nodes: 3
  test "a resumed former owner serves no queued calls", %{nodes: [one, _two, three] = nodes} do
    Enum.each(nodes, &start/1)
    await_settled(nodes)
    pids = start_counters(one, @ids)
    ids = for {id, pid} <- Enum.zip(@ids, pids), node(pid) == three.node, do: id
    token = &call(one, &1, {:apply, DynamicSupervisor, :token, []})
    old_tokens = Enum.map(ids, token)

    calls =
      while_paused(three, fn ->
        calls = for id <- ids, do: Task.async(fn -> token.(id) end)
        eventually(fn -> Enum.all?(ids, &(on(one, :whereis, [&1]) not in [nil | pids])) end)
        calls
      end)

    for {{:ok, old}, reply} <- Enum.zip(old_tokens, Task.await_many(calls, 60_000)) do
      assert match?({:ok, new} when new > old, reply) or reply == {:error, {:down, :replaced}}
    end
  end

  for promise <- [:strong, :eventual] do
    @tag full: promise == :eventual
    test "#{promise}: a busy child calls a neighbour that has moved", %{nodes: nodes} do
      for node <- nodes, do: start(node, consistency: unquote(promise), release_timeout: 60_000)
      await_settled(nodes)

      [busy, idle] =
        1..10_000 |> Stream.filter(&(Placement.partition(&1, 256) == 0)) |> Enum.take(2)

      [pid, _idle] = start_counters(hd(nodes), [busy, idle])
      {[old], [new]} = Enum.split_with(nodes, &(&1.node == node(pid)))

      request = {:apply, Counter, :call_on_signal, [@supervisor, idle]}
      nested = Task.async(fn -> call(new, busy, request) end)
      waiting = {:current_function, {Counter, :call_on_signal, 2}}
      eventually(fn -> Beam.on(old, Process, :info, [pid, :current_function]) == waiting end)
      stopping = Task.async(fn -> stop(old) end)

      eventually(fn -> call(new, idle, {:apply, :erlang, :node, []}) == {:ok, new.node} end)
      assert on(new, :whereis, [busy]) == pid
      Beam.on(old, :erlang, :send, [pid, :signal])
      assert Task.await(nested, 30_000) == {:ok, {:ok, 1}}
      Task.await(stopping, 30_000)
      assert call(new, busy, :get) == {:ok, 1}
    end

    @tag full: promise == :strong
    test "#{promise}: a joining node stops no temporary child", %{nodes: [one, two] = nodes} do
      start(one, consistency: unquote(promise))
      start_counters(one, @ids, restart: :temporary)

      agents =
        for id <- 101..140 do
          agent = %{id: id, restart: :temporary, start: {Agent, :start_link, [Map, :new, []]}}
          {:ok, pid} = on(one, :start_child, [agent])
          pid
        end

      start(two, consistency: unquote(promise))
      await_settled(nodes)
      for id <- @ids, do: assert(call(one, id, :get) == {:ok, 1})
      assert {:ok, two.node} in Enum.map(@ids, &call(one, &1, {:apply, :erlang, :node, []}))
      assert Enum.map(101..140, &on(one, :whereis, [&1])) == agents
    end
  end

  @tag :full
  test "a store that fills during a rebalance costs no state", %{nodes: [one, two] = nodes} do
    start(one, release_timeout: 8_000)
    state = :binary.copy("x", 100_000)
    put = &Beam.on(one, KV, :put, [@cluster, "#{&1}", state])
    Enum.find(1..1_000, &match?({:error, {:full, _limit}}, put.(&1)))
    {:ok, _revision} = Beam.on(one, KV, :delete, [@cluster, "1"])
    pids = start_counters(one, @ids)

    # A partition with a busy child gives up its claim before it has tried to store a state.
    for {id, pid} <- Enum.zip(@ids, pids) do
      {:ok, :ok} = call(one, id, {:put, state})
      Beam.on(one, :erlang, :send, [pid, {:run, &Counter.await_signal/1}])
    end

    start(two)
    moved? = &(Beam.on(one, Ring, :node_for, [@supervisor, &1]) == two.node)
    moved = eventually(fn -> Enum.find(@ids, moved?) end)
    {:ok, _revision} = put.(1)
    for pid <- pids, do: Beam.on(one, :erlang, :send, [pid, :signal])
    assert Enum.reject(@ids, &(call(one, &1, :get) == {:ok, state})) == []
    assert call(two, moved, {:apply, :erlang, :node, []}) == {:ok, one.node}

    for key <- 1..100, do: {:ok, _revision} = Beam.on(one, KV, :delete, [@cluster, "#{key}"])
    eventually(fn -> call(two, moved, {:apply, :erlang, :node, []}) == {:ok, two.node} end)
    await_settled(nodes)
    assert Enum.reject(@ids, &(call(one, &1, :get) == {:ok, state})) == []
  end

  @tag :full
  test "a handoff exceeding free store space keeps all states", %{
    nodes: [one, two] = nodes
  } do
    Enum.each(nodes, &start/1)
    await_settled(nodes)
    state = :binary.copy("x", 100_000)
    for key <- 1..620, do: {:ok, _revision} = Beam.on(one, KV, :put, [@cluster, "#{key}", state])
    start_counters(one, 1..300)
    for id <- 1..300, do: {:ok, :ok} = call(one, id, {:put, state})

    stop(two)
    assert Enum.reject(1..300, &(call(one, &1, :get) == {:ok, state})) == []
  end
end
