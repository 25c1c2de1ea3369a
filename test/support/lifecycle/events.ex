defmodule Support.Lifecycle.Events do
  @moduledoc """
  The rare events in the life of a `Support.Lifecycle` cluster. Each asserts what is specific to
  it, and removes from the model only what the manual says it may lose.
  """

  import ExUnit.Assertions
  import Support.Lifecycle
  import Support.Lifecycle.Member, only: [request!: 2, call: 2, call!: 2]
  import Support.Parity, only: [await: 1]

  alias Support.Lifecycle.Member
  alias Support.Witness

  @kinds [:beam, :rust]

  @abandoned "tiebeam/snapshot/compacted/abandoned/"
  @chunk_bytes 100 * 1024

  @doc """
  Starts a separate Raft group with the same settings. It issues tokens, and takes one of the
  cluster's strong names too.
  """
  def start_stray(cluster, kinds) do
    stray = cluster.client |> start_unlisted(kinds, cluster.options) |> claim()
    {name, _holder} = Enum.find(cluster.names, fn {_name, holder} -> holder end)
    register(stray, hd(stray.members), name)
  end

  @doc "Connects a Raft group without keys, which yields and joins the cluster."
  def merge(cluster, stray) do
    tokens = child_tokens(cluster)
    Member.connect(cluster.members ++ stray.members)
    await_keys(cluster, stray.members)
    cluster = prevail(%{cluster | members: cluster.members ++ stray.members}, stray)

    # A child that has not moved keeps its token.
    for {pid, token} <- child_tokens(cluster), do: assert(token == Map.get(tokens, pid, token))
    cluster
  end

  @doc "Connects a younger node with keys, and resets it as soon as it has yielded."
  def merge_and_reset(cluster, %{members: [member]} = stray) do
    # A group's age is that of its latest entry.
    call!(hd(cluster.members), {:kv, :put, "age", nil})
    Member.connect([member | cluster.members])
    Support.Eventually.eventually(fn -> (call(member, :health)[:reason] || "") =~ "yielded" end)
    Member.kill(member)
    cluster |> prevail(stray) |> add(member.kind, name: member.node)
  end

  defp prevail(cluster, stray) do
    cluster = cluster |> inherit_tokens(stray) |> await_tokens_above(stray)

    for {name, holder} <- cluster.names, member <- cluster.members do
      await(fn -> assert {name, request!(member, {:holder, name})} == {name, holder} end)
    end

    # A node has raised its floor once it has applied an entry after the merge.
    for member <- cluster.members, do: Member.retry!(member, :lock)
    %{cluster | token_floor: max(cluster.token_floor, stray.tokens.revision)}
  end

  defp await_keys(cluster, members) do
    for member <- members do
      await(fn ->
        rows = call!(member, {:kv, :list, "keys/"})
        assert Map.new(rows, &Tuple.delete_at(&1, 2)) == cluster.keys
      end)
    end
  end

  defp await_tokens_above(%{members: [member | _]} = cluster, %{tokens: tokens}) do
    await(fn -> assert request!(member, :lock) > tokens.revision end)
    await(fn -> assert request!(member, :singleton) > tokens.singleton end)

    await(fn ->
      assert {:ok, _leader, term} = call(member, :leader)
      assert term >= tokens.leader
    end)

    cluster
  end

  @doc """
  Cuts off the nodes of `kind`, which must include one of three voters. The others write on, and
  then lose their voters, so their learners are ahead of the group that is forced.

  With `:leased`, the operator acts before the learners' leases run out, and with `:expired`
  afterwards.
  """
  def force_recovery(cluster, kind, leases) do
    voters = await_voters(cluster, 3)
    {behind, majority} = Enum.split_with(cluster.members, &(&1.kind == kind))
    assert {[_, _] = lost, [_ | _] = ahead} = Enum.split_with(majority, &(&1.node in voters))
    survivors = Enum.sort_by(behind, &(&1.node not in voters))

    Member.partition(behind, majority)
    undone = %{cluster | members: majority, writer: other(kind)} |> claim() |> write()
    cluster = Enum.reduce(lost, cluster, &kill(&2, &1))
    if leases == :expired, do: Process.sleep(cluster.options[:session_ttl])
    # The voter refuses if a learner has received a later entry.
    forces? = &match?({:ok, _term}, call(&1, :force_new_cluster))
    await(fn -> assert Enum.any?(survivors, forces?) end)
    Member.connect(cluster.members)
    await_keys(cluster, cluster.members)

    for member <- ahead,
        do:
          await(fn -> assert request!(member, :mirror).watches > undone.watches[member.node] end)

    cluster
    |> forget_watches(ahead)
    |> forget_names(cluster.members)
    |> forget_states(@kinds)
    |> inherit_tokens(undone)
    |> await_tokens_above(undone)
  end

  @doc "Starts two nodes with a witness, which the second reaches through a standby database."
  def start_pair(client, kind) do
    [primary, standby] = [Witness.start(), Witness.start()]
    Witness.follow(standby, primary)
    cluster = client |> start([kind], witness: primary) |> add(other(kind), witness: standby)
    %{cluster | writer: :beam}
  end

  @doc "Kills one node of a pair. It returns with its data after the other has taken over."
  def take_over(cluster, kind) do
    await_failover(cluster)
    victim = member(cluster, kind)
    cluster |> kill(victim) |> check() |> write() |> add(kind, victim.options)
  end

  @doc """
  Lets both nodes of a pair take over, each in its own copy of the witness. The node of `kind`
  writes no key, so it joins the other when they meet again.
  """
  def fork(cluster, kind) do
    await_failover(cluster)
    [primary, standby] = Enum.map(cluster.members, & &1.options[:witness])
    [loser, winner] = [member(cluster, kind), member(cluster, other(kind))]
    Witness.promote(standby)
    Member.partition([loser], [winner])

    branch = %{cluster | members: [winner]} |> claim() |> write()
    undone = claim(%{cluster | members: [loser]})
    Witness.follow(standby, primary)
    Member.connect(cluster.members)
    await_keys(branch, [loser])

    %{branch | members: cluster.members}
    |> forget_names([loser])
    |> forget_states([kind])
    |> inherit_tokens(undone)
    |> await_tokens_above(undone)
  end

  defp await_failover(cluster) do
    for member <- cluster.members,
        do: await(fn -> assert call(member, :health).witness.can_take_over end)
  end

  @doc "Exports the keys, and imports them on a node of `kind` in a new, running cluster."
  def import_elsewhere(old, kind) do
    backup = call!(member(old, other(kind)), {:kv, :export})
    Enum.each(old.members, &Member.kill/1)
    new = start(old.client, Enum.map(old.members, & &1.kind), old.options)
    call!(member(new, kind), {:kv, :import, backup})

    %{old | members: new.members, names: %{}, watches: %{}}
    |> forget_states(@kinds)
    |> reread_counter()
  end

  @doc "Exports the keys, writes on, and restores the backup on a node of `kind`."
  def restore(saved, kind) do
    backup = call!(member(saved, other(kind)), {:kv, :export})
    later = saved |> write() |> snapshot() |> write()
    call!(member(later, kind), {:kv, :restore, backup})

    # Children that were terminated meanwhile start again.
    children =
      saved |> forget_states(@kinds) |> Map.fetch!(:children) |> Map.merge(later.children)

    keys = Map.merge(later.keys, saved.keys)
    reread_counter(%{later | machines: saved.machines, keys: keys, children: children})
  end

  @doc """
  Fills the store with the chunks that a crashed writer leaves behind: those of its own snapshot
  if it crashes `:before_commit`, and those of the previous one `:after_commit`.
  """
  def crash_in_snapshot(cluster, moment) do
    cluster = approach_checkpoint(cluster)
    writer = member(cluster, cluster.writer)
    size = fill_store(writer)
    item = System.unique_integer([:positive, :monotonic])
    command = fn -> Member.request(writer, {:command, "compacted", item}) end

    case moment do
      # Makes room for the command, but not for the snapshot that follows it.
      :before_commit ->
        assert {:error, _full} = command.()
        sizes = size..0//-32
        assert Enum.any?(sizes, &(put_chunk(writer, 0, &1) and match?({:ok, _}, command.())))

      :after_commit ->
        key = "tiebeam/machine/compacted/snapshot"
        [{^key, snapshot, _revision}] = call!(writer, {:kv, :list, key})
        call!(writer, {:kv, :put, key, snapshot})
        await(fn -> assert {:ok, _length} = command.() end)
    end

    cluster = await_snapshot(update_in(cluster.machines["compacted"], &(&1 ++ [item])))
    await(fn -> assert call!(writer, {:kv, :list, @abandoned}) == [] end)
    cluster
  end

  # Leaves no byte free. Returns the size of the first chunk, which is at least 1 KiB.
  defp fill_store(member) do
    assert put_chunk(member, 0, 1024)
    Enum.find(Stream.iterate(1, &(&1 + 1)), &(not put_chunk(member, &1, @chunk_bytes)))

    Enum.reduce(16..0//-1, 1024, fn bit, size ->
      larger = size + 2 ** bit
      if put_chunk(member, 0, larger), do: larger, else: size
    end)
  end

  defp put_chunk(member, index, size) do
    put = {:kv, :put, "#{@abandoned}#{index}", :binary.copy("x", size)}
    match?({:ok, _revision}, call(member, put))
  end

  @doc "Replaces every node with a new one of its kind, as in a rolling deploy."
  def replace_all(cluster),
    do: Enum.reduce(cluster.members, cluster, &(&2 |> add(&1.kind) |> stop(&1) |> write()))
end
