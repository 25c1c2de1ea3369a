defmodule Tiebeam.Placement.Manager.Exclusion do
  @moduledoc false
  # Keeps BEAM and Rust nodes from sharing a dynamic supervisor: neither can start the other's
  # children. Nor can nodes with another `:consistency`, which store them elsewhere.
  # `tiebeam_core::placement::Side` decides which side runs it.

  import Tiebeam.Placement.Manager.State, only: [is_dynamic_supervisor: 1]

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Placement.{Eventual, Manager, Strong, View}
  alias Tiebeam.Placement.Manager.{Settings, State}

  @doc "Updates `excluded?` from the tables, and logs when this node becomes excluded."
  @spec check(State.t()) :: State.t()
  def check(%{manager: %{stored_kinds: nil}} = state), do: state

  def check(state) do
    Table.if_running(state, fn ->
      owners = other_owners(state)

      if owners && not state.excluded? do
        State.log(
          state,
          "this node gets no partitions of #{State.describe(state)}, which belongs to #{owners}"
        )
      end

      %{state | excluded?: owners != nil}
    end)
  end

  defp other_owners(%{manager: manager} = state) do
    cond do
      :consistency in state.mismatches and yields_consistency?(manager) ->
        "nodes with another :consistency; use the same on all"

      manager.claims == Strong and yields_to_rust?(manager) ->
        "Rust nodes; give the Elixir supervisor another name"

      true ->
        nil
    end
  end

  @doc "Returns the participants that can share the slots with this node."
  @spec sharing(participants, State.t()) :: participants when participants: %{node => term}
  def sharing(_participants, %{excluded?: true}), do: %{}

  def sharing(participants, %{manager: manager}) when is_dynamic_supervisor(manager),
    do: only(participants, manager.cluster, :beam)

  def sharing(participants, _state), do: participants

  @spec only(participants, Tiebeam.name(), :beam | :rust) :: participants
        when participants: %{node => term}
  def only(participants, cluster, kind),
    do: Map.filter(participants, fn {node, _attributes} -> kind(cluster, node) == kind end)

  defp yields_consistency?(%{cluster: cluster, name: name} = manager) do
    {others, own} =
      cluster
      |> Manager.all(:ring, name)
      |> Enum.split_with(&(:consistency in Settings.differences(manager, elem(&1, 1))))

    {side, opposite} =
      if manager.claims == Strong, do: {:strong, Eventual}, else: {:eventual, Strong}

    own = presence(manager, manager.claims, own)
    Native.yields_supervisor(side, own, presence(manager, opposite, others))
  end

  defp presence(%{cluster: cluster, name: name} = manager, claims, members) do
    held = map_size(claims.holders(cluster, :ring, name, manager.slots))
    eligible? = Manager.eligible?(cluster, name, manager.policy, View.participants(members))

    # Children in Raft may be left from an earlier deploy. Eventual ones show by their names.
    children? =
      if claims == Strong,
        do: eligible? and manager.stored_kinds.(cluster, name) != [],
        else: held > 0 and Table.Counts.names(cluster, name) > 0

    {children?, held, eligible?}
  end

  defp yields_to_rust?(%{cluster: cluster, name: name} = manager) do
    participants = cluster |> Manager.all(:ring, name) |> View.participants()
    holders = manager.claims.holders(cluster, :ring, name, manager.slots)
    held = Enum.frequencies_by(holders, fn {_slot, pid} -> kind(cluster, node(pid)) end)
    eligible? = &Manager.eligible?(cluster, name, manager.policy, only(participants, cluster, &1))

    # An unopposed incumbent need not decode children.
    if Map.keys(held) == [:beam] and not eligible?.(:rust) do
      false
    else
      stored = manager.stored_kinds.(cluster, name)
      presence = &{&1 in stored, Map.get(held, &1, 0), eligible?.(&1)}
      Native.yields_supervisor(:beam, presence.(:beam), presence.(:rust))
    end
  end

  defp kind(cluster, node),
    do: if(match?(%{kind: :rust}, Table.Members.get(cluster, node)), do: :rust, else: :beam)
end
