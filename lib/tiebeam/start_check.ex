defmodule Tiebeam.StartCheck do
  @moduledoc false
  # Refuses valid options under which this node, with its current name, would lose its data or
  # take itself for the only node.

  alias Tiebeam.{Native, Options, Standalone}
  alias Tiebeam.Net.Naming
  alias Tiebeam.Raft.Store

  @doc "Returns an error that says which line to add, if the node must stay out of the Raft group."
  @spec run(Options.t()) :: :ok | {:error, String.t()}
  def run(options) do
    case Enum.filter([storage(options), node_list(options)], &is_binary/1) do
      [] -> :ok
      problems -> {:error, Enum.join(problems, ". Also, ") <> development_advice(options)}
    end
  end

  defp storage(options) do
    may_vote? = node() in options.voters or (options.expect > 0 and options.voter)

    if may_vote? and not options.storage_chosen? and not without_keys?(options) do
      "a node that may vote needs a data directory; add `data_dir: \"/path/on/a/volume\"` to the " <>
        "options of Tiebeam in application.ex, or `data_dir: :memory` if all data may be lost " <>
        "when the nodes stop. Beside nodes with disks, a node with expect: should set " <>
        "voter: false instead"
    end
  end

  # Such a VM has no keys to lose until it gets a name.
  defp without_keys?(options) do
    Naming.private?() and
      (Options.needs_peers?(options) or Standalone.script_with?(Options.listed(options)))
  end

  # Nothing can connect a VM without a name. The nodes of `Tiebeam.Test` have their own epmd and
  # cookie, so they can meet no Raft group that the test has not started.
  defp node_list(options) do
    exempt? =
      Naming.private?() or Standalone.standalone?() or
        Application.get_env(:tiebeam, :test_node) == true

    if not exempt? and refusal(options, false), do: refusal(options, has_data?(options))
  end

  defp refusal(options, has_data?) do
    Native.discovery_refusal(Atom.to_string(node()), %{
      expect: options.expect,
      may_vote: options.voter,
      has_list: options.join != [] or options.discovery != [],
      has_witness: options.witness != nil,
      has_data: has_data?
    })
  end

  defp has_data?(%{data_dir: :memory}), do: false

  defp has_data?(options),
    do: Store.has_data?(options.data_dir, options.cluster, Options.new_member_id())

  # One line solves both problems, but would keep listed nodes apart.
  defp development_advice(options) do
    setting =
      if Options.listed(options) == :none, do: "standalone: true", else: "data_dir: :memory"

    ". In tests and development, it is enough to #{Standalone.config_advice(setting)}"
  end
end
