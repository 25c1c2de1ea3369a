# Each subject decodes a request, computes the same result, and encodes it. The port with JSON
# needs Elixir 1.18, and the peak memory needs Linux.
defmodule Bench.Product do
  defstruct [:id, :name, :cents]
end

defmodule Bench.Pipeline do
  # Passes encoded requests to a port, which replies in order.
  use GenServer

  @impl true
  def init(format), do: {:ok, %{port: Bench.Harness.open_port(format), callers: :queue.new()}}

  @impl true
  def handle_call(request, caller, state) do
    Port.command(state.port, request)
    {:noreply, update_in(state.callers, &:queue.in(caller, &1))}
  end

  @impl true
  def handle_info({_port, {:data, reply}}, state) do
    GenServer.reply(:queue.get(state.callers), reply)
    {:noreply, update_in(state.callers, &:queue.drop/1)}
  end
end

defmodule Bench.Work do
  import Bench.Harness

  alias Bench.Product

  @compile {:no_warn_undefined, JSON}

  @port "port, terms"

  @section """
  ### Shipping

  Orders over **50 EUR** ship for free, *except* to [these islands](/zones).

  1. Pack
  2. Label

  """

  def run do
    service = start_service(Bench.Work.Service, [])

    subjects =
      [{@port, port("terms", &:erlang.term_to_iovec/1, &:erlang.binary_to_term/1)}] ++
        json_port() ++
        [
          {"service", functions(service)},
          {"no polling", functions(start_service(Bench.Work.Sleeping, busy_poll: false))},
          {"dirty NIF", functions(Bench.Nif)}
        ]

    print("== calls/s (port = 1)", for({name, _call} <- subjects, do: name))

    for {title, input, counts} <- [
          {"one struct", products(1), [1, 4, 64]},
          {"10 structs", products(10), [1, 4]},
          {"30 structs", products(30), [1, 4]},
          {"1,000 structs", products(1_000), [1, 4]},
          {"2 kB of Markdown", markdown(2_000), [1, 4, 64]},
          {"50 kB of Markdown", markdown(50_000), [1, 4, 64]},
          {"1 MB of Markdown", markdown(1_000_000), [1, 4]}
        ],
        callers <- counts,
        do: compare(subjects, "#{title}, #{callers} calling", [input], callers, 200)

    # The rounds are short, because a service soon forgets a slow call.
    large = products(8_000)
    compare(subjects, "after a slow call, 64 calling", [products(1)], 64, 20, & &1.(large))

    mix =
      for {bytes, share} <- [{2_000, 40}, {50_000, 9}, {1_000_000, 1}],
          input <- List.duplicate(markdown(bytes), share),
          do: input

    :rand.seed(:exsss, 1)
    results = compare(subjects, "mixed sizes, 16 calling", Enum.shuffle(mix), 16, 1_000)
    slowest = for {name, _call} <- subjects, do: round(median(results, & &1[name].p99) / 1_000)
    print("  99th percentile, ms", slowest)
    print_peak("those loads", service)

    :ok = Tiebeam.RustService.restart(service)
    page = markdown(250_000)
    in_parallel(500, fn _ -> byte_size(service.to_html(page, timeout: :infinity)) end)
    print_peak("500 calls of 250 kB at once", service)
  end

  defp products(count), do: Enum.map(1..count, &%Product{id: &1, name: "teapot", cents: 999 + &1})
  defp markdown(bytes), do: String.duplicate(@section, div(bytes, byte_size(@section)))

  defp functions(module) do
    fn
      markdown when is_binary(markdown) -> module.to_html(markdown)
      products -> module.discount(products)
    end
  end

  defp port(format, encode, decode) do
    {:ok, server} = GenServer.start_link(Bench.Pipeline, format)
    &decode.(GenServer.call(server, encode.(&1), :infinity))
  end

  defp json_port do
    encode = fn term -> JSON.encode_to_iodata!(term, &encode_json/2) end

    if Code.ensure_loaded?(JSON),
      do: [{"port, JSON", port("json", encode, &decode_json/1)}],
      else: []
  end

  # Does the work of a derived `JSON.Encoder`, which Mix has consolidated before a script runs.
  defp encode_json(%Product{id: id, name: name, cents: cents}, encoder) do
    [
      [~s({"id":), encoder.(id, encoder)],
      [~s(,"name":), encoder.(name, encoder)],
      [~s(,"cents":), encoder.(cents, encoder), ?}]
    ]
  end

  defp encode_json(term, encoder), do: JSON.protocol_encode(term, encoder)

  defp decode_json(bytes) do
    with maps when is_list(maps) <- JSON.decode!(bytes),
         do: Enum.map(maps, &%Product{id: &1["id"], name: &1["name"], cents: &1["cents"]})
  end

  defp compare(subjects, title, inputs, callers, milliseconds, prepare \\ & &1) do
    for input <- Enum.uniq(inputs),
        do: [_same] = Enum.uniq_by(subjects, fn {_name, call} -> call.(input) end)

    results =
      for _ <- rounds() do
        Map.new(subjects, fn {name, call} ->
          prepare.(call)
          {name, measure(call, List.to_tuple(inputs), callers, milliseconds)}
        end)
      end

    cells =
      for {name, _call} <- subjects do
        ratio = median(results, &(&1[name].rate / &1[@port].rate))
        :io_lib.format("~b (~.2f)", [round(median(results, & &1[name].rate)), ratio])
      end

    print(title, cells)
    results
  end

  defp measure(call, inputs, callers, milliseconds) do
    start = now()
    call = &call.(elem(inputs, rem(&1, tuple_size(inputs))))
    # The callers begin at different inputs.
    times = in_parallel(callers, &repeat(call, 3 * &1, now(), start + 1_000 * milliseconds, []))
    elapsed = now() - start
    times = Enum.concat(times)
    %{rate: length(times) * 1.0e6 / elapsed, p99: percentile(times, 99)}
  end

  # Returns the duration of each call.
  defp repeat(_call, _index, time, deadline, [_ | _] = times) when time >= deadline, do: times

  defp repeat(call, index, start, deadline, times) do
    call.(index)
    time = now()
    repeat(call, index + 1, time, deadline, [time - start | times])
  end

  defp in_parallel(count, function),
    do: 1..count |> Enum.map(&Task.async(fn -> function.(&1) end)) |> Task.await_many(:infinity)

  defp now, do: System.monotonic_time(:microsecond)

  defp print(title, cells),
    do:
      IO.puts([
        String.pad_trailing(title, 30) | Enum.map(cells, &String.pad_leading("#{&1}", 16))
      ])

  defp print_peak(load, service) do
    with {:ok, status} <- File.read("/proc/#{Tiebeam.RustService.os_pid(service)}/status"),
         [_line, kib] <- Regex.run(~r/VmHWM:\s*(\d+)/, status),
         do:
           IO.puts(
             "peak memory of the service, #{load}: #{div(String.to_integer(kib), 1_024)} MiB"
           )
  end
end

Bench.Work.run()
