# Calls the same GenServer on another BEAM node and on a Rust node, in alternating order, and
# reports the CPU time per call of the server's node and the rate. Needs Linux.
#
# ROUNDS is the number of rounds, and MILLISECONDS the duration of each measurement. BEFORE names
# another build of `main.rs` to compare.

Code.require_file("../../support/peer.exs", __DIR__)
{modules, _binding} = Code.eval_file("catalog.exs", __DIR__)

defmodule Bench.Server do
  @cluster Bench.Cluster
  @routes [{"GenServer.call", 1}, {"Pool.call", 4}]
  @query "stainless steel water bottle"

  def run(modules) do
    Logger.configure(level: :error)
    {:ok, _} = Application.ensure_all_started(:tiebeam)
    {:ok, _} = Tiebeam.start_link(name: @cluster)

    builds = [before: System.get_env("BEFORE"), rust: System.fetch_env!("SERVER")]
    rust = for {name, path} <- builds, path, do: start_rust("#{name}", path)
    subjects = [start_elixir(modules) | rust]
    Enum.each(subjects, &await_pool(&1, 3_000))

    IO.puts("CPU time per call in µs (ratio to Elixir), and calls per second")
    row("work, structs, route, callers", Enum.map(subjects, & &1.name) ++ comparison(subjects))

    for work <- [:discount, :rank, :cheapest], size <- [1, 30, 1_000], route <- @routes do
      compare(subjects, work, size, route)
    end

    row("peak memory in MB", Enum.map(subjects, &peak_memory/1))
  end

  defp comparison([_elixir, _before, _rust]), do: ["rust / before"]
  defp comparison(_subjects), do: []

  defp compare([elixir | _] = subjects, work, size, {function, callers} = route) do
    request = request(work, size)
    [_same_reply] = subjects |> Enum.map(&call(function, &1, request)) |> Enum.uniq()

    rounds =
      for round <- 1..setting("ROUNDS", 5) do
        order = if rem(round, 2) == 0, do: Enum.reverse(subjects), else: subjects
        Map.new(order, &{&1.name, measure(&1, route, request)})
      end

    cells =
      for %{name: name} <- subjects do
        cpu = round(median(rounds, & &1[name].cpu))
        rate = round(median(rounds, & &1[name].rate))
        "#{cpu} (#{ratio(rounds, name, elixir.name)}), #{rate}"
      end

    change = for _ <- comparison(subjects), do: ratio(rounds, "rust", "before")
    row("#{work}, #{size}, #{function}, #{callers}", cells ++ change)
  end

  defp request(:discount, size), do: {:discount, structs(Bench.Product, size)}
  defp request(:rank, size), do: {:rank, @query, structs(Bench.Product, size)}
  defp request(:cheapest, size), do: {:cheapest, structs(Bench.Offer, size)}

  defp structs(module, size) do
    for id <- 1..size, do: struct(module, id: id, name: "product #{id}", cents: id * 10)
  end

  defp measure(subject, {function, callers}, request) do
    cpu = cpu_time(subject)
    start = System.monotonic_time(:microsecond)
    deadline = start + 1_000 * setting("MILLISECONDS", 300)
    loop = fn -> repeat(fn -> call(function, subject, request) end, deadline, 1) end
    tasks = for _ <- 1..callers, do: Task.async(loop)
    calls = tasks |> Task.await_many(:infinity) |> Enum.sum()
    elapsed = System.monotonic_time(:microsecond) - start
    %{cpu: (cpu_time(subject) - cpu) / calls, rate: calls * 1.0e6 / elapsed}
  end

  defp repeat(call, deadline, calls) do
    [_ | _] = call.()
    expired? = System.monotonic_time(:microsecond) >= deadline
    if expired?, do: calls, else: repeat(call, deadline, calls + 1)
  end

  defp call("GenServer.call", subject, request),
    do: GenServer.call({:catalog, subject.node}, request, 60_000)

  defp call("Pool.call", subject, request) do
    {:ok, reply} = Tiebeam.Pool.call({@cluster, subject.name}, request, 60_000)
    reply
  end

  # In microseconds. The totals in /proc/PID/stat are too coarse.
  defp cpu_time(subject) do
    for path <- Path.wildcard("/proc/#{subject.os_pid}/task/*/schedstat"),
        {:ok, text} <- [File.read(path)],
        {nanoseconds, _} <- [Integer.parse(text)],
        reduce: 0,
        do: (total -> total + nanoseconds / 1_000)
  end

  defp peak_memory(subject) do
    [_, kilobytes] = Regex.run(~r/VmHWM:\s+(\d+)/, File.read!("/proc/#{subject.os_pid}/status"))
    "#{Float.round(String.to_integer(kilobytes) / 1_024, 1)}"
  end

  defp ratio(rounds, name, base),
    do: :erlang.float_to_binary(median(rounds, &(&1[name].cpu / &1[base].cpu)), decimals: 2)

  defp median(rounds, figure),
    do: rounds |> Enum.map(figure) |> Enum.sort() |> Enum.at(div(length(rounds), 2))

  defp row(title, cells),
    do: IO.puts([String.pad_trailing(title, 34) | Enum.map(cells, &String.pad_leading(&1, 21))])

  defp setting(name, default), do: String.to_integer(System.get_env(name, "#{default}"))

  defp start_elixir(modules) do
    {_peer, node} = Bench.Peer.start("elixir#{System.pid()}")

    for {:module, module, binary, _} <- modules do
      {:module, _} = :erpc.call(node, :code, :load_binary, [module, ~c"bench", binary])
    end

    {:ok, _} = :erpc.call(node, Application, :ensure_all_started, [:tiebeam])
    :ok = :erpc.call(node, :logger, :set_primary_config, [:level, :error])

    children = [
      {Tiebeam, name: @cluster, join: [node()]},
      {Tiebeam.Pool, cluster: @cluster, name: "elixir", child: {Bench.Catalog, []}},
      {Bench.Catalog, name: :catalog}
    ]

    for child <- children do
      spec = Supervisor.child_spec(child, [])
      {:ok, _} = :erpc.call(node, :supervisor, :start_child, [:kernel_safe_sup, spec])
    end

    %{name: "elixir", node: node, os_pid: :erpc.call(node, System, :pid, [])}
  end

  defp start_rust(name, path) do
    node = :"#{name}@127.0.0.1"
    settings = [NAME: node, COOKIE: Node.get_cookie(), JOIN: node(), LISTEN: "127.0.0.1"]
    env = for {key, value} <- settings, do: {~c"TIEBEAM_#{key}", ~c"#{value}"}
    port = Port.open({:spawn_executable, path}, args: [name], env: env)
    {:os_pid, os_pid} = Port.info(port, :os_pid)
    %{name: name, node: node, os_pid: os_pid}
  end

  defp await_pool(subject, polls) when polls > 0 do
    if Tiebeam.Pool.workers({@cluster, subject.name}) == [] do
      Process.sleep(20)
      await_pool(subject, polls - 1)
    end
  end
end

Bench.Server.run(modules)
