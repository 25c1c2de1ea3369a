defmodule Tiebeam.Placement.Manager.Starts do
  @moduledoc false
  # Delays the reply to `:which_children` until the starts in progress have finished, as an OTP
  # supervisor does. A hot upgrade would otherwise skip a child whose old `init/1` is running.

  require Logger

  alias Tiebeam.Descendants.Suspender

  # A start may never finish, and must not block tools forever. In milliseconds, like a pool's
  # default `:start_timeout`.
  @timeout 30_000

  # How often suspended work is checked, in milliseconds.
  @poll_interval 100

  @doc "Waits until these runners have started their children or exited."
  @spec await(runners :: [pid], caller :: pid, timeout :: non_neg_integer) :: :ok
  def await(runners, caller, timeout \\ @timeout) do
    began = now()

    # A child that lists its siblings while it starts would wait for itself.
    if not descends?(caller, runners) do
      if Enum.any?(runners, &late?(&1, began + timeout)) do
        Logger.warning(
          "which_children omits children that are still starting after #{timeout} ms; " <>
            "a hot upgrade does not call their code_change/3"
        )
      end

      await_leases(began, Process.monitor(caller))
    end

    :ok
  end

  defp descends?(pid, runners) when is_pid(pid) and node(pid) == node() do
    case Process.info(pid, :parent) do
      {:parent, parent} -> pid in runners or descends?(parent, runners)
      nil -> false
    end
  end

  defp descends?(_other, _runners), do: false

  # A runner reads no messages while its child starts.
  defp late?(runner, deadline) do
    GenServer.call(runner, :which_children, max(deadline - now(), 0))
    false
  catch
    :exit, {reason, _call} -> reason == :timeout
  end

  # The caller may have listed another supervisor's children before their lease ran out. An upgrade
  # would resume them beside their successors, so it must wait until they are resumed or stopped.
  defp await_leases(began, monitor) do
    if Suspender.holds_since?(began) do
      receive do
        {:DOWN, ^monitor, :process, _caller, _reason} -> :ok
      after
        @poll_interval -> await_leases(began, monitor)
      end
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
end
