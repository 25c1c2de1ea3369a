defmodule Tiebeam.Placement.Release do
  @moduledoc false
  # Wraps the NIF's release protocol with its clock and timer. `tiebeam_core::placement::release`
  # has the events, the actions and the contract.

  alias Tiebeam.Native

  # The core's `MAX_URGENT`, in milliseconds.
  @max_urgent 5_000

  @enforce_keys [:resource, :origin, :wake]
  defstruct @enforce_keys ++ [:timer, stop?: false]

  @type t :: %__MODULE__{
          resource: Native.release(),
          origin: integer,
          wake: term,
          timer: {reference, deadline :: non_neg_integer} | nil,
          stop?: boolean
        }

  @doc """
  Begins a release. Whenever the caller receives the message `wake`, it must feed in `:woke`. A late
  one does no harm.
  """
  @spec new(Native.release_settings(), Native.release_mode(), wake :: term) ::
          {[Native.release_action()], t}
  def new(settings, mode, wake) do
    {resource, {actions, deadline}} = Native.release_new(settings, mode)
    stop? = match?({:stop, _plan}, mode)
    release = %__MODULE__{resource: resource, origin: now(), wake: wake, stop?: stop?}
    {actions, set_timer(release, deadline)}
  end

  @doc "Handles an event."
  @spec step(t, Native.release_event()) :: {[Native.release_action()], t}
  def step(release, event) do
    {actions, deadline} = Native.release_step(release.resource, now() - release.origin, event)
    stop? = release.stop? or match?({:escalated, {:stop, _plan}}, event)
    {actions, set_timer(%{release | stop?: stop?}, deadline)}
  end

  @doc "Returns whether a failed handoff leaves the unit running, instead of dropping its state."
  @spec may_fail?(t | nil) :: boolean
  def may_fail?(release), do: release != nil and not release.stop?

  @doc "Returns whether `:admit_urgent` applies to a call with this many milliseconds left."
  @spec urgent?(remaining :: term) :: boolean
  def urgent?(remaining), do: remaining <= @max_urgent

  @doc "Cancels the timer of a release that is no longer needed."
  @spec cancel(t) :: t
  def cancel(release), do: set_timer(release, nil)

  defp set_timer(%{timer: {_timer, deadline}} = release, deadline), do: release

  defp set_timer(release, deadline) do
    with {timer, _deadline} <- release.timer,
         do: Process.cancel_timer(timer, async: true, info: false)

    timer =
      deadline && Process.send_after(self(), release.wake, release.origin + deadline, abs: true)

    %{release | timer: timer && {timer, deadline}}
  end

  defp now, do: System.monotonic_time(:millisecond)
end
