# The Elixir server, which main.rs replaces.

defmodule MyApp.Order do
  defstruct [:cents, :count, discount: 0]
end

defmodule MyApp.Pricing do
  use GenServer

  def start_link(_argument), do: GenServer.start_link(__MODULE__, nil)

  def total(order) do
    request = {:total, order, Logger.metadata()[:traceparent]}
    Tiebeam.Pool.call({MyApp.Cluster, "pricing"}, request)
  end

  @impl true
  def init(nil), do: {:ok, nil}

  @impl true
  def handle_call({:total, order, traceparent}, _from, state) do
    Logger.metadata(traceparent: traceparent)
    {:reply, {order.cents * order.count - order.discount, node()}, state}
  end
end
