defmodule Tiebeam.Placement.Manager.Casts do
  @moduledoc false
  # Forwards a ring's casts to its partitions, and reports those that are not handled. The manager
  # shares a counter with each partition, because a killed process cannot report its mailbox.

  import Tiebeam.OTP, only: :macros
  import Tiebeam.Placement.Manager.State, only: [is_dynamic_supervisor: 1]

  alias Tiebeam.Placement.Manager.{Notices, State}

  @doc "Sends `{cast, backlog}` to the slot's runner, which must then call `handled/1`."
  @spec forward(State.t(), slot :: term, cast :: tuple) :: State.t()
  def forward(%{manager: %{kind: :ring} = manager} = state, slot, cast)
      when not is_dynamic_supervisor(manager) do
    case state.slots do
      %{^slot => {runner, :open}} ->
        backlogs = Map.put_new_lazy(state.backlogs, runner, fn -> :atomics.new(1, []) end)
        :atomics.add(backlogs[runner], 1, 1)
        send(runner, gen_cast({cast, backlogs[runner]}))
        %{state | backlogs: backlogs}

      _not_owned ->
        dropped(state, slot, 1)
    end
  end

  def forward(state, _slot, _cast), do: state

  @spec handled(backlog :: :atomics.atomics_ref()) :: :ok
  def handled(backlog), do: :atomics.sub(backlog, 1, 1)

  @doc "Reports the backlog of a runner that has exited."
  @spec fail(State.t(), runner :: pid, slot :: non_neg_integer) :: State.t()
  def fail(state, runner, slot) do
    case Map.pop(state.backlogs, runner) do
      {nil, _backlogs} -> state
      {backlog, rest} -> dropped(%{state | backlogs: rest}, slot, :atomics.get(backlog, 1))
    end
  end

  defp dropped(state, _slot, 0), do: state

  defp dropped(state, slot, count),
    do: %{state | notices: Notices.add(state.notices, :dropped_cast, slot, count)}
end
