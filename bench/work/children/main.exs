# `bin/bench children`: 16 callers start processes on three BEAM nodes. Each run uses fresh nodes,
# and fails unless each child runs once, and each node has a share of them. After a kill, Horde and
# the eventual supervisor may run some children twice, which is only reported.
#
#     PARTS        start,failover,move,names,steps
#     COUNT        the number of children (10000); a fifth as many start under names
#     CALLERS      the number of callers (16)
#     NODES        the number of nodes (3), of which three are voters
#     SUBJECTS     strong,eventual: the kinds of supervisor for start and failover
#     ROUNDS       the number of runs per system (3)
#     HORDE        colon-separated ebin directories of Horde and its dependencies, to include Horde
#     PROCESS_HUB  the same for ProcessHub, whose starts are then included
#     BEFORE       the ebin directory of another build of Tiebeam, to include that

Code.require_file("../../support/peer.exs", __DIR__)
{on_nodes, _binding} = Code.eval_file("on_nodes.exs", __DIR__)

defmodule Bench.Children do
  alias Bench.Children.{Callers, Counter, Eventual, Global, Horde, ProcessHub, Steps}

  @tiebeam Bench.Children.Tiebeam

  # In milliseconds.
  @poll_interval 20
  @timeout 300_000
  # For the replication of the last starts.
  @settle_time 500

  def run(on_nodes) do
    count = integer("COUNT", 10_000)
    builds = [{"Tiebeam", @tiebeam, []} | optional("before", @tiebeam, "BEFORE")]
    kinds = %{"strong" => builds, "eventual" => [{"Tiebeam, eventual", Eventual, []}]}
    chosen = String.split(System.get_env("SUBJECTS", "strong,eventual"), ",")

    supervisors =
      Enum.flat_map(chosen, &Map.fetch!(kinds, &1)) ++ optional("Horde", Horde, "HORDE")

    for part <- String.split(System.get_env("PARTS", "start,failover,move,names,steps"), ",") do
      case part do
        "start" ->
          subjects = supervisors ++ optional("ProcessHub", ProcessHub, "PROCESS_HUB")
          compare("#{count} children start", subjects, on_nodes, &start(&1, &2, count))

        "failover" ->
          compare("a killed node's children run", supervisors, on_nodes, &failover(&1, &2, count))

        "move" ->
          compare(
            "a node's children move with their state",
            builds,
            on_nodes,
            &move(&1, &2, count)
          )

        "names" ->
          subjects = builds ++ [{":global", Global, []}]
          start = &start_named(&1, &2, div(count, 5))

          compare(
            "#{div(count, 5)} processes start under strong names",
            subjects,
            on_nodes,
            start
          )

        "steps" ->
          for {label, _system, _paths} = build <- builds do
            IO.puts("steps per start on all nodes, #{label}")
            with_nodes(build, on_nodes, &steps(&1, &2, count))
            IO.puts("log entries per moved child, #{label}")
            with_nodes(build, on_nodes, &move_entries(&1, &2, count))
          end
      end
    end
  end

  defp optional(label, system, variable) do
    paths = String.split(System.get_env(variable, ""), ":", trim: true)
    if paths == [], do: [], else: [{label, system, paths}]
  end

  defp integer(name, default), do: name |> System.get_env("#{default}") |> String.to_integer()

  # ---- the parts, which return a time in microseconds

  defp start(system, [first | _] = nodes, count) do
    time = :erpc.call(first, Callers, :start_children, [system, count])
    # Horde replies before it replicates, and a kill would lose the rest.
    for node <- nodes, do: await(fn -> :erpc.call(node, system, :replicated, []) == count end)
    check_children!(system, nodes, count, 0)
    time
  end

  defp start_named(system, [first | _] = nodes, count) do
    time = :erpc.call(first, Callers, :start_named, [system, count])

    for node <- nodes,
        do: await(fn -> :erpc.call(node, Callers, :count_named, [system, count]) == count end)

    time
  end

  # A small recovery takes only a few polls, so the children record its end themselves.
  defp failover(system, nodes, count) do
    start(system, nodes, count)
    {last, survivors} = List.pop_at(nodes, -1)
    os_pid = :erpc.call(last, :os, :getpid, [])
    kill = fn -> {_output, 0} = System.cmd("kill", ["-KILL", "#{os_pid}"]) end
    Process.sleep(@settle_time)
    began = System.os_time(:microsecond)
    take_over(system, survivors, count, 0, kill)
    first_starts = for {_id, times} <- start_times(survivors), do: Enum.min(times)
    Enum.max(first_starts) - began
  end

  defp move(system, [first | _] = nodes, count) do
    start(system, nodes, count)
    :erpc.call(first, Callers, :increment_all, [system])
    stop_last(system, nodes, count, 1)
  end

  defp stop_last(system, nodes, count, value) do
    {last, others} = List.pop_at(nodes, -1)
    stop = fn -> :ok = :erpc.call(last, system, :stop, []) end
    take_over(system, others, count, value, stop)
  end

  # Times `fault`, until the remaining nodes have started all children.
  defp take_over(system, nodes, count, value, fault) do
    {time, _} = :timer.tc(fn -> fault.() && await(fn -> all_started?(nodes, count) end) end)
    check_children!(system, nodes, count, value)
    time
  end

  # ---- counts

  defp move_entries(system, [first | _] = nodes, count) do
    last = List.last(nodes)
    start(system, nodes, count)
    index = fn -> :erpc.call(first, system, :log_index, []) end

    measure = fn label, members, change ->
      {entries, starts} = {index.(), starts(nodes)}
      change.()
      await(fn -> Enum.all?(members, &:erpc.call(&1, system, :ready?, [members])) end)
      await(fn -> :erpc.call(first, system, :placed?, [count]) end)
      IO.puts("  #{label}: #{Float.round((index.() - entries) / (starts(nodes) - starts), 2)}")
    end

    measure.("stop", nodes -- [last], fn -> stop_last(system, nodes, count, 0) end)
    measure.("join", nodes, fn -> {:ok, _} = :erpc.call(last, system, :restart, []) end)
    check_children!(system, nodes, count, 0)
  end

  defp steps(system, [first | _] = nodes, count) do
    :erpc.multicall(nodes, Steps, :count, [])

    read = fn ->
      counts = Enum.flat_map(nodes, &:erpc.call(&1, Steps, :read, []))
      [{:"log entries", :erpc.call(first, system, :log_index, [])} | counts]
    end

    before = read.()
    :erpc.call(first, Callers, :start_children, [system, count])
    counts = read.() ++ for({step, total} <- before, do: {step, -total})

    for {step, totals} <- Enum.group_by(counts, &elem(&1, 0), &elem(&1, 1)),
        do: IO.puts("  #{step}: #{Float.round(Enum.sum(totals) / count, 1)}")
  end

  # ---- checks

  defp starts(nodes), do: Enum.sum(for node <- nodes, do: :erpc.call(node, Counter, :starts, []))

  defp all_started?(nodes, count),
    do: starts(nodes) >= count and map_size(start_times(nodes)) == count

  defp start_times(nodes) do
    nodes
    |> Enum.flat_map(&:erpc.call(&1, Counter, :start_times, []))
    |> Enum.group_by(&elem(&1, 0), &elem(&1, 1))
  end

  defp check_children!(system, nodes, count, value) do
    states = for node <- nodes, do: :erpc.call(node, Counter, :states, [])
    shares = Enum.zip(nodes, Enum.map(states, &length/1))
    fail = &raise("#{inspect(system)}: #{&1}: #{inspect(shares)}")
    all = states |> Enum.concat() |> Enum.sort()

    if Enum.dedup(all) != for(id <- 1..count, do: {id, value}),
      do: fail.("children are missing, or have lost their state")

    case length(all) - count do
      0 ->
        :ok

      extra when system in [Eventual, Horde] ->
        IO.puts("  #{inspect(system)}: #{extra} duplicates")

      _extra ->
        fail.("children run twice")
    end

    # The shares of few children vary more.
    least = if count < 1_000, do: 0.5, else: 0.75

    if Enum.any?(states, &(length(&1) < least * count / length(nodes))),
      do: fail.("the children are not spread evenly")
  end

  defp await(fun, remaining \\ @timeout) do
    if remaining <= 0, do: raise("timed out waiting for #{inspect(fun)}")
    fun.() || (Process.sleep(@poll_interval) && await(fun, remaining - @poll_interval))
  end

  # ---- runs

  defp compare(title, [{base, _system, _paths} | _] = subjects, on_nodes, part) do
    IO.puts(title)

    # A run may be affected by the previous one, so the order alternates.
    runs =
      for round <- 1..integer("ROUNDS", 3),
          subject <- if(rem(round, 2) == 0, do: Enum.reverse(subjects), else: subjects),
          do: {elem(subject, 0), with_nodes(subject, on_nodes, part)}

    times = Enum.group_by(runs, &elem(&1, 0), &elem(&1, 1))

    # The host's speed drifts, so each ratio is taken within one round.
    for {label, _system, _paths} <- subjects do
      ratio = median(Enum.zip_with(times[label], times[base], &(&1 / &2)))

      IO.puts(
        "  #{label}: #{div(median(times[label]), 1000)} ms, #{Float.round(ratio, 2)} of " <>
          "the first one's time (runs: #{Enum.map_join(times[label], ", ", &div(&1, 1000))})"
      )
    end
  end

  defp median(values), do: values |> Enum.sort() |> Enum.at(div(length(values), 2))

  defp with_nodes({_label, system, paths}, on_nodes, part) do
    peers = for n <- 1..integer("NODES", 3), do: Bench.Peer.start("children#{n}")
    nodes = for {_peer, node} <- peers, do: node

    for node <- nodes do
      :ok = :erpc.call(node, :code, :add_pathsa, [Enum.map(paths, &to_charlist/1)])

      for {:module, module, binary, _} <- on_nodes,
          do:
            {:module, ^module} =
              :erpc.call(node, :code, :load_binary, [module, ~c"bench", binary])

      for other <- nodes, do: :erpc.call(node, Node, :connect, [other])
    end

    for node <- nodes do
      {:ok, _} = :erpc.call(node, Application, :ensure_all_started, [:logger])
      :ok = :erpc.call(node, :logger, :set_primary_config, [:level, :emergency])
      :ok = :erpc.call(node, Counter, :count_starts, [])
      :ok = :erpc.call(node, system, :start, [nodes])
    end

    await(fn -> Enum.all?(nodes, &:erpc.call(&1, system, :ready?, [nodes])) end)
    # Horde does not report when its members have synced.
    Process.sleep(2_000)
    result = part.(system, nodes)
    for {peer, node} <- peers, node in Node.list(:connected), do: :peer.stop(peer)
    result
  end
end

Bench.Children.run(on_nodes)
