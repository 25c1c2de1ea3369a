defmodule Tiebeam.Shutdown do
  @moduledoc false
  # The record of this node's stop, from which each step takes its plan. The rules are in the
  # core's `StopRecord`.
  #
  # The children of a supervision tree stop one after another, and none knows whether the whole
  # node stops. While the VM is stopping, all clusters share one record. Before that, each has its
  # own, and each stop counts its own time.

  alias Tiebeam.{Native, Table}

  # The core's default, in milliseconds.
  @default_grace_period 100_000

  @doc "Returns the default of `:shutdown_grace_period`."
  @spec default_grace_period() :: pos_integer
  def default_grace_period, do: @default_grace_period

  @doc "Creates the record of a cluster whose server starts."
  @spec init(Tiebeam.name(), grace_period :: pos_integer) :: true
  def init(cluster, grace_period),
    do: :ets.insert(cluster, {:shutdown, Native.stop_record_new(), grace_period})

  @doc "Runs `fun` as a step of the node's stop, or as a stop of its own while the VM runs on."
  @spec run(Tiebeam.name(), (-> result)) :: result when result: term
  def run(cluster, fun) do
    record = record(cluster)
    Process.put(__MODULE__, now())
    step(record, :enter)

    try do
      fun.()
    after
      step(record, :exit)
      Process.delete(__MODULE__)
    end
  end

  @doc "Returns the plan for a step that begins now."
  @spec plan(Tiebeam.name()) :: Native.stop_plan()
  def plan(cluster), do: read(cluster, :read)

  @doc "Like `plan/1`, for a ring or a supervisor. See the core's `StopPlan::for_state`."
  @spec state_plan(Tiebeam.name()) :: Native.stop_plan()
  def state_plan(cluster) do
    can_store? = fn ->
      elem(Table.Status.leader(cluster), 0) != nil or not Table.Config.group?(cluster)
    end

    read(cluster, if(Table.if_running(false, can_store?), do: :read_for_state, else: :read))
  end

  defp read(cluster, event) do
    {plan, _saving?} = step(record(cluster), event)
    now = now()
    if stopping?(), do: plan, else: %{plan | elapsed: now - Process.get(__MODULE__, now)}
  end

  @doc "Returns the plan of a stop that shares nothing with others, such as a step-down."
  @spec own_plan(Tiebeam.name()) :: Native.stop_plan()
  def own_plan(cluster), do: %{plan(cluster) | elapsed: 0, stalled: 0}

  @doc "Records the time that the stop has wasted in all, once a step has given up."
  @spec stalled(Tiebeam.name(), milliseconds :: non_neg_integer) :: :ok
  def stalled(cluster, total) do
    step(record(cluster), {:stalled, total})
    :ok
  end

  @doc "Returns whether a step of the node's stop is under way. Notices the start of that stop."
  @spec saving?(Tiebeam.name()) :: boolean
  def saving?(cluster), do: elem(step(record(cluster), :read), 1)

  defp record(cluster) do
    {own, grace_period} =
      case Table.if_running([], fn -> :ets.lookup(cluster, :shutdown) end) do
        [{:shutdown, record, grace_period}] -> {record, grace_period}
        [] -> {Native.stop_record_new(), @default_grace_period}
      end

    if stopping?(),
      do: tap({node_record(), grace_period}, &step(&1, :begin)),
      else: {own, grace_period}
  end

  defp node_record do
    :persistent_term.get(__MODULE__, nil) ||
      tap(Native.stop_record_new(), &:persistent_term.put(__MODULE__, &1))
  end

  defp step({record, grace_period}, event),
    do: Native.stop_record_step(record, now(), grace_period, event)

  defp stopping?, do: match?({:stopping, _boot}, :init.get_status())

  defp now, do: div(Native.now(), 1000)
end
