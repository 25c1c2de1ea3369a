# Fills carts on nodes a and b, then joins the ring, and finally drains this node.

Code.require_file("carts.exs", __DIR__)

carts = {Shop, "carts"}
voters = [a, b, app] = [:"a@127.0.0.1", :"b@127.0.0.1", :"app@127.0.0.1"]

{:ok, supervisor} =
  Supervisor.start_link([{Tiebeam, name: Shop, join: voters, voters: voters, data_dir: :memory}],
    strategy: :rest_for_one
  )

defmodule Partitions do
  # Waits until the ring is balanced across `nodes`, and returns each partition's owner.
  def await_balanced(ring, nodes) do
    if Tiebeam.Ring.members(ring) == nodes and not Tiebeam.Ring.rebalancing?(ring) do
      for partition <- 0..11,
          {node, _token} <- [Tiebeam.Ring.owner(ring, partition)],
          do: {partition, node}
    else
      Process.sleep(10)
      await_balanced(ring, nodes)
    end
  end

  def counts(owners), do: owners |> Enum.frequencies_by(&elem(&1, 1)) |> Map.values()
end

customers = for number <- 1..20, do: "customer:#{number}"

filled = fn ->
  Enum.count(customers, &(Tiebeam.Ring.call(carts, &1, :show, 30_000) == {:ok, ["apple"]}))
end

initial = Partitions.await_balanced(carts, [a, b])
IO.puts("partitions of a and b: #{inspect(Partitions.counts(initial))}")

for customer <- customers,
    do: {:ok, ["apple"]} = Tiebeam.Ring.call(carts, customer, {:add, "apple"}, 30_000)

IO.puts("carts filled: #{filled.()}")

# Joining moves as few partitions as possible: a third of them.
ring = {Tiebeam.Ring, cluster: Shop, name: "carts", partitions: 12, handler: {Carts, %{}}}
{:ok, _} = Supervisor.start_child(supervisor, ring)
joined = Partitions.await_balanced(carts, [a, app, b])

IO.puts(
  "with this node: #{inspect(Partitions.counts(joined))}, moved: #{length(joined -- initial)}"
)

IO.puts("carts filled: #{filled.()}")

:ok = Tiebeam.Ring.drain(carts)
drained = Partitions.await_balanced(carts, [a, b])
IO.puts("without it: #{inspect(Partitions.counts(drained))}, moved: #{length(drained -- joined)}")
IO.puts("carts filled: #{filled.()}")
