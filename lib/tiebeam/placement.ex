defmodule Tiebeam.Placement do
  @moduledoc """
  Controls which nodes hold ring partitions and pool workers, through options and admin requests.

      :ok = Tiebeam.Placement.cordon(MyApp.Cluster, :"b@h2")
      :ok = Tiebeam.Placement.move({MyApp.Cluster, {:ring, "cache"}}, 7, :"c@h3")
      :ok = Tiebeam.Placement.drain(MyApp.Cluster, :"b@h2")

  These functions can be called on any node, and can target any BEAM or Rust node.

  ## Ring and pool options

  Per-node options, which set a node's initial attributes in a `Tiebeam.Ring` or `Tiebeam.Pool`:

  - `:weight` - the node's relative share, from 1 to 1,000. A node of weight 200 holds twice as
    many slots as one of weight 100, to within one slot. In a pool, its worker gets twice as many
    requests. Default: 100.
  - `:labels` - up to 16 labels, such as `[zone: "a", disk: "ssd"]`. Keys and values are atoms or
    strings of at most 64 bytes.

  Options that must be the same on all nodes of a ring, or of a pool with `:replicas`:

  - `:placement` - a keyword list that selects the eligible nodes. If there are none, slots stay
    unassigned.
    - `on: [node]` - only these nodes.
    - `label: [zone: "a"]` - only nodes that have one of the given values for each listed key.
    - `avoid: [disk: "hdd"]` - excludes nodes with any of these labels.
    - `prefer: [zone: "a"]` - favours nodes with more of these labels, where an even distribution
      leaves a choice: which nodes run a worker when nodes outnumber workers, and which nodes get
      an extra partition. A preference alone moves no slot until `rebalance/1` is called.
    - `away_from: "db"` - anti-affinity: excludes nodes that run a worker of the pool, or the
      active singleton, with that name.
  - `:rebalance` - `false` to move no slot for balance until `rebalance/1` is called, or a keyword
    list that limits rebalancing. Neither delays the claiming of an unassigned slot.
    - `threshold: slots` - no rebalancing while the largest and smallest shares differ by at most
      this number. Default: 1, for even shares.
    - `max_concurrent: slots` - the maximum number of slots that move off a node concurrently.
      Default: all, in rounds of 64.
    - `cooldown: ms` - the minimum interval between a node's rebalancing moves. Default: 0.

  A slot is a partition of a ring or a replica of a pool, numbered from 0.

  ## Admin requests

  A request targets one ring (`{cluster, {:ring, name}}`), one pool (`{cluster, {:pool, name}}`),
  one `Tiebeam.DynamicSupervisor` (`{cluster, {:supervisor, name}}`), or all of them (the
  cluster's local name). It changes the attributes that a node
  advertises. Nodes act on them once their view has settled, so the call returns before it takes
  effect. Changes outlast a crash of the ring or pool. It reverts to its options when its
  supervisor stops it, or when its node restarts. A cordoned node loses its slots in a crash,
  and then claims only those that no other node takes.

  A drain times out while some work stays busy, or no other node of a ring has a handoff.

  A Rust ring or pool that waits to restart is listed as draining. It still accepts these requests,
  except `move/3`, and applies them when it restarts. An operator's drain moves work, whereas
  Rust's `Node::drain` does not: singletons, rings and supervised children serve until the node
  leaves.

  A node that dropped out of the Raft group after a disk failure cannot hold slots, and cordons
  itself. Other nodes take over its share until its cluster is restarted.

      iex> options = [cluster: MyApp.Cluster, name: "orders", child: {Agent, fn -> 1 end}]
      iex> {:ok, _} = Tiebeam.Pool.start_link([replicas: 1] ++ options)
      iex> pool = {MyApp.Cluster, {:pool, "orders"}}
      iex> Tiebeam.Placement.cordon(pool, node())
      :ok
      iex> Tiebeam.Placement.move(pool, 0, node())
      {:error, :cordoned}
      iex> Tiebeam.Placement.uncordon(pool, node())
      :ok
      iex> {Tiebeam.Placement.weight(pool, node(), 200),
      ...>  Tiebeam.Placement.label(pool, node(), zone: "a")}
      {:ok, :ok}
      iex> for {node, about} <- Tiebeam.Placement.participants(pool),
      ...>   do: {node == node(), about.weight, about.labels}
      [{true, 200, %{"zone" => "a"}}]
      iex> Tiebeam.Placement.drain(pool, node())
      :ok
      iex> Tiebeam.Placement.cordon(MyApp.Cluster, :nobody@nowhere)
      {:error, :not_started}

  ## Work that keeps failing

  | failure | result |
  |---|---|
  | an Elixir partition keeps failing to start | it moves to another node, or is retried, and `/health` fails |
  | a pool, or a Rust ring, exceeds its restart limit on a node | other nodes take over. In Elixir, your supervisor restarts the pool. In Rust, the node takes no new work for a backoff, and `/health` fails until then |

  ## Limits

  These apply besides the [main limits](limits.md#rings-supervisors-and-outboxes):

  | quantity | limit | notes |
  |---|---|---|
  | partitions pinned to one node | 256 | |
  | labels per node | 16 | |
  | label | 64 bytes | |
  | deletions remembered with `consistency: :eventual` | 100,000 | per supervisor, plus up to 1,000,000 children that an absent node had. Those are kept for seven days, by the nodes whose supervisor ran when it went away |
  | reason shown for failing work | 500 bytes | truncated |

  ## Hot upgrades

  A hot upgrade of your application calls `c:GenServer.code_change/3` in the local children of
  singletons, pools and dynamic supervisors, and `c:Tiebeam.Ring.code_change/3` in a ring's
  partitions. It finds them with `Supervisor.which_children/1`. That call waits up to 30 seconds
  for children that are starting. If the node's lease runs out meanwhile, it also waits until the
  suspended work is resumed or stopped.

  A child that is suspended without a quorum is upgraded too, and stays suspended. The servers
  under a suspended supervisor are matched by their callback modules, not by `:modules`.

  The upgrade reports success, but these run the new code with their old state:

  - a `Tiebeam.StateMachine`;
  - a child that is still starting after the wait, which is logged;
  - a process that starts during the wait, under any supervisor that OTP has already listed, even an
    ordinary one. Keep `init/1` short, and do slow work in `handle_continue/2`.

  Use a [rolling restart](operations.md#rolling-restarts) to change such a state. Upgrade only a
  node that has a quorum, because OTP resumes the suspended holder of a strong name if it is the
  child of an ordinary supervisor.

  ## How nodes decide

  Each node computes placement locally: `partition/2` maps a key to a partition, and rendezvous
  hashing ranks the nodes. The results are the same on all nodes and in both languages. The hash
  is SipHash-2-4 with a zero key. Keys and names follow the rules of `Tiebeam.Registry`, and are
  hashed in their canonical encoding: `:erlang.term_to_binary(key, minor_version: 2)`, with map
  entries sorted by their encoded keys.

      iex> Tiebeam.Placement.partition("user:1", 256)
      99

  These values, for raw bytes, are stable across releases:

      iex> {Tiebeam.Native.partition("", 256), Tiebeam.Native.partition("user:1", 256)}
      {30, 35}
      iex> Tiebeam.Native.score("user:1", :n1@host) == 0x70C7228A99C6EA5B
      true
  """

  alias Tiebeam.{Arguments, Group, Member, Native, Registry, Table}
  alias Tiebeam.Net.Forwarder
  alias Tiebeam.Placement.{Manager, Participant, Policy, View}
  alias Tiebeam.Registry.Name

  @typedoc "A ring, a pool or a `Tiebeam.DynamicSupervisor`."
  @type task :: {Tiebeam.name(), {:ring | :pool | :supervisor, Registry.name()}}

  @typedoc """
  The attributes that a node advertises. For a `Tiebeam.DynamicSupervisor`, `:pinned` includes the
  partitions that stay because their children cannot move.
  """
  @type participant :: %{
          weight: pos_integer,
          labels: %{binary => binary},
          draining: boolean,
          cordoned: boolean,
          pinned: [slot]
        }

  @typedoc "A partition of a ring or a replica of a pool, numbered from 0."
  @type slot :: non_neg_integer

  @typedoc """
  Why an admin request failed.

  - `:not_started` - the target does not run the ring or pool, as far as this node knows.
  - `:no_such_slot` - there is no slot with that number. A pool with `mode: :spread` has no slots.
  - `:cordoned`, `:draining`, `:not_eligible` - the node accepts no new slots, or is not eligible
    for this one.
  - `:too_many_pins` - the node has the maximum number of pinned slots: 256, or one in a pool.
  - `:cancelled` - `uncordon/2` has ended a drain that waited for a node with a handoff.
  - `{:bad_request, request}` - the node runs a release that does not support the request.
  - `:timeout`, `:noproc`, `{:down, reason}` - the node did not reply, but may have received the
    request.
  - a list of these reasons by ring or pool, if the request targeted several.
  """
  @type error ::
          atom
          | {:bad_request, term}
          | {:down, term}
          | [{{:ring | :pool, Registry.name()}, error}]

  @kinds [:ring, :pool, :supervisor]

  @admin_timeout 5_000

  # How long to wait for a member's manager to appear, since it may have just started, and the
  # polling interval. Both in milliseconds.
  @manager_timeout 2_000
  @poll_interval 10

  # Mirrors the core's limit, where the reason is documented.
  @max_slots 4096

  # A day.
  @max_duration 86_400_000

  # ---- functions for `Tiebeam.Ring` and `Tiebeam.Pool`

  @doc false
  def max_slots, do: @max_slots

  @doc false
  # Validates the options that rings and pools share. `durations` must be milliseconds, and
  # `timeouts` may also be `:infinity`.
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
  def policy!(options), do: Policy.new!(options.placement, options.rebalance)

  @doc false
  def attributes!(options) do
    Arguments.check!(options, :weight, "a number from 1 to 1000", &Participant.weight?/1)

    labels = Participant.labels!(options.labels, "the option :labels")
    %Participant{weight: options.weight, labels: labels}
  end

  @doc """
  Returns the nodes that participate in a ring or pool, with their attributes, as seen by this
  node. Reads local tables, and never waits for another node.
  """
  @spec participants(task) :: %{node => participant}
  def participants({cluster, {:supervisor, name}}), do: participants({cluster, {:ring, name}})

  def participants({cluster, {kind, name}}) when kind in [:ring, :pool] do
    for {node, participant} <- View.participants(Manager.all(cluster, kind, name)),
        into: %{},
        do: {node, Participant.to_map(participant)}
  end

  @doc """
  Moves a slot to a node and pins it there.

  The node keeps the slot regardless of its share until it stops participating, the slot is moved
  again, or `unpin/2` is called. The slot counts towards the node's share. Blocks for up to ten
  seconds, until the participants have replied.
  """
  @spec move(task, slot, node) :: :ok | {:error, error}
  def move({_cluster, {kind, _name}} = task, slot, node)
      when kind in @kinds and is_integer(slot) and slot >= 0 and is_atom(node) do
    with :ok <- admin_request(task, node, {:pin, slot}, @admin_timeout),
         do: unpin(task, slot, &(&1 != node))
  end

  @doc """
  Removes the pin set by `move/3`. The slot stays on its node until other nodes are below their
  share. Blocks like `move/3`.
  """
  @spec unpin(task, slot) :: :ok | {:error, error}
  def unpin({_cluster, {kind, _name}} = task, slot)
      when kind in @kinds and is_integer(slot),
      do: unpin(task, slot, fn _node -> true end)

  defp unpin(task, slot, filter) do
    nodes =
      for {node, %{pinned: pinned}} <- participants(task), slot in pinned, filter.(node), do: node

    Enum.reduce(nodes, :ok, fn node, result ->
      with :ok <- admin_request(task, node, {:unpin, slot}, @admin_timeout), do: result
    end)
  end

  @doc """
  Cordons a node: it keeps its slots, but accepts no new ones. Waits up to five seconds for the
  node's reply.
  """
  @spec cordon(Tiebeam.name() | task, node) :: :ok | {:error, error}
  def cordon(target, node), do: admin_request(target, node, :cordon, @admin_timeout)

  @doc """
  Undoes `cordon/2` and `drain/3`, so that a node receives its share again. A drain that is under
  way completes first. Blocks like `cordon/2`.

  It does not undo the application's own `Tiebeam.Pool.drain/2` or `Tiebeam.Ring.drain/2`.
  """
  @spec uncordon(Tiebeam.name() | task, node) :: :ok | {:error, error}
  def uncordon(target, node), do: admin_request(target, node, :uncordon, @admin_timeout)

  @doc """
  Drains a node: it gracefully releases all slots, and accepts none until `uncordon/2`, or until
  the ring or pool is stopped and started there.

  Returns when the node is drained. After `timeout` milliseconds, returns `{:error, :timeout}`
  while draining continues.
  """
  @spec drain(Tiebeam.name() | task, node, timeout :: pos_integer) :: :ok | {:error, error}
  def drain(target, node, timeout \\ 30_000), do: admin_request(target, node, :drain, timeout)

  @doc "Sets a node's weight, from 1 to 1,000. Blocks like `cordon/2`."
  @spec weight(Tiebeam.name() | task, node, 1..1000) :: :ok | {:error, error}
  def weight(target, node, weight),
    do: admin_request(target, node, {:weight, weight}, @admin_timeout)

  @doc "Replaces a node's labels, given as for the `:labels` option. Blocks like `cordon/2`."
  @spec label(
          Tiebeam.name() | task,
          node,
          labels :: keyword | %{(binary | atom) => binary | atom}
        ) ::
          :ok | {:error, error}
  def label(target, node, labels),
    do:
      admin_request(
        target,
        node,
        {:labels, Participant.labels!(labels, "labels")},
        @admin_timeout
      )

  @doc """
  Rebalances immediately, ignoring the threshold, the cooldown and `:settle`. Also moves slots to
  preferred nodes. Returns once all nodes have received the request, within five seconds.
  """
  @spec rebalance(Tiebeam.name() | task) :: :ok | {:error, error}
  def rebalance(target) do
    target
    |> managers(fn _node -> true end)
    |> call_all(:rebalance, @admin_timeout)
    |> result(target)
  end

  defp admin_request(target, node, request, timeout) when is_atom(node) do
    case await_managers(target, node, now() + @manager_timeout) do
      [] -> {:error, :not_started}
      managers -> managers |> call_all(request, timeout) |> retry(target, node, request, timeout)
    end
  end

  defp admin_request(_target, node, _request, _timeout),
    do:
      raise(
        ArgumentError,
        "invalid node name: expected an atom such as :\"app@host\", got: #{inspect(node)}"
      )

  # A Rust participant that fails has a successor before it exits. Every request is idempotent.
  defp retry(replies, target, node, request, timeout) do
    replies
    |> Enum.map(fn
      {_task, {:error, {:down, {:nodedown, _node}}}} = reply ->
        reply

      {task, {:error, reason}} = reply when reason == :noproc or elem(reason, 0) == :down ->
        Process.sleep(@poll_interval)
        again = {cluster(target), task} |> managers(&(&1 == node)) |> call_all(request, timeout)
        if {task, :ok} in again, do: {task, :ok}, else: reply

      reply ->
        reply
    end)
    |> result(target)
  end

  defp await_managers(target, node, deadline) do
    with [] <- managers(target, &(&1 == node)),
         %Member{} <- Table.Members.get(cluster(target), node),
         true <- now() < deadline do
      Process.sleep(@poll_interval)
      await_managers(target, node, deadline)
    else
      managers when is_list(managers) -> managers
      _none -> []
    end
  end

  defp cluster({cluster, _task}), do: cluster
  defp cluster(cluster), do: cluster

  defp now, do: System.monotonic_time(:millisecond)

  defp managers({cluster, {:supervisor, name}}, filter),
    do: managers({cluster, {:ring, name}}, filter)

  defp managers({cluster, {kind, name}}, filter) when kind in [:ring, :pool] do
    for {pid, _metadata} <- Manager.all(cluster, kind, name),
        filter.(node(pid)),
        do: {{kind, name}, pid}
  end

  defp managers(cluster, filter) when is_atom(cluster) do
    for {:tiebeam, kind, name} when kind in [:ring, :pool] <- Enum.sort(Group.groups(cluster)),
        manager <- managers({cluster, {kind, name}}, filter),
        do: manager
  end

  defp call_all(managers, request, timeout) do
    calls =
      for {task, pid} <- managers,
          do: {task, Task.async(fn -> Forwarder.call_one(pid, request, timeout) end)}

    for {task, call} <- calls do
      case Task.await(call, :infinity) do
        {:ok, :ok} -> {task, :ok}
        {:ok, {:error, reason}} -> {task, {:error, reason}}
        {:ok, other} -> {task, {:error, other}}
        {:error, reason} -> {task, {:error, reason}}
      end
    end
  end

  defp result(replies, target) do
    case for {task, {:error, reason}} <- replies, do: {task, reason} do
      [] -> :ok
      [{_task, reason} | _] when is_tuple(target) -> {:error, reason}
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

  @doc false
  # Selects the node for a key by weighted rendezvous hashing.
  @spec route(Registry.name(), [{node, weight :: pos_integer}]) :: node | nil
  def route(key, nodes), do: Native.route(encode!(key), nodes)

  defp encode!(name) do
    case Name.encode(name) do
      {:ok, bytes} -> bytes
      {:error, reason} -> raise ArgumentError, Registry.describe(reason)
    end
  end
end
