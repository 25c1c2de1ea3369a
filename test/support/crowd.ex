defmodule Support.Crowd do
  @moduledoc """
  Makes the calling node as busy as a large application does. Each load has a switch:

  | switch | load |
  |---|---|
  | `:idle` | 100,000 idle servers |
  | `:compute` | two processes that compute |
  | `:run_queue` | 20,000 processes that compute, so that a turn in the run queue takes seconds |
  | `:dirty_cpu`, `:dirty_io` | NIFs that hold every such scheduler for seconds |
  | `:bulk` | bursts of large messages to every connected node |
  | `:slow_log` | a log handler that takes a second for each entry |
  """

  @doc "The switches that a node can run on indefinitely. Its own disk needs dirty I/O."
  def switches, do: [:idle, :compute, :dirty_cpu, :bulk, :slow_log]

  @doc """
  A child whose stop ends the loops of a later `start/1`. OTP needs dirty schedulers to kill 100,000
  processes, so even a VM without Tiebeam takes most of a minute to exit while they are held.
  """
  def child_spec([]),
    do: %{id: __MODULE__, start: {Agent, :start_link, [Map, :new, [], [name: __MODULE__]]}}

  @doc "Loads all modules, as a release does. Loading one later would need a dirty scheduler."
  def load_modules do
    for app <- [:kernel, :stdlib, :elixir, :logger, :tiebeam] do
      Application.load(app)
      :code.ensure_modules_loaded(Application.spec(app, :modules))
    end
  end

  @doc "Starts the loads."
  def start(switches) do
    :persistent_term.put(__MODULE__, switches)
    Enum.each(switches, &switch/1)
  end

  def started, do: :persistent_term.get(__MODULE__, [])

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

  # The caller keeps a high priority, or else its next step would wait behind them.
  defp switch(:run_queue) do
    Process.flag(:priority, :high)
    repeat(20_000, fn -> Enum.map_join(1..100, &to_string/1) end)
  end

  defp switch(:dirty_cpu), do: hold(:dirty_cpu, :dirty_cpu_schedulers_online)
  defp switch(:dirty_io), do: hold(:dirty_io, :dirty_io_schedulers)

  defp switch(:bulk) do
    piece = :binary.copy("x", 60_000)

    repeat(4, fn ->
      for node <- Node.list(), _ <- 1..16, do: :erlang.send({:nobody, node}, piece, [:noconnect])
      Process.sleep(250)
    end)
  end

  # Test nodes log nothing by default. Their other handlers stay quiet.
  defp switch(:slow_log) do
    %{level: level} = :logger.get_primary_config()
    for id <- :logger.get_handler_ids(), do: :logger.set_handler_config(id, :level, level)
    :ok = :logger.add_handler(__MODULE__, __MODULE__, %{})
    :ok = :logger.set_primary_config(:level, :info)
  end

  # Each call occupies a scheduler for 6 s, twice the default session TTL. It sleeps, because all
  # nodes of a test share the cores.
  defp hold(type, schedulers) do
    repeat(:erlang.system_info(schedulers), fn ->
      :ok = apply(:erts_debug, type, [:ready_wait6_done, self()])
      for step <- [:ready, :done], do: receive(do: ({^step, _pid} -> :ok))
    end)
  end

  defp repeat(count, fun) do
    for _ <- 1..count do
      spawn(fn ->
        if owner = Process.whereis(__MODULE__), do: Process.link(owner)
        Stream.run(Stream.repeatedly(fun))
      end)
    end
  end

  @doc false
  def log(_event, _config), do: Process.sleep(1_000)
end
