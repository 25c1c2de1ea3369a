defmodule Tiebeam.RustService.Server do
  @moduledoc false
  # The supervised process of a service. It runs one `Instance` at a time, and replaces it with
  # backoff. Calls bypass it: they find the instance in an ETS table. The process and the table
  # both have the name of the service's module. One that `OnDemand` starts has no supervisor.

  use GenServer

  require Logger

  alias Tiebeam.{Command, Secret}
  alias Tiebeam.RustService.{Definition, Executable, Exit, Instance, Log}
  alias Tiebeam.RustService.Instance.Distribution
  alias Tiebeam.RustService.Router.Route
  alias Tiebeam.Telemetry.Emitter

  # The first restart is immediate, and then the delay doubles, in milliseconds. After a crash, it
  # stays well below the default timeout, so that one caller's input does not fail the others.
  @min_backoff 50
  @max_crash_backoff 1_000
  @max_start_backoff 4_000

  # An instance that was ready for this many milliseconds resets the backoff.
  @stable_time 5_000

  @spec child_spec(Definition.t(), keyword) :: Supervisor.child_spec()
  def child_spec(definition, options) do
    checked = Definition.options!(definition, options)
    # Supervisors print the child specification.
    options = Enum.reduce([:env, :init_arg], options, &Keyword.replace(&2, &1, checked[&1]))

    %{
      id: definition.module,
      start: {definition.module, :start_link, [options]},
      shutdown: Instance.stop_time(checked)
    }
  end

  @spec start_link(Definition.t(), keyword) :: GenServer.on_start()
  def start_link(definition, [{:on_demand, digest} | options]) do
    GenServer.start(__MODULE__, argument(definition, options, digest), name: definition.module)
  end

  def start_link(%{module: service} = definition, options) do
    with {:error, {:already_started, _pid}} = error <-
           GenServer.start_link(__MODULE__, argument(definition, options, nil), name: service),
         do: if(stop_on_demand(service), do: start_link(definition, options), else: error)
  end

  defp argument(definition, options, on_demand) do
    options = Map.put(Definition.options!(definition, options), :on_demand, on_demand)
    options = if Code.can_await_module_compilation?(), do: call_functions(options), else: options
    {Definition.without_env(definition), options}
  end

  # Only the compiler's own processes can wait for a module that is not compiled yet.
  defp call_functions(%{init_arg: init_arg, env: env} = options) do
    init_arg = init_arg && Secret.seal(init_arg.())
    %{options | init_arg: init_arg, env: Secret.seal(Command.Env.read!(env))}
  end

  @doc "Stops the server if `OnDemand` has started it. Returns whether the name is then free."
  @spec stop_on_demand(module) :: boolean
  def stop_on_demand(service) do
    case Process.whereis(service) do
      nil ->
        true

      pid ->
        if server?(pid) and GenServer.call(pid, :on_demand?, :infinity),
          do: GenServer.stop(pid) == :ok,
          else: not Process.alive?(pid)
    end
  catch
    :exit, _stopped -> true
  end

  defp server?(pid), do: Tiebeam.OTP.initial_call(pid) == {__MODULE__, :init, 1}

  @spec restart(module) :: :ok | {:error, term}
  def restart(service), do: GenServer.call(service, :restart, :infinity)

  @spec os_pid(module | pid) :: pos_integer | nil
  def os_pid(service), do: GenServer.call(service, :os_pid, :infinity)

  @doc "Monitors the local instance, once it is ready."
  @spec monitor(module) :: reference
  def monitor(service) do
    route = os_pid(service) && instance(service)
    if route, do: Process.monitor(route.channel || route.dispatcher), else: monitor_nothing()
  catch
    :exit, _stopped -> monitor_nothing()
  end

  # No process has this name, so the monitor fires at once.
  defp monitor_nothing, do: Process.monitor(__MODULE__)

  @doc "Returns an application's services that run in this VM."
  @spec running(atom) :: [module]
  def running(app) do
    for name <- Process.registered(),
        pid = Process.whereis(name),
        is_pid(pid) and server?(pid),
        match?({%{otp_app: ^app}, _fingerprint}, lookup(name, :build)),
        do: name
  end

  @doc "Returns whether the executable was replaced since the local instance started."
  @spec outdated?(module) :: boolean
  def outdated?(service) do
    case lookup(service, :build) do
      {definition, fingerprint} -> Executable.fingerprint(definition) != fingerprint
      nil -> false
    end
  end

  @doc "Returns why the local instance exited, while its replacement is not ready."
  @spec last_exit(module) :: Exit.t() | nil
  def last_exit(service), do: lookup(service, :last_exit)

  @doc "Returns the route to the local instance, if it is ready."
  @spec instance(module) :: Route.t() | nil
  def instance(service), do: lookup(service, :instance)

  @doc "Returns the options for calls, or `nil` unless the local server is starting or running."
  @spec call_defaults(module) :: map | nil
  def call_defaults(service), do: lookup(service, :call_defaults)

  @doc "Returns whether `start_link/1` has started the local server."
  @spec supervised?(module) :: boolean
  def supervised?(service), do: match?(%{on_demand: nil}, call_defaults(service))

  @doc "Returns `call_defaults/1` and `instance/1`."
  @spec local(module) :: {map | nil, Route.t() | nil}
  def local(service), do: {call_defaults(service), instance(service)}

  defp lookup(service, key) do
    :ets.lookup_element(service, key, 2)
  rescue
    ArgumentError -> nil
  end

  @impl true
  def init({definition, options}) do
    Process.flag(:trap_exit, true)
    if options.on_demand, do: detach()
    # Spans are emitted only if the module is loaded.
    Emitter.load()
    table = :ets.new(definition.module, [:named_table, :public, read_concurrency: true])
    defaults = Map.take(options, [:cluster, :timeout, :init_arg?, :on_demand])
    :ets.insert(table, call_defaults: defaults)

    state = %{
      definition: definition,
      # Mix changes the working directory while it recompiles an umbrella.
      options: Map.put(options, :cwd, cwd()),
      table: table,
      log: nil,
      instance: nil,
      os_pid: nil,
      ready_at: nil,
      restart?: false,
      backoff: 0,
      timer: nil,
      waiting: []
    }

    case Distribution.ensure_started(options) do
      :ok -> state |> start_log() |> start_instance() |> await_first_start()
      {:error, message} -> {:stop, {:start_failed, message}}
    end
  end

  # The server must not stop with its first caller, nor with that caller's application.
  defp detach do
    Tiebeam.Descendants.Scanner.exempt()
    Tiebeam.Descendants.leave_application()
  end

  defp await_first_start(%{instance: instance} = state) do
    receive do
      {:ready, ^instance, os_pid} ->
        {:ok, ready(state, os_pid)}

      {:EXIT, ^instance, reason} ->
        exit = Exit.of(reason)

        if own_logger?(state, exit) do
          state |> start_with_own_logger() |> await_first_start()
        else
          Log.stop(state.log)
          {:stop, Exit.start_error(exit)}
        end
    end
  end

  @impl true
  def handle_call(:os_pid, from, state) do
    if state.os_pid && not state.restart? && instance(state.table),
      do: {:reply, state.os_pid, state},
      else: {:noreply, %{state | waiting: [{:os_pid, from} | state.waiting]}}
  end

  def handle_call(:on_demand?, _from, state),
    do: {:reply, state.options.on_demand != nil, state}

  def handle_call(:restart, from, state) do
    state = %{state | waiting: [{:restart, from} | state.waiting], backoff: 0}
    :ets.insert(state.table, last_exit: %Exit{cause: :restart})
    emit(state, :restart)

    if state.instance do
      Instance.stop(state.instance, :restart)
      {:noreply, %{state | restart?: true}}
    else
      {:noreply, start_instance(state)}
    end
  end

  @impl true
  def handle_info({:ready, instance, os_pid}, %{instance: instance, restart?: false} = state) do
    log(state, :info, "has restarted")
    {:noreply, ready(state, os_pid)}
  end

  def handle_info({:EXIT, instance, reason}, %{instance: instance} = state) do
    :ets.delete(state.table, :instance)
    state = %{state | instance: nil, os_pid: nil}
    exit = Exit.of(reason)
    if state.restart?, do: log_forced_stop(state, exit)

    cond do
      state.restart? -> {:noreply, start_instance(state)}
      own_logger?(state, exit) -> {:noreply, start_with_own_logger(state)}
      true -> crashed(state, exit)
    end
  end

  def handle_info({:EXIT, log, _reason}, %{log: %{pid: log}} = state),
    do: {:noreply, start_log(state)}

  def handle_info({:timeout, timer, :start}, %{timer: timer} = state),
    do: {:noreply, start_instance(state)}

  def handle_info(_message, state), do: {:noreply, state}

  @impl true
  def terminate(_reason, %{instance: instance} = state) do
    # New calls must not wait for this server.
    Enum.each([:call_defaults, :last_exit], &:ets.delete(state.table, &1))

    if instance do
      # A callback that crashed may have consumed the instance's exit message.
      monitor = Process.monitor(instance)
      Instance.stop(instance, :stop)
      receive do: ({:DOWN, ^monitor, _, _, reason} -> log_forced_stop(state, Exit.of(reason)))
    end

    Log.stop(state.log)
  end

  defp log_forced_stop(state, exit),
    do: if(exit.cause == :unresponsive, do: log(state, :error, Exit.describe(exit)))

  defp start_log(state), do: %{state | log: Log.start_link(state.definition.module)}

  defp start_instance(state) do
    :ets.insert(state.table, build: {state.definition, Executable.fingerprint(state.definition)})
    {:ok, instance} = Instance.start_link(state.definition, state.options, state.log)
    %{state | instance: instance, ready_at: nil, restart?: false, timer: nil}
  end

  # The `log` crate allows one logger, and Tiebeam installs its own before the service's init.
  defp own_logger?(%{options: options}, %{cause: {:start_failed, message}})
       when not is_map_key(options, :own_logger?),
       do: String.contains?(message, ["SetLoggerError", "attempted to set a logger"])

  defp own_logger?(_state, _exit), do: false

  defp start_with_own_logger(state) do
    log(state, :warning, "installs its own logger, so it is started again without Tiebeam's")
    start_instance(put_in(state.options[:own_logger?], true))
  end

  defp ready(state, os_pid) do
    :ets.delete(state.table, :last_exit)
    reply(%{state | os_pid: os_pid, ready_at: now()}, :ok)
  end

  defp crashed(%{ready_at: nil} = state, exit) do
    error = Exit.start_error(exit)
    state |> reply({:error, error}) |> recover(exit, error, @max_start_backoff)
  end

  defp crashed(state, exit) do
    backoff = if now() - state.ready_at < @stable_time, do: state.backoff, else: 0
    recover(%{state | backoff: backoff}, exit, exit.cause, @max_crash_backoff)
  end

  defp recover(%{options: %{on_crash: :exit}} = state, exit, reason, _max_backoff) do
    log(state, :error, Exit.describe(exit))
    {:stop, if(reason == {:exited, 0}, do: {:shutdown, reason}, else: reason), state}
  end

  defp recover(state, exit, reason, max_backoff) do
    state = %{state | backoff: min(state.backoff, max_backoff)}
    :ets.insert(state.table, last_exit: exit)
    timer = :erlang.start_timer(state.backoff, self(), :start)
    log(state, :error, "#{Exit.describe(exit)}\nRestarting it in #{state.backoff} ms")
    emit(state, reason)
    {:noreply, %{state | timer: timer, backoff: max(2 * state.backoff, @min_backoff)}}
  end

  defp reply(state, result) do
    for {request, from} <- state.waiting,
        do: GenServer.reply(from, if(request == :os_pid, do: state.os_pid, else: result))

    %{state | waiting: []}
  end

  defp log(%{definition: %{module: service}}, level, text),
    do: Logger.log(level, "#{inspect(service)} #{text}", service: service)

  defp emit(state, reason) do
    Emitter.execute(
      [:rust_service, :restart],
      %{count: 1, backoff: state.backoff},
      %{cluster: state.options.cluster, service: state.definition.module, reason: reason}
    )
  end

  defp cwd do
    case File.cwd() do
      {:ok, directory} -> directory
      {:error, _deleted} -> "."
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
end
