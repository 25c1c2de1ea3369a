defmodule Support.Bank do
  @moduledoc """
  A replicated state machine of accounts. Each transfer increments the `"seen"` counter.
  `examples/state_machine/main.rs` is the Rust equivalent.
  """
  use Tiebeam.StateMachine

  @impl true
  def init(_argument), do: {:ok, %{"accounts" => %{}, "seen" => 0}}

  @impl true
  def handle_command({:deposit, account, amount}, bank) do
    {:reply, :ok, add(bank, account, amount)}
  end

  def handle_command({:transfer, from, to, amount}, bank) do
    if bank["accounts"][from] >= amount do
      {:reply, :ok,
       bank |> add(from, -amount) |> add(to, amount) |> Map.update!("seen", &(&1 + 1))}
    else
      {:reply, :insufficient, bank}
    end
  end

  def handle_command(:node, bank), do: {:reply, :ok, Map.put(bank, "node", node())}
  def handle_command(:odd, bank), do: {:reply, :ok, Map.put(bank, "odd", make_ref())}

  def handle_command({:fill, bytes}, bank),
    do: {:reply, :ok, Map.put(bank, "filled", String.duplicate("x", bytes))}

  def handle_command({:size, bytes}, bank), do: {:reply, byte_size(bytes), bank}
  def handle_command(:poison, _bank), do: raise("on purpose")

  defp add(bank, account, amount), do: update_in(bank["accounts"][account], &((&1 || 0) + amount))

  @impl true
  def handle_query({:balance, account}, bank), do: Map.get(bank["accounts"], account, 0)
  def handle_query(:total, bank), do: bank["accounts"] |> Map.values() |> Enum.sum()
  def handle_query(:seen, bank), do: bank["seen"]
  def handle_query(:all, bank), do: bank
end
