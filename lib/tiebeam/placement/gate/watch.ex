defmodule Tiebeam.Placement.Gate.Watch do
  @moduledoc false
  # Watches the requests of a gate's server during a `Tiebeam.Placement.Release`, and returns its
  # events `:progress`, `:waiting` and `:finished`. This is a value in the gate's process, which
  # passes it the messages `{Watch, reference}` and `{{Watch, reference}, _}`.
  #
  # | step | waits until |
  # |---|---|
  # | `:ceasing` | the casts that bypass the gate have ceased: their senders may not know of the release |
  # | `:flushing` | the server has answered a marker behind its backlog |
  # | `:flushed`, `:waiting` | it has sent its deferred replies |
  # | `:serving` | the calls that were open when it began to serve again have ended |

  alias Tiebeam.{Native, OTP}
  alias Tiebeam.Placement.Gate
  alias Tiebeam.Placement.Gate.Mailbox

  # How often the server is sampled, in milliseconds.
  @sample_interval 200

  @enforce_keys [:id, :step]
  defstruct @enforce_keys ++ [load: 0, abandoned?: false]

  @typedoc "`load` is the number of messages and calls that the step waited for at the last sample."
  @type t :: %__MODULE__{
          id: reference,
          step:
            {:ceasing, began :: integer, active :: integer, reductions :: term}
            | {:serving, last_call :: non_neg_integer}
            | :flushing
            | :flushed
            | :waiting
            | :finished,
          load: non_neg_integer,
          abandoned?: boolean
        }

  @type result :: {[:progress | :waiting | :finished], t}

  @doc "Begins to watch a gate that holds new requests, at the given step."
  @spec hold(Gate.t(), :ceasing | :flushing | :flushed) :: result
  def hold(gate, :ceasing), do: {[], new(gate, {:ceasing, now(), now(), reductions(gate)})}
  def hold(gate, :flushing), do: {[], gate |> new(:flushing) |> mark(gate)}
  def hold(gate, :flushed), do: gate |> new(:flushed) |> check(gate)

  @doc "Begins to watch a gate that is about to serve again."
  @spec serve(Gate.t()) :: t
  def serve(gate), do: new(gate, {:serving, gate.sent})

  defp new(gate, step) do
    watch = schedule(%__MODULE__{id: make_ref(), step: step})
    %{watch | load: load(watch, gate)}
  end

  defp schedule(watch) do
    Process.send_after(self(), {__MODULE__, watch.id}, @sample_interval)
    watch
  end

  defp mark(watch, gate) do
    OTP.request_ack(gate.server, {__MODULE__, watch.id})
    %{watch | step: :flushing}
  end

  @doc "Replaces a marker that the server may have answered ahead of its backlog."
  @spec mark_again(t, Gate.t()) :: t
  def mark_again(watch, gate), do: %{watch | id: make_ref()} |> schedule() |> mark(gate)

  @doc "Stops waiting for deferred replies."
  @spec abandon(t, Gate.t()) :: result
  def abandon(watch, gate), do: check(%{watch | abandoned?: true}, gate)

  @doc "Handles a message, and ignores one for an earlier watch."
  @spec handle(t, Gate.t(), message :: tuple) :: result
  def handle(%{id: id, step: :flushing} = watch, gate, {{__MODULE__, id}, _ack}),
    do: check(%{watch | step: :flushed}, gate)

  def handle(%{id: id} = watch, gate, {__MODULE__, id}) do
    # The wait for late casts is brief, and no stall.
    ceasing? = match?({:ceasing, _began, _active, _reductions}, watch.step)
    watch = watch |> schedule() |> await_quiet(gate)
    load = load(watch, gate)
    progress = if ceasing? or load < watch.load, do: [:progress], else: []

    case watch.step do
      {:serving, _last} when load == 0 -> {[:finished], %{watch | step: :finished, load: 0}}
      _other -> {progress, %{watch | load: load}}
    end
  end

  def handle(watch, _gate, _earlier), do: {[], watch}

  @doc "Must be called whenever a call may have ended."
  @spec check(t, Gate.t()) :: result
  def check(%{step: step} = watch, gate) when step in [:flushed, :waiting] do
    cond do
      watch.abandoned? or Gate.idle?(gate) -> {[:finished], %{watch | step: :finished}}
      step == :flushed -> {[:waiting], %{watch | step: :waiting}}
      true -> {[], watch}
    end
  end

  def check(watch, _gate), do: {[], watch}

  defp await_quiet(%{step: {:ceasing, began, active, before}} = watch, gate) do
    reductions = reductions(gate)
    active = if reductions == before, do: active, else: now()

    if Native.casts_ceased(now() - active, now() - began),
      do: mark(watch, gate),
      else: %{watch | step: {:ceasing, began, active, reductions}}
  end

  defp await_quiet(watch, _gate), do: watch

  defp load(%{step: {:serving, last}}, gate), do: Gate.open_calls(gate, last)

  # Reading the mailbox may cost its process reductions.
  defp load(%{step: {:ceasing, _began, _active, _reductions}}, _gate), do: 0
  defp load(_watch, gate), do: Mailbox.size(gate.server) + Gate.open_calls(gate, gate.sent)

  defp reductions(gate), do: Process.info(gate.server, :reductions)
  defp now, do: System.monotonic_time(:millisecond)
end
