defmodule Tiebeam.Status do
  @moduledoc false
  # Status page data, in the same shape as the CLI's `/status`. It is read from local tables, so
  # it is available without a quorum.

  alias Tiebeam.Status.{Inventory, JSON}
  alias Tiebeam.Table

  @counters ~w(sent sent_bytes received received_bytes probes probes_failed suspicions
               deaths evictions contested)a

  @doc "Reads the status. `checks` holds any health and readiness failure reasons."
  @spec read(Tiebeam.name(), trouble: String.t() | nil, waits: String.t() | nil) :: JSON.t()
  def read(cluster, checks) do
    uptime = System.monotonic_time() - :erlang.system_info(:start_time)

    %{
      node: node(),
      version: to_string(Application.spec(:tiebeam, :vsn)),
      uptime: System.convert_time_unit(uptime, :native, :millisecond) / 1000,
      connected: Enum.sort(Node.list()),
      processes: :erlang.system_info(:process_count),
      cluster: Map.merge(membership(cluster, checks[:trouble]), Inventory.read(cluster)),
      waits: checks[:waits]
    }
  end

  defp membership(cluster, problem) do
    members = Tiebeam.members(cluster)
    {leader, term} = Table.Raft.leader(cluster)
    {voters, learners} = Table.Raft.members(cluster)

    roles =
      Map.new(
        Enum.map(learners, &{&1, :learner}) ++
          Enum.map(voters, &{&1, :voter}) ++ [{leader, :leader}]
      )

    local = Tiebeam.health(cluster)
    health = Map.take(local, [:multiplier, :stalls, :minority])

    Map.merge(Map.take(local, [:witness]), %{
      members: Enum.map(members, &member(&1, roles[&1.node])),
      leader: leader,
      term: term,
      quorum: quorum(voters, members, local[:witness]),
      health: Map.put(health, :trouble, problem),
      metrics: Map.take(Tiebeam.metrics(cluster), @counters)
    })
  end

  defp member(member, role),
    do: member |> Map.take([:node, :kind, :status, :round_trip]) |> Map.put(:role, role)

  defp quorum([], _members, _witness), do: nil

  defp quorum(voters, members, witness) do
    alive = Enum.count(members, &(&1.status == :alive and &1.node in voters))
    needed = div(length(voters), 2) + 1
    votes = if witness[:can_take_over], do: alive + 1, else: alive
    %{voters: voters, alive: alive, needed: needed, tolerates: max(votes - needed, 0)}
  end
end
