defmodule Support.UnreadableChild do
  @moduledoc "A supervised child that cannot start with the state that it hands off."
  use GenServer
  @behaviour Tiebeam.DynamicSupervisor

  def start_link(state), do: GenServer.start_link(__MODULE__, state)

  @impl GenServer
  def init(:fresh), do: {:ok, :fresh}

  @impl GenServer
  def handle_call(:get, _from, state), do: {:reply, state, state}

  @impl Tiebeam.DynamicSupervisor
  def handoff(_state), do: [:unreadable]
end
