defmodule Tiebeam.Status do
  @moduledoc """
  This node's view of the cluster, for an operator. It is read from local tables, so it is
  available without a quorum. `Tiebeam.Plug` serves it as a web page.
  """

  alias Tiebeam.Plug.Health
  alias Tiebeam.Status.{Inventory, JSON, Recovery, Text}
  alias Tiebeam.Table

  @counters ~w(sent sent_bytes received received_bytes probes probes_failed suspicions
               deaths evictions contested)a

  @doc """
  Prints the checks, the Raft group, the members, the singletons, this node's state machines and
  the failing work. In a release:

      bin/my_app rpc 'Tiebeam.Status.print(MyApp.Cluster)'

  After a loss of the quorum, it also asks the peers for their log indexes, and prints the command
  that forces a new Raft group on the node with the latest log.

  The format is for people, and may change. Scans the names, groups and locks. Raises
  `ArgumentError` if the cluster is not running on this node.
  """
  @spec print(Tiebeam.name()) :: :ok
  def print(cluster) do
    status = read(cluster, Health.init(cluster: cluster))
    {log, command} = Recovery.read(cluster)
    IO.write([Text.format(status, Tiebeam.health(cluster)[:reason], log), Text.recovery(command)])
  end

  # Returns the same shape as a Rust node's `/status`.
  @doc false
  @spec read(Tiebeam.name(), Health.options()) :: JSON.t()
  def read(cluster, checks) do
    [unhealthy, not_ready] = Health.failures(checks)
    uptime = System.monotonic_time() - :erlang.system_info(:start_time)

    %{
      node: node(),
      version: to_string(Application.spec(:tiebeam, :vsn)),
      uptime: System.convert_time_unit(uptime, :native, :millisecond) / 1000,
      connected: Enum.sort(Node.list()),
      processes: :erlang.system_info(:process_count),
      cluster: Map.merge(membership(cluster, unhealthy), Inventory.read(cluster)),
      waits: List.first(not_ready)
    }
  end

  defp membership(cluster, troubles) do
    # First, so that the rest is no older than this says.
    overdue = Table.Status.overdue(cluster)
    members = Tiebeam.members(cluster)
    {leader, term} = Table.Raft.leader(cluster)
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
