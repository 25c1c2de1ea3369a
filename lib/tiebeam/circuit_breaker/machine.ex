defmodule Tiebeam.CircuitBreaker.Machine do
  @moduledoc false
  # The circuit breaker's pure state machine. Mirrors `circuit_breaker/machine.rs` in Rust. Time
  # is monotonic, in milliseconds.

  # `phase` is `{:closed, consecutive_failures}`, `{:open, until}` or
  # `{:half_open, running, successes}`, which counts trial calls. `epoch` counts phase changes. It
  # doubles as a call's permit, because a result counts only in the phase that admitted the call.
  #
  # At `overdue_at`, the running trials start another cooldown. Their results still count, or a slow
  # service could never close the breaker. After that cooldown they lose their places, which also
  # starts an epoch. `changed_in` is the epoch of the last phase change.
  @enforce_keys [:failures, :cooldown, :trials]
  defstruct @enforce_keys ++ [phase: {:closed, 0}, epoch: 0, changed_in: 0, overdue_at: 0]

  # Minimum time that a trial gets, so that a short cooldown does not pile up slow calls.
  @min_trial_time 1_000

  @type epoch :: non_neg_integer
  @type phase ::
          {:closed, non_neg_integer}
          | {:open, deadline :: integer}
          | {:half_open, non_neg_integer, non_neg_integer}
  @type t :: %__MODULE__{
          failures: pos_integer,
          cooldown: non_neg_integer,
          trials: pos_integer,
          phase: phase,
          epoch: epoch,
          changed_in: epoch,
          overdue_at: integer
        }

  @doc "Admits a call, or returns the remaining cooldown."
  @spec admit(t, now :: integer) :: {:ok, epoch, t} | {:error, milliseconds :: non_neg_integer, t}
  def admit(%{phase: {:closed, _failures}} = machine, _now), do: {:ok, machine.epoch, machine}

  def admit(machine, now) do
    case {machine.phase, cooldown_end(machine, now)} do
      {_phase, nil} ->
        admit_trial(machine, now)

      {_phase, deadline} when now < deadline ->
        {:error, deadline - now, machine}

      {{:open, _deadline}, _over} ->
        machine |> transition({:half_open, 0, 0}) |> admit_trial(now)

      {{:half_open, _overdue, n}, _over} ->
        admit_trial(%{machine | phase: {:half_open, 0, n}, epoch: machine.epoch + 1}, now)
    end
  end

  defp admit_trial(%{phase: {:half_open, running, n}, trials: trials} = machine, now)
       when running + n < trials do
    overdue_at = now + max(machine.cooldown, @min_trial_time)
    {:ok, machine.epoch, %{machine | phase: {:half_open, running + 1, n}, overdue_at: overdue_at}}
  end

  defp admit_trial(machine, _now), do: {:error, 0, machine}

  # The end of the cooldown that follows a failure or an overdue trial.
  defp cooldown_end(%{phase: {:open, deadline}}, _now), do: deadline

  defp cooldown_end(%{phase: {:half_open, running, _successes}} = machine, now),
    do: if(running > 0 and now >= machine.overdue_at, do: machine.overdue_at + machine.cooldown)

  @doc "Records the result of a call; `:abandoned` says nothing about the service."
  @spec record_outcome(t, epoch, :succeeded | :failed | :abandoned, now :: integer) :: t
  def record_outcome(%{epoch: epoch, changed_in: changed_in} = machine, permit, outcome, now)
      when permit >= changed_in and permit <= epoch do
    freed = if permit == epoch, do: 1, else: 0

    case {machine.phase, outcome} do
      {{:closed, _}, :succeeded} ->
        %{machine | phase: {:closed, 0}}

      {{:closed, n}, :failed} when n + 1 >= machine.failures ->
        open(machine, now)

      {{:closed, n}, :failed} ->
        %{machine | phase: {:closed, n + 1}}

      {{:half_open, _, n}, :succeeded} when n + 1 >= machine.trials ->
        transition(machine, {:closed, 0})

      {{:half_open, running, n}, :succeeded} ->
        %{machine | phase: {:half_open, running - freed, n + 1}}

      {{:half_open, _, _}, :failed} ->
        open(machine, now)

      {{:half_open, running, n}, :abandoned} ->
        %{machine | phase: {:half_open, running - freed, n}}

      _no_change ->
        machine
    end
  end

  def record_outcome(machine, _stale_epoch, _outcome, _now), do: machine

  @doc "Returns the state. An open breaker is half-open once the cooldown has elapsed."
  @spec state(t, now :: integer) :: Tiebeam.CircuitBreaker.state()
  def state(%{phase: {:closed, _}}, _now), do: :closed

  def state(machine, now),
    do: if(now < (cooldown_end(machine, now) || now), do: :open, else: :half_open)

  defp open(machine, now), do: transition(machine, {:open, now + machine.cooldown})

  defp transition(machine, phase) do
    epoch = machine.epoch + 1
    %{machine | phase: phase, epoch: epoch, changed_in: epoch}
  end
end
