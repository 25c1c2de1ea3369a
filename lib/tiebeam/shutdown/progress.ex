defmodule Tiebeam.Shutdown.Progress do
  @moduledoc false
  # Watches one step of a stop, within the limits of `tiebeam_core::shutdown`.

  alias Tiebeam.Native

  @enforce_keys [:limit, :stall_timeout, :stalled, :at]
  defstruct @enforce_keys

  @type t :: %__MODULE__{
          limit: integer,
          stall_timeout: non_neg_integer,
          stalled: non_neg_integer,
          at: integer
        }

  @doc "Begins a step. A `timeout` that the user has set replaces the limit without progress."
  @spec watch(Native.stop_plan(), Native.stop_step(), timeout :: non_neg_integer | nil) :: t
  def watch(plan, step, timeout \\ nil) do
    {limit, shared} = Native.stop_limits(plan, step)
    at = now()

    %__MODULE__{
      limit: at + limit,
      stall_timeout: timeout || shared,
      stalled: plan.stalled,
      at: at
    }
  end

  @doc "Records that the step has made progress."
  @spec record(t) :: t
  def record(progress), do: %{progress | at: now()}

  @doc "Returns the milliseconds until the step gives up, unless it makes progress."
  @spec timeout(t) :: non_neg_integer
  def timeout(progress),
    do: max(min(progress.at + progress.stall_timeout, progress.limit) - now(), 0)

  @doc "Returns the time that the stop has wasted, if this step gives up now."
  @spec stalled(t) :: non_neg_integer
  def stalled(progress), do: progress.stalled + now() - progress.at

  defp now, do: System.monotonic_time(:millisecond)
end
