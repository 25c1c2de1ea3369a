defmodule Tiebeam.Placement.Absence do
  @moduledoc false
  # Logs a hint about work that no node has started, which is usually a misspelt name.
  # `Spec::warn_if_unknown` in Rust has the same rule.

  alias Tiebeam.Placement.Manager
  alias Tiebeam.Server.Reporter
  alias Tiebeam.Table

  @doc "Returns the error of a call that has found no process. Logs the hint once for each name."
  @spec error({Tiebeam.name(), term}, :ring | :pool | :singleton, reason) :: {:error, reason}
        when reason: atom
  def error({cluster, name}, kind, reason) do
    if Table.if_running(false, fn ->
         unknown?(cluster, kind, name) and Table.Started.put_new(cluster, kind, name)
       end) do
      label = if kind == :ring, do: "ring or supervisor", else: kind

      Reporter.log(
        Table.Config.reporter(cluster),
        :warning,
        "no node of #{inspect(cluster)} has run the #{label} #{inspect(name)} since this node " <>
          "joined; check its name, and that it is in a supervision tree"
      )
    end

    {:error, reason}
  end

  defp unknown?(cluster, kind, name) do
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
