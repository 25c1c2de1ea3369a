# `bin/bench children`: a distributed supervisor on three BEAM nodes. To compare with Horde, set
# HORDE to the colon-separated ebin directories of Horde and its dependencies. To compare with
# another build of Tiebeam, set BEFORE to its ebin directory.
#
# COUNT is the number of children (10000), and ROUNDS the number of runs per system (3). Each run
# uses fresh nodes.

Code.require_file("../support/peer.exs", __DIR__)

# These run on the nodes.
on_nodes = [
  defmodule Bench.Children.Tiebeam do
    @cluster Bench.Cluster
    @supervisor {@cluster, "bench"}

    def start(nodes) do
      {:ok, _} = Application.ensure_all_started(:tiebeam)

      {:ok, _} =
        :supervisor.start_child(
          :kernel_safe_sup,
          Tiebeam.child_spec(name: @cluster, voters: nodes)
        )

      child = Tiebeam.DynamicSupervisor.child_spec(cluster: @cluster, name: "bench")
      {:ok, _} = :supervisor.start_child(:kernel_safe_sup, child)
      :ok
    end

    def ready?(nodes),
      do:
        Tiebeam.Ring.members(@supervisor) == Enum.sort(nodes) and
          not Tiebeam.Ring.rebalancing?(@supervisor)

    def start_child(child), do: Tiebeam.DynamicSupervisor.start_child(@supervisor, child)

    def pids,
      do: for({_id, pid} <- Tiebeam.DynamicSupervisor.children(@supervisor), is_pid(pid), do: pid)
  end,
  defmodule Bench.Children.Horde do
    @compile {:no_warn_undefined, [Horde.Cluster, Horde.DynamicSupervisor]}
    @supervisor Bench.Horde

    def start(_nodes) do
      {:ok, _} = Application.ensure_all_started(:horde)

      child =
        Horde.DynamicSupervisor.child_spec(
          name: @supervisor,
          strategy: :one_for_one,
          members: :auto
        )

      {:ok, _} = :supervisor.start_child(:kernel_safe_sup, child)
      :ok
    end

    def ready?(nodes), do: length(Horde.Cluster.members(@supervisor)) == length(nodes)

    def start_child(child), do: Horde.DynamicSupervisor.start_child(@supervisor, child)

    def pids,
      do:
        for(
          {_id, pid, _, _} <- Horde.DynamicSupervisor.which_children(@supervisor),
          is_pid(pid),
          do: pid
        )
  end,
  defmodule Bench.Children.Caller do
    # Runs on one of the nodes: 16 callers start `count` children. Returns the time in
    # microseconds.
    def start_all(system, count) do
      start = fn caller ->
        for id <- caller..count//16 do
          {:ok, _} = system.start_child(%{id: id, start: {Agent, :start_link, [Map, :new, []]}})
        end
      end

      {time, _} =
        :timer.tc(fn ->
          1..16 |> Enum.map(&Task.async(fn -> start.(&1) end)) |> Task.await_many(:infinity)
        end)

      time
    end
  end
]

defmodule Bench.Children do
  alias Bench.Children.Caller

  # Each optional subject's label, adapter and environment variable.
  @peers [{"before", Bench.Children.Tiebeam, "BEFORE"}, {"Horde", Bench.Children.Horde, "HORDE"}]

  def run(on_nodes) do
    count = integer("COUNT", 10_000)

    peers =
      for {name, system, variable} <- @peers,
          paths = String.split(System.get_env(variable, ""), ":", trim: true),
          paths != [],
          do: {name, system, paths}

    rounds =
      for round <- 1..integer("ROUNDS", 3),
          {name, system, paths} <- order([{"Tiebeam", Bench.Children.Tiebeam, []} | peers], round) do
        {started, moved} = turn(system, count, paths, on_nodes)

        IO.puts(
          "round #{round}, #{name}: #{count} children started in #{ms(started)}, " <>
            "failover in #{ms(moved)}"
        )

        {name, {started, moved}}
      end

    {ours, others} = rounds |> Enum.group_by(&elem(&1, 0), &elem(&1, 1)) |> Map.pop!("Tiebeam")
    IO.puts("medians: started in #{ms(median(ours, 0))}, failover in #{ms(median(ours, 1))}")

    # The host's speed drifts, so each ratio is taken within one round.
    for {name, theirs} <- others do
      ratios = Enum.zip_with(ours, theirs, fn {a, b}, {c, d} -> {a / c, b / d} end)
      ratio = fn field -> Float.round(median(ratios, field), 2) end
      IO.puts("medians, #{name} = 1: started #{ratio.(0)}, failover #{ratio.(1)}")
    end
  end

  # A run may be affected by the previous one, so the order alternates.
  defp order(subjects, round) when rem(round, 2) == 0, do: Enum.reverse(subjects)
  defp order(subjects, _round), do: subjects

  defp integer(name, default), do: name |> System.get_env("#{default}") |> String.to_integer()
  defp ms(time), do: "#{div(time, 1000)} ms"

  defp median(turns, field),
    do: turns |> Enum.map(&elem(&1, field)) |> Enum.sort() |> Enum.at(div(length(turns), 2))

  defp turn(system, count, paths, on_nodes) do
    peers = for n <- 1..3, do: Bench.Peer.start("children#{n}")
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
      :ok = :erpc.call(node, system, :start, [nodes])
    end

    await(fn -> Enum.all?(nodes, &:erpc.call(&1, system, :ready?, [nodes])) end)
    # Horde does not report when its members have synced.
    Process.sleep(2_000)

    [first, second, last] = nodes
    started = :erpc.call(first, Caller, :start_all, [system, count])
    await(fn -> running([first, second], system, nodes) == count end)

    killed_at = System.monotonic_time(:microsecond)
    last |> :erpc.call(:os, :getpid, []) |> then(&System.cmd("kill", ["-KILL", "#{&1}"]))
    await(fn -> running([first, second], system, [first, second]) == count end)
    moved = System.monotonic_time(:microsecond) - killed_at
    for {peer, node} <- peers, node != last, do: :peer.stop(peer)
    {started, moved}
  end

  # Counts the children running on `on` as seen by each of `nodes`, and returns the minimum.
  defp running(nodes, system, on) do
    Enum.min(
      for node <- nodes, do: Enum.count(:erpc.call(node, system, :pids, []), &(node(&1) in on))
    )
  end

  defp await(fun), do: fun.() || (Process.sleep(100) && await(fun))
end

Bench.Children.run(on_nodes)
