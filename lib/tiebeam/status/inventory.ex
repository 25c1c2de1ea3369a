defmodule Tiebeam.Status.Inventory do
  @moduledoc false
  # Inventory of singletons, supervisors, rings, pools, locks and failing work, by node, and of
  # this node's state machines and outbox.

  alias Tiebeam.{Codec, Native, Table}
  alias Tiebeam.Registry.Reads.Scan
  alias Tiebeam.Status.{Failing, JSON, Names, Search}

  # Maximum number of rows per list. The rest are only counted.
  @max_rows 200

  @placement_kinds [:ring, :pool]

  # A node is absent until it is found among the participants.
  @share %{
    state: :absent,
    reason: nil,
    supervisor?: false,
    handoff?: false,
    slots: 0,
    processes: 0
  }

  @doc """
  Reads the local tables, in time linear in their size. Singletons and placed work have their names
  as `:term`.
  """
  @spec scan(Tiebeam.name()) :: map
  def scan(cluster) do
    Map.merge(owners(cluster), %{
      names: names(cluster),
      groups: Scan.count_groups(cluster),
      locks: cluster |> Scan.locks() |> holders(),
      failing: cluster |> Failing.entries() |> Failing.failures(),
      unowned: unowned(cluster),
      outbox: Table.Outbox.get(cluster),
      state_machines:
        for(it <- Table.Machines.list(cluster), do: %{it | name: Names.text(it.name)})
    })
  end

  @doc "Cuts the lists of `scan/1` to the rows that the status has."
  @spec truncate(map) :: %{atom => JSON.t()}
  def truncate(inventory) do
    {count, failing} = Native.failing_rows(inventory.failing, @max_rows)

    for key <- [:singletons, :locks, :unowned, :placement, :state_machines],
        into: %{inventory | failing: %{count: count, list: Enum.map(failing, &failing_row/1)}} do
      first = for row <- Enum.take(inventory[key], @max_rows), do: Map.delete(row, :term)
      {key, %{count: length(inventory[key]), list: first}}
    end
  end

  @doc "Returns the reply to the request `:owners`."
  @spec owners_reply(Tiebeam.name()) :: %{singletons: [tuple], partitions: [tuple]}
  def owners_reply(cluster) do
    %{singletons: singletons, placement: placement} = owners(cluster)
    rings = Enum.reject(placement, &(&1.kind == :pool))

    %{
      singletons: for(it <- singletons, do: {it.term, it.node, it.token, it.state}),
      partitions: for(ring <- rings, it <- ring.nodes, do: {ring.term, it.node, it.slots})
    }
  end

  @doc "Returns the work without an owner."
  @spec unowned(Tiebeam.name()) :: [map]
  def unowned(cluster) do
    for work <- Table.Status.get(cluster).unowned,
        {:ok, name} <- [Codec.decode(work.name)],
        do: Map.delete(%{work | name: Names.text(name)}, :is_overdue)
  end

  defp owners(cluster) do
    inventory = %{singletons: [], shares: %{}}
    inventory = Enum.reduce(Scan.names(cluster, :internal), inventory, &name/2)
    inventory = Enum.reduce(Scan.internal_members(cluster), inventory, &member/2)
    inventory = Enum.reduce(Scan.claims(cluster, :singleton), inventory, &claim/2)

    %{
      singletons: inventory.singletons |> holders() |> put_states(cluster),
      placement: placement(inventory.shares)
    }
  end

  defp failing_row({row, spread}) do
    row = Map.delete(%{row | node: String.to_existing_atom(row.node)}, :has_state)
    row = Map.put(row, :supervisor, if(row.kind == :child, do: row.name))

    case spread do
      {partitions, nodes} -> Map.merge(row, %{partitions: partitions, nodes: nodes})
      nil -> row
    end
  end

  defp names(cluster) do
    count = Scan.count_names(cluster)

    %{
      count: count,
      list: if(count <= @max_rows, do: Search.names(cluster, @max_rows))
    }
  end

  defp name({:tiebeam_children, {name, _id}, pid, _meta}, inventory),
    do: count(inventory, {:ring, name}, node(pid), :processes)

  defp name({:default, {:tiebeam, :ring, name, _slot}, pid, _meta}, inventory),
    do: count(inventory, {:ring, name}, node(pid), :slots)

  defp name({:default, {:tiebeam, :singleton, name}, pid, _meta}, inventory),
    do: singleton(inventory, {name, node(pid), nil})

  defp name(_other, inventory), do: inventory

  defp member({:default, {:tiebeam, :workers, name}, node, _metadata}, inventory),
    do: count(inventory, {:pool, name}, node, :processes)

  defp member({:default, {:tiebeam, kind, name}, node, metadata}, inventory)
       when kind in @placement_kinds,
       do: update(inventory, {kind, name}, node, &describe(&1, metadata))

  defp member(_other, inventory), do: inventory

  defp claim({{kind, name, slot}, node, _token}, inventory)
       when kind in @placement_kinds and is_integer(slot),
       do: count(inventory, {kind, name}, node, :slots)

  defp claim(singleton, inventory), do: singleton(inventory, singleton)

  defp singleton(inventory, singleton),
    do: %{inventory | singletons: [singleton | inventory.singletons]}

  defp count(inventory, task, node, field),
    do: update(inventory, task, node, &Map.update!(&1, field, fn n -> n + 1 end))

  defp update(inventory, task, node, fun),
    do: update_in(inventory, [:shares, Access.key(task, %{}), Access.key(node, @share)], fun)

  defp describe(share, metadata) do
    has? = fn key, value -> match?(%{^key => ^value}, metadata) end
    reason = Enum.find([:operator, :unable, :failing, :no_handoff], &has?.(:cordon_reason, &1))
    share = %{share | state: state(metadata), reason: reason}
    %{share | supervisor?: has?.(:reservations, true), handoff?: has?.(:handoff, true)}
  end

  defp state(%{draining: true}), do: :draining
  defp state(%{cordoned: true}), do: :cordoned
  defp state(_participant), do: :open

  defp holders(claims) do
    claims
    |> Enum.map(fn {name, node, token} ->
      %{name: Names.text(name), term: name, node: node, token: token}
    end)
    |> Enum.sort_by(& &1.name)
  end

  # Only a node itself knows its lease. One that is connected to a node without a quorum is taken
  # to have none either.
  defp put_states(singletons, cluster) do
    quorum? = not Map.has_key?(Tiebeam.health(cluster), :reason)

    state = fn %{node: node, token: token} ->
      cond do
        node == node() and token != nil -> state_of(Table.Raft.covers?(cluster, token))
        not match?(%{status: :alive}, Tiebeam.member(cluster, node)) -> :unknown
        true -> state_of(token == nil or quorum?)
      end
    end

    Enum.map(singletons, &Map.put(&1, :state, state.(&1)))
  end

  defp state_of(active?), do: if(active?, do: :active, else: :suspended)

  defp placement(shares) do
    shares
    |> Enum.map(fn {{kind, name}, nodes} -> {kind, Names.text(name), name, nodes} end)
    |> Enum.sort()
    |> Enum.map(&placement_row/1)
  end

  defp placement_row({kind, name, term, shares}) do
    supervisor? = Enum.any?(Map.values(shares), & &1.supervisor?)
    handoff? = Enum.any?(Map.values(shares), &(&1.handoff? and &1.state != :draining))

    nodes =
      for {node, share} <- Enum.sort(shares) do
        avoided? = handoff? and not share.handoff? and share.state == :open
        share = if avoided?, do: %{share | state: :cordoned, reason: :no_handoff}, else: share
        share |> Map.drop([:supervisor?, :handoff?]) |> Map.put(:node, node)
      end

    %{kind: if(supervisor?, do: :supervisor, else: kind), name: name, term: term, nodes: nodes}
  end
end
