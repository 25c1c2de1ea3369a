# `bin/bench placement`: the memory of each idle thing, and the CPU time of a join and of a stop, at
# two sizes. All figures are per thing, so one that grows with the size shows a quadratic cost.
#
# Each run has three fresh voters. Two of them start the work, the third then starts it too, and the
# first stops it. Each step ends when everything answers a call, and the nodes are quiet.
#
#     SUBJECTS  elixir,rust
#     PARTS     server,child,partition,singleton,eventual,ring,pool
#     COUNT     the smaller number of singletons, rings or pools (40); ten times as many of the rest

Code.require_file("../../support/peer.exs", __DIR__)
{on_nodes, _binding} = Code.eval_file("on_nodes.exs", __DIR__)

defmodule Bench.Placement do
  alias Bench.Placement.Work

  @kinds "server,child,partition,singleton,eventual,ring,pool"

  # In milliseconds. The nodes are quiet once their CPU time in such a window is low, and has
  # stopped falling.
  @window 2_000

  def run(on_nodes) do
    IO.puts(
      "| node | thing | count | idle, KB | join, µs | stop, µs |\n|---|---|--:|--:|--:|--:|"
    )

    smaller = String.to_integer(System.get_env("COUNT", "40"))

    for subject <- list("SUBJECTS", "elixir,rust"),
        kind <- Enum.map(list("PARTS", @kinds), &String.to_atom/1),
        count <- [smaller, 10 * smaller] do
      count = if kind in [:server, :child, :partition], do: 10 * count, else: count
      nodes = start(subject, on_nodes)
      cells = for total <- measure(nodes, {kind, count}), do: cell(total, count)
      IO.puts("| #{Enum.join([subject, kind, count | cells], " | ")} |")
      for node <- nodes, do: node.stop.()
    end
  end

  defp cell(nil, _count), do: "–"
  defp cell(total, count), do: :erlang.float_to_binary(total / count, decimals: 1)

  defp measure([first, second, third] = nodes, {kind, _count} = work) do
    for node <- nodes, do: :ok = node.call.(:await_cluster)
    before = memory([first, second])
    for node <- [first, second], do: :ok = node.call.({:start, work})
    :ok = second.call.({:populate, work})
    step(nodes, work, fn -> :ok end)
    # Standbys and empty members count towards the thing that they stand by for.
    idle = memory([first, second]) - before

    if kind == :server do
      [idle, nil, nil]
    else
      join = step(nodes, work, fn -> third.call.({:start, work}) end)
      [idle, join, step(nodes, work, fn -> first.call.(:stop) end)]
    end
  end

  # Returns the CPU time of a change, without what the nodes would have used anyway.
  defp step([_first, second, _third] = nodes, work, change) do
    {before, began} = {cpu_time(nodes), System.monotonic_time(:millisecond)}
    :ok = change.()
    :ok = second.call.({:call_all, work})
    idle = await_quiet(nodes, cpu_time(nodes), nil)
    windows = (System.monotonic_time(:millisecond) - began) / @window
    max(cpu_time(nodes) - before - idle * windows, 0)
  end

  # Returns the CPU time of a quiet window.
  defp await_quiet(nodes, total, last) do
    Process.sleep(@window)
    now = cpu_time(nodes)
    used = now - total

    if last == nil or used < 0.7 * last or used > 500 * @window,
      do: await_quiet(nodes, now, used),
      else: used
  end

  # In microseconds. Unlike `schedstat`, this includes threads that have exited.
  defp cpu_time(nodes) do
    for node <- nodes,
        ticks <-
          "/proc/#{node.os_pid}/stat" |> File.read!() |> String.split() |> Enum.slice(13, 2),
        reduce: 0,
        do: (total -> total + 10_000 * String.to_integer(ticks))
  end

  defp memory(nodes), do: Enum.sum(for node <- nodes, do: node.call.(:memory)) / 1024

  defp start("rust", _on_nodes) do
    run = System.unique_integer([:positive])
    names = for n <- 1..3, do: :"rust#{run}_#{n}@127.0.0.1"

    for name <- names do
      args = ["#{name}", "#{Node.get_cookie()}", Enum.join(names, ",")]
      port = Port.open({:spawn_executable, System.fetch_env!("PROGRAM")}, line: 80, args: args)

      receive do
        {^port, {:data, {:eol, ~c"ready"}}} -> :ok
      after
        60_000 -> raise "#{name} did not start"
      end

      %{
        os_pid: elem(Port.info(port, :os_pid), 1),
        call: &GenServer.call({:bench, name}, &1, :infinity),
        stop: fn -> Port.close(port) end
      }
    end
  end

  defp start("elixir", on_nodes) do
    run = System.unique_integer([:positive])
    peers = for n <- 1..3, do: Bench.Peer.start("elixir#{run}_#{n}")

    for {peer, name} <- peers do
      for {:module, module, binary, _} <- on_nodes,
          do: {:module, _} = :erpc.call(name, :code, :load_binary, [module, ~c"bench", binary])

      :ok = :erpc.call(name, Work, :boot, [Enum.map(peers, &elem(&1, 1))])

      %{
        os_pid: :erpc.call(name, :os, :getpid, []),
        call: &:erpc.call(name, Work, :handle, [&1]),
        stop: fn -> :peer.stop(peer) end
      }
    end
  end

  defp list(name, default), do: String.split(System.get_env(name, default), ",", trim: true)
end

Bench.Placement.run(on_nodes)
