defmodule Tiebeam.CircuitBreaker.Machine do
  @moduledoc false
  # The circuit breaker's pure state machine. Mirrors `circuit_breaker/machine.rs` in Rust. Time
  # is monotonic, in milliseconds.

  # `phase` is `{:closed, consecutive_failures}`, `{:open, until}` or
  # `{:half_open, running, successes}`, which counts trial calls. `epoch` counts phase changes. It
  # doubles as a call's permit, because a result counts only in the phase that admitted the call.
  @enforce_keys [:failures, :cooldown, :trials]
  defstruct @enforce_keys ++ [phase: {:closed, 0}, epoch: 0]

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
          epoch: epoch
        }

  @doc "Admits a call, or returns the remaining cooldown."
  @spec admit(t, now :: integer) :: {:ok, epoch, t} | {:error, milliseconds :: non_neg_integer, t}
  def admit(%{phase: {:closed, _failures}} = machine, _now), do: {:ok, machine.epoch, machine}

  def admit(%{phase: {:open, deadline}} = machine, now) when now < deadline,
    do: {:error, deadline - now, machine}

  def admit(%{phase: {:open, _deadline}} = machine, now),
    do: machine |> transition({:half_open, 0, 0}) |> admit(now)

  def admit(%{phase: {:half_open, running, successes}, trials: trials} = machine, _now)
      when running + successes < trials,
      do: {:ok, machine.epoch, %{machine | phase: {:half_open, running + 1, successes}}}

  def admit(machine, _now), do: {:error, 0, machine}

  @doc "Records the result of a call; `:abandoned` says nothing about the service."
  @spec record_outcome(t, epoch, :succeeded | :failed | :abandoned, now :: integer) :: t
  def record_outcome(%{epoch: epoch, phase: phase} = machine, epoch, outcome, now) do
    case {phase, outcome} do
      {{:closed, _}, :succeeded} ->
        %{machine | phase: {:closed, 0}}

      {{:closed, n}, :failed} when n + 1 >= machine.failures ->
        open(machine, now)

      {{:closed, n}, :failed} ->
        %{machine | phase: {:closed, n + 1}}

      {{:half_open, _, n}, :succeeded} when n + 1 >= machine.trials ->
        transition(machine, {:closed, 0})

      {{:half_open, running, n}, :succeeded} ->
        %{machine | phase: {:half_open, running - 1, n + 1}}

      {{:half_open, _, _}, :failed} ->
        open(machine, now)

      {{:half_open, running, n}, :abandoned} ->
        %{machine | phase: {:half_open, running - 1, n}}

      _no_change ->
        machine
    end
  end

  def record_outcome(machine, _stale_epoch, _outcome, _now), do: machine

  @doc "Returns the state. An open breaker is half-open once the cooldown has elapsed."
  @spec state(t, now :: integer) :: Tiebeam.CircuitBreaker.state()
  def state(%{phase: {:closed, _}}, _now), do: :closed
  def state(%{phase: {:open, deadline}}, now) when now < deadline, do: :open
  def state(_machine, _now), do: :half_open

  defp open(machine, now), do: transition(machine, {:open, now + machine.cooldown})

  defp transition(machine, phase), do: %{machine | phase: phase, epoch: machine.epoch + 1}
end
