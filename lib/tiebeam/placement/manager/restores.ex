defmodule Tiebeam.Placement.Manager.Restores do
  @moduledoc false
  # Decides with which state a ring's partition starts, and collects the facts about failed starts
  # for `tiebeam_core::placement::ring::FailedStart`. All fields are by slot.
  #
  # - `starts`: for a partition that has yet to start, its failed attempts, the hash of the state
  #   that it is trying, and whether it tries without that next.
  # - `kept`: the state of a partition that was interrupted, until it has started again.
  # - `restored`, `unreadable`: the hash of the last state, and since when it has failed.
  # - `outdated`: whether the last other owner had no handoff. A node of `e005deb` leaves a stored
  #   state in place while it serves.

  alias Tiebeam.{Native, Table}
  alias Tiebeam.Placement.{Manager, Strong}
  alias Tiebeam.Placement.Manager.{CrashLoops, Notices, State}
  alias Tiebeam.Ring.{Config, Handoff}

  defstruct starts: %{}, kept: %{}, restored: %{}, unreadable: %{}, outdated: %{}

  @type t :: %__MODULE__{}

  @first_start %{attempts: 0, hash: nil, drop?: false}

  @spec starting(State.t(), Native.slot()) :: {Handoff.origin(), State.t()}
  def starting(%{partitions: %{restores: restores}} = state, slot) do
    start = Map.get(restores.starts, slot, @first_start)

    origin =
      cond do
        start.drop? -> {:drop, :unreadable}
        kept = restores.kept[slot] -> {:memory, kept}
        restores.outdated[slot] -> {:drop, :outdated}
        true -> :store
      end

    {origin, put_in(state.partitions.restores.starts[slot], %{start | hash: nil, drop?: false})}
  end

  @spec restoring(State.t(), Native.slot(), hash :: integer) :: State.t()
  def restoring(state, slot, hash), do: put_in(state.partitions.restores.starts[slot].hash, hash)

  @spec keep(State.t(), Native.slot(), binary) :: State.t()
  def keep(state, slot, bytes), do: put_in(state.partitions.restores.kept[slot], bytes)

  @spec started(State.t(), Native.slot()) :: State.t()
  def started(%{partitions: %{restores: restores}} = state, slot) do
    {%{hash: hash}, starts} = Map.pop!(restores.starts, slot)
    state = CrashLoops.record(state, slot, :started)

    put_in(state.partitions.restores, %{
      restores
      | starts: starts,
        kept: Map.delete(restores.kept, slot),
        restored: if(hash, do: Map.put(restores.restored, slot, hash), else: restores.restored),
        unreadable: Map.delete(restores.unreadable, slot),
        outdated: Map.delete(restores.outdated, slot)
    })
  end

  @doc "Handles a partition that has exited by itself, and returns the reconciler's events."
  @spec exited(State.t(), Native.slot()) :: {[Native.reconciler_event()], State.t()}
  def exited(%{partitions: %{restores: restores}} = state, slot)
      when is_map_key(restores.starts, slot) do
    %{hash: hash, attempts: attempts} = start = restores.starts[slot]
    since = with {^hash, since} <- restores.unreadable[slot], do: since, else: (_other -> now())

    unreadable =
      if hash, do: Map.put(restores.unreadable, slot, {hash, since}), else: restores.unreadable

    verdict =
      Native.ring_start_verdict(%{
        attempts: attempts + 1,
        max_restarts: min(state.manager.max_restarts, 0xFFFFFFFF),
        unreadable_for: hash && now() - since,
        unreadable: map_size(unreadable),
        restored: restores.restored |> Map.values() |> Enum.uniq() |> length()
      })

    start = %{start | attempts: attempts + 1, drop?: verdict == :drop_state}
    restores = %{restores | starts: %{restores.starts | slot => start}, unreadable: unreadable}

    # A state in memory cannot follow.
    hand_on? = verdict == :hand_on and not is_map_key(restores.kept, slot)
    {if(hand_on?, do: [{:hand_on, slot}], else: []), put_in(state.partitions.restores, restores)}
  end

  def exited(state, _slot), do: {[], state}

  @doc "Forgets a slot whose claim has ended."
  @spec released(State.t(), Native.slot()) :: State.t()
  def released(state, slot) do
    {_start, state} = pop_in(state.partitions.restores.starts[slot])
    {kept, state} = pop_in(state.partitions.restores.kept[slot])

    if kept,
      do: %{state | notices: Notices.add(state.notices, {:dropped_state, :lost}, slot)},
      else: state
  end

  @doc "Records the owners that have no handoff."
  @spec look(State.t()) :: State.t()
  def look(%{manager: %{ring: %Config{} = config, metadata: %{handoff: true}}} = state) do
    Table.if_running(state, fn ->
      outdated = state.partitions.restores.outdated

      lacks =
        for {pid, metadata} <- Manager.all(config.cluster, :ring, config.name),
            into: %{},
            do: {pid, metadata[:handoff] != true}

      holders =
        if outdated != %{} or true in Map.values(lacks),
          do: Strong.holders(config.cluster, :ring, config.name, config.count),
          else: %{}

      seen =
        for {slot, pid} when pid != self() and is_map_key(lacks, pid) <- holders,
            do: {slot, lacks[pid]}

      outdated = seen |> Enum.into(outdated) |> Map.filter(&elem(&1, 1))
      put_in(state.partitions.restores.outdated, outdated)
    end)
  end

  def look(state), do: state

  defp now, do: System.monotonic_time(:millisecond)
end
