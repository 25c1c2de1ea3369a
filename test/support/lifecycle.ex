defmodule Support.Lifecycle do
  @moduledoc """
  A cluster of `Support.Lifecycle.App`, with a model of everything that it has acknowledged.

  Each step returns the updated cluster. `write/1` uses every feature on every node, and `check/1`
  compares every node with the model. `Support.Lifecycle.Events` has the events in between.
  """

  import ExUnit.Assertions
  import Support.Lifecycle.Member, only: [request!: 2, retry!: 2, call: 2, call!: 2]
  import Support.Parity, only: [await: 1]

  alias Support.{FailureLog, Scratch}
  alias Support.Lifecycle.{App, Member}

  # - `writer`: the language that writes snapshots without a delay.
  # - `counter`: the revision of the key that every node swaps.
  # - `watches`: how many watches a node has needed. A node whose watch may end has no entry.
  # - `names`: `{pid, token}` by strong name, or `nil` once the name must be free.
  # - `children`: the count by `{kind, id}`, or `nil` if the child may have lost it.
  # - `tokens`: the highest of each kind so far. Locks and names use revisions.
  # - `token_floor`: the highest token of a group that has yielded. A new child's must exceed it.
  defstruct [:client, :options, :writer] ++
              [
                members: [],
                machines: %{"plain" => [], "compacted" => []},
                keys: %{},
                counter: 0,
                watches: %{},
                names: %{},
                children: %{},
                token_floor: 0,
                tokens: %{revision: 0, singleton: 0, leader: 0}
              ]

  @counter "keys/counter"

  @doc """
  Starts a cluster with nodes of these kinds. Options: `:disk` (default: `true`), `:session_ttl`
  and `:witness`.
  """
  def start(client, kinds, options \\ []) do
    options = Keyword.merge([disk: true, session_ttl: 5_000], options)
    writer = if :beam in kinds, do: :beam, else: :rust

    Enum.reduce(
      kinds,
      %__MODULE__{client: client, options: options, writer: writer},
      &add(&2, &1)
    )
  end

  @doc """
  Starts a cluster without node lists, which may yield to any other. Its nodes bootstrap one by one,
  and then merge.
  """
  def start_unlisted(client, kinds, options) do
    [first | _] = clusters = for kind <- kinds, do: start(client, [kind], options)
    members = Enum.flat_map(clusters, & &1.members)

    if length(members) > 1 do
      Member.connect(members)

      for member <- members,
          do: await(fn -> assert length(call!(member, :voters)) == length(members) end)
    end

    %{first | members: members, writer: if(:beam in kinds, do: :beam, else: :rust)}
  end

  def other(:beam), do: :rust
  def other(:rust), do: :beam

  @doc "Returns the oldest member of a kind."
  def member(cluster, kind), do: Enum.find(cluster.members, &(&1.kind == kind))

  @doc "Returns the names of the voters, once there are `count`."
  def await_voters(cluster, count) do
    await(fn ->
      voters = for %{voter: true, node: node} <- call!(hd(cluster.members), :voters), do: node
      assert length(voters) == count
      voters
    end)
  end

  @doc "Gives a cluster a history: each feature has data, and a snapshot has commands after it."
  def populate(cluster), do: cluster |> write() |> snapshot() |> write() |> check()

  @doc """
  Runs the routine operations that reveal the damage of an earlier event. A node of `kind`
  restarts, and one of the other kind loses its server. Nodes of both kinds join, and all replicas
  reload.
  """
  def operate(cluster, kind) do
    steps = [
      event: & &1,
      restart: &restart(&1, member(&1, kind)),
      crash: &crash(&1, member(&1, other(kind))),
      join: &add(&1, other(kind)),
      snapshot: &(&1 |> snapshot() |> add_ballast(3) |> add(kind) |> restart_replicas())
    ]

    steps
    |> Enum.reduce(cluster, fn {name, step}, cluster ->
      FailureLog.note("step: #{name}")
      cluster |> step.() |> check() |> write()
    end)
    |> check()
  end

  # ---- nodes

  @doc "Adds a node, and waits until it has joined. Accepts the options of `Member.start/3`."
  def add(cluster, kind, options \\ []) do
    {disk?, shared} = Keyword.pop!(cluster.options, :disk)
    options = Keyword.merge(shared, options) |> Keyword.put(:join, cluster.members)
    options = Keyword.put_new_lazy(options, :data_dir, fn -> if disk?, do: Scratch.dir() end)
    member = Member.start(cluster.client, kind, options)
    for machine <- Map.keys(cluster.machines), do: retry!(member, {:query, machine})
    %{cluster | members: cluster.members ++ [member]}
  end

  @doc "Stops a node gracefully. Its children keep their state if another node can run them."
  def stop(cluster, member) do
    await_placement(cluster, member.kind)
    Member.stop(member)
    cluster = remove(cluster, member)
    if member(cluster, member.kind), do: cluster, else: forget_states(cluster, [member.kind])
  end

  def kill(cluster, member) do
    Member.kill(member)
    cluster |> remove(member) |> forget_states([member.kind])
  end

  defp remove(cluster, member) do
    %{cluster | members: cluster.members -- [member]}
    |> free_names([member])
    |> forget_watches([member])
  end

  def restart(cluster, member), do: cluster |> stop(member) |> add(member.kind, member.options)

  @doc "Kills a node's cluster server. On the BEAM, names and children outlive it."
  def crash(cluster, member) do
    await_placement(cluster, member.kind)
    request!(member, :crash)
    cluster = forget_watches(cluster, [member])

    case member.kind do
      :beam -> cluster
      :rust -> cluster |> free_names([member]) |> forget_states([:rust])
    end
  end

  defp restart_replicas(cluster) do
    for member <- cluster.members, do: request!(member, :restart_replicas)
    cluster
  end

  # Waits until all nodes of a kind can take over children.
  defp await_placement(cluster, kind) do
    with %{handle: observer} <- member(cluster, :beam) do
      nodes = for %{kind: ^kind, node: node} <- cluster.members, do: node
      supervisor = {Lifecycle, {:supervisor, "#{kind}"}}

      await(fn ->
        participants = Tiebeam.Test.call(observer, Tiebeam.Placement, :participants, [supervisor])
        assert Enum.sort(Map.keys(participants)) == Enum.sort(nodes)
      end)
    end
  end

  # ---- what an event may undo

  def forget_watches(cluster, members),
    do: %{cluster | watches: Map.drop(cluster.watches, Enum.map(members, & &1.node))}

  def forget_states(cluster, kinds) do
    lost = for {{kind, _id} = child, _} <- cluster.children, kind in kinds, do: {child, nil}
    %{cluster | children: Enum.into(lost, cluster.children)}
  end

  def forget_names(cluster, members),
    do: %{cluster | names: Map.drop(cluster.names, names_on(cluster, members))}

  defp free_names(cluster, members),
    do: %{cluster | names: Enum.into(names_on(cluster, members), cluster.names, &{&1, nil})}

  defp names_on(cluster, members) do
    nodes = Enum.map(members, & &1.node)
    for {name, {pid, _token}} <- cluster.names, node(pid) in nodes, do: name
  end

  @doc "Requires later tokens to exceed those of another cluster or branch."
  def inherit_tokens(cluster, other),
    do: %{cluster | tokens: Map.merge(cluster.tokens, other.tokens, fn _, a, b -> max(a, b) end)}

  @doc "Rereads the counter's revision, which a backup does not preserve."
  def reread_counter(cluster) do
    rows = call!(hd(cluster.members), {:kv, :list, @counter})
    assert [{@counter, _value, revision}] = rows
    %{cluster | counter: revision}
  end

  # ---- writes

  @doc "Uses every feature on every node."
  def write(cluster) do
    cluster.members
    |> Enum.reduce(cluster, fn member, cluster ->
      cluster
      |> command(member, "plain")
      |> command(member, "compacted")
      |> swap(member)
      |> replace_children(member)
    end)
    |> claim()
    |> check_watches()
    |> count_watches()
  end

  defp command(cluster, member, machine) do
    item = unique()
    items = cluster.machines[machine] ++ [item]
    reply = request!(member, {:command, machine, item})
    assert {member.node, machine, reply} == {member.node, machine, length(items)}
    put_in(cluster.machines[machine], items)
  end

  defp swap(cluster, member) do
    value = unique()
    key = "keys/#{value}"
    cluster = issued(cluster, request!(member, {:cas, key, 0, value}))
    revision = request!(member, {:cas, @counter, cluster.counter, value})
    cluster = issued(cluster, revision)
    assert request!(member, {:cas, @counter, cluster.counter, 0}) == {:differs, revision}

    for reader <- cluster.members,
        do: assert(request!(reader, {:get, @counter, revision}) == {value, revision})

    # Rust has no public equivalent.
    if member.kind == :beam do
      assert {:ok, since} = Tiebeam.Test.call(member.handle, Tiebeam.KV, :watch, [Lifecycle, key])
      assert since >= revision, "a watch on #{member.node} starts at #{since}, before #{revision}"
    end

    keys = Map.merge(cluster.keys, %{key => value, @counter => value})
    %{cluster | keys: keys, counter: revision}
  end

  @doc "Terminates the oldest child, if there are enough, and starts another."
  def replace_children(cluster, %{kind: kind} = member) do
    case child_ids(cluster, kind) do
      [oldest, _, _, _ | _] ->
        request!(member, {:terminate_child, oldest})
        start_child(%{cluster | children: Map.delete(cluster.children, {kind, oldest})}, member)

      _few ->
        start_child(cluster, member)
    end
  end

  defp start_child(cluster, member) do
    id = unique()
    request!(member, {:start_child, id})
    assert request!(member, {:call_child, id, id}) == id
    assert {_pid, token} = request!(member, {:child_token, id})
    assert token > cluster.token_floor
    put_in(cluster.children[{member.kind, id}], id)
  end

  @doc "Returns the tokens of the children by pid."
  def child_tokens(cluster) do
    Map.new(cluster.children, fn {{kind, id}, _count} ->
      retry!(member(cluster, kind), {:child_token, id})
    end)
  end

  defp child_ids(cluster, kind),
    do: Enum.sort(for {{^kind, id}, _count} <- cluster.children, do: id)

  @doc "Obtains a token of each kind on every node, without writing a key."
  def claim(cluster) do
    Enum.reduce(cluster.members, cluster, fn member, cluster ->
      cluster = issued(cluster, retry!(member, :lock))
      cluster |> register(member, "name/#{unique()}") |> observe_tokens(member)
    end)
  end

  def register(cluster, member, name) do
    {_pid, token} = holder = retry!(member, {:register, name})
    issued(put_in(cluster.names[name], holder), token)
  end

  defp issued(cluster, revision) do
    assert is_integer(revision) and revision > cluster.tokens.revision,
           "expected a revision above #{cluster.tokens.revision}, got: #{inspect(revision)}"

    put_in(cluster.tokens.revision, revision)
  end

  # The singleton and the leader get their higher tokens shortly after an event.
  defp observe_tokens(%{tokens: tokens} = cluster, member) do
    await(fn ->
      singleton = request!(member, :singleton)
      assert singleton >= tokens.singleton
      assert {:ok, _leader, leader} = call(member, :leader)
      assert leader >= tokens.leader
      %{cluster | tokens: %{tokens | singleton: singleton, leader: leader}}
    end)
  end

  @doc "Sends commands until the machine has a new snapshot, and waits until all nodes know it."
  def snapshot(cluster) do
    writer = member(cluster, cluster.writer)
    cluster |> approach_checkpoint() |> command(writer, "compacted") |> await_snapshot()
  end

  @doc "Sends commands until the next one reaches a checkpoint."
  def approach_checkpoint(cluster) do
    every = App.snapshot_every()
    missing = every - 1 - rem(length(cluster.machines["compacted"]), every)
    writer = member(cluster, cluster.writer)
    Enum.reduce(1..missing//1, cluster, fn _, c -> command(c, writer, "compacted") end)
  end

  @doc "Waits until all nodes know a snapshot of all commands."
  def await_snapshot(cluster) do
    count = length(cluster.machines["compacted"])

    for member <- cluster.members,
        do: await(fn -> assert request!(member, {:snapshot, "compacted"}) == count end)

    cluster
  end

  @doc """
  Stores about this many megabytes. Raft compacts its log once that is as large as the previous
  snapshot, and at least 2 MiB.
  """
  def add_ballast(cluster, megabytes) do
    value = :binary.copy("x", 100_000)
    member = hd(cluster.members)
    for index <- 1..(10 * megabytes), do: call!(member, {:kv, :put, "ballast/#{index}", value})
    cluster
  end

  defp unique, do: System.unique_integer([:positive, :monotonic])

  # ---- checks

  @doc """
  Asserts that every node has everything that was acknowledged, and nothing else. Linearizable
  reads must be right in their first reply, and local ones eventually.
  """
  def check(cluster) do
    for member <- cluster.members do
      check_machines(cluster, member)
      check_keys(cluster, member)
      check_names(cluster, member)
      check_children(cluster, member)
    end

    Enum.reduce(cluster.members, check_watches(cluster), &observe_tokens(&2, &1))
  end

  defp check_machines(cluster, %{node: node} = member) do
    for {machine, items} <- cluster.machines,
        do: assert({node, machine, retry!(member, {:query, machine})} == {node, machine, items})
  end

  defp check_keys(cluster, %{node: node} = member) do
    rows = call!(member, {:kv, :list, "keys/"})
    assert {node, Map.new(rows, &Tuple.delete_at(&1, 2))} == {node, cluster.keys}
  end

  # A name that returns to its holder after a lost lease may have a higher token.
  defp check_names(cluster, %{node: node} = member) do
    for {name, holder} <- cluster.names do
      await(fn ->
        case {holder, request!(member, {:holder, name})} do
          {{pid, token}, {pid, current}} -> assert current >= token
          {_holder, found} -> assert {node, name, found} == {node, name, holder}
        end
      end)
    end
  end

  defp check_children(cluster, %{node: node, kind: kind} = member) do
    ids = child_ids(cluster, kind)
    await(fn -> assert {node, Enum.sort(request!(member, :children))} == {node, ids} end)

    for id <- ids do
      count = retry!(member, {:call_child, id, 0})
      expected = if kept = cluster.children[{kind, id}], do: [kept], else: [0, id]
      assert count in expected, "child #{id} replies #{count} on #{node}"
    end
  end

  defp check_watches(cluster) do
    for %{node: node} = member <- cluster.members do
      await(fn -> assert {node, request!(member, :mirror).keys} == {node, cluster.keys} end)
      mirror = request!(member, :mirror)
      assert {node, mirror.out_of_order} == {node, []}

      assert cluster.watches[node] in [nil, mirror.watches], "the watch on #{node} has ended"
    end

    cluster
  end

  # Follows a write that every watch has reported, so no earlier event can still end one.
  defp count_watches(cluster),
    do: %{cluster | watches: Map.new(cluster.members, &{&1.node, request!(&1, :mirror).watches})}
end
