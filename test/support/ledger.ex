defmodule Support.Ledger do
  @moduledoc "The state machine of `test/fixture/released`: a map of balances."
  use Tiebeam.StateMachine

  @impl true
  def init(_argument), do: {:ok, %{}}

  @impl true
  def handle_command({:deposit, account, amount}, balances),
    do: {:reply, :ok, Map.update(balances, account, amount, &(&1 + amount))}

  @impl true
  def handle_query(:all, balances), do: balances
end
