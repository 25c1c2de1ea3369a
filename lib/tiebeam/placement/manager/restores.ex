defmodule Tiebeam.Placement.Manager.Restores do
  @moduledoc false
  # Tracks the starts of a ring's partitions. A state is never dropped because a start fails.
  #
  # - `starts`: for each partition that has yet to start, its failed attempts under this claim, and
  #   whether the current one has a state.
  # - `kept`: the table of the states that wait in memory: see `Tiebeam.Ring.Handoff`.

  alias Tiebeam.Native
  alias Tiebeam.Placement.Manager.{CrashLoops, Notices, State}

  @enforce_keys [:kept]
  defstruct [:kept, starts: %{}]

  @type t :: %__MODULE__{}

  @spec new() :: t
  def new, do: %__MODULE__{kept: :ets.new(__MODULE__, [:public, write_concurrency: true])}

  @spec starting(State.t(), Native.slot()) :: State.t()
  def starting(%{partitions: %{restores: restores}} = state, slot) do
    start = %{attempts: restores.starts[slot][:attempts] || 0, state?: false}
    put_in(state.partitions.restores.starts[slot], start)
  end

  @spec starting?(State.t(), Native.slot()) :: boolean
  def starting?(state, slot), do: is_map_key(state.partitions.restores.starts, slot)

  @spec restoring(State.t(), Native.slot()) :: State.t()
  def restoring(state, slot), do: put_in(state.partitions.restores.starts[slot].state?, true)

  @spec kept?(State.t(), Native.slot()) :: boolean
  def kept?(state, slot), do: :ets.member(state.partitions.restores.kept, slot)

  @spec started(State.t(), Native.slot()) :: State.t()
  def started(state, slot), do: state |> CrashLoops.record(slot, :started) |> forget(slot)

  @doc "Handles a partition that has exited by itself, and returns the reconciler's events."
  @spec exited(State.t(), Native.slot()) :: {[Native.reconciler_event()], State.t()}
  def exited(%{partitions: %{restores: restores}} = state, slot)
      when is_map_key(restores.starts, slot) do
    attempts = restores.starts[slot].attempts + 1
    # A state in memory cannot follow.
    relocate? = attempts > state.manager.max_restarts and not kept?(state, slot)
    state = put_in(state.partitions.restores.starts[slot].attempts, attempts)
    {if(relocate?, do: [{:relocate, slot}], else: []), state}
  end

  def exited(state, _slot), do: {[], state}

  @doc "Answers whether a slot's stored state may be discarded, and if so forgets one in memory."
  @spec discard(State.t(), slot :: term) :: :ok | {:error, term}
  def discard(%{partitions: %{restores: restores}} = state, slot) do
    case restores.starts do
      %{^slot => %{attempts: attempts}} when attempts > 0 ->
        :ets.delete(restores.kept, slot)
        :ok

      starts when is_map_key(state.slots, slot) and not is_map_key(starts, slot) ->
        {:error, :running}

      _unknown ->
        {:error, {:not_owner, nil}}
    end
  end

  @doc "Forgets a slot whose claim has ended."
  @spec released(State.t(), Native.slot(), Tiebeam.Loss.cause()) :: State.t()
  def released(state, slot, cause) do
    count = if kept?(state, slot), do: 1, else: 0
    :ets.delete(state.partitions.restores.kept, slot)
    text = "the partition had not restarted with its state in memory"
    state |> forget(slot) |> Notices.lost(:states, count, cause, slot, text)
  end

  defp forget(state, slot), do: update_in(state.partitions.restores.starts, &Map.delete(&1, slot))
end
