defmodule Tiebeam.Placement.Absence do
  @moduledoc false
  # Tells work that no node has started, which is usually a misspelt name, from an outage.
  # `Spec::is_never_started` in Rust has the same rule.

  alias Tiebeam.Placement.Manager
  alias Tiebeam.Table

  @doc "Returns the error of a call that has found no process: `outage`, unless it is a mistake."
  @spec error({Tiebeam.name(), term}, :ring | :pool | :singleton, outage :: atom) ::
          {:error, atom | {:never_started, String.t()}}
  def error({cluster, name}, kind, outage) do
    if Table.if_running(false, fn -> never_started?(cluster, kind, name) end) do
      label = if kind == :ring, do: "ring or supervisor", else: kind

      {:error,
       {:never_started,
        "no node of #{inspect(cluster)} has run the #{label} #{inspect(name)} since this node " <>
          "joined; check its name, and that it is in a supervision tree"}}
    else
      {:error, outage}
    end
  end

  defp never_started?(cluster, kind, name) do
    not Table.Started.member?(cluster, kind, name) and
      Manager.whereis(cluster, kind, name) == nil and
      Manager.holder(cluster, kind, name, 0) == nil and sees_all_nodes?(cluster)
  end

  # The work may belong to a node that is away. A lone node without a Raft group cannot tell
  # whether it has peers.
  defp sees_all_nodes?(cluster) do
    members = Table.Members.list(cluster)

    Enum.all?(members, &(&1.status == :alive)) and
      case Table.Readiness.get(cluster) do
        nil -> length(members) > 1
        readiness -> readiness == :ready
      end
  end
end
