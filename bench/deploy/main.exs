# Measures write stalls and lost writes during a rolling deploy of three nodes at 200 writes/s.
#
#     bin/bench deploy [ROUNDS]
#
# Each round replaces all three nodes, each as soon as the previous one is ready. The nodes have
# no data directories, so data survives only through replication.
rounds = String.to_integer(List.first(System.argv()) || "3")
ExUnit.start(autorun: false, timeout: :infinity, formatters: [ExUnit.CLIFormatter])
Application.put_env(:tiebeam, :bench_rounds, rounds)

defmodule Bench.DeployTest do
  use ExUnit.Case
  import Tiebeam.Test
  alias Tiebeam.KV

  @cluster Bench.Cluster
  # Milliseconds between two writes.
  @period 5

  defp start(name, join) do
    options = [name: @cluster, expect: 3, join: join]
    node = start_node(name: name, children: [{Tiebeam, options}])
    eventually(fn -> ready?(node) end, within: 60_000)
    node
  end

  defp ready?(node) do
    options = Tiebeam.Plug.Health.init(cluster: @cluster)
    match?({200, _, _}, call(node, Tiebeam.Plug.Health, :answer, [options, ["ready"]]))
  end

  # Periodically writes to a random node, and records when each write is acknowledged.
  defp client(nodes, acknowledged, count) do
    receive do
      {:nodes, nodes} -> client(nodes, acknowledged, count)
      {:acknowledged, key, at} -> client(nodes, [{key, at} | acknowledged], count)
      {:stop, from} -> send(from, {:acknowledged, Enum.reverse(acknowledged)})
    after
      @period ->
        client = self()
        node = Enum.random(nodes)

        spawn(fn ->
          with {:ok, _} <- call(node, KV, :put, [@cluster, "#{count}", count, [timeout: 2_000]]),
               do: send(client, {:acknowledged, "#{count}", System.monotonic_time(:microsecond)})
        end)

        client(nodes, acknowledged, count + 1)
    end
  end

  for names <- [:new, :old] do
    @names names
    test "a deploy with #{names} names" do
      nodes = start_all(for n <- 1..3, do: :"#{@names}#{n}@127.0.0.1")
      client = spawn_link(fn -> client(nodes, [], 0) end)
      rounds = Application.fetch_env!(:tiebeam, :bench_rounds)

      nodes =
        for round <- 1..rounds, n <- 0..2, reduce: nodes do
          nodes ->
            old = Enum.at(nodes, n)
            rest = List.delete(nodes, old)
            send(client, {:nodes, rest})
            stop_node(old)
            name = if @names == :old, do: old.node, else: :"new#{round}_#{n}@127.0.0.1"
            new = start(name, for(node <- rest, do: node.node))
            nodes = List.replace_at(nodes, n, new)
            send(client, {:nodes, nodes})
            nodes
        end

      Process.sleep(2_500)
      send(client, {:stop, self()})
      acknowledged = receive(do: ({:acknowledged, acknowledged} -> acknowledged))
      {:ok, rows} = call(hd(nodes), KV, :list, [@cluster, ""])
      kept = MapSet.new(rows, &elem(&1, 0))
      lost = for {key, _at} <- acknowledged, key not in kept, do: key
      times = for {_key, at} <- acknowledged, do: at

      stalls =
        times |> Enum.zip(tl(times)) |> Enum.map(fn {a, b} -> b - a end) |> Enum.sort(:desc)

      longest = div(hd(stalls), 1000)

      IO.puts(
        "#{rounds} deploys of three nodes, #{@names} names: " <>
          "#{length(acknowledged)} writes acknowledged, #{length(lost)} lost; " <>
          "longest stall #{longest} ms, next longest " <>
          "#{inspect(stalls |> tl() |> Enum.take(4) |> Enum.map(&div(&1, 1000)), charlists: :as_lists)}"
      )

      assert lost == []
    end
  end

  # The first nodes must start together to bootstrap the Raft group.
  defp start_all(names) do
    nodes =
      for name <- names,
          do:
            start_node(name: name, children: [{Tiebeam, name: @cluster, expect: 3, join: names}])

    eventually(fn -> Enum.all?(nodes, &ready?/1) end, within: 60_000)
    nodes
  end
end

%{failures: failures} = ExUnit.run()
System.halt(min(failures, 1))
