defmodule Tiebeam.Pool.Runner do
  @moduledoc false
  # The runner (see `Tiebeam.Placement.Manager`) of a `Tiebeam.Pool` slot, which starts the worker
  # under a supervisor. It sits between the manager and the supervisor because the worker may be
  # slow to start. It hibernates while idle, because the VM kills a process that waits in code
  # that was replaced twice.

  alias Tiebeam.Descendants
  alias Tiebeam.Placement.{Gate, Lease}

  # Retry delay for a worker that failed to start, in milliseconds. A resource that it needs, such
  # as a port or a lock, may still be held on its previous node.
  @retry_delay 1_000

  @enforce_keys [:cluster, :child, :max_restarts, :max_seconds, :drain_timeout]
  defstruct @enforce_keys

  @type t :: %__MODULE__{
          cluster: Tiebeam.name(),
          child: Tiebeam.Pool.child(),
          max_restarts: non_neg_integer,
          max_seconds: pos_integer,
          drain_timeout: non_neg_integer
        }

  @doc "Starts the runner, linked to the caller, and does not wait for the worker."
  @spec start_link(t, slot :: non_neg_integer, token :: pos_integer | nil) :: pid
  def start_link(%__MODULE__{} = runner, slot, token) do
    manager = self()
    metadata = if token, do: %{slot: slot, token: token}, else: %{}
    # The new process has normal priority, unlike the manager.
    spawn_link(fn -> run(runner, manager, metadata, token) end)
  end

  defp run(runner, manager, metadata, token) do
    Process.flag(:trap_exit, true)
    child = if is_function(runner.child, 1), do: runner.child.(token), else: runner.child

    # The worker is always restarted, because it must run for as long as this node holds the slot.
    # The manager enforces the shutdown timeout.
    %{start: start} =
      spec = Supervisor.child_spec(child, restart: :permanent, shutdown: :infinity)

    spec = %{spec | start: {__MODULE__, :start_worker, [start, self()]}}

    options = [
      strategy: :one_for_one,
      max_restarts: runner.max_restarts,
      max_seconds: runner.max_seconds
    ]

    supervisor = start(spec, options, manager, runner.max_restarts)
    send(manager, {:started, self()})
    wait(runner, manager, supervisor, metadata)
  end

  # A supervisor only restarts a worker that has started once, so initial attempts are counted
  # here.
  defp start(spec, options, manager, attempts) do
    case Supervisor.start_link([spec], options) do
      {:ok, supervisor} ->
        supervisor

      {:error, reason} when attempts == 0 ->
        exit(reason)

      {:error, _reason} ->
        receive do
          {:release, _reason} -> exit(:shutdown)
          {:EXIT, ^manager, _reason} -> exit(:shutdown)
        after
          @retry_delay -> start(spec, options, manager, attempts - 1)
        end
    end
  end

  # `metadata` is the worker's group metadata, including the current worker's gate.
  @spec wait(t, pid, pid, map) :: no_return
  defp wait(runner, manager, supervisor, metadata),
    do: :erlang.hibernate(__MODULE__, :serve, [runner, manager, supervisor, metadata])

  @doc false
  def serve(runner, manager, supervisor, metadata) do
    receive do
      {:worker, worker} ->
        gate = Gate.Server.start(worker, Lease.new(runner.cluster, metadata[:token]))
        metadata = if gate, do: Map.put(metadata, :gate, gate), else: Map.delete(metadata, :gate)
        send(manager, {:worker, worker, metadata})
        wait(runner, manager, supervisor, metadata)

      {{:gate_down, worker}, _monitor, :process, gate, reason} when gate == metadata.gate ->
        if Gate.Server.crashed?(reason), do: send(self(), {:worker, worker})
        wait(runner, manager, supervisor, metadata)

      # Another node may be about to start the worker, so there is no time for a graceful stop.
      {:release, :lost} ->
        kill(supervisor)

      {:release, _reason} ->
        Gate.Server.drain(metadata[:gate], runner.drain_timeout)
        Process.exit(supervisor, :shutdown)
        await_exit(supervisor, manager)

      {:EXIT, ^supervisor, reason} ->
        exit(reason)

      {:EXIT, ^manager, _reason} ->
        kill(supervisor)

      _other ->
        wait(runner, manager, supervisor, metadata)
    end
  end

  # The manager kills this process if the worker takes too long to stop.
  @spec await_exit(pid, pid) :: no_return
  defp await_exit(supervisor, manager) do
    receive do
      {:EXIT, ^supervisor, _reason} -> exit(:shutdown)
      {:release, :lost} -> kill(supervisor)
      {:EXIT, ^manager, _reason} -> kill(supervisor)
    end
  end

  @spec kill(pid) :: no_return
  defp kill(supervisor) do
    Descendants.kill(supervisor)
    exit(:shutdown)
  end

  @doc false
  # Runs in the supervisor whenever the worker starts.
  def start_worker({module, function, arguments}, runner) do
    case apply(module, function, arguments) do
      {:ok, pid} ->
        send(runner, {:worker, pid})
        {:ok, pid}

      {:ok, pid, info} ->
        send(runner, {:worker, pid})
        {:ok, pid, info}

      other ->
        other
    end
  end
end
