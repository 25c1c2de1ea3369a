defmodule Tiebeam.Singleton.Runner do
  @moduledoc false
  # Starts and stops the child of an active `Tiebeam.Singleton` and runs the user callbacks, so
  # that the singleton never blocks on them. Exits with the child: with `:normal` if it was asked
  # to stop, otherwise with `{:shutdown, reason}`.

  use GenServer

  require Logger

  alias Tiebeam.{Descendants, Group, Singleton, Table}
  alias Tiebeam.Placement.{Gate, Lease}

  # How long a child may take to reply to pending calls before it is stopped, in milliseconds,
  # unless its `:shutdown` is a shorter timeout.
  @drain_timeout 5_000

  # The names of a hung predecessor are hidden shortly after it loses its claim. Until then, a
  # start is retried this many times, at this interval in milliseconds.
  @name_retries 20
  @name_interval 100

  # `active?` means that `on_active` has returned and `on_passive` is still due. `reason` is the
  # argument for `on_passive`, once known.
  @enforce_keys [:options, :lease]
  defstruct @enforce_keys ++
              [:child, :gate, :spec, :reason, active?: false, retries: @name_retries]

  @doc "Starts the runner, linked to the caller, and does not wait for the child."
  @spec start_link(options :: map, Lease.t() | nil) :: pid
  def start_link(options, lease) do
    {:ok, runner} = GenServer.start_link(__MODULE__, %__MODULE__{options: options, lease: lease})
    runner
  end

  @doc "Makes the runner stop the child gracefully and exit."
  @spec stop(pid, reason :: :step_down | :shutdown | :lost) :: :ok
  def stop(runner, reason) do
    send(runner, {:stop, reason})
    :ok
  end

  @doc "Publishes the child to callers on all nodes. Also used after the cluster lost its tables."
  @spec register_child(pid) :: :ok
  def register_child(runner) do
    send(runner, :register_child)
    :ok
  end

  @doc "Waits until the child has started and has its name. Exits like `GenServer.call/2`."
  @spec await(pid) :: :ok
  def await(runner), do: GenServer.call(runner, :await)

  @impl true
  def init(runner) do
    Process.flag(:trap_exit, true)
    {:ok, runner, {:continue, :activate}}
  end

  @impl true
  def handle_continue(:activate, %{options: options, lease: lease} = runner) do
    if options.on_active, do: options.on_active.(Lease.token(lease))
    {:noreply, %{runner | active?: true}, {:continue, :start}}
  end

  def handle_continue(:start, %{options: options, lease: lease} = runner) do
    case start_child(options.child, Lease.token(lease)) do
      {:ok, child, spec} ->
        handle_info(:register_child, %{
          runner
          | child: child,
            gate: child && Gate.Server.start(child, lease),
            spec: spec
        })

      {:error, {:already_started, pid}} when node(pid) != node() and runner.retries > 0 ->
        Process.send_after(self(), :retry_start, @name_interval)
        {:noreply, %{runner | retries: runner.retries - 1}}

      {:error, reason} ->
        {:stop, {:shutdown, {:child_not_started, reason}}, %{runner | reason: {:exit, reason}}}
    end
  end

  @impl true
  def handle_call(:await, _from, runner), do: {:reply, :ok, runner}

  @impl true
  def handle_info({:stop, reason}, %{child: nil} = runner),
    do: {:stop, :normal, %{runner | reason: reason}}

  def handle_info({:stop, reason}, %{reason: nil} = runner) do
    shutdown = shutdown(runner.spec)
    Gate.Server.drain(runner.gate, min(shutdown, @drain_timeout))
    shut_down(runner.child, shutdown)
    {:noreply, %{runner | reason: reason}}
  end

  def handle_info(:retry_start, runner), do: {:noreply, runner, {:continue, :start}}

  # The child took too long to stop.
  def handle_info({:timeout, _timer, :kill}, runner) do
    Process.exit(runner.child, :kill)
    {:noreply, runner}
  end

  def handle_info({:EXIT, child, reason}, %{child: child, reason: nil} = runner),
    do:
      {:stop, {:shutdown, {:child_ended, reason}},
       %{runner | child: nil, reason: {:exit, reason}}}

  def handle_info({:EXIT, child, _reason}, %{child: child} = runner),
    do: {:stop, :normal, %{runner | child: nil}}

  def handle_info({{:gate_down, child}, _monitor, :process, _gate, reason}, runner) do
    if runner.reason == nil and Gate.Server.crashed?(reason),
      do: handle_info(:register_child, %{runner | gate: Gate.Server.start(child, runner.lease)}),
      else: {:noreply, runner}
  end

  # The child joins a group, because a name could be lost in a separate conflict. If the cluster
  # is stopped, the singleton repeats this request once it restarts.
  def handle_info(:register_child, %{options: options, child: child} = runner)
      when is_pid(child) do
    metadata = runner.gate && %{gate: runner.gate}

    join = fn ->
      Group.join(options.cluster, Singleton.children(options.name), child, metadata)
    end

    with {:error, reason} <- Table.if_running(:ok, join) do
      name = inspect(options.name)

      Logger.warning(
        "failed to register the child of the singleton #{name}, " <>
          "so it cannot be called by name: #{inspect(reason)}"
      )
    end

    {:noreply, runner}
  end

  def handle_info(_message, runner), do: {:noreply, runner}

  @impl true
  def terminate(_reason, %{active?: false}), do: :ok

  def terminate(reason, %{options: %{on_passive: on_passive}} = runner) do
    if runner.child, do: kill(runner.child)
    if on_passive, do: on_passive.(runner.reason || {:exit, reason})
  end

  # The singleton was killed, so this process must kill the child.
  defp kill(child) do
    monitor = Process.monitor(child)
    Descendants.kill(child)
    receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> :ok)
  end

  defp start_child(nil, _token), do: {:ok, nil, nil}
  defp start_child(child, token) when is_function(child, 1), do: start_child(child.(token), token)

  defp start_child(child, _token) do
    %{start: {module, function, arguments}} = spec = Supervisor.child_spec(child, [])

    case apply(module, function, arguments) do
      {:ok, pid} -> {:ok, pid, spec}
      {:ok, pid, _info} -> {:ok, pid, spec}
      :ignore -> {:ok, nil, spec}
      {:error, reason} -> {:error, reason}
    end
  end

  # Stops a child like a supervisor does.
  defp shut_down(child, :brutal_kill), do: Process.exit(child, :kill)

  defp shut_down(child, timeout) do
    Process.exit(child, :shutdown)
    if timeout != :infinity, do: :erlang.start_timer(timeout, self(), :kill)
  end

  defp shutdown(%{shutdown: shutdown}), do: shutdown
  defp shutdown(%{type: :supervisor}), do: :infinity
  defp shutdown(_spec), do: 5_000
end
