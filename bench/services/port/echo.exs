# An echo. The port and the NIF return their input unread, so they are floors.
#
# The CPU time is that of this VM and of all callees, on Linux. Some loads are repeated with
# pinned processes, because a wakeup on another core costs several times more than one on the same
# core. That needs `taskset`.
Code.require_file("../../support/peer.exs", __DIR__)

defmodule Bench.Port do
  use GenServer

  @impl true
  def init(nil), do: {:ok, Bench.Harness.open_port("echo")}

  @impl true
  def handle_call(request, from, port) do
    Port.command(port, :erlang.term_to_binary({from, request}))
    {:noreply, port}
  end

  @impl true
  def handle_info({port, {:data, packet}}, port) do
    {from, reply} = :erlang.binary_to_term(packet)
    GenServer.reply(from, reply)
    {:noreply, port}
  end
end

defmodule Bench.Item do
  defstruct [:id, :name, :tags]
end

defmodule Decimal do
  defstruct [:sign, :coef, :exp]
end

defmodule Bench.Order do
  defstruct [:id, :email, :tag, :gift, :note, :total, :placed_at, :lines]

  def new(id) do
    %__MODULE__{
      id: 5_000_000_000 + id,
      email: "buyer#{id}@example.com",
      tag: elem({:a, :b}, rem(id, 2)),
      gift: rem(id, 5) == 0,
      note: if(rem(id, 3) == 0, do: String.duplicate("ring twice ", 8)),
      total: %Decimal{sign: 1, coef: 1_999 + id, exp: -2},
      placed_at: DateTime.from_unix!(1_800_000_000 + id),
      lines: for(n <- 1..3, do: %{sku: "tea-#{n}", count: n, weight: n / 4})
    }
  end
end

{:module, _name, echo_code, _result} =
  defmodule Bench.Echo do
    use GenServer

    @impl true
    def init(nil), do: {:ok, nil}

    @impl true
    def handle_call(request, _from, nil), do: {:reply, request, nil}
  end

