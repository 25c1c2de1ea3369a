# Receives prices and orders tea like page.exs, with a minimal stand-in for Phoenix.PubSub.
{:ok, _} = :pg.start_link(Phoenix.PubSub)
Process.register(self(), Prices.PubSub.Adapter)
:ok = :pg.join(Phoenix.PubSub, Prices.PubSub.Adapter, self())
true = Node.connect(:"prices@127.0.0.1")

next = fn ->
  receive do
    {:forward_to_local, "prices", %{event: "price", payload: price}, Phoenix.Channel.Server} ->
      price
  end
end

items = for _ <- 1..3, do: next.().item
IO.puts("prices: #{items |> Enum.sort() |> Enum.join(", ")}")

order = {:forward_to_local, "orders", {:buy, "tea"}, Phoenix.PubSub}
send({Prices.PubSub.Adapter, :"prices@127.0.0.1"}, order)
sold = next |> Stream.repeatedly() |> Enum.find(&(&1.sold > 0))
IO.puts("sold:   #{sold.sold} #{sold.item}")
