defmodule Support.Crowd do
  @moduledoc """
  Makes the calling node as busy as a large application does. Each load has a switch:

  | switch | load |
  |---|---|
  | `:idle` | 100,000 idle servers |
  | `:compute` | two processes that compute |
  | `:dirty_cpu`, `:dirty_io` | NIFs that hold every such scheduler for seconds |
  | `:bulk` | bursts of large messages to every connected node |
  | `:slow_log` | a log handler that takes a second for each entry |
  """

  # Longer than the default session TTL, in milliseconds.
  @nif_time 4_000

  @doc "The switches that a node can run on indefinitely. Its own disk needs dirty I/O."
  def switches, do: [:idle, :compute, :dirty_cpu, :bulk, :slow_log]

  @doc "Starts the loads, which last as long as the node."
  def start(switches), do: Enum.each(switches, &switch/1)

  @doc """
  Has `count` new processes make one call each, at once. They are passed their number, and stay
  alive. Returns the frequencies of the results.
  """
  def burst(count, {module, function, arguments}) do
    caller = self()

    for number <- 1..count do
      spawn(fn ->
        send(caller, {:result, apply(module, function, arguments ++ [number])})
        Process.sleep(:infinity)
      end)
    end

    Enum.reduce(1..count, %{}, fn _number, results ->
      receive do: ({:result, result} -> Map.update(results, result, 1, &(&1 + 1)))
    end)
  end

  def register(cluster, number), do: Tiebeam.Registry.register(cluster, {node(), number}, self())
  def read(cluster, _number), do: Tiebeam.KV.get(cluster, "missing", timeout: 60_000)
  def watch(cluster, number), do: elem(Tiebeam.KV.watch(cluster, "#{number}"), 0)

  @doc "Starts a process that receives a message for each heap that needs a dirty scheduler."
  def monitor_heaps do
    monitor = spawn(Process, :sleep, [:infinity])
    :erlang.system_monitor(monitor, large_heap: 128 * 1024)
    monitor
  end

  # They are started in small batches, because a large heap needs a dirty scheduler.
  defp switch(:idle) do
    for _batch <- 1..100 do
      start = fn -> Enum.each(1..1_000, fn _ -> Agent.start(Map, :new, []) end) end
      Task.await(Task.async(start), :infinity)
    end
  end

  defp switch(:compute), do: repeat(2, fn -> Enum.map_join(1..1_000, &to_string/1) end)

  # These occupy a scheduler as a NIF does, without using the CPU.
  defp switch(:dirty_cpu),
    do:
      repeat(:erlang.system_info(:dirty_cpu_schedulers_online), fn ->
        :erts_debug.dirty_cpu(:wait, @nif_time)
      end)

  defp switch(:dirty_io),
    do:
      repeat(:erlang.system_info(:dirty_io_schedulers), fn ->
        :erts_debug.dirty_io(:wait, @nif_time)
      end)

  defp switch(:bulk) do
    piece = :binary.copy("x", 60_000)

    repeat(4, fn ->
      for node <- Node.list(), _ <- 1..16, do: :erlang.send({:nobody, node}, piece, [:noconnect])
      Process.sleep(250)
    end)
  end

  defp switch(:slow_log), do: :ok = :logger.add_handler(__MODULE__, __MODULE__, %{level: :info})

  defp repeat(count, fun),
    do: for(_ <- 1..count, do: spawn(fn -> Stream.run(Stream.repeatedly(fun)) end))

  @doc false
  def log(_event, _config), do: Process.sleep(1_000)
end
