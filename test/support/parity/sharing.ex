defmodule Support.Parity.Sharing do
  @moduledoc """
  Starts and calls features on request, so that many tests can share one cluster.
  `native/tiebeam_node/examples/support/sharing.rs` exports the same functions on a Rust node.

  Each feature stores integers by key. It replies to `{:put, key, value}` and `{:get, key}` with
  `{node, previous_value}`. All functions return `:ok`, `{:ok, result}` or `{:error, reason}`.
  """

  alias Tiebeam.{DynamicSupervisor, Pool, Ring, Singleton, StateMachine}

  defmodule Store do
    @moduledoc false
    use Tiebeam.StateMachine

    def serve(request, values) do
      {:reply, value, values} = handle_command(request, values)
      {:reply, {node(), value}, values}
    end

    @impl true
    def handle_command({:get, key}, values), do: {:reply, values[key], values}

    def handle_command({:put, key, value}, values),
      do: {:reply, values[key], Map.put(values, key, value)}
  end

  defmodule Server do
    @moduledoc false
    use GenServer

    def start_link(_argument), do: GenServer.start_link(__MODULE__, %{})

    @impl true
    def init(values), do: {:ok, values}

    @impl true
    def handle_call(request, _from, values), do: Store.serve(request, values)
  end

  defmodule Partition do
    @moduledoc false
    use Tiebeam.Ring

    @impl true
    def handle_call(_partition, _key, request, values), do: Store.serve(request, values)

    @impl true
    def handle_cast(_partition, _key, {:note, key, number, to, delay}, values) do
      Process.sleep(delay)
      send(to, {key, number})
      {:noreply, values}
    end

    def handle_cast(_partition, _key, request, values),
      do: {:noreply, elem(Store.serve(request, values), 2)}
  end

  @log __MODULE__.Log
  @timeout 60_000

  def child_spec(_argument),
    do: %{id: __MODULE__, start: {__MODULE__, :start_link, []}, type: :supervisor}

  @doc "Starts the participants' supervisor, and records this node's warnings instead of printing."
  def start_link do
    {:ok, _pid} = Agent.start(fn -> "" end, name: @log)
    Logger.configure(level: :warning)
    Enum.each(:logger.get_handler_ids(), &:logger.remove_handler/1)
    :ok = :logger.add_handler(@log, __MODULE__, %{})
    Supervisor.start_link([], strategy: :one_for_one, name: __MODULE__)
  end

  @doc false
  def log(event, _config) do
    line = to_string(:logger_formatter.format(event, %{single_line: true}))
    Agent.cast(@log, &(&1 <> line))
  end

  def warnings, do: Agent.get(@log, & &1)

  @doc """
  Starts a participant, and returns its pid. `settings` is a map, with any of `:consistency`,
  `:partitions`, `:followers`, `:replicas`, `:avoid` (a label's value), `:away_from`, `:threshold`,
  `:release_timeout` and `:snapshot_every`.
  """
  def join(feature, name, settings) do
    child = child(feature, [cluster: Parity, name: name] ++ Enum.map(settings, &option/1))
    Supervisor.start_child(__MODULE__, Supervisor.child_spec(child, id: name))
  end

  defp option({:avoid, disk}), do: {:placement, [avoid: [disk: disk]]}
  defp option({:threshold, slots}), do: {:rebalance, [threshold: slots]}
  defp option(option), do: option

  defp child(:singleton, options), do: {Singleton, [child: Server] ++ options}
  defp child(:pool, options), do: {Pool, [child: Server, settle: 100] ++ options}
  defp child(:supervisor, options), do: {DynamicSupervisor, [settle: 100] ++ options}

  defp child(:ring, options),
    do: {Ring, Keyword.merge([handler: {Partition, %{}}, partitions: 8, settle: 100], options)}

  defp child(:machine, options),
    do: {Store, [argument: %{}, process: String.to_atom(options[:name])] ++ options}

  def leave(name) do
    :ok = Supervisor.terminate_child(__MODULE__, name)
    Supervisor.delete_child(__MODULE__, name)
  end

  @doc "Routes a request by its key. A state machine needs a local replica."
  def call(:singleton, name, request), do: Singleton.call({Parity, name}, request, @timeout)
  def call(:ring, name, request), do: Ring.call({Parity, name}, key(request), request, @timeout)

  def call(:pool, name, request),
    do: Pool.call({Parity, name}, request, route: {:key, key(request)}, timeout: @timeout)

  def call(:supervisor, name, request),
    do: DynamicSupervisor.call({Parity, name}, key(request), request, @timeout)

  def call(:machine, name, request) do
    with {:ok, value} <- StateMachine.command(String.to_atom(name), request, @timeout),
         do: {:ok, {node(), value}}
  end

  defp key(request), do: elem(request, 1)

  def call_partition(name, partition, request),
    do: Ring.call_partition({Parity, name}, partition, request, @timeout)

  def call_all(name, request), do: Ring.call_all({Parity, name}, request, @timeout)

  @doc "Casts a `:put` to a ring. The result is whether the key had an owner."
  def cast(name, key, value), do: {:ok, Ring.cast({Parity, name}, key, {:put, key, value}) == :ok}

  @doc """
  Casts numbers to a ring until a function returns: first a slow backlog for each key, and then a stream.
  Returns how many were accepted per key, and the numbers in the order of their handling. Not
  exported by a Rust node.
  """
  def cast_during(name, keys, backlog, {module, function, arguments}) do
    sent =
      Enum.reduce(1..backlog, Map.new(keys, &{&1, 0}), fn _, sent -> note(name, sent, 20) end)

    sent = stream(name, sent, Task.async(module, function, arguments))
    for key <- keys, do: {:ok, _reply} = call(:ring, name, {:get, key})
    for {key, count} <- sent, do: {count, notes(key, count)}
  end

  defp stream(name, sent, task),
    do: if(Task.yield(task, 2), do: sent, else: stream(name, note(name, sent, 0), task))

  defp note(name, sent, delay) do
    Map.new(sent, fn {key, count} ->
      result = Ring.cast({Parity, name}, key, {:note, key, count + 1, self(), delay})
      {key, if(result == :ok, do: count + 1, else: count)}
    end)
  end

  defp notes(_key, 0), do: []

  defp notes(key, count) do
    receive do
      {^key, number} -> [number | notes(key, count - 1)]
    after
      5_000 -> []
    end
  end

  @doc """
  Waits until a ring's participant is `:draining` or has `:left` its group, and then sends it the
  casts. Returns whether it has received them. Not exported by a Rust node.
  """
  def cast_when(name, pid, phase, casts) do
    listed = List.keyfind(Tiebeam.Group.lookup(Parity, {:tiebeam, :ring, name}), pid, 0)

    if listed == nil or (phase == :draining and elem(listed, 1)[:draining] == true) do
      Enum.each(casts, &GenServer.cast(pid, &1))
      GenServer.call(pid, {:ring_call, 0, 0, {:get, 0}}, @timeout)
      true
    else
      Process.sleep(1)
      cast_when(name, pid, phase, casts)
    end
  catch
    :exit, _reason -> false
  end

  def children(name),
    do: {:ok, for({id, _pid} <- DynamicSupervisor.children({Parity, name}), do: id)}

  def terminate_child(name, id), do: DynamicSupervisor.terminate_child({Parity, name}, id)
end
