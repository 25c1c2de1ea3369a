defmodule Tiebeam.DynamicSupervisor.Report do
  @moduledoc false
  # The log messages and telemetry events about a supervisor's children.

  require Logger

  alias Tiebeam.{Registry, Telemetry}
  alias Tiebeam.DynamicSupervisor.{Child, Store}

  @doc "Reports a child that is kept although it does not run."
  @spec waiting(Store.place(), Registry.name(), Tiebeam.Native.child_exit(), reason :: term) ::
          :ok
  def waiting(place, id, :missing_code, reason),
    do:
      warn(
        place,
        "missing code for the child #{inspect(id)}, retrying: #{Exception.format_exit(reason)}"
      )

  def waiting(place, id, _exit, reason),
    do:
      warn(
        place,
        "the child #{inspect(id)} failed on this node, retrying: #{Exception.format_exit(reason)}"
      )

  @spec handing_on(Store.place(), Registry.name(), reason :: term) :: :ok
  def handing_on({_cluster, _name, partition} = place, id, reason) do
    warn(
      place,
      "failed to run the child #{inspect(id)}; moving partition #{partition} to another " <>
        "node, and accepting no new partitions for a while: #{Exception.format_exit(reason)}"
    )
  end

  @spec gave_up(Store.place(), Registry.name(), reason :: term, non_neg_integer, pos_integer) ::
          :ok
  def gave_up({cluster, name, _partition}, id, reason, max_restarts, max_seconds) do
    Logger.error(
      "#{inspect(cluster)}: the supervisor #{inspect(name)} gave up on the child " <>
        "#{inspect(id)}, which exited more than #{max_restarts} times in #{max_seconds} s on " <>
        "every node; start it again when the cause is fixed: #{Exception.format_exit(reason)}"
    )

    metadata = %{cluster: cluster, supervisor: name, id: id, reason: reason}
    Telemetry.report([:dynamic_supervisor, :gave_up], %{count: 1}, metadata)
  end

  @spec state_dropped(Store.place(), Registry.name(), reason :: atom, details :: String.t()) ::
          :ok
  def state_dropped({cluster, name, _partition} = place, id, reason, details) do
    warn(place, "dropped the handoff state of the child #{inspect(id)}: #{details}")
    metadata = %{cluster: cluster, supervisor: name, id: id, reason: reason}
    Telemetry.report([:dynamic_supervisor, :state_dropped], %{count: 1}, metadata)
  end

  @spec conflict(Store.place(), Registry.name()) :: :ok
  def conflict(place, id),
    do: state_dropped(place, id, :conflict, "another copy of the child has run longer")

  @spec not_deleted(Store.place(), Registry.name()) :: :ok
  def not_deleted(place, id),
    do:
      warn(
        place,
        "failed to delete the finished child #{inspect(id)} in time; it may start again"
      )

  @doc "Warns of anonymous functions in a specification, once for each function."
  @spec anonymous_functions(Tiebeam.DynamicSupervisor.t(), Child.t()) :: :ok
  def anonymous_functions({cluster, name}, child) do
    for function <- Child.anonymous_functions(child),
        key = {__MODULE__, Function.info(function, :module), Function.info(function, :name)},
        not :persistent_term.get(key, false) do
      :persistent_term.put(key, true)

      warn(
        {cluster, name, nil},
        "the child #{inspect(child.id)} has an anonymous function in its arguments, " <>
          "#{inspect(function)}, and cannot start after a release that changes the function's " <>
          "module; pass &Module.function/arity or plain data instead"
      )
    end

    :ok
  end

  defp warn({cluster, name, _partition}, text),
    do: Logger.warning("#{inspect(cluster)}: supervisor #{inspect(name)}: #{text}")
end
