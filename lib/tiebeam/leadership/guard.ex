defmodule Tiebeam.Leadership.Guard do
  @moduledoc false
  # Runs a function while the node is the leader or a lock is held. A guard process sits between
  # the caller and the worker, and kills the worker and its descendants when the lease or lock is
  # lost.
  #
  # The function may run for days, and the VM kills a process whose code has been replaced twice.
  # The waiting processes therefore re-enter the latest code periodically, and the callbacks are
  # MFAs rather than closures.

  alias Tiebeam.{Descendants, Table}

  # Interval at which a waiting process re-enters the latest code, in milliseconds.
  @code_reload_interval 1_000

  @typedoc """
  The guard's callbacks. `acquire` acquires the token, `remaining` returns its remaining validity
  (milliseconds, `:infinity` or `:lost`), and `release` releases it. The token is appended to the
  arguments of `remaining` and `release`.
  """
  @type t :: %{
          acquire: {module, atom, [term]},
          remaining: {module, atom, [term]},
          release: {module, atom, [term]}
        }

  @doc """
  Runs `fun` with the token, and returns `{:ok, result}`, the error of `acquire`, or
  `{:error, :lost}`. If `fun` fails, the caller exits with the same reason.
  """
  @spec run(Tiebeam.name(), t, (pos_integer -> result)) :: {:ok, result} | {:error, term}
        when result: term
  def run(cluster, guard, fun) do
    caller = self()
    server = Table.process(cluster)
    {pid, monitor} = spawn_monitor(fn -> guard(caller, server, guard, fun) end)
    await(pid, monitor)
  end

  @doc false
  def await(pid, monitor) do
    receive do
      {^pid, result} ->
        Process.demonitor(monitor, [:flush])
        result

      {:DOWN, ^monitor, :process, _pid, reason} ->
        exit(reason)
    after
      @code_reload_interval -> __MODULE__.await(pid, monitor)
    end
  end

  defp guard(caller, server, guard, fun) do
    # The guard must run before the processes that it may have to kill.
    Process.flag(:priority, :high)
    Process.flag(:trap_exit, true)
    monitors = %{caller: Process.monitor(caller), server: Process.monitor(server)}

    case call(guard.acquire, []) do
      # The task does not inherit the guard's priority.
      {:ok, token} -> watch(caller, Task.async(fn -> fun.(token) end), token, guard, monitors)
      error -> send(caller, {self(), error})
    end
  end

  @doc false
  def watch(caller, %Task{pid: worker, ref: ref} = task, token, guard, monitors) do
    %{caller: caller_monitor, server: server_monitor} = monitors
    remaining = call(guard.remaining, [token])

    receive do
      {^ref, result} ->
        call(guard.release, [token])
        send(caller, {self(), {:ok, result}})

      {:EXIT, ^worker, reason} ->
        call(guard.release, [token])
        exit(reason)

      {:DOWN, ^caller_monitor, :process, _pid, _reason} ->
        kill(worker)
        call(guard.release, [token])

      # Without the server, a loss would go unreported.
      {:DOWN, ^server_monitor, :process, _pid, _reason} ->
        abort(caller, worker)

      {:tiebeam_guard, :lost} ->
        abort(caller, worker)

      {:tiebeam, _cluster, {:lost, _kind, _name, ^token}} ->
        abort(caller, worker)
    after
      if(remaining == :lost, do: 0, else: min(remaining, @code_reload_interval)) ->
        if remaining == :lost,
          do: abort(caller, worker),
          else: __MODULE__.watch(caller, task, token, guard, monitors)
    end
  end

  @doc """
  The `remaining` callback for locks. There is no deadline, because the holder is notified of a
  loss.
  """
  @spec unlimited(token :: pos_integer) :: :infinity
  def unlimited(_token), do: :infinity

  defp abort(caller, worker) do
    kill(worker)
    send(caller, {self(), {:error, :lost}})
  end

  defp kill(worker) do
    Descendants.kill(worker)

    receive do
      {:EXIT, ^worker, _reason} -> :ok
    end
  end

  defp call({module, function, arguments}, extra), do: apply(module, function, arguments ++ extra)
end
