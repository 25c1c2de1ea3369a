defmodule Tiebeam.Server.Carryover.Holder do
  @moduledoc false
  # Holds the rows of `Tiebeam.Server.Carryover` while the cluster is stopped. It has no supervisor,
  # and exits once the rows are taken, or all processes that they concern have exited.
  #
  # Outside an application, it also exits with the last of the cluster's ancestors. Nothing could
  # restart that cluster, so another of its name is a new one, such as the next test's.

  use GenServer

  @spec start(Tiebeam.name(), rows :: map, [pid], ancestors :: [pid]) :: GenServer.on_start()
  def start(cluster, rows, pids, ancestors) do
    ancestors = if :application.get_application() == :undefined, do: ancestors
    state = %{rows: rows, remaining: length(pids), ancestors: ancestors}
    GenServer.start(__MODULE__, {state, pids}, name: name(cluster), hibernate_after: 1_000)
  end

  @doc "Returns the rows, or `nil` if there are none."
  @spec take(Tiebeam.name()) :: map | nil
  def take(cluster) do
    GenServer.call(name(cluster), :take, :infinity)
  catch
    :exit, _no_holder -> nil
  end

  defp name(cluster), do: :"#{cluster}.Carryover"

  @impl true
  def init({state, pids}) do
    # An application that stops kills the processes that have its group leader.
    Process.group_leader(self(), Process.whereis(:init))
    Enum.each(pids, &Process.monitor/1)
    for pid <- state.ancestors || [], do: :erlang.monitor(:process, pid, tag: :ancestor)
    {:ok, state}
  end

  @impl true
  def handle_call(:take, _from, state),
    do: {:stop, :normal, unless(orphaned?(state), do: state.rows), state}

  @impl true
  def handle_info({:DOWN, _monitor, :process, _pid, _reason}, state),
    do: continue(%{state | remaining: state.remaining - 1})

  def handle_info(_message, state), do: continue(state)

  defp continue(state) do
    if state.remaining == 0 or orphaned?(state),
      do: {:stop, :normal, state},
      else: {:noreply, state}
  end

  defp orphaned?(state),
    do: state.ancestors != nil and not Enum.any?(state.ancestors, &Process.alive?/1)
end
