defmodule Tiebeam.Placement.Manager.Settings do
  @moduledoc false
  # Compares the settings that must be the same on all participants. Each publishes a digest of them
  # (`tiebeam_core::placement::SharedSettings`). One that publishes none matches any.

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Placement.{Eventual, Manager, Policy, Strong}
  alias Tiebeam.Placement.Manager.State
  alias Tiebeam.Registry.Name

  @doc "Adds the digest to the metadata of a ring or pool."
  @spec put_digest(Manager.t()) :: Manager.t()
  def put_digest(%{kind: :singleton} = manager), do: manager

  def put_digest(%{policy: policy} = manager) do
    replicas = if manager.kind == :pool and manager.slots != :local, do: manager.slots, else: 0

    digest =
      Native.settings_digest(
        manager.claims == Eventual,
        replicas,
        manager.followers,
        Policy.to_native(policy),
        encode(policy.away_from)
      )

    put_in(manager.metadata[:settings], digest)
  end

  defp encode(name) do
    case name != nil and Name.encode(name) do
      {:ok, bytes} -> bytes
      _none -> ""
    end
  end

  @doc "Names the settings in which a participant with this metadata differs from the manager."
  @spec differences(Manager.t(), metadata :: map) :: [atom]
  def differences(%{metadata: %{settings: own}}, %{settings: other})
      when is_binary(other) and other != own,
      do: Native.differing_settings(own, other)

  def differences(_manager, _metadata), do: []

  @doc "Updates `mismatches` from the tables, and logs each setting that has begun to differ."
  @spec check(State.t()) :: State.t()
  def check(%{manager: manager} = state) do
    mismatches = Table.if_running(state.mismatches, fn -> mismatches(manager) end)

    for setting <- mismatches -- state.mismatches do
      State.log(
        state,
        "the option :#{setting} of #{State.describe(state)} differs between nodes; " <>
          "use the same on all"
      )
    end

    %{state | mismatches: mismatches}
  end

  # The standbys of a strong singleton publish nothing, so only its claim reveals them.
  defp mismatches(%{kind: :singleton, cluster: cluster, name: name}),
    do: if(Strong.holder(cluster, :singleton, name, 0), do: [:consistency], else: [])

  defp mismatches(manager) do
    for {_pid, metadata} <- Manager.all(manager.cluster, manager.kind, manager.name),
        setting <- differences(manager, metadata),
        uniq: true,
        do: setting
  end
end
