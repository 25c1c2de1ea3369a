defmodule Tiebeam.Placement.Manager.NodeKind do
  @moduledoc false
  # Keeps BEAM and Rust nodes from sharing a dynamic supervisor: neither can start the other's
  # children. `tiebeam_core::placement::Presence` decides which kind runs it.

  import Tiebeam.Placement.Manager.State, only: [is_dynamic_supervisor: 1]

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Placement.{Manager, View}
  alias Tiebeam.Placement.Manager.State

  @doc "Updates `excluded?` from the tables, and logs when this node becomes excluded."
  @spec check(State.t()) :: State.t()
  def check(%{manager: %{stored_kinds: nil}} = state), do: state

  def check(%{manager: manager} = state) do
    excluded? = Table.if_running(state.excluded?, fn -> excluded?(manager) end)

    if excluded? and not state.excluded? do
      State.log(
        state,
        "this node gets no partitions of the supervisor #{inspect(manager.name)}, which belongs " <>
          "to Rust nodes; give the Elixir supervisor another name"
      )
    end

    %{state | excluded?: excluded?}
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

  defp excluded?(%{cluster: cluster, name: name} = manager) do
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
      Native.yields_supervisor(presence.(:beam), presence.(:rust))
    end
  end

  defp kind(cluster, node),
    do: if(match?(%{kind: :rust}, Table.Members.get(cluster, node)), do: :rust, else: :beam)
end
