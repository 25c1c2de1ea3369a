defmodule Tiebeam.Table.Members do
  @moduledoc false
  # The membership view, with this node's health and metrics. Only the server writes it.
  #
  # The table also has rows for local names. A member's key is `{:member, node}`, so that a listing
  # reads only that range.

  import Tiebeam.Table, only: [members_of: 1, read: 2]

  alias Tiebeam.Member

  @doc "Returns all members, ordered by name."
  @spec list(atom) :: [Member.t()]
  def list(cluster) do
    spec = [{{{:member, :_}, :"$1"}, [], [:"$1"]}]
    read(cluster, fn -> :ets.select(members_of(cluster), spec) end)
  end

  @spec get(atom, node) :: Member.t() | nil
  def get(cluster, node) do
    case read(cluster, fn -> :ets.lookup(members_of(cluster), {:member, node}) end) do
      [{_key, member}] -> member
      [] -> nil
    end
  end

  @spec suspect?(atom, node) :: boolean
  def suspect?(cluster, node), do: match?(%Member{status: :suspect}, get(cluster, node))

  @spec health(atom) :: Tiebeam.health()
  def health(cluster) do
    health = status(cluster, :health)

    # The core only knows that nobody replies, and would suspect the cookie.
    with %{reason: _reason} <- health,
         {_node, problem} <- Tiebeam.Table.Status.name_mismatch(cluster),
         :founding <- Tiebeam.Table.Readiness.get(cluster),
         do: %{health | reason: problem},
         else: (_other -> health)
  end

  @spec metrics(atom) :: Tiebeam.metrics()
  def metrics(cluster), do: status(cluster, :metrics)

  defp status(cluster, key),
    do: read(cluster, fn -> :ets.lookup_element(members_of(cluster), {:vital, key}, 2) end)

  @spec put(atom, Member.t()) :: true
  def put(cluster, member), do: :ets.insert(members_of(cluster), row(member))

  @spec delete(atom, Member.t()) :: true
  def delete(cluster, member), do: :ets.delete(members_of(cluster), {:member, member.node})

  @doc "Writes the values that change without an event: round-trip times, health and metrics."
  @spec refresh(atom, [Member.t()], Tiebeam.health(), Tiebeam.metrics()) :: true
  def refresh(cluster, members, health, metrics) do
    status = [{{:vital, :health}, health}, {{:vital, :metrics}, metrics}]
    :ets.insert(members_of(cluster), status ++ Enum.map(members, &row/1))
  end

  defp row(member), do: {{:member, member.node}, member}
end
