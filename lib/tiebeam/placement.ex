defmodule Tiebeam.Placement do
  @moduledoc """
  Controls which nodes hold the partitions of rings and the workers of pools, through options and through an operator's orders.

      :ok = Tiebeam.Placement.cordon(MyApp.Cluster, :"b@h2")
      :ok = Tiebeam.Placement.move({MyApp.Cluster, {:ring, "cache"}}, 7, :"c@h3")
      :ok = Tiebeam.Placement.drain(MyApp.Cluster, :"b@h2")

  The functions work from any node of the cluster and for any other node, BEAM or Rust.

  ## Options of a ring or a pool

  Options that describe a node, for the moment when it starts its part of a `Tiebeam.Ring` or a `Tiebeam.Pool`:

  - `:weight` - the node's share compared with the other nodes: 1 to 1,000. A node of weight 200 has twice as many slots as one of weight
    100, within one slot. Default: 100.
  - `:labels` - labels such as `[zone: "a", disk: "ssd"]`: at most 16, whose keys and values are strings of at most 64 bytes, or atoms.

  Options that must be the same on all nodes of a ring, or of a pool with `:replicas`:

  - `:placement` - which nodes may have slots, a keyword list. If no node may, nobody has the slots.
    - `on: [node]` - only these nodes.
    - `label: [zone: "a"]` - only nodes that have, for each key in this list, one of the given values.
    - `avoid: [disk: "hdd"]` - no nodes that have one of these labels.
    - `prefer: [zone: "a"]` - preferably nodes that have more of these labels, where an even spread leaves a choice: which nodes have a
      worker if there are more nodes than workers, and which nodes have one partition more than others. No slot moves for this reason by
      itself, but `rebalance/1` moves them.
    - `away_from: "db"` - no nodes that have a worker of that pool.
  - `:rebalance` - how slots move, a keyword list. A slot without a holder is always taken at once.
    - `threshold: slots` - no slot moves for balance while the greatest and the least share differ by at most this number. Default: 1,
      even shares.
    - `max_concurrent: slots` - how many slots of a node at most are moving to others at a time. Default: all.
    - `cooldown: ms` - how long a node waits between two moves for balance. Default: 0.

  A slot is a partition of a ring, or the place of a worker in a pool, numbered from 0.

  ## Orders

  An order is for one ring, `{cluster, {:ring, name}}`, for one pool, `{cluster, {:pool, name}}`, or for all rings and pools of a cluster,
  by its local name. An order changes a node's description of itself. The nodes act on it once their view has settled, so the call returns
  before the effect is there. A node forgets its orders when the ring or the pool ends there, and then starts from its options again.

  A node that cannot have slots, because its disk failed and it takes no part in the group any more, cordons itself: the others take its
  share until its cluster is started again.

      iex> {:ok, _} = Tiebeam.Pool.start_link(cluster: MyApp.Cluster, name: "orders", child: {Agent, fn -> 1 end}, replicas: 1)
      iex> pool = {MyApp.Cluster, {:pool, "orders"}}
      iex> Tiebeam.Placement.cordon(pool, node())
      :ok
      iex> Tiebeam.Placement.move(pool, 0, node())
      {:error, :cordoned}
      iex> Tiebeam.Placement.uncordon(pool, node())
      :ok
      iex> {Tiebeam.Placement.weight(pool, node(), 200), Tiebeam.Placement.label(pool, node(), zone: "a")}
      {:ok, :ok}
      iex> for {node, about} <- Tiebeam.Placement.participants(pool), do: {node == node(), about.weight, about.labels}
      [{true, 200, %{"zone" => "a"}}]
      iex> Tiebeam.Placement.drain(pool, node())
      :ok
      iex> Tiebeam.Placement.cordon(MyApp.Cluster, :nobody@nowhere)
      {:error, :not_started}

  ## How nodes decide

  Each node decides for itself, with the functions `partition/2`, `rank/2` and the one behind `plan/5`. They give the same results on all
  nodes and in both languages, and ask no other node. Hashes are SipHash-2-4 with the key zero. Keys and names are those of
  `Tiebeam.Registry`. The hash is taken of their canonical encoding: that of
  `:erlang.term_to_binary(key, minor_version: 2)`, with map entries sorted by their encoded keys.

      iex> Tiebeam.Placement.partition("user:1", 256)
      99
      iex> Tiebeam.Placement.rank("user:4", [:n1@host, :n2@host, :n3@host])
      [:n2@host, :n1@host, :n3@host]

  These values, for plain bytes, are the same in all releases:

      iex> {Tiebeam.Native.partition("", 256), Tiebeam.Native.partition("user:1", 256)}
      {30, 35}
      iex> Tiebeam.Native.score("user:1", :n1@host) == 0x70C7228A99C6EA5B
      true
  """

  alias Tiebeam.{Arguments, Group, Member, Native, Registry, Table}
  alias Tiebeam.Placement.{Manager, Participant, Policy, View}
  alias Tiebeam.Registry.Name

  @typedoc "A ring or a pool."
  @type task :: {Tiebeam.name(), {:ring | :pool, Registry.name()}}

  @typedoc "A node's description of itself."
  @type participant :: %{
          weight: pos_integer,
          labels: %{binary => binary},
          draining: boolean,
          cordoned: boolean,
          pinned: [slot]
        }

  @typedoc "A partition of a ring, or the place of a worker in a pool, from 0."
  @type slot :: non_neg_integer

  @typedoc """
  The reason why an order was not carried out.

  - `:not_started` - the node takes no part in the ring or the pool, as far as this node knows.
  - `:no_such_slot` - there is no slot with that number; a pool with `mode: :spread` has no slots.
  - `:cordoned`, `:draining`, `:not_eligible` - the node takes no new slots, or may not have this one.
  - `:too_many_pins` - the node has the limit of slots that were moved there by hand: 256, or one of a pool.
  - `{:bad_request, request}` - the node does not know this order, because it runs another release.
  - `:timeout`, `:noproc`, `{:down, reason}` - the node did not answer; it may have received the order.
  - a list of these reasons by ring or pool, if the order was for several.
  """
  @type error ::
          atom
          | {:bad_request, term}
          | {:down, term}
          | [{{:ring | :pool, Registry.name()}, error}]

  # How long an order waits for an answer, in milliseconds.
  @order 5_000

  # The longest wait for a member that seems to take no part, and the pause between two checks, in milliseconds: its part may have been
  # started a moment ago.
  @news 2_000
  @look 10

  # The limit of the core, which has the reason for it.
  @max_slots 4096

  # A day.
  @max_duration 86_400_000

  # ---- functions for `Tiebeam.Ring` and `Tiebeam.Pool`

  @doc false
  def max_slots, do: @max_slots

  @doc false
  # Checks the options that rings and pools share. `durations` must be milliseconds, `timeouts` may also be `:infinity`.
  def check!(options, durations, timeouts) do
    Arguments.cluster!(options)

    if options.name == nil, do: raise(ArgumentError, "the option :name is required")
    # This is the longest name that is derived from the option.
    encode!({:tiebeam, :workers, {options.name, @max_slots}})

    Arguments.check!(
      options,
      durations,
      "milliseconds",
      &(is_integer(&1) and &1 in 0..@max_duration)
    )

    Arguments.check!(
      options,
      timeouts,
      "milliseconds or :infinity",
      &(&1 == :infinity or (is_integer(&1) and &1 in 1..@max_duration))
    )

    Arguments.check!(options, :max_restarts, "a number", &(is_integer(&1) and &1 >= 0))
    Arguments.check!(options, :max_seconds, "a number", &(is_integer(&1) and &1 >= 1))
    :ok
  end

  @doc false
  def policy!(options), do: Policy.of!(options.placement, options.rebalance)

  @doc false
  def says!(options) do
    Arguments.check!(options, :weight, "a number from 1 to 1000", &Participant.weight?/1)

    labels = Participant.labels!(options.labels, "the option :labels")
    %Participant{weight: options.weight, labels: labels}
  end

  @doc """
  Returns the nodes that take part in a ring or a pool, as far as this node knows, with the description of each. Reads a table and never
  waits.
  """
  @spec participants(task) :: %{node => participant}
  def participants({cluster, {kind, name}}) when kind in [:ring, :pool] do
    for {node, participant} <- View.participants(Manager.all(cluster, kind, name)),
        into: %{},
        do: {node, Map.from_struct(participant)}
  end

  @doc """
  Moves a slot to a node. The node keeps it regardless of its share, for as long as it takes part, until the slot is moved elsewhere or
  `unpin/2` is called. The slot counts towards the node's share, so it gets fewer others. Blocks until the nodes that take part have
  answered, at most ten seconds.
  """
  @spec move(task, slot, node) :: :ok | {:error, error}
  def move({_cluster, {kind, _name}} = task, slot, node)
      when kind in [:ring, :pool] and is_integer(slot) and slot >= 0 and is_atom(node) do
    with :ok <- order(task, node, {:pin, slot}, @order), do: unpin(task, slot, &(&1 != node))
  end

  @doc "Removes the effect of `move/3`: the slot stays on its node until other nodes have too few slots. Blocks like `move/3`."
  @spec unpin(task, slot) :: :ok | {:error, error}
  def unpin({_cluster, {kind, _name}} = task, slot)
      when kind in [:ring, :pool] and is_integer(slot),
      do: unpin(task, slot, fn _node -> true end)

  defp unpin(task, slot, from) do
    nodes =
      for {node, %{pinned: pinned}} <- participants(task), slot in pinned, from.(node), do: node

    Enum.reduce(nodes, :ok, fn node, result ->
      with :ok <- order(task, node, {:unpin, slot}, @order), do: result
    end)
  end

  @doc "Makes a node take no new slots. It keeps those that it has. Blocks until the node has answered, at most five seconds."
  @spec cordon(Tiebeam.name() | task, node) :: :ok | {:error, error}
  def cordon(what, node), do: order(what, node, :cordon, @order)

  @doc "Ends a cordon: the node gets its share again. Blocks like `cordon/2`."
  @spec uncordon(Tiebeam.name() | task, node) :: :ok | {:error, error}
  def uncordon(what, node), do: order(what, node, :uncordon, @order)

  @doc """
  Makes a node release everything in an orderly way, and take nothing until the ring or the pool is started there again. Returns when that
  is done, or `{:error, :timeout}` after `timeout` milliseconds, while the node continues.
  """
  @spec drain(Tiebeam.name() | task, node, timeout :: pos_integer) :: :ok | {:error, error}
  def drain(what, node, timeout \\ 30_000), do: order(what, node, :drain, timeout)

  @doc "Sets the weight of a node, 1 to 1,000. Blocks like `cordon/2`."
  @spec weight(Tiebeam.name() | task, node, 1..1000) :: :ok | {:error, error}
  def weight(what, node, weight), do: order(what, node, {:weight, weight}, @order)

  @doc "Replaces the labels of a node, in the form of the option `:labels`. Blocks like `cordon/2`."
  @spec label(
          Tiebeam.name() | task,
          node,
          labels :: keyword | %{(binary | atom) => binary | atom}
        ) ::
          :ok | {:error, error}
  def label(what, node, labels),
    do: order(what, node, {:labels, Participant.labels!(labels, "labels")}, @order)

  @doc """
  Makes all nodes move slots for an even spread at once, regardless of the threshold, the cooldown and `:settle`, and also to preferred
  nodes. Returns when all nodes have been told, after five seconds at most.
  """
  @spec rebalance(Tiebeam.name() | task) :: :ok | {:error, error}
  def rebalance(what) do
    what |> managers(fn _node -> true end) |> tell(:rebalance, @order) |> result(what)
  end

  defp order(what, node, request, timeout) when is_atom(node) do
    case managers_of(what, node, now() + @news) do
      [] -> {:error, :not_started}
      managers -> managers |> tell(request, timeout) |> result(what)
    end
  end

  defp order(_what, node, _request, _timeout),
    do:
      raise(
        ArgumentError,
        "a node is named by an atom, such as :\"app@host\"; got: #{inspect(node)}"
      )

  defp managers_of(what, node, until) do
    with [] <- managers(what, &(&1 == node)),
         %Member{} <- Table.Members.get(cluster(what), node),
         true <- now() < until do
      Process.sleep(@look)
      managers_of(what, node, until)
    else
      managers when is_list(managers) -> managers
      _none -> []
    end
  end

  defp cluster({cluster, _task}), do: cluster
  defp cluster(cluster), do: cluster

  defp now, do: System.monotonic_time(:millisecond)

  defp managers({cluster, {kind, name}}, from) when kind in [:ring, :pool] do
    for {pid, _metadata} <- Manager.all(cluster, kind, name),
        from.(node(pid)),
        do: {{kind, name}, pid}
  end

  defp managers(cluster, from) when is_atom(cluster) do
    for {:tiebeam, kind, name} when kind in [:ring, :pool] <- Enum.sort(Group.groups(cluster)),
        manager <- managers({cluster, {kind, name}}, from),
        do: manager
  end

  # Asks all managers at the same time.
  defp tell(managers, request, timeout) do
    asked =
      for {task, pid} <- managers,
          do: {task, Task.async(fn -> Manager.ask(pid, request, timeout) end)}

    for {task, question} <- asked do
      case Task.await(question, :infinity) do
        {:ok, :ok} -> {task, :ok}
        {:ok, {:error, reason}} -> {task, {:error, reason}}
        {:ok, other} -> {task, {:error, other}}
        {:error, reason} -> {task, {:error, reason}}
      end
    end
  end

  defp result(answers, what) do
    case for {task, {:error, reason}} <- answers, do: {task, reason} do
      [] -> :ok
      [{_task, reason} | _] when is_tuple(what) -> {:error, reason}
      reasons -> {:error, reasons}
    end
  end

  @doc """
  Returns the partition of a key, from 0 to `partitions - 1`.

      iex> Tiebeam.Placement.partition({:user, 7}, 1)
      0
  """
  @spec partition(Registry.name(), pos_integer) :: non_neg_integer
  def partition(key, partitions) when is_integer(partitions) and partitions in 1..0xFFFFFFFF,
    do: Native.partition(encode!(key), partitions)

  @doc """
  Returns the nodes in the order in which they are chosen for a key ("rendezvous hashing"). When a node comes or goes, only the keys that
  it gets or had change their first node.

      iex> nodes = [:n1@host, :n2@host, :n3@host]
      iex> [first, second, third] = Tiebeam.Placement.rank(:key, nodes)
      iex> Tiebeam.Placement.rank(:key, [third, second])
      [second, third]
      iex> first in nodes
      true
  """
  @spec rank(Registry.name(), [node]) :: [node]
  def rank(key, nodes), do: Native.rank(encode!(key), nodes)

  @doc """
  Returns what the node `me` should do about the slots of the ring or pool `name`: the numbers of the slots to release, and of free slots
  to acquire. `holders` has the holder of each slot, and `nodes` are the nodes that can take slots. All nodes count as equal, without
  labels or orders. The option `:most` is the largest number of slots for one node.

  Each node gets an even share. If all nodes follow their plans, nothing is left to do after a short time, and no slot moves without need:
  twelve slots over three nodes are four each. After one node has left they are six each, and the other nodes kept the slots that they
  had.

      iex> follow = fn holders, nodes ->
      ...>   Enum.reduce(nodes, holders, fn me, holders ->
      ...>     {_release, acquire} = Tiebeam.Placement.plan("ring", holders, nodes, me)
      ...>     Enum.reduce(acquire, holders, &List.replace_at(&2, &1, me))
      ...>   end)
      ...> end
      iex> three = follow.(List.duplicate(nil, 12), [:n1@host, :n2@host, :n3@host])
      iex> Enum.frequencies(three)
      %{n1@host: 4, n2@host: 4, n3@host: 4}
      iex> left = Enum.map(three, &if(&1 != :n3@host, do: &1))
      iex> two = follow.(left, [:n1@host, :n2@host])
      iex> Enum.frequencies(two)
      %{n1@host: 6, n2@host: 6}
      iex> Enum.all?(Enum.zip(left, two), fn {was, is} -> was in [nil, is] end)
      true
  """
  @spec plan(Registry.name(), [node | nil], [node], me :: node, keyword) ::
          {release :: [non_neg_integer], acquire :: [non_neg_integer]}
  def plan(name, holders, nodes, me, options \\ []) when length(holders) <= @max_slots do
    participants = for node <- Enum.uniq(nodes), do: Participant.native(node, %Participant{})
    most = Keyword.get(options, :most, @max_slots)
    view = {encode!(name), most, Policy.native(%Policy{}), holders, participants}
    {release, acquire, nil, _moves} = Native.turn(view, me, 0, {nil, [], false}, false)
    {release, acquire}
  end

  defp encode!(name) do
    case Name.encode(name) do
      {:ok, bytes} -> bytes
      {:error, reason} -> raise ArgumentError, Registry.describe(reason)
    end
  end
end