defmodule Bench.Calls do
  import Bench.Harness

  @port "port behind a GenServer"
  @beam "GenServer on a BEAM node"

  def run(echo_code) do
    {:ok, port} = GenServer.start_link(Bench.Port, nil)
    {peer, node} = Bench.Peer.start("echo#{System.pid()}")
    {:module, _} = :erpc.call(node, :code, :load_binary, [Bench.Echo, ~c"echo", echo_code])
    {:ok, beam} = :erpc.call(node, GenServer, :start, [Bench.Echo, nil])

    service = start_service(Bench.Service, [])
    sleeping = start_service(Bench.Sleeping, busy_poll: false)
    server = service.server()

    peers = [{@port, &GenServer.call(port, &1)}, {@beam, &GenServer.call(beam, &1)}]

    subjects =
      peers ++
        [
          {"GenServer on a Rust node", &GenServer.call(server, &1)},
          {"service, fn", &service.echo/1},
          {"service, fn, busy_poll: false", &sleeping.echo/1},
          {"service, async fn", &service.echo_async/1},
          {"NIF on a dirty scheduler", &Bench.Nif.echo/1}
        ]

    {:os_pid, port_pid} = Port.info(:sys.get_state(port), :os_pid)
    vms = [System.pid(), :erpc.call(node, System, :pid, [])]
    os_pids = [port_pid | vms] ++ Enum.map([service, sleeping], &Tiebeam.RustService.os_pid/1)

    small = %{id: 7, name: "tea", tags: [:a, :b]}
    rows = for id <- 1..1_000, do: struct!(Bench.Item, %{small | id: id})
    orders = Enum.map(1..200, &Bench.Order.new/1)
    floats = Enum.map(1..20_000, &(&1 / 7))
    typed = &(peers ++ [{"service, typed", &1}])

    for {title, subjects, load} <- [
          {"one caller", subjects, {small, 1, 5_000, 0}},
          {"one caller, 1 ms apart", subjects, {small, 1, 150, 1}},
          {"4 callers", subjects, {small, 4, 2_000, 0}},
          {"16 callers", subjects, {small, 16, 1_000, 0}},
          {"64 callers", subjects, {small, 64, 300, 0}},
          {"1,000 rows", typed.(&service.echo_items/1), {rows, 1, 100, 0}},
          {"200 orders", typed.(&service.echo_orders/1), {orders, 1, 50, 0}},
          {"20,000 floats", typed.(&service.echo_floats/1), {floats, 1, 100, 0}},
          {"1 MiB, one caller", subjects, {:rand.bytes(1_048_576), 1, 100, 0}}
        ],
        do: compare(subjects, title, load, os_pids)

    compare_stream(Bench.Service, 100_000)

    for {placement, vm_core, callee_core} <- placements() do
      for os_pid <- os_pids, do: pin(os_pid, callee_core)
      pin(System.pid(), vm_core)

      for {title, callers, calls} <- [{"one caller", 1, 5_000}, {"16 callers", 16, 1_000}],
          do: compare(subjects, "#{title}, #{placement}", {small, callers, calls, 0}, os_pids)
    end

    :peer.stop(peer)
  end

  defp placements do
    with taskset when taskset != nil <- System.find_executable("taskset"),
         {affinity, 0} <- System.cmd(taskset, ["-p", "-c", System.pid()]),
         [_line, first, separator, next] <- Regex.run(~r/: (\d+)([-,])(\d+)/, affinity) do
      second = if separator == "-", do: "#{String.to_integer(first) + 1}", else: next
      [{"pinned to one core", first, first}, {"pinned to two cores", first, second}]
    else
      _other ->
        IO.puts("\nSkipped the pinned loads, which need taskset and two cores.")
        []
    end
  end

  defp pin(os_pid, core),
    do: {_, 0} = System.cmd("taskset", ["-a", "-p", "-c", core, "#{os_pid}"])

  defp compare(subjects, title, {_term, callers, calls, _pause} = load, os_pids) do
    rounds =
      for _ <- rounds() do
        Map.new(subjects, fn {name, call} ->
          before = cpu_time(os_pids)
          rate = rate(call, load)
          {name, %{rate: rate, cpu: (cpu_time(os_pids) - before) / (callers * calls)}}
        end)
      end

    header = ["== " <> title, "calls/s", "port = 1", "BEAM = 1", "CPU us"]
    :io.format("~n~-36s~10s~10s~10s~10s~n", header)

    for {name, _call} <- subjects do
      ratios = for peer <- [@port, @beam], do: median(rounds, &(&1[name].rate / &1[peer].rate))
      rate = round(median(rounds, & &1[name].rate))
      figures = [name, rate] ++ ratios ++ [median(rounds, & &1[name].cpu)]
      :io.format("~-36s~10b~10.2f~10.2f~10.1f~n", figures)
    end
  end

  # In microseconds. Threads that have exited are not counted.
  defp cpu_time(os_pids) do
    for os_pid <- os_pids,
        file <- Path.wildcard("/proc/#{os_pid}/task/*/schedstat"),
        {:ok, text} <- [File.read(file)],
        reduce: 0,
        do: (sum -> sum + elem(Integer.parse(text), 0) / 1_000)
  end

  defp compare_stream(service, count) do
    rounds =
      for _ <- rounds() do
        Map.new([:list, :stream], fn function ->
          fetch = &(service |> apply(function, [&1]) |> Enum.to_list() |> length())
          {function, 1_000 / rate(fetch, {count, 1, 3, 0})}
        end)
      end

    :io.format("~n~-36s~10s~10s~n", ["== #{count} rows", "ms", "list = 1"])

    for name <- [:list, :stream] do
      figures = [median(rounds, & &1[name]), median(rounds, &(&1[name] / &1.list))]
      :io.format("~-36s~10.1f~10.2f~n", [name | figures])
    end
  end

  # The pauses between calls are not counted.
  defp rate(call, {term, 1, calls, pause}) when pause > 0 do
    time = fn _ ->
      Process.sleep(pause)
      {microseconds, ^term} = :timer.tc(call, [term])
      microseconds
    end

    run = Task.async(fn -> 1..calls |> Enum.map(time) |> Enum.sum() end)
    calls * 1.0e6 / Task.await(run, :infinity)
  end

  defp rate(call, {term, callers, calls, 0}) do
    caller = fn -> Enum.each(1..calls, fn _ -> ^term = call.(term) end) end
    run = fn -> Task.await_many(for(_ <- 1..callers, do: Task.async(caller)), :infinity) end
    {microseconds, _results} = :timer.tc(run)
    callers * calls * 1.0e6 / microseconds
  end
end

Bench.Calls.run(echo_code)
