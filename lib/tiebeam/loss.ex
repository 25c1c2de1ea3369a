defmodule Tiebeam.Loss do
  @moduledoc false
  # Logs and counts the states and the accepted casts that placed work loses. `node::loss` in
  # Rust has the same texts.
  #
  # The node that drops a state logs that, and emits the event. It is often about to exit, so the
  # total rises on the node that restarts the work.

  alias Tiebeam.{Table, Telemetry}
  alias Tiebeam.Server.Reporter

  @type work :: {:ring | :pool | :singleton | :dynamic_supervisor, name :: term}
  @type what :: :states | :casts
  @type cause ::
          :shutdown | :crash | :lease_lost | :conflict | :no_owner | :overflow | :handoff_failed

  @doc "Logs and counts a loss, without waiting for handlers. `detail` names the affected part."
  @spec report(Tiebeam.name(), work, what, non_neg_integer, cause, String.t() | nil) :: :ok
  def report(cluster, work, what, count, cause, detail \\ nil)
  def report(_cluster, _work, _what, 0, _cause, _detail), do: :ok

  def report(cluster, {kind, name} = work, what, count, cause, detail) do
    count(cluster, work, what, count, cause)
    kind = if kind == :dynamic_supervisor, do: :supervisor, else: kind

    Reporter.log(
      Table.Config.reporter(cluster),
      :warning,
      "#{inspect(cluster)}: the #{kind} #{inspect(name)} dropped #{amount(what, count)}" <>
        "#{if detail, do: " (#{detail})"}: #{explain(cause)}"
    )
  end

  defp amount(:states, 1), do: "1 state"
  defp amount(:casts, 1), do: "1 cast"
  defp amount(what, count), do: "#{count} #{what}"

  @doc "Counts a loss that the caller logs."
  @spec count(Tiebeam.name(), work, what, non_neg_integer, cause) :: :ok
  def count(_cluster, _work, _what, 0, _cause), do: :ok

  def count(cluster, {kind, name}, what, count, cause) do
    metadata = %{cluster: cluster, kind: kind, name: name, what: what, cause: cause}

    Table.if_running(:ok, fn ->
      if what == :casts, do: add(cluster, key(:casts), count)
      Telemetry.report([:lost], %{count: count}, metadata)
    end)
  end

  @doc "Counts a start of work without the state that it had."
  @spec missing_state(Tiebeam.name()) :: term
  def missing_state(cluster), do: Table.if_running(:ok, fn -> add(cluster, key(:states), 1) end)

  defp add(cluster, key, count), do: :ets.update_counter(cluster, key, count, {key, 0})

  @doc "Returns how many were lost since the cluster started on this node."
  @spec total(Tiebeam.name(), what) :: non_neg_integer
  def total(cluster, what) do
    case Table.read(cluster, fn -> :ets.lookup(cluster, key(what)) end) do
      [{_key, count}] -> count
      [] -> 0
    end
  end

  defp key(:states), do: :lost_states
  defp key(:casts), do: :lost_casts

  @doc "Describes a cause for the log."
  @spec explain(cause) :: String.t()
  def explain(:shutdown) do
    "a stop gave up, because it made no progress or reached its :shutdown_grace_period; if the " <>
      "work was only slow, raise that option or :release_timeout"
  end

  def explain(:crash), do: "its process crashed"
  def explain(:lease_lost), do: "this node lost its lease, and another node may have taken over"
  def explain(:conflict), do: "another node has run the same work"
  def explain(:no_owner), do: "no other node took over"
  def explain(:overflow), do: "its queue is full; use calls for backpressure"
  def explain(:handoff_failed), do: "the handoff failed"
end
