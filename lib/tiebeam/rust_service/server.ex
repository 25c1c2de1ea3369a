defmodule Tiebeam.RustService.Server do
  @moduledoc false
  # The supervised process of a service. It runs the executable with `Tiebeam.Command`, and exits
  # when the executable does. Calls bypass it: they find the instance in an ETS table. The process
  # and the table both have the name of the service's module.

  use GenServer

  alias Tiebeam.RustService.{Batcher, Definition, Distribution, Environment, Output}
  alias Tiebeam.Command

  # The time that a service gets after draining to leave its cluster and exit, in milliseconds.
  @exit_time 5_000

  # How long to wait for the exit status after the connection has closed, in milliseconds.
  @exit_status_time 1_000

  # Long enough for a log record with a full message and dozens of fields.
  @max_line 131_072

  @spec child_spec(Definition.t(), keyword) :: Supervisor.child_spec()
  def child_spec(definition, options) do
    checked = Definition.options!(definition, options)
    # Supervisors print the child specification.
    options = if options[:env], do: Keyword.put(options, :env, checked.env), else: options

    %{
      id: definition.module,
      start: {definition.module, :start_link, [options]},
      shutdown: checked.drain_timeout + 2 * @exit_time
    }
  end

  @spec start_link(Definition.t(), keyword) :: GenServer.on_start()
  def start_link(definition, options) do
    argument = {Definition.without_env(definition), Definition.options!(definition, options)}
    GenServer.start_link(__MODULE__, argument, name: definition.module)
  end

  @spec restart(module) :: :ok | {:error, term}
  def restart(service), do: GenServer.call(service, :restart, :infinity)

  @spec os_pid(module) :: pos_integer
  def os_pid(service), do: GenServer.call(service, :os_pid, :infinity)

  @doc "Returns the services in this VM that run this executable."
  @spec running(Path.t()) :: [module]
  def running(executable) do
    for name <- Process.registered(),
        pid = Process.whereis(name),
        is_pid(pid) and :proc_lib.translate_initial_call(pid) == {__MODULE__, :init, 1},
        lookup(name, :executable) == executable,
        do: name
  end

  @doc "Returns the dispatcher of the local instance and its batcher, if the instance is ready."
  @spec instance(module) :: {pid, Batcher.t()} | nil
  def instance(service), do: lookup(service, :instance)

  @doc "Returns the options for calls, or `nil` unless the local server is starting or running."
  @spec call_defaults(module) :: %{cluster: atom, timeout: timeout} | nil
  def call_defaults(service), do: lookup(service, :call_defaults)

  defp lookup(service, key) do
    :ets.lookup_element(service, key, 2)
  rescue
    ArgumentError -> nil
  end

  @impl true
  def init({definition, options}) do
    Process.flag(:trap_exit, true)
    # Spans are emitted only if the module is loaded.
    Code.ensure_loaded(:telemetry)
    table = :ets.new(definition.module, [:named_table, read_concurrency: true])

    :ets.insert(table,
      call_defaults: Map.take(options, [:cluster, :timeout]),
      executable: Definition.executable(definition)
    )

    state = %{
      definition: definition,
      options: options,
      table: table,
      batcher: Batcher.start_link(),
      command: nil,
      monitor: nil
    }

    with :ok <- Distribution.ensure_started(options), {:ok, state} <- start_instance(state) do
      {:ok, state}
    else
      {:error, message} when is_binary(message) -> {:stop, {:start_failed, message}}
      {:error, reason} -> {:stop, reason}
    end
  end

  @impl true
  def handle_call(:os_pid, _from, state), do: {:reply, Command.os_pid(state.command), state}

  def handle_call(:restart, _from, state) do
    state = stop_instance(state)

    case start_instance(state) do
      {:ok, state} -> {:reply, :ok, state}
      {:error, reason} -> {:stop, reason, {:error, reason}, state}
    end
  end

  @impl true
  def handle_info({:EXIT, command, reason}, %{command: command} = state),
    do: {:stop, reason, %{state | command: nil}}

  def handle_info({:EXIT, pid, reason}, %{batcher: {pid, _queued}} = state),
    do: {:stop, reason, state}

  def handle_info(
        {:DOWN, monitor, :process, _pid, reason},
        %{monitor: monitor, command: command} = state
      ) do
    :ets.delete(state.table, :instance)

    # After a crash, the exit status is the more useful reason.
    receive do
      {:EXIT, ^command, reason} -> {:stop, reason, %{state | command: nil}}
    after
      @exit_status_time -> {:stop, {:disconnected, reason}, state}
    end
  end

  def handle_info(_message, state), do: {:noreply, state}

  @impl true
  def terminate(_reason, state) do
    # New calls must not wait for this server.
    :ets.delete(state.table, :call_defaults)
    stop_instance(state)
  end

  defp start_instance(%{definition: definition, options: options} = state) do
    {server, service} = {self(), definition.module}

    started =
      Command.start_link(
        run: [Definition.executable(definition)],
        env: Environment.variables(definition, options),
        ready: Output.ready(),
        log: &Output.handle(&1, service, server),
        max_line: @max_line,
        start_timeout: options.start_timeout,
        grace: options.drain_timeout + @exit_time
      )

    # The command has handled the record before it replied.
    case {started, receive_record()} do
      {{:ok, command}, {:ready, instance}} ->
        :ets.insert(state.table, instance: {instance, state.batcher})
        {:ok, %{state | command: command, monitor: Process.monitor(instance)}}

      {{:error, _reason}, {:failed, message}} ->
        {:error, {:start_failed, message}}

      {{:error, {:start_failed, status}}, _record} ->
        {:error, {:start_failed, "exited with status #{status}; see its output in the log"}}

      {{:error, reason}, _record} ->
        {:error, reason}
    end
  end

  defp receive_record do
    receive do
      {Output, kind, term} -> {kind, term}
    after
      0 -> nil
    end
  end

  defp stop_instance(%{command: nil} = state), do: state

  defp stop_instance(%{command: command} = state) do
    :ets.delete(state.table, :instance)
    Process.demonitor(state.monitor, [:flush])
    # The command sends SIGTERM, and exits when the service has drained.
    Process.exit(command, :shutdown)

    receive do
      {:EXIT, ^command, _reason} -> %{state | command: nil, monitor: nil}
    end
  end
end
