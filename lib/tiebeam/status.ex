defmodule Tiebeam.Status do
  @moduledoc """
  This node's view of the cluster, for an operator. It is read from local tables, so it is
  available without a quorum. `Tiebeam.Plug` serves it as a web page.

  `LOG` is a node's last log index, which the leader knows. Without a quorum, the status asks each
  peer for its index.

  ## Failing work

  A child, singleton, pool worker or ring partition is failing after three crashes or failed
  starts on a node without a run of 5 s (a singleton: up to 10 s), or once it exceeds its restart
  limit. Every member's status lists it with its last exit reason, and also each state machine
  that is down. `/serving` and `/ready` are not affected.

  These exits do not count as crashes, because the work has finished:

  - `:normal` and `:shutdown`. But a singleton or pool worker of `type: :supervisor` that exits with
    `:shutdown` has failed, because that is how it gives up.
  - `{:shutdown, detail}`, where `detail` is `:normal`, `:ok`, `:done`, `:finished`, `:complete` or
    `:completed`, or a tuple that starts with one of these.
  - The exit of a `Tiebeam.Command` with status 0.

  The report ends with a run of 5 s, or when you stop the work. Except for a supervised child, it
  also ends with a successful start after failed starts, or 15 s after the work was due to restart
  on that node. If the node crashes, the report stays until the next owner reports the work, or for
  15 s after the failover.

  ## Work without an owner

  Every member reports a partition or singleton that has had no owner for 10 s, and a pool that
  has had no worker: in `tiebeam_unowned_work`, in the status, and with the warning
  `has no owner`. After a node's crash, the status lists it immediately.

  Work counts while a node takes part in it, even a drained node, and while its last node is down.
  Work that you have stopped on all nodes does not count, except for a supervisor whose children
  are stored in the Raft group: terminate them before you remove it. `/health` is not affected.

  ## Members and links

  A listed member that is dead is a warning, and so is a link that is down for 10 s, over which no
  names arrive. Neither fails a check.

  ## Missing voters

  The status warns while the Raft group has fewer voters than `voters:` or `expect:` calls for. A
  range calls for its lower end. But if the range allows three voters, two without a witness call
  for the third, because the loss of either stops both.
  """

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Status.{Checks, Inventory, JSON, Names, Recovery, Text}

  @counters ~w(sent sent_bytes received received_bytes probes probes_failed suspicions
               deaths evictions contested)a

  @doc """
  Prints the checks, the problems that the status page lists, the Raft group, the members, the
  singletons, this node's state machines and the failing work. In a release:

      bin/my_app rpc 'Tiebeam.Status.print(MyApp.Cluster)'

  After a loss of the quorum, it also asks the peers for their log indexes, and prints the command
  that forces a new Raft group on the node with the latest log.

  The format is for people, and may change. Scans the names, groups and locks. Raises
  `ArgumentError` if the cluster is not running on this node.
  """
  @spec print(Tiebeam.name()) :: :ok
  def print(cluster) do
    status = read(cluster)
    {log, command} = Recovery.read(cluster)
    IO.write([Text.format(status, Tiebeam.health(cluster)[:reason], log), Text.recovery(command)])
  end

  # Returns the same shape as a Rust node's `/status`.
  @doc false
  @spec read(Tiebeam.name(), readiness :: map) :: JSON.t()
  def read(cluster, %{members: members, leader: leader?} \\ %{members: 1, leader: false}) do
    unhealthy = Checks.troubles(cluster, :health)
    waits = List.first(Checks.troubles(cluster, {:ready, members, leader?}))
    membership = membership(cluster, Enum.map(unhealthy, & &1.text))
    inventory = Inventory.scan(cluster)
    uptime = System.monotonic_time() - :erlang.system_info(:start_time)

    %{
      node: node(),
      version: to_string(Application.spec(:tiebeam, :vsn)),
      uptime: System.convert_time_unit(uptime, :native, :millisecond) / 1000,
      connected: Enum.sort(Node.list()),
      processes: :erlang.system_info(:process_count),
      cluster: Map.merge(membership, Inventory.truncate(inventory)),
      waits: waits[:text],
      problems: problems(cluster, membership, inventory, unhealthy, waits)
    }
  end

  defp problems(cluster, membership, inventory, unhealthy, waits) do
    %{quorum: quorum, store: store} = membership
    texts = fn nodes -> Enum.map(nodes, &Atom.to_string/1) end

    with_status = fn status ->
      for(%{status: ^status} = it <- membership.members, do: "#{it.node}")
    end

    shares = Enum.flat_map(inventory.placement, & &1.nodes)
    observed = Table.Status.get(cluster)

    Native.status_problems(%{
      node: "#{node()}",
      has_left: "#{node()}" in with_status.(:left),
      unhealthy: unhealthy,
      not_ready: waits,
      unavailable: observed.unavailable,
      has_leader: membership.leader != nil,
      voters: quorum && %{quorum | voters: texts.(quorum.voters), lost: texts.(quorum.lost)},
      outdated: texts.(observed.outdated),
      dead_listed: texts.(observed.dead_listed),
      unlinked: texts.(observed.unlinked),
      alive: with_status.(:alive),
      suspects: with_status.(:suspect),
      avoided: for(it <- shares, it.reason not in [nil, :operator], do: "#{it.node}"),
      failing: inventory.failing,
      machines:
        for({name, error} <- Table.Machines.failing(cluster), do: {Names.text(name), error}),
      unowned: for(it <- inventory.unowned, do: {"#{it.kind}", it.name, it.children || 0}),
      halted: for(it <- inventory.singletons, it.state != :active, do: {it.name, "#{it.state}"}),
      witness_error: membership[:witness][:error],
      store: store && {store.bytes, store.limit}
    })
  end

  defp membership(cluster, troubles) do
    # First, so that the rest is no older than this says.
    overdue = Table.Status.overdue(cluster)
    members = Tiebeam.members(cluster)
    {leader, term} = Table.Status.leader(cluster)
    {voters, learners} = Table.Raft.members(cluster)

    %{quorum: quorum, store: store, zones: zones} = Table.Status.get(cluster)

    roles =
      Map.new(
        Enum.map(learners, &{&1, :learner}) ++
          Enum.map(voters, &{&1, :voter}) ++ [{leader, :leader}]
      )

    roles = Map.drop(roles, quorum[:lost] || [])
    local = Tiebeam.health(cluster)
    health = Map.take(local, [:multiplier, :stalls, :minority])

    Map.merge(Map.take(local, [:witness]), %{
      overdue: overdue,
      unavailable: local[:reason],
      members: Enum.map(members, &member(&1, roles[&1.node], zones[&1.node])),
      leader: leader,
      term: term,
      store: store,
      quorum: quorum,
      health: Map.merge(health, %{trouble: List.first(troubles), troubles: troubles}),
      metrics: Map.take(Tiebeam.metrics(cluster), @counters)
    })
  end

  defp member(member, role, zone) do
    round_trip = if member.status in [:alive, :suspect], do: member.round_trip

    member
    |> Map.take([:node, :kind, :status])
    |> Map.merge(%{role: role, zone: zone, round_trip: round_trip})
  end
end
