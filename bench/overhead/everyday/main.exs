# `bin/bench everyday`: the CPU time of common calls on three BEAM nodes, against what an
# application would use without Tiebeam. Prints a Markdown table. Needs Linux.
#
#     PARTS         names,groups,placement,raft
#     COUNT         the number of names (10000); a tenth as many are services, and in one group
#     ROUNDS        the number of batches per call (5)
#     MILLISECONDS  the CPU time of a batch (150)
#     SYN           colon-separated ebin directories of syn, to include its rows
#     BEFORE        the ebin directory of another build of Tiebeam, to measure that instead

Code.require_file("../../support/peer.exs", __DIR__)
{on_nodes, _binding} = Code.eval_file("on_nodes.exs", __DIR__)

defmodule Bench.Everyday do
  alias Bench.Everyday.{Calls, Setup}

  # In milliseconds.
  @idle_time 2_000
  @poll_interval 5

  def run(on_nodes) do
    count = integer("COUNT", 10_000)
    parts = String.split(System.get_env("PARTS", "names,groups,placement,raft"), ",")
    peers = for n <- 1..3, do: Bench.Peer.start("everyday#{n}")
    nodes = for {_peer, node} <- peers, do: node

    for node <- nodes, do: prepare(node, nodes, on_nodes)
    on_all(nodes, Setup, :start, [nodes])
    await_all(nodes, Setup, :ready?, [nodes])
    on_all(nodes, Setup, :fill, [nodes, count])
    await_all(nodes, Setup, :replicated?, [count])

    cluster = %{nodes: nodes, os_pids: on_all(nodes, :os, :getpid, []), idle_rate: 0, overhead: 0}
    cluster = %{cluster | idle_rate: idle_rate(cluster)}
    cluster = %{cluster | overhead: overhead(cluster)}

    IO.puts("CPU time of all nodes in microseconds per call, beside #{count} names\n")
    IO.puts("| call | Tiebeam | peer | its time | ratio |\n|---|--:|---|--:|--:|")

    for part <- parts,
        row <- :erpc.call(hd(nodes), Calls, :rows, [String.to_atom(part), nodes, count]),
        row.peer != "syn" or paths("SYN") != [],
        do: compare(cluster, row)

    for {peer, _node} <- peers, do: :peer.stop(peer)
  end

  defp integer(name, default), do: name |> System.get_env("#{default}") |> String.to_integer()

  defp paths(name),
    do: for(path <- String.split(System.get_env(name, ""), ":", trim: true), do: ~c"#{path}")

  defp prepare(node, nodes, on_nodes) do
    :ok = :erpc.call(node, :code, :add_pathsa, [paths("BEFORE") ++ paths("SYN")])

    for {:module, module, binary, _} <- on_nodes,
        do: {:module, _} = :erpc.call(node, :code, :load_binary, [module, ~c"bench", binary])

    for other <- nodes, do: true = :erpc.call(node, Node, :connect, [other])
  end

  defp on_all(nodes, module, function, arguments) do
    for result <- :erpc.multicall(nodes, module, function, arguments) do
      {:ok, value} = result
      value
    end
  end

  defp await_all(nodes, module, function, arguments) do
    unless Enum.all?(on_all(nodes, module, function, arguments)) do
      Process.sleep(@poll_interval)
      await_all(nodes, module, function, arguments)
    end
  end

  # The host's speed drifts, so each ratio is taken within one round.
  defp compare(cluster, row) do
    sizes = for call <- row.calls, do: {call, batch_size(cluster, row, call, row.callers)}

    rounds =
      for _round <- 1..integer("ROUNDS", 5),
          do: for({call, size} <- sizes, do: batch(cluster, row, call, size) / size)

    [ours, theirs] = Enum.zip_with(rounds, &median/1)
    ratio = median(for [ours, theirs] <- rounds, do: ours / theirs)

    IO.puts(
      "| #{row.label} | #{format(ours)} | #{row.peer} | #{format(theirs)} | #{format(ratio)} |"
    )
  end

  # Also warms up. A short batch is no guide, because noise dominates it.
  defp batch_size(cluster, row, call, size) do
    target = 1_000 * integer("MILLISECONDS", 150)
    time = batch(cluster, row, call, size)

    if time < target / 5,
      do: batch_size(cluster, row, call, 5 * size),
      else: row.callers * ceil(size * target / time / row.callers)
  end

  # Returns the CPU time in microseconds, including the work that the calls leave behind.
  defp batch(cluster, row, call, size) do
    {cpu_time, elapsed} =
      measure(cluster, fn ->
        :ok = :erpc.call(row.node, Calls, :repeat, [call, size, row.callers])
        await_all(cluster.nodes, Calls, :settled?, [])
      end)

    max(cpu_time - cluster.idle_rate * elapsed - cluster.overhead, 1)
  end

  # The CPU time of a batch without calls.
  defp overhead(cluster) do
    row = %{node: hd(cluster.nodes), callers: 1}
    median(for _round <- 1..9, do: batch(cluster, row, &Function.identity/1, 0))
  end

  defp idle_rate(cluster) do
    Process.sleep(@idle_time)
    {cpu_time, elapsed} = measure(cluster, fn -> Process.sleep(@idle_time) end)
    cpu_time / elapsed
  end

  defp measure(cluster, work) do
    before = cpu_time(cluster)
    {elapsed, _result} = :timer.tc(work)
    {cpu_time(cluster) - before, elapsed}
  end

  # In microseconds. `:erlang.statistics(:runtime)` omits the kernel's share of a remote call.
  defp cpu_time(cluster) do
    for os_pid <- cluster.os_pids,
        thread <- File.ls!("/proc/#{os_pid}/task"),
        {:ok, text} <- [File.read("/proc/#{os_pid}/task/#{thread}/schedstat")],
        reduce: 0,
        do: (total -> total + elem(Integer.parse(text), 0) / 1_000)
  end

  defp median(values), do: values |> Enum.sort() |> Enum.at(div(length(values), 2))

  defp format(value) when value >= 10, do: "#{round(value)}"
  defp format(value), do: :erlang.float_to_binary(value, decimals: if(value < 1, do: 2, else: 1))
end

Bench.Everyday.run(on_nodes)
