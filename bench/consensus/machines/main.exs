# `bin/bench machines`: the CPU time of a state machine's command on three nodes with disks, from
# callers on the leader. A command changes one account of a bank. Prints a Markdown table. Needs
# Linux.
#
#     SIZES     the sizes of the state, in kilobytes (10,1000,8000)
#     COUNT     the number of commands per round (64000)
#     CALLERS   the number of callers (64)
#     ROUNDS    the number of rounds (4). They are added up, because few have a large snapshot
#     SUBJECTS  elixir,rust,ra
#     RA        colon-separated ebin directories of ra and its dependencies, to include ra
#     PROGRAM   another build of `main.rs`, to measure that instead

Code.require_file("../../support/peer.exs", __DIR__)
{on_nodes, _binding} = Code.eval_file("on_nodes.exs", __DIR__)

defmodule Bench.Machines do
  @account_bytes 26
  @adapters %{"elixir" => Bench.Machines.Tiebeam, "ra" => Bench.Machines.Ra}

  # In milliseconds: how long snapshots and deletions may continue after the last command.
  @settle_time 1_000

  def run(on_nodes) do
    names = list("SUBJECTS", "elixir,rust,ra", ",") -- if(ra_paths() == [], do: ["ra"], else: [])
    subjects = for name <- names, do: start(name, on_nodes)

    IO.puts("CPU time of all nodes in microseconds per command (ratio to ra)\n")

    IO.puts(
      "| state | #{Enum.join(names, " | ")} |\n|---|#{String.duplicate("--:|", length(names))}"
    )

    for size <- list("SIZES", "10,1000,8000", ",") do
      costs = compare(subjects, div(1_000 * String.to_integer(size), @account_bytes))
      IO.puts("| #{size} KB | #{Enum.map_join(names, " | ", &cell(costs[&1], costs["ra"]))} |")
    end

    for subject <- subjects, stop <- subject.stops, do: stop.()
  end

  defp cell(cost, nil), do: "#{round(cost)}"
  defp cell(cost, ra), do: "#{round(cost)} (#{:erlang.float_to_binary(cost / ra, decimals: 2)})"

  defp compare(subjects, accounts) do
    each = max(div(integer("COUNT", 64_000), callers()), 1)
    rounds = integer("ROUNDS", 4)

    for subject <- subjects do
      for node <- subject.nodes, do: :ok = call(subject, node, {:start, accounts})
      # Passes the first snapshot.
      measure(subject, accounts, min(each, 80))
    end

    times =
      for round <- 1..rounds,
          subject <- if(rem(round, 2) == 0, do: Enum.reverse(subjects), else: subjects),
          do: {subject.name, measure(subject, accounts, each)}

    times
    |> Enum.group_by(&elem(&1, 0), &elem(&1, 1))
    |> Map.new(fn {name, times} -> {name, Enum.sum(times) / (rounds * each * callers())} end)
  end

  defp measure(subject, accounts, each) do
    leader = await_leader(subject, accounts, 3_000)
    before = cpu_time(subject)
    :ok = call(subject, leader, {:deposit, accounts, callers(), each})
    for node <- subject.nodes, do: :ok = call(subject, node, {:catch_up, accounts})
    Process.sleep(@settle_time)
    cpu_time(subject) - before
  end

  defp await_leader(subject, accounts, polls) when polls > 0 do
    with nil <- call(subject, hd(subject.nodes), {:leader, accounts}) do
      Process.sleep(20)
      await_leader(subject, accounts, polls - 1)
    end
  end

  defp call(%{name: "rust"}, node, request),
    do: GenServer.call({:bench, node}, request, :infinity)

  defp call(subject, node, request),
    do: :erpc.call(node, @adapters[subject.name], :handle, [request, subject.nodes])

  # In microseconds. Unlike `schedstat`, this includes threads that have exited.
  defp cpu_time(subject) do
    for os_pid <- subject.os_pids,
        ticks <- "/proc/#{os_pid}/stat" |> File.read!() |> String.split() |> Enum.slice(13, 2),
        reduce: 0,
        do: (total -> total + 10_000 * String.to_integer(ticks))
  end

  defp start("rust", _on_nodes) do
    nodes = for n <- 1..3, do: :"rust#{n}@127.0.0.1"

    ports =
      for node <- nodes do
        args = ["#{node}", "#{Node.get_cookie()}", Enum.join(nodes, ","), directory(node)]
        port = Port.open({:spawn_executable, System.fetch_env!("PROGRAM")}, line: 80, args: args)

        receive do
          {^port, {:data, {:eol, ~c"ready"}}} -> port
        after
          60_000 -> raise "#{node} did not start"
        end
      end

    os_pids = for port <- ports, do: elem(Port.info(port, :os_pid), 1)
    stops = for port <- ports, do: fn -> Port.close(port) end
    %{name: "rust", nodes: nodes, os_pids: os_pids, stops: stops}
  end

  defp start(name, on_nodes) do
    {peers, nodes} = Enum.unzip(for n <- 1..3, do: Bench.Peer.start("#{name}#{n}"))

    for node <- nodes do
      :ok = :erpc.call(node, :code, :add_pathsa, [ra_paths()])
      :ok = :erpc.call(node, :logger, :set_primary_config, [:level, :error])

      for {:module, module, binary, _} <- on_nodes,
          do: {:module, _} = :erpc.call(node, :code, :load_binary, [module, ~c"bench", binary])

      :ok = :erpc.call(node, @adapters[name], :boot, [nodes, directory(node)])
    end

    os_pids = for node <- nodes, do: :erpc.call(node, :os, :getpid, [])
    stops = for peer <- peers, do: fn -> :peer.stop(peer) end
    %{name: name, nodes: nodes, os_pids: os_pids, stops: stops}
  end

  defp directory(node), do: Path.join(System.fetch_env!("BENCH_DIR"), "#{node}")
  defp callers, do: integer("CALLERS", 64)
  defp ra_paths, do: Enum.map(list("RA", "", ":"), &to_charlist/1)
  defp integer(name, default), do: name |> System.get_env("#{default}") |> String.to_integer()

  defp list(name, default, separator),
    do: String.split(System.get_env(name, default), separator, trim: true)
end

Bench.Machines.run(on_nodes)
