defmodule Tiebeam.DynamicSupervisor.Report do
  @moduledoc false
  # The log messages and telemetry events about a supervisor's children.

  alias Tiebeam.{Loss, Portable, Registry, Standalone, Table, Telemetry}
  alias Tiebeam.DynamicSupervisor.{Child, Config}
  alias Tiebeam.DynamicSupervisor.Partition.Core
  alias Tiebeam.Server.Reporter

  @typedoc """
  The details of the event behind a notice or reply: an exit, why a handoff failed, the lost nodes,
  or a previous owner's answer.
  """
  @type cause :: {Child.exit() | :answer, term} | String.t() | [node] | nil

  @type notice ::
          Core.notice()
          | :slow_stop
          | :reset
          | :handoff_failed
          | :unportable
          | :unanswered
          | :failing
          | :unreadable

  @pause_remedy "to outlast longer pauses without voters, raise :unresponsive_timeout"

  @doc """
  Emits a notice's telemetry event, and passes it to the manager, which calls `log/4` once for all
  notices of a kind. One fault can affect thousands of children.
  """
  @spec notify(Config.t(), manager :: pid, Registry.name(), notice, cause) :: term
  def notify(config, manager, id, notice, cause) do
    case {notice, cause} do
      {:gave_up, {_exit, reason}} -> emit(config, :gave_up, id, reason)
      {{:state_dropped, :busy}, _cause} -> emit(config, :state_dropped, id, :handoff_failed)
      {{:state_dropped, :too_large}, _cause} -> emit(config, :state_dropped, id, :handoff_failed)
      {{:state_dropped, :store_full}, _cause} -> emit(config, :state_dropped, id, :not_stored)
      {{:state_dropped, reason}, _cause} -> emit(config, :state_dropped, id, reason)
      _other -> :ok
    end

    with {:state_dropped, reason} <- notice, do: count(config, :states, 1, loss(reason, cause))
    if notice == :crashed_with_state, do: count(config, :states, 1, :crash)

    kind =
      if match?({:failing, {:missing_code, _}}, {notice, cause}), do: :missing_code, else: notice

    send(manager, {:notice, kind, {id, cause}})
  end

  @doc "Counts the casts of a `:casts_dropped` notice."
  @spec count_casts(Config.t(), non_neg_integer, cause) :: :ok
  def count_casts(config, count, cause),
    do: count(config, :casts, count, if(cause, do: loss(:interrupted, cause), else: :shutdown))

  defp count(_config, _what, _count, nil), do: :ok

  defp count(config, what, count, cause),
    do: Loss.count(config.cluster, {:dynamic_supervisor, config.name}, what, count, cause)

  # The application has asked for this one.
  defp loss(:start_failed, _cause), do: nil
  defp loss(reason, _cause) when reason in [:busy, :store_full, :not_stored], do: :shutdown
  defp loss(reason, _cause) when reason in [:handoff_failed, :too_large], do: :handoff_failed
  defp loss(:conflict, _cause), do: :conflict
  defp loss(:lost, _cause), do: :lease_lost
  defp loss(:interrupted, {_exit, :lease_expired}), do: :lease_lost
  defp loss(:interrupted, _cause), do: :crash

  @doc "Reports the states of a partition that has crashed, or whose manager has."
  @spec crashed(Config.t(), [Registry.name()], reason :: term) :: :ok
  def crashed(_config, [], _reason), do: :ok

  def crashed(config, [first | _] = ids, reason) do
    for id <- ids, do: emit(config, :state_dropped, id, :interrupted)
    count(config, :states, length(ids), :crash)
    log(config, {:state_dropped, :interrupted}, length(ids), [{first, {:interrupted, reason}}])
  end

  defp emit(%{cluster: cluster, name: name}, event, id, reason) do
    metadata = %{cluster: cluster, supervisor: name, id: id, reason: reason}

    Table.if_running(:ok, fn ->
      Telemetry.report([:dynamic_supervisor, event], %{count: 1}, metadata)
    end)
  end

  @doc "Logs `count` notices of one kind, given some of them."
  @spec log(Config.t(), kind :: term, count :: pos_integer, [{Registry.name(), cause}]) :: :ok
  def log(config, :gave_up, count, [{_id, cause} | _] = examples) do
    next =
      case config.on_give_up do
        :retry -> "retrying with backoff until it runs, or is terminated or replaced"
        :delete -> "start it again when the cause is fixed"
      end

    Reporter.log(
      Table.Config.reporter(config.cluster),
      :error,
      "#{inspect(config.cluster)}: the supervisor #{inspect(config.name)} gave up on " <>
        "#{children(count, examples)}, which exited more than #{config.max_restarts} times in " <>
        "#{config.max_seconds} s; #{next}#{details(cause)}"
    )
  end

  def log(config, kind, count, [{_id, cause} | _] = examples),
    do: warn({config.cluster, config.name}, text(kind, children(count, examples), cause))

  defp children(1, [{id, _cause}]), do: "the child #{inspect(id)}"

  defp children(count, examples) do
    ids = Enum.map_join(examples, ", ", fn {id, _cause} -> inspect(id) end)
    "#{count} children (#{ids}#{if count > length(examples), do: ", ..."})"
  end

  defp text(:failing, children, cause),
    do: "#{children} failed on this node, retrying#{details(cause)}"

  defp text(:missing_code, children, cause),
    do: "missing code for #{children}, retrying#{details(cause)}"

  defp text(:unreadable, children, cause) do
    "failed to start #{children} with the handoff state; keeping it, and failing /health until " <>
      "a rollback, a fix, or a discard with the command in the status#{details(cause)}"
  end

  defp text(:handoff_failed, children, text) do
    "failed to hand off #{children}; each stays on this node, and may lose its state when that " <>
      "stops: #{text}"
  end

  defp text(:unportable, children, text),
    do: "handed off #{children} with a value that may fail at its next use: #{text}"

  defp text(:state_consumed, children, _cause),
    do: "deleted the handoff state of #{children}, which exited normally while starting with it"

  defp text(:unanswered, children, _cause),
    do: "stopped #{children} with unanswered calls, which fail"

  defp text(:relocating, children, cause) do
    "failed to run #{children}; trying another node, and accepting no new partitions for a " <>
      "while#{details(cause)}"
  end

  defp text(:temporary_ended, children, _cause) do
    "not restarting #{children}: a temporary child ends with its node, and moves only in a " <>
      "graceful handoff with handoff/1"
  end

  defp text(:reset, children, _cause) do
    "stopped #{children} and dropped the state: after this node's lease had run out, each was " <>
      "busy, or had a task, a port or a socket, or a call that timed out"
  end

  defp text(:casts_dropped, children, _cause) do
    "dropped acknowledged casts to #{children}: each crashed or was stopped before it took " <>
      "them, or failed to start again"
  end

  defp text(:slow_stop, children, _cause) do
    "still waiting for #{children} to exit; the platform must wait for the whole :shutdown " <>
      "before it kills this node"
  end

  defp text(:shutdown_cut_short, children, _cause) do
    "killed #{children} before the end of the :shutdown: :release_timeout has passed, a stop " <>
      "gave up, or this node lost its Raft session"
  end

  defp text(:move_postponed, children, _cause) do
    "failed to move #{children}: the key-value store is full, or the state exceeds 8 MiB; " <>
      "each stays on this node, and moves later"
  end

  defp text(:moved_without_state, children, _cause) do
    "moved #{children} without the state: each restarts from its specification; implement " <>
      "handoff/1 with @behaviour Tiebeam.DynamicSupervisor"
  end

  defp text(:started_without_state, children, nodes) do
    "started #{children} without the state, because this node lost #{Enum.join(nodes, ", ")}; " <>
      "after a pause or a netsplit these are copies, whose changes will be dropped; " <>
      @pause_remedy
  end

  defp text(:crashed_with_state, children, _cause),
    do: "lost the state of #{children} in a crash; each restarts without its state, if at all"

  defp text(:copy_stopped, children, _cause) do
    "stopped a copy of #{children} and dropped its state: another node has run the same child " <>
      "or partition; " <> @pause_remedy
  end

  defp text(:not_deleted, children, _cause),
    do: "failed to delete #{children} in time; finished work may start again"

  defp text({:state_dropped, reason}, children, cause),
    do: "dropped the handoff state of #{children}: #{drop_reason(reason, cause)}"

  defp drop_reason(:handoff_failed, text), do: text

  defp drop_reason(:busy, _cause),
    do: "the child was busy for too long: " <> Loss.explain(:shutdown)

  defp drop_reason(:too_large, _cause), do: "it exceeds 8 MiB"
  defp drop_reason(:store_full, _cause), do: "the key-value store is full"

  defp drop_reason(:not_stored, _cause),
    do: "failed to store it for the next node: " <> Loss.explain(:shutdown)

  defp drop_reason(:start_failed, cause),
    do: "it is discarded, because the child fails to start with it#{details(cause)}"

  defp drop_reason(:conflict, _cause),
    do: "another copy of the child has run longer; " <> @pause_remedy

  defp drop_reason(:interrupted, {_exit, :lease_expired}),
    do: "the child was still busy after this node's lease had run out"

  defp drop_reason(:interrupted, cause), do: "the child had to stop immediately#{details(cause)}"

  defp drop_reason(:lost, _cause),
    do: "this node lost its Raft session, and the partition with it"

  defp details({_exit, reason}), do: ": " <> Exception.format_exit(reason)
  defp details(_none), do: ""

  @doc """
  Raises for an anonymous function, or a value that works on one VM only, in a specification that
  can outlive this VM. In any other, warns once for each function and each child module.
  """
  @spec check_arguments(Tiebeam.DynamicSupervisor.t(), Child.t()) :: :ok
  def check_arguments({cluster, name}, child) do
    functions =
      for function <- Child.anonymous_functions(child) do
        key = {__MODULE__, Function.info(function, :module), Function.info(function, :name)}
        {key, explain_function(child, function)}
      end

    problems = functions ++ local_values(child)

    if problems != [] and (not Standalone.standalone?() or Table.Config.durable?(cluster)),
      do: raise(ArgumentError, elem(hd(problems), 1))

    for {key, text} <- problems, not :persistent_term.get(key, false) do
      :persistent_term.put(key, true)
      warn({cluster, name}, text)
    end

    :ok
  end

  defp local_values(%{start: {module, _function, arguments}} = child) do
    for {:error, text} <- [Portable.check(arguments)] do
      {{__MODULE__, module},
       "a cluster cannot store the arguments of the child #{inspect(child.id)}: #{text}"}
    end
  end

  defp explain_function(child, function) do
    "the child #{inspect(child.id)} has an anonymous function in its arguments, " <>
      "#{inspect(function)}. A cluster refuses to store that, because it stops working when its " <>
      "module changes; pass &Module.function/arity or plain data instead"
  end

  defp warn({cluster, name}, text),
    do:
      Reporter.log(
        Table.Config.reporter(cluster),
        :warning,
        "#{inspect(cluster)}: supervisor #{inspect(name)}: #{text}"
      )
end
