defmodule Tiebeam.DynamicSupervisor.Runner do
  @moduledoc false
  # The parent and `Tiebeam.Gate` of one child process. Runs everything that may block: the start,
  # the handoff and the shutdown. It responds like a supervisor with one child, which lets the
  # registry stop a child that has lost a name conflict.
  #
  # | to the partition | meaning |
  # |---|---|
  # | `{:started, runner, result, metadata}` | the start function's result, and the child's registry metadata |
  # | `{:handoff, runner, {:ok, arguments} or {:error, text}}` | the state of a child that is being stopped |
  # | the exit `{:shutdown, {:not_started, result}}` | the start returned `:ignore` or an error |
  # | the exit `{:shutdown, {:exited, reason}}` | the child has exited |

  use GenServer

  alias Tiebeam.{Descendants, Gate, Native}
  alias Tiebeam.DynamicSupervisor.{Child, Store}

  # Idle time before hibernation, in milliseconds. Each child has a runner, and most are idle.
  @hibernate_after 1_000

  # Initial heap size, in words: enough to start a typical child without a garbage collection.
  @heap 610

  @enforce_keys [:partition, :child, :limits]
  defstruct @enforce_keys ++ [:pid, :gate]

  @doc """
  Starts the runner, linked to the caller, without waiting for it. `arguments` are a handed-off
  state, or `nil`.
  """
  @spec start_link(Child.t(), arguments :: [term] | nil, Native.child_limits()) :: pid
  def start_link(child, arguments, limits) do
    runner = %__MODULE__{partition: self(), child: child, limits: limits}
    :proc_lib.spawn_opt(__MODULE__, :init, [{runner, arguments}], [:link, min_heap_size: @heap])
  end

  @doc "Stops the child according to its `:shutdown`."
  @spec stop(pid) :: :ok
  def stop(runner), do: GenServer.cast(runner, :stop)

  @doc """
  Stops the child after it has answered its calls and handed off its state. With `:once_stored`,
  it keeps its name until `stored/1`, so that no other node starts it without the state.
  """
  @spec hand_off(pid, release_began :: integer, :at_once | :once_stored) :: :ok
  def hand_off(runner, began, stop), do: GenServer.cast(runner, {:hand_off, began, stop})

  @spec stored(pid) :: :stored
  def stored(runner), do: send(runner, :stored)

  @impl true
  @spec init({%__MODULE__{}, arguments :: [term] | nil}) :: no_return
  def init({runner, arguments}) do
    Process.flag(:trap_exit, true)
    Process.put(:"$initial_call", {:supervisor, __MODULE__, 1})
    result = Child.start(runner.child, arguments)

    with {:ok, pid} <- link(result),
         metadata = if(Gate.supported?(pid), do: %{gate: self()}),
         :ok <- if(arguments, do: await_ready(pid), else: :ok) do
      send(runner.partition, {:started, self(), result, metadata})
      runner = %{runner | pid: pid, gate: Gate.new(pid)}
      # Hibernating now is cheaper than later, when the heap has left the CPU cache.
      :gen_server.enter_loop(__MODULE__, [hibernate_after: @hibernate_after], runner, :hibernate)
    else
      failed -> exit({:shutdown, {:not_started, failed}})
    end
  end

  defp link(result) when elem(result, 0) == :ok do
    pid = elem(result, 1)
    Process.link(pid)
    # The child may unlink itself.
    Process.monitor(pid)
    {:ok, pid}
  end

  defp link(failed), do: failed

  # A child has started with its state only when `handle_continue/2` has returned, too.
  defp await_ready(pid) do
    {:ok, _statistics} = :sys.statistics(pid, :get, :infinity)
    :ok
  catch
    :exit, _reason ->
      reason = await_exit(pid, :infinity)

      if Child.classify(reason) == :crashed do
        {:error, reason}
      else
        send(self(), {:EXIT, pid, reason})
        :ok
      end
  end

  @impl true
  def handle_call({:terminate_child, pid}, from, %{pid: pid} = runner) do
    runner = hand_off_state(runner, System.monotonic_time(:millisecond), :at_once)
    shut_down(runner)
    GenServer.reply(from, :ok)
    exited(runner, {:shutdown, :name_conflict})
  end

  def handle_call({:terminate_child, _other}, _from, runner),
    do: {:reply, {:error, :not_found}, runner}

  def handle_call(:which_children, _from, %{child: child} = runner),
    do: {:reply, [{:undefined, runner.pid, child.type, child.modules}], runner}

  def handle_call(request, from, runner),
    do: {:noreply, %{runner | gate: Gate.handle_call(runner.gate, request, from)}}

  @impl true
  def handle_cast(:stop, runner), do: exited(runner, shut_down(runner))

  def handle_cast({:hand_off, began, stop}, runner) do
    runner = hand_off_state(runner, began, stop)
    exited(runner, shut_down(runner))
  end

  @impl true
  def handle_info({:EXIT, pid, reason}, %{pid: pid} = runner), do: exited(runner, reason)

  # A monitor that was set too late reports `:noproc`. The link carries the real reason.
  def handle_info({:DOWN, _monitor, :process, pid, reason}, %{pid: pid} = runner)
      when reason != :noproc,
      do: exited(runner, reason)

  def handle_info(message, runner),
    do: {:noreply, %{runner | gate: Gate.handle_info(runner.gate, message)}}

  defp exited(runner, reason), do: {:stop, {:shutdown, {:exited, reason}}, %{runner | pid: nil}}

  # The child is still running only if the partition was killed.
  @impl true
  def terminate(_reason, runner) do
    if runner.pid, do: Descendants.kill(runner.pid)
    if runner.gate, do: Gate.close(runner.gate)
  end

  defp hand_off_state(%{child: child, pid: pid, limits: limits} = runner, began, stop) do
    gate = Gate.drain(runner.gate, began + limits.replies)

    with module when module != nil <- Child.handoff(child),
         result = read_state(pid, module, began + limits.states),
         # A child that has exited meanwhile has no state to lose.
         true <- elem(result, 0) == :ok or Process.alive?(pid) do
      send(runner.partition, {:handoff, self(), result})
      if stop == :once_stored and elem(result, 0) == :ok, do: await_stored(began + limits.states)
    end

    %{runner | gate: gate}
  end

  defp await_stored(deadline) do
    receive do
      :stored -> :ok
    after
      left(deadline) -> :ok
    end
  end

  defp left(deadline), do: max(deadline - System.monotonic_time(:millisecond), 1)

  # The child is suspended, so this is its final state.
  defp read_state(pid, module, deadline) do
    :ok = :sys.suspend(pid, left(deadline))
    arguments = pid |> :sys.get_state(left(deadline)) |> module.handoff()
    bytes = :erlang.external_size(arguments)

    cond do
      not is_list(arguments) ->
        {:error, "handoff/1 must return a list of arguments, got: #{inspect(arguments)}"}

      bytes > Store.max_handoff() ->
        {:error, "state too large: #{bytes} bytes, the limit is #{Store.max_handoff()}"}

      true ->
        {:ok, arguments}
    end
  catch
    :exit, {:timeout, {:sys, _function, _arguments}} ->
      {:error, "the child was busy for too long; raise :release_timeout"}

    kind, reason ->
      {:error, Exception.format_banner(kind, reason, __STACKTRACE__)}
  end

  # Returns the child's exit reason.
  defp shut_down(%{pid: pid, child: %{shutdown: shutdown}}) do
    if shutdown == :brutal_kill do
      Process.exit(pid, :kill)
      await_exit(pid, :infinity)
    else
      Process.exit(pid, :shutdown)
      await_exit(pid, shutdown)
    end
  end

  defp await_exit(pid, timeout) do
    receive do
      {:EXIT, ^pid, reason} -> reason
      {:DOWN, _monitor, :process, ^pid, reason} when reason != :noproc -> reason
    after
      timeout ->
        Process.exit(pid, :kill)
        await_exit(pid, :infinity)
    end
  end
end
