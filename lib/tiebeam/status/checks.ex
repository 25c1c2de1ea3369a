defmodule Tiebeam.Status.Checks do
  @moduledoc false
  # Runs the core's checks on this node, for `Tiebeam.Plug.Health` and the status.

  alias Tiebeam.{Native, Standalone, Table}
  alias Tiebeam.Net.Naming
  alias Tiebeam.Registry.Reads.Scan
  alias Tiebeam.Status.Names

  @type check :: :serving | :health | {:ready, members :: pos_integer, leader? :: boolean}

  @doc "Returns whether a check passes, and the text of its response."
  @spec run(Tiebeam.name(), check) :: {boolean, String.t()}
  def run(cluster, check) do
    health = Tiebeam.health(cluster)
    outcomes = outcomes(cluster, check)

    {outcomes == [:ok],
     Enum.map_join(outcomes, &(subject(&1) <> describe(&1, check, health) <> "\n"))}
  end

  @doc "Returns the reasons why a check fails."
  @spec failures(Tiebeam.name(), check) :: [String.t()]
  def failures(cluster, check) do
    health = Tiebeam.health(cluster)

    for outcome <- outcomes(cluster, check),
        outcome != :ok,
        do: describe(outcome, check, health)
  end

  # The core of such a VM sees a sound cluster of one node.
  defp outcomes(cluster, check) do
    if Standalone.without_singletons?(cluster),
      do: [{:failed, "has no name, so it cannot reach its cluster; #{Naming.advice()}"}],
      else: outcomes(cluster, observation(cluster), check)
  end

  defp outcomes(cluster, observation, :health) do
    missing_code? =
      Enum.any?(Scan.failing(cluster), &match?({_, _, _, %{missing_code: true}}, &1))

    observation = %{observation | has_missing_code: missing_code?}
    machines = for {name, _error} <- Table.Machines.failing(cluster), do: Names.text(name)
    discard = unreadable_state(cluster)

    with [] <- Native.health_troubles(observation, failing_work(cluster), machines, discard),
         do: [:ok]
  end

  defp outcomes(cluster, observation, check) do
    outcome = Native.health_check(observation, check)

    if outcome == :ok and not Table.Machines.replayed?(cluster),
      do: [Native.health_check(%{observation | phase: :starting}, check)],
      else: [outcome]
  end

  defp failing_work(cluster) do
    for {kind, name, _slot, node, _metadata} <- Scan.failing_work(cluster),
        node == node(),
        uniq: true,
        do: "#{kind} #{inspect(name)}"
  end

  # Returns the arguments of `tiebeam discard` for the first work that fails with its state.
  defp unreadable_state(cluster) do
    partitions =
      for {:ring, name, slot, node, %{stored_state: true}} <- Scan.failing_work(cluster),
          node == node(),
          do: [name, slot]

    children =
      for {name, id, _node, %{stored_state: true}} <- Scan.failing(cluster), do: [name, id]

    with [_name, _id] = first <- Enum.min(partitions ++ children, fn -> nil end),
         do: Enum.map_join(first, " ", &argument/1)
  end

  # Quotes a name or an ID for a shell. The CLI reads Erlang's syntax.
  defp argument(term) do
    if (is_integer(term) or is_atom(term) or is_binary(term)) and
         "#{term}" =~ ~r"\A[A-Za-z0-9_.:/-]+\z" do
      "#{term}"
    else
      text = ~c"~0tp" |> :io_lib.format([term]) |> IO.chardata_to_string()
      "'#{String.replace(text, "'", "'\\''")}'"
    end
  end

  # The core's observation, with what only this host knows, or knows sooner.
  defp observation(cluster) do
    observation = Table.Status.get(cluster).observation

    phase =
      cond do
        stopping?(cluster) -> :stopping
        observation.accepts_traffic and Table.Readiness.syncing?(cluster) -> :starting
        true -> observation.phase
      end

    %{observation | phase: phase, readiness: Table.Readiness.get(cluster)}
  end

  defp stopping?(cluster) do
    match?({:stopping, _boot}, :init.get_status()) or
      match?(%{status: :left}, Tiebeam.member(cluster, node()))
  end

  defp subject(outcome) when is_tuple(outcome) or outcome == :raft_stopped, do: "this node "
  defp subject(_outcome), do: ""

  defp describe(outcome, {:ready, _members, _leader}, %{reason: reason} = health),
    do: "#{describe(outcome, health.group)}\nsingletons cannot run: #{reason}"

  defp describe(outcome, _check, health), do: describe(outcome, health.group)

  defp describe(:ok, _group), do: "ok"
  defp describe({:failed, reason}, _group), do: reason
  defp describe(:no_leader, _group), do: "no leader is known"

  defp describe(:raft_stopped, {:stopped, reason}),
    do: "has stopped participating in its Raft group: #{reason}"

  defp describe(:foreign_group, {:foreign, nodes}),
    do: "these nodes are in a different Raft group: #{Enum.join(nodes, ", ")}"

  # The server has written the table between the two reads.
  defp describe(:raft_stopped, _group), do: "has stopped participating in its Raft group"
  defp describe(:foreign_group, _group), do: "a connected node is in a different Raft group"
end
