defmodule Tiebeam.DynamicSupervisor.Runner do
  @moduledoc false
  # The parent and `Tiebeam.Placement.Gate` of one child process. Runs everything that may block:
  # the start, the handoff and the shutdown. It responds like a supervisor with one child, which
  # lets the registry stop a child that has lost a name conflict.
  #
  # | to the partition | meaning |
  # |---|---|
  # | `{:started, runner, result, hands_off?}` | the start function's result |
  # | `{:drained, runner, handoff}` | the child's final state |
  # | `{:failed, runner, exit, reason}` | there is no child, for a cause that only the runner knows |
  # | the exit `{:shutdown, {:exited, reason}}` | the child has exited |

  use GenServer

  alias Tiebeam.{Descendants, Leadership, Native}
  alias Tiebeam.DynamicSupervisor.{Capacity, Child, Config, Handoff, Names, Store}
  alias Tiebeam.Placement.{Gate, Lease}

  # Idle time before hibernation, in milliseconds. Each child has a runner, and most are idle.
  @hibernate_after 1_000

  # In words: enough to start a typical child without a garbage collection.
  @min_heap_size 987

  # `status` is `:serving`, `:draining`, `{:reading, task}` or `:drained`. `interruption` is the
  # exit reason if the runner stops the child without its partition, and `callers` wait for that.
  @enforce_keys [:partition, :release_timeout, :child, :pid, :gate, :observable?]
  defstruct @enforce_keys ++ [:interruption, callers: [], status: :serving, called?: false]

  @type start :: {spec :: binary, state :: binary | nil, await_ready? :: boolean}

  @doc "Starts the runner, linked to the caller, without waiting for it."
  @spec start_link(Config.t(), Store.t(), Store.id(), start) :: pid
  def start_link(config, store, id, start) do
    arguments = [{self(), config, store, id, start}]
    :proc_lib.spawn_opt(__MODULE__, :init, arguments, [:link, min_heap_size: @min_heap_size])
  end

  @doc "Admits no more calls, waits up to `timeout` for replies, and then reports `:drained`."
  @spec drain(pid, timeout :: non_neg_integer) :: :ok
  def drain(runner, timeout), do: GenServer.cast(runner, {:drain, timeout})

  @doc "Stops the child according to its `:shutdown`."
  @spec stop(pid) :: :ok
  def stop(runner), do: GenServer.cast(runner, :stop)

  @doc "Takes the child's state and stops it, without waiting for replies."
  @spec interrupt(pid) :: :ok
  def interrupt(runner), do: GenServer.cast(runner, :interrupt)

  @doc "Returns the lease of the runner that a local process descends from, or `:error`."
  @spec lease(pid | :undefined) :: {:ok, Lease.t() | nil} | :error
  def lease(pid) do
    with true <- is_pid(pid) and node(pid) == node(),
         [dictionary: dictionary, parent: parent] <- Process.info(pid, [:dictionary, :parent]) do
      case List.keyfind(dictionary, {__MODULE__, :lease}, 0) do
        {_key, lease} -> {:ok, lease}
        nil -> lease(parent)
      end
    else
      _no_process -> :error
    end
  end

  @impl true
  @spec init({pid, Config.t(), Store.t(), Store.id(), start}) :: no_return
  def init({partition, config, %{lease: lease} = store, id, {spec, state, await_ready?}}) do
    Process.flag(:trap_exit, true)
    Process.put(:"$initial_call", {:supervisor, __MODULE__, 1})
    Process.put({__MODULE__, :lease}, lease)
    child = spec |> Child.decode() |> Child.prepend_arguments(config.extra_arguments)
    handoff = state && config.extra_arguments ++ :erlang.binary_to_term(state)

    with :ok <- Capacity.check(config, store.partition_id, id),
         :ok <- prepare_start(config, lease, child.id),
         result = Child.start(child, handoff),
         {:ok, pid} <- link(result),
         observable? = Gate.supported?(pid),
         :ok <- if(await_ready?, do: await_ready(pid), else: :ok) do
      send(partition, {:started, self(), result, Handoff.module(child) != nil})

      runner = %__MODULE__{
        partition: partition,
        release_timeout: config.release_timeout,
        child: child,
        pid: pid,
        gate: Gate.new(pid, lease, observable?: observable?),
        observable?: observable?
      }

      # Hibernating now is cheaper than later, when the heap has left the CPU cache.
      :gen_server.enter_loop(__MODULE__, [hibernate_after: @hibernate_after], runner, :hibernate)
    else
      failure ->
        {exit, reason} = with({:error, reason} <- failure, do: Child.start_failure(child, reason))
        send(partition, {:failed, self(), exit, reason})
        exit(:shutdown)
    end
  end

  defp prepare_start(config, lease, id) do
    cond do
      # The node may have stalled since the partition decided on this start.
      not Lease.valid?(lease) -> {:interrupted, :no_quorum}
      config.promise == :eventual and Names.taken?(config, id) -> {:runs_elsewhere, nil}
      true -> Names.kill_leftover(Names.whereis(config, id))
    end
  end

  defp link(result) when elem(result, 0) == :ok do
    pid = elem(result, 1)
    Process.link(pid)
    # The child may unlink itself.
    Process.monitor(pid)
    {:ok, pid}
  end

  defp link(:ignore), do: {:ignored, :ignore}
  defp link(error), do: error

  # A child has started with its state only when `handle_continue/2` has returned, too.
  defp await_ready(pid) do
    {:ok, _statistics} = :sys.statistics(pid, :get, :infinity)
    :ok
  catch
    :exit, _reason ->
      reason = await_exit(pid, :infinity)

      case Child.classify(reason) do
        :crashed -> {:error, reason}
        exit -> {exit, reason}
      end
  end

  @impl true
  def handle_call({:terminate_child, pid}, from, %{pid: pid} = runner),
    do: handle_call({:interrupt, {:shutdown, :name_conflict}}, from, runner)

  def handle_call({:terminate_child, _other}, _from, runner),
    do: {:reply, {:error, :not_found}, runner}

  def handle_call({:interrupt, reason}, from, runner) do
    limits = Native.child_limits(runner.release_timeout)
    Process.send_after(self(), :interrupt_timeout, limits.states)

    start_drain(
      %{runner | interruption: reason, callers: [from | runner.callers]},
      limits.replies
    )
  end

  def handle_call(:which_children, _from, %{child: child} = runner),
    do: {:reply, [{:undefined, runner.pid, child.type, child.modules}], runner}

  def handle_call(request, from, runner),
    do: {:noreply, %{runner | gate: Gate.handle_call(runner.gate, request, from), called?: true}}

  @impl true
  def handle_cast(:stop, runner), do: shut_down(runner)
  def handle_cast({:drain, timeout}, runner), do: start_drain(runner, timeout)
  def handle_cast(:interrupt, runner), do: start_drain(%{runner | interruption: :shutdown}, 0)

  @impl true
  def handle_info({:EXIT, pid, reason}, %{pid: pid} = runner), do: exited(runner, reason)

  # A monitor that was set too late reports `:noproc`. The link carries the real reason.
  def handle_info({:DOWN, _monitor, :process, pid, reason}, %{pid: pid} = runner)
      when reason != :noproc,
      do: exited(runner, reason)

  def handle_info({:EXIT, task, reason}, %{status: {:reading, task}} = runner) do
    case reason do
      {:shutdown, {:read, handoff}} -> drained(runner, handoff)
      reason -> drained(runner, {:failed, Exception.format_exit(reason)})
    end
  end

  def handle_info(:drain_timeout, %{status: :draining} = runner), do: read_state(runner)
  def handle_info(:interrupt_timeout, runner), do: shut_down(runner)

  def handle_info(message, runner),
    do: advance(%{runner | gate: Gate.handle_info(runner.gate, message)})

  defp start_drain(%{status: :serving} = runner, timeout) do
    gate = Gate.stop_admitting(runner.gate)
    if not Gate.idle?(gate), do: Process.send_after(self(), :drain_timeout, timeout)
    advance(%{runner | gate: gate, status: :draining})
  end

  defp start_drain(runner, _timeout), do: advance(runner)

  defp advance(%{status: :draining} = runner),
    do: if(Gate.idle?(runner.gate), do: read_state(runner), else: {:noreply, runner})

  defp advance(%{status: :drained} = runner) when runner.interruption != nil,
    do: shut_down(runner)

  defp advance(runner), do: {:noreply, runner}

  defp read_state(%{pid: pid} = runner) do
    cond do
      module = Handoff.module(runner.child) ->
        %{max_state_bytes: max_bytes} = Native.child_limits(runner.release_timeout)
        start_task(runner, fn -> Handoff.read(pid, module, max_bytes) end)

      runner.called? and runner.observable? ->
        start_task(runner, fn -> Handoff.flush(pid) end)

      true ->
        drained(runner, :stateless)
    end
  end

  @dialyzer {:no_return, start_task: 2}
  defp start_task(runner, read) do
    task = spawn_link(fn -> exit({:shutdown, {:read, read.()}}) end)
    {:noreply, %{runner | status: {:reading, task}}}
  end

  defp drained(runner, handoff) do
    if not match?({:state, _bytes}, handoff) and Leadership.exited?(runner.pid) do
      exited(runner, await_exit(runner.pid, :infinity))
    else
      send(runner.partition, {:drained, self(), handoff})
      advance(%{runner | status: :drained})
    end
  end

  defp shut_down(%{pid: pid, child: %{shutdown: shutdown}} = runner) do
    {signal, timeout} =
      if shutdown == :brutal_kill, do: {:kill, :infinity}, else: {:shutdown, shutdown}

    Process.exit(pid, signal)
    reason = await_exit(pid, timeout)
    exited(runner, runner.interruption || reason)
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

  defp exited(runner, reason) do
    if Child.classify(reason) == :crashed and not Child.code_available?(runner.child),
      do: send(runner.partition, {:failed, self(), :missing_code, reason})

    {:stop, {:shutdown, {:exited, reason}}, %{runner | pid: nil}}
  end

  # The child is still running only if the partition has exited.
  @impl true
  def terminate(_reason, runner) do
    Names.kill_leftover(runner.pid)
    with {:reading, task} <- runner.status, do: Descendants.kill(task)
    for from <- runner.callers, do: GenServer.reply(from, :ok)
    Gate.close(runner.gate)
  end
end
