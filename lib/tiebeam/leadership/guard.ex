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
  @renewal 1_000

  @typedoc """
  The guard's callbacks. `take` acquires the token, `left` returns its remaining validity
  (milliseconds, `:infinity` or `:lost`), and `release` releases it. The token is appended to the
  arguments of `left` and `release`.
  """
  @type t :: %{
          take: {module, atom, [term]},
          left: {module, atom, [term]},
          release: {module, atom, [term]}
        }

  @doc """
  Runs `work` with the token, and returns `{:ok, result}`, the error of `take`, or
  `{:error, :lost}`. If `work` fails, the caller exits with the same reason.
  """
  @spec run(Tiebeam.name(), t, (pos_integer -> result)) :: {:ok, result} | {:error, term}
        when result: term
  def run(cluster, guard, work) do
    caller = self()
    server = Table.process(cluster)
    {pid, monitor} = spawn_monitor(fn -> guard(caller, server, guard, work) end)
    await(pid, monitor)
  end

  @doc false
  def await(pid, monitor) do
    receive do
      {^pid, answer} ->
        Process.demonitor(monitor, [:flush])
        answer

      {:DOWN, ^monitor, :process, _pid, reason} ->
        exit(reason)
    after
      @renewal -> __MODULE__.await(pid, monitor)
    end
  end

  defp guard(caller, server, guard, work) do
    # The guard must run before the processes that it may have to kill.
    Process.flag(:priority, :high)
    Process.flag(:trap_exit, true)
    monitors = %{caller: Process.monitor(caller), server: Process.monitor(server)}

    case call(guard.take, []) do
      # The task does not inherit the guard's priority.
      {:ok, token} -> watch(caller, Task.async(fn -> work.(token) end), token, guard, monitors)
      error -> send(caller, {self(), error})
    end
  end

  @doc false
  def watch(caller, %Task{pid: worker, ref: done} = task, token, guard, monitors) do
    %{caller: caller_monitor, server: server_monitor} = monitors
    left = call(guard.left, [token])

    receive do
      {^done, result} ->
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
        lose(caller, worker)

      {:tiebeam_guard, :lost} ->
        lose(caller, worker)

      {:tiebeam, _cluster, {:lost, _kind, _name, ^token}} ->
        lose(caller, worker)
    after
      if(left == :lost, do: 0, else: min(left, @renewal)) ->
        if left == :lost,
          do: lose(caller, worker),
          else: __MODULE__.watch(caller, task, token, guard, monitors)
    end
  end

  @doc """
  The `left` callback for locks. There is no deadline, because the holder is notified of a loss.
  """
  @spec unlimited(token :: pos_integer) :: :infinity
  def unlimited(_token), do: :infinity

  defp lose(caller, worker) do
    kill(worker)
    send(caller, {self(), {:error, :lost}})
  end

  defp kill(worker) do
    Descendants.kill(worker)

    receive do
      {:EXIT, ^worker, _reason} -> :ok
    end
  end

  defp call({module, function, arguments}, more), do: apply(module, function, arguments ++ more)
end
