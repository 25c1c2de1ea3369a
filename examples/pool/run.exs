# Calls the workers on nodes a and b, without running one itself.

resizers = {Shop, "resizers"}
[a, b] = [:"a@127.0.0.1", :"b@127.0.0.1"]
{:ok, _} = Tiebeam.start_link(name: Shop, join: [a, b])

defmodule Workers do
  # Waits until the workers run on exactly these nodes.
  def await(pool, nodes) do
    if Enum.sort(for worker <- Tiebeam.Pool.workers(pool), do: node(worker)) == nodes do
      nodes
    else
      Process.sleep(10)
      await(pool, nodes)
    end
  end

  # Waits for a worker that is not among `known`.
  def await_new(pool, known) do
    case Tiebeam.Pool.workers(pool) -- known do
      [worker | _] ->
        worker

      [] ->
        Process.sleep(10)
        await_new(pool, known)
    end
  end
end

IO.puts("workers: #{inspect(Workers.await(resizers, [a, b]))}")

{:ok, {:small, "cat.png", node}} =
  Tiebeam.Pool.call(resizers, {:resize, "cat.png"}, timeout: 30_000)

IO.puts("any:     resized by #{node}")

replies = Tiebeam.Pool.call(resizers, {:resize, "cat.png"}, route: :all, timeout: 30_000)
nodes = for {_worker, {:ok, {:small, "cat.png", node}}} <- replies, do: node
IO.puts("all:     resized by #{inspect(Enum.sort(nodes))}")

nodes =
  for _ <- 1..10 do
    route = {:key, "customer:7"}

    {:ok, {:small, _image, node}} =
      Tiebeam.Pool.call(resizers, {:resize, "cat.png"}, route: route, timeout: 30_000)

    node
  end

for {node, count} <- Enum.frequencies(nodes), do: IO.puts("key:     #{count} resized by #{node}")

# When a worker crashes, the caller gets an error and the pool restarts the worker.
before = Tiebeam.Pool.workers(resizers)
{:error, {:down, _reason}} = Tiebeam.Pool.call(resizers, :crash, route: :any, timeout: 30_000)

IO.puts("crash:   worker restarted on #{node(Workers.await_new(resizers, before))}")

# Drain a node before stopping it: it finishes its pending requests and receives no more.
:ok = :erpc.call(a, Tiebeam.Pool, :drain, [resizers])
IO.puts("drained: #{inspect(Workers.await(resizers, [b]))}")

{:ok, {:small, "dog.png", node}} =
  Tiebeam.Pool.call(resizers, {:resize, "dog.png"}, timeout: 30_000)

IO.puts("any:     resized by #{node}")
