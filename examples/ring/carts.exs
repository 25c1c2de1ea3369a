defmodule Carts do
  @moduledoc """
  Shopping carts by customer. Each partition has one owner, which hands off its carts when the
  partition moves.
  """

  use Tiebeam.Ring

  @impl true
  def on_own(_partition, _token, carts), do: {:ok, carts}

  @impl true
  def handoff(carts), do: [carts]

  @impl true
  def handle_call(_partition, customer, request, carts) do
    cart = Map.get(carts, customer, []) ++ items(request)
    {:reply, cart, Map.put(carts, customer, cart)}
  end

  defp items(:show), do: []
  defp items({:add, item}), do: [item]
end
