defmodule Tiebeam.Status.Recovery do
  @moduledoc false
  # Finds the most recent copy of the Raft log after a loss of the quorum. It may be on a Rust
  # node, where an operator can run no command.

  alias Tiebeam.{Leader, Raft, Table}

  # How long the status waits for the peers, in milliseconds.
  @timeout 2_000

  @doc """
  Returns the known log indexes by node. Without a quorum, also returns the code that forces a new
  Raft group on the node with the latest log.
  """
  @spec read(Tiebeam.name()) :: {%{node => integer | nil}, command :: String.t() | nil}
  def read(cluster) do
    local =
      with {:ok, members} <- Leader.members(cluster),
           do: Map.new(members, &{&1.node, &1.matched}),
           else: (_error -> %{})

    if quorum_lost?(Table.Status.get(cluster).observation) do
      {Map.merge(local, peer_indexes(cluster)), command(cluster)}
    else
      {local, nil}
    end
  end

  # The indexes of two Raft groups are not comparable.
  defp quorum_lost?(observation) do
    observation.readiness in [:joining, :ready] and observation.is_stalled and
      2 * observation.alive_voters <= observation.voters and
      not (observation.is_leader_alive or observation.is_led_elsewhere) and
      not observation.sees_foreign_group
  end

  defp peer_indexes(cluster) do
    peers = for %{status: :alive, node: node} <- Tiebeam.members(cluster), do: node
    {replies, _silent} = GenServer.multi_call(peers, Table.process(cluster), :voters, @timeout)

    for {node, {:ok, members}} <- replies,
        %{node: ^node, matched: index} when is_integer(index) <- members,
        into: %{},
        do: {node, index}
  end

  defp command(cluster) do
    case Raft.request(cluster, :latest_log, @timeout) do
      {:members, [%{node: node}]} ->
        "Tiebeam.Leader.force_new_cluster(#{inspect(cluster)}, node: #{inspect(node)}, i_know: true)"

      _unknown ->
        nil
    end
  end
end
