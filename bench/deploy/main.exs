# Measures write stalls and lost writes during a rolling deploy of three nodes at 200 writes/s.
#
#     bin/bench deploy [ROUNDS] [--age COUNT]
#
# Each round replaces all three nodes, each as soon as the previous one is ready. The nodes have
# no data directories, so data survives only through replication.
#
# With --age, the nodes also run a supervisor with 600 sessions, and 100 more start each second.
# For each consistency, the rounds run twice: on the young cluster, and after COUNT children, names
# and keys have ended. The live data is about the same, so any difference is due to the history.
{options, arguments} = OptionParser.parse!(System.argv(), strict: [age: :integer])
{modules, _binding} = Code.eval_file("on_nodes.exs", __DIR__)
ExUnit.start(autorun: false, timeout: :infinity, formatters: [ExUnit.CLIFormatter])

Application.put_env(:tiebeam, :bench, %{
  rounds: String.to_integer(List.first(arguments) || "3"),
  age: options[:age],
  modules: for({:module, module, binary, _result} <- modules, do: {module, binary})
})

defmodule Bench.DeployTest do
  use ExUnit.Case
  import Tiebeam.Test
  alias Bench.Deploy.Workload
  alias Tiebeam.KV

  @cluster Bench.Cluster
  # Milliseconds between two writes, and between two new sessions.
  @write_period 5
  @visit_period 10
  @open_sessions 600

  if options[:age] do
    for consistency <- [:strong, :eventual] do
      test "a deploy with #{consistency} children" do
        %{age: age} = settings()
        scenario = %{names: :new, consistency: unquote(consistency)}
        nodes = start_all(scenario)
        call(hd(nodes), Workload, :open, [@open_sessions], :infinity)
        nodes = measure(nodes, scenario, "#{scenario.consistency} children, young")
        call(hd(nodes), Workload, :age, [age], :infinity)
        measure(nodes, scenario, "#{scenario.consistency} children, #{age} ended")
      end
    end
  else
    for names <- [:new, :old] do
      test "a deploy with #{names} names" do
        scenario = %{names: unquote(names), consistency: nil}
        measure(start_all(scenario), scenario, "#{scenario.names} names")
      end
    end
  end

  defp settings, do: Application.fetch_env!(:tiebeam, :bench)

  # ---- nodes

  # The first nodes must start together to bootstrap the Raft group.
  defp start_all(scenario) do
    names = for _ <- 1..3, do: unique_name()
    nodes = for name <- names, do: name |> boot() |> join(names, scenario)
    eventually(fn -> Enum.all?(nodes, &ready?/1) end, within: 60_000)
    nodes
  end

  defp unique_name, do: :"node#{System.unique_integer([:positive])}@127.0.0.1"

  defp boot(name) do
    node = start_node(name: name)

    for {module, binary} <- settings().modules,
        do: call(node, :code, :load_binary, [module, ~c"on_nodes.exs", binary])

    node
  end

  defp join(node, seeds, %{consistency: consistency}) do
    start_child(node, {Tiebeam, name: @cluster, expect: 3, join: seeds, data_dir: :memory})
    options = [cluster: @cluster, name: "sessions", consistency: consistency]
    if consistency, do: start_child(node, {Tiebeam.DynamicSupervisor, options})
    node
  end

  defp ready?(node) do
    options = Tiebeam.Plug.Health.init(cluster: @cluster)
    match?({200, _, _}, call(node, Tiebeam.Plug.Health, :answer, [options, ["ready"]]))
  end

  # Returns the nodes, and what the new one has needed until it was ready.
  defp replace(nodes, index, clients, scenario) do
    {old, rest} = List.pop_at(nodes, index)
    for client <- clients, do: send(client, {:nodes, rest})
    # Like a load balancer, lets the node finish its visits.
    if scenario.consistency, do: Process.sleep(500)
    stop_node(old)
    new = boot(if scenario.names == :old, do: old.node, else: unique_name())
    began = now()
    join(new, Enum.map(rest, & &1.node), scenario)
    eventually(fn -> ready?(new) end, within: 90_000)
    usage = Map.put(call(new, Workload, :usage, []), :ready, now() - began)
    nodes = List.replace_at(nodes, index, new)
    for client <- clients, do: send(client, {:nodes, nodes})
    {usage, nodes}
  end

  # ---- clients

  # Periodically calls `fun` with a random node and a unique id, and records the results.
  defp start_client(nodes, period, fun), do: spawn_link(fn -> client(nodes, period, fun, []) end)

  defp client(nodes, period, fun, results) do
    receive do
      {:nodes, nodes} -> client(nodes, period, fun, results)
      {:result, result} -> client(nodes, period, fun, [result | results])
      {:stop, from} -> send(from, {:results, Enum.reverse(results)})
    after
      period ->
        client = self()
        node = Enum.random(nodes)
        id = "#{System.unique_integer([:positive])}"

        spawn(fn ->
          began = now()
          reply = attempt(fun, node, id)
          send(client, {:result, %{id: id, reply: reply, began: began, ended: now()}})
        end)

        client(nodes, period, fun, results)
    end
  end

  # The node may stop during the request.
  defp attempt(fun, node, id) do
    fun.(node, id)
  catch
    _kind, _reason -> :node_stopped
  end

  defp stop_client(client) do
    send(client, {:stop, self()})
    receive(do: ({:results, results} -> results))
  end

  defp write(node, key), do: call(node, KV, :put, [@cluster, key, key, [timeout: 2_000]])
  defp visit(node, id), do: call(node, Workload, :visit, [id])
  defp now, do: System.monotonic_time(:millisecond)

  # ---- results

  defp measure(nodes, scenario, label) do
    %{rounds: rounds} = settings()
    writer = start_client(nodes, @write_period, &write/2)

    visitors =
      if scenario.consistency, do: [start_client(nodes, @visit_period, &visit/2)], else: []

    indexes = for _round <- 1..rounds, index <- 0..2, do: index

    {usages, nodes} =
      Enum.map_reduce(indexes, nodes, &replace(&2, &1, [writer | visitors], scenario))

    Process.sleep(2_500)
    writes = stop_client(writer)
    visits = Enum.flat_map(visitors, &stop_client/1)
    report_writes("#{rounds} deploys of three nodes, #{label}", writes, hd(nodes))
    if scenario.consistency, do: report_sessions(visits, usages)
    nodes
  end

  defp report_writes(label, writes, node) do
    acknowledged = for %{reply: {:ok, _revision}} = write <- writes, do: write
    {:ok, rows} = call(node, KV, :list, [@cluster, ""])
    kept = MapSet.new(rows, &elem(&1, 0))
    lost = for %{id: key} <- acknowledged, key not in kept, do: key
    times = Enum.map(acknowledged, & &1.ended)
    [longest | next] = times |> Enum.zip_with(tl(times), &(&2 - &1)) |> Enum.sort(:desc)

    IO.puts(
      "#{label}: #{length(acknowledged)} writes acknowledged, #{length(lost)} lost; " <>
        "longest stall #{longest} ms, next longest " <>
        inspect(Enum.take(next, 4), charlists: :as_lists)
    )

    assert lost == []
  end

  defp report_sessions(visits, usages) do
    {served, failed} = Enum.split_with(visits, &(&1.reply == {:ok, :ok}))
    longest = served |> Enum.map(&(&1.ended - &1.began)) |> Enum.max()

    median = fn key ->
      usages |> Enum.map(& &1[key]) |> Enum.sort() |> Enum.at(div(length(usages), 2))
    end

    IO.puts(
      "  #{length(served)} sessions started, the slowest in #{longest} ms; failed: " <>
        inspect(Enum.frequencies_by(failed, & &1.reply)) <>
        "\n  the median new node was ready in #{median.(:ready)} ms, after receiving " <>
        "#{div(median.(:received), 1024)} KiB, sending #{div(median.(:sent), 1024)} KiB " <>
        "and using #{median.(:cpu)} ms of CPU time"
    )
  end
end

%{failures: failures} = ExUnit.run()
System.halt(min(failures, 1))
