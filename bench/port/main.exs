# Calls an echo from Elixir in each way that a team could run it, in interleaved rounds.
#
# ROUNDS is the number of rounds (7).
Code.require_file("../support/peer.exs", __DIR__)

defmodule Bench.Port do
  use GenServer

  @impl true
  def init(program), do: {:ok, Port.open({:spawn_executable, program}, [:binary, packet: 4])}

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

defmodule Bench.Nif do
  def load(path), do: :erlang.load_nif(to_charlist(path), 0)
  def echo(_term), do: :erlang.nif_error(:not_loaded)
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
  @port "port behind a GenServer"
  @beam "GenServer on a BEAM node"

  def run(echo_code) do
    program = &Path.join(System.fetch_env!("PROGRAMS"), &1)
    {:ok, port} = GenServer.start_link(Bench.Port, program.("echo_port"))
    :ok = Bench.Nif.load(program.("libbench_port"))
    {peer, node} = Bench.Peer.start("echo#{System.pid()}")
    {:module, _} = :erpc.call(node, :code, :load_binary, [Bench.Echo, ~c"echo", echo_code])
    {:ok, beam} = :erpc.call(node, GenServer, :start, [Bench.Echo, nil])

    subjects =
      [{@port, &GenServer.call(port, &1)}, {@beam, &GenServer.call(beam, &1)}] ++
        service(Bench.Service, program.("echo_service")) ++
        [{"NIF on a dirty scheduler", &Bench.Nif.echo/1}]

    small = %{id: 7, name: "tea", tags: [:a, :b]}
    compare(subjects, "one caller", small, 1, 5_000)
    compare(subjects, "64 callers", small, 64, 500)
    compare(subjects, "1 MiB, one caller", :rand.bytes(1_048_576), 1, 100)
    compare_stream(Bench.Service, 100_000)
    :peer.stop(peer)
  end

  defp service(module, executable) do
    options = [otp_app: :tiebeam, crate: :echo_service, executable: executable]
    Module.create(module, quote(do: use(Tiebeam.RustService, unquote(options))), __ENV__)
    {:ok, _pid} = module.start_link()
    server = module.server()

    [
      {"GenServer on a Rust node", &GenServer.call(server, &1)},
      {"service, fn", &module.echo/1},
      {"service, async fn", &module.echo_async/1}
    ]
  end

  defp compare(subjects, title, term, callers, calls) do
    rounds =
      for _ <- rounds() do
        Map.new(subjects, fn {name, call} -> {name, rate(call, term, callers, calls)} end)
      end

    :io.format("~n~-36s~10s~10s~10s~n", ["== " <> title, "calls/s", "port = 1", "BEAM = 1"])

    for {name, _call} <- subjects do
      ratios = for peer <- [@port, @beam], do: median(rounds, &(&1[name] / &1[peer]))
      :io.format("~-36s~10b~10.2f~10.2f~n", [name, round(median(rounds, & &1[name])) | ratios])
    end
  end

  defp compare_stream(service, count) do
    rounds =
      for _ <- rounds() do
        Map.new([:list, :stream], fn function ->
          fetch = &(service |> apply(function, [&1]) |> Enum.to_list() |> length())
          {function, 1_000 / rate(fetch, count, 1, 3)}
        end)
      end

    :io.format("~n~-36s~10s~10s~n", ["== #{count} rows", "ms", "list = 1"])

    for name <- [:list, :stream] do
      figures = [median(rounds, & &1[name]), median(rounds, &(&1[name] / &1.list))]
      :io.format("~-36s~10.1f~10.2f~n", [name | figures])
    end
  end

  defp rounds, do: 1..String.to_integer(System.get_env("ROUNDS", "7"))

  defp rate(call, term, callers, calls) do
    caller = fn -> Enum.each(1..calls, fn _ -> ^term = call.(term) end) end
    run = fn -> Task.await_many(for(_ <- 1..callers, do: Task.async(caller)), :infinity) end
    {microseconds, _results} = :timer.tc(run)
    callers * calls * 1.0e6 / microseconds
  end

  defp median(rounds, figure),
    do: rounds |> Enum.map(figure) |> Enum.sort() |> Enum.at(div(length(rounds), 2))
end

Bench.Calls.run(echo_code)
