defmodule Tiebeam.Raft.Guard do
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
    # With one reference in all messages, the VM skips the caller's older ones.
    reference = make_ref()
    {caller, server} = {{self(), reference}, Table.process(cluster)}
    work = {fun, Descendants.detached_callers()}

    :erlang.spawn_opt(fn -> guard(caller, server, guard, work) end, [
      :link,
      monitor: [tag: reference]
    ])

    receive_result(reference)
  end

  @doc false
  # Runs in the worker. Ecto's sandbox and Mox find their owner among a process's callers.
  def work({fun, callers}, token) do
    Process.put(:"$callers", callers)
    fun.(token)
  end

  @doc false
  def await(reference), do: receive_result(reference)

  defp receive_result(reference) do
    receive do
      {^reference, result} ->
        receive do: ({^reference, _monitor, :process, _guard, _reason} -> result)

      {^reference, _monitor, :process, _guard, reason} ->
        exit(reason)
    after
      @code_reload_interval -> __MODULE__.await(reference)
    end
  end

  defp guard(caller, server, guard, work) do
    # The guard must run before the processes that it may have to kill.
    Process.flag(:priority, :high)
    caller_monitor = Process.monitor(elem(caller, 0))
    monitors = %{caller: caller_monitor, server: Process.monitor(server)}

    case acquire(caller, guard) do
      {:ok, token} ->
        Process.flag(:trap_exit, true)

        # A slow telemetry handler can delay the grant beyond its loss.
        receive do
          {:tiebeam, _cluster, {:lost, _kind, _name, ^token}} -> reply(caller, {:error, :lost})
          {:DOWN, ^caller_monitor, :process, _pid, _reason} -> :ok
        after
          # The task does not inherit the guard's priority.
          0 -> watch(caller, Task.async(__MODULE__, :work, [work, token]), token, guard, monitors)
        end

      error ->
        reply(caller, error)
    end
  end

  # A waiting guard reads no messages, so it is linked to the caller. Its exit withdraws the
  # request. Its own failure must reach the caller only through the monitor.
  defp acquire({pid, _reference}, guard) do
    call(guard.acquire, [])
  after
    Process.unlink(pid)
  end

  defp reply({pid, reference}, result), do: send(pid, {reference, result})

  @doc false
  def watch(caller, %Task{pid: worker, ref: ref} = task, token, guard, monitors) do
    %{caller: caller_monitor, server: server_monitor} = monitors
    remaining = call(guard.remaining, [token])

    receive do
      {^ref, result} ->
        call(guard.release, [token])
        reply(caller, {:ok, result})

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
    reply(caller, {:error, :lost})
  end

  defp kill(worker) do
    Descendants.kill(worker)

    receive do
      {:EXIT, ^worker, _reason} -> :ok
    end
  end

  defp call({module, function, arguments}, extra), do: apply(module, function, arguments ++ extra)
end
