defmodule Tiebeam.Status.Checks do
  @moduledoc false
  # Runs the core's checks on this node, for `Tiebeam.Plug.Health` and the status.

  alias Tiebeam.{Native, Standalone, Table}
  alias Tiebeam.Net.Naming
  alias Tiebeam.Status.{Failing, Names}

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
  def failures(cluster, check), do: Enum.map(troubles(cluster, check), & &1.text)

  @doc "Like `failures/2`, with the topic of each reason, and its first `line` in the response."
  @spec troubles(Tiebeam.name(), check) :: [%{text: String.t(), topic: atom, line: String.t()}]
  def troubles(cluster, check) do
    health = Tiebeam.health(cluster)

    for outcome <- outcomes(cluster, check),
        outcome != :ok,
        do: trouble(outcome, check, health)
  end

  # The core of such a VM sees a sound cluster of one node.
  defp outcomes(cluster, check) do
    if Standalone.without_singletons?(cluster),
      do: [{:failed, "has no name, so it cannot reach its cluster; #{Naming.advice()}"}],
      else: outcomes(cluster, observation(cluster), check)
  end

  defp outcomes(cluster, observation, :health) do
    failing = Failing.entries(cluster)
    missing_code? = Enum.any?(failing, &match?({:child, _, _, _, %{missing_code: true}}, &1))
    observation = %{observation | has_missing_code: missing_code?}
    machines = for {name, _error} <- Table.Machines.failing(cluster), do: Names.text(name)
    troubles = Native.health_troubles(observation, failing_work(failing), machines)
    with [] <- unreadable_states(failing) ++ troubles, do: [:ok]
  end

  defp outcomes(cluster, observation, check) do
    outcome = Native.health_check(observation, check)

    if outcome == :ok and not Table.Machines.replayed?(cluster),
      do: [Native.health_check(%{observation | phase: :starting}, check)],
      else: [outcome]
  end

  defp failing_work(failing) do
    for {kind, name, _slot, node, _metadata} <- failing,
        kind in [:singleton, :pool, :ring] and node == node(),
        uniq: true,
        do: "#{kind} #{inspect(name)}"
  end

  defp unreadable_states(failing) do
    with [_ | _] = entries <- Enum.filter(failing, &match?(%{stored_state: true}, elem(&1, 4))) do
      for reason <- Native.unreadable_states(Failing.failures(entries), "#{node()}"),
          do: {:work, reason}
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

  defp trouble(outcome, check, health) do
    line = subject(outcome) <> describe(outcome, health.group)
    %{text: describe(outcome, check, health), topic: topic(outcome), line: line}
  end

  defp topic({topic, _reason}) when topic in [:no_quorum, :work], do: topic
  defp topic({:leaderless, _reason}), do: :no_leader
  defp topic(:no_leader), do: :no_leader
  defp topic(_outcome), do: :other

  defp subject(outcome) when is_tuple(outcome) or outcome == :raft_stopped, do: "this node "
  defp subject(_outcome), do: ""

  defp describe(outcome, {:ready, _members, _leader}, %{reason: reason} = health),
    do: "#{describe(outcome, health.group)}\nsingletons cannot run: #{reason}"

  defp describe(outcome, _check, health), do: describe(outcome, health.group)

  defp describe(:ok, _group), do: "ok"
  defp describe({_topic, reason}, _group), do: reason
  defp describe(:no_leader, _group), do: "no leader is known"

  defp describe(:raft_stopped, {:stopped, reason}),
    do: "has stopped participating in its Raft group: #{reason}"

  defp describe(:foreign_group, {:foreign, nodes}),
    do: "these nodes are in a different Raft group: #{Enum.join(nodes, ", ")}"

  # The server has written the table between the two reads.
  defp describe(:raft_stopped, _group), do: "has stopped participating in its Raft group"
  defp describe(:foreign_group, _group), do: "a connected node is in a different Raft group"
end
