defmodule Tiebeam.RustService.Router.OnDemand do
  @moduledoc false
  # Starts a service for a call that is made while its application is not running: at compile
  # time, in a release's `eval`, or in a script.
  #
  # The application stays unstarted, so it still gets the configuration of `runtime.exs`. The
  # server has no supervisor. It is stopped when the compilation ends, when the service's
  # configuration changes, and by a `start_link/1` of its module.

  alias Tiebeam.RustService.{Definition, Exit, Server}
  alias Tiebeam.RustService.Router.Route

  # The application controller does not reply while it stops an application. A call waits for it
  # for its own timeout, within these bounds. In milliseconds.
  @min_controller_timeout 100
  @max_controller_timeout 1_000

  @doc "Returns whether an application is known to be neither running, booting nor stopping."
  @spec unstarted?(atom, timeout) :: boolean
  def unstarted?(app, timeout) do
    {status, progress} = :init.get_status()
    timeout = timeout |> min(@max_controller_timeout) |> max(@min_controller_timeout)
    started = for {name, _, _} <- Application.started_applications(timeout), do: name
    status != :stopping and app not in started and not booting?(app, started, progress)
  catch
    :exit, _busy -> false
  end

  # Peers, and the applications that a release has already started, can call before this one
  # begins to start. Only a step that the boot waits for, such as `runtime.exs` or a dependency's
  # `start/2`, gets a service on demand then, because it cannot try again later.
  defp booting?(app, started, progress) do
    starting = with_processes() -- started

    cond do
      app in starting or :application.get_application() == {:ok, app} ->
        true

      node(Process.group_leader()) != node() ->
        progress != :started or starting != [] or mix_booting?(started)

      true ->
        progress != :started and
          Enum.any?(started, &(:application.get_application() == {:ok, &1}))
    end
  end

  # Mix compiles and configures a project after the VM's own boot, and then starts it.
  defp mix_booting?(started) do
    :mix in started and Mix.Project.get() != nil and Mix.Project.config()[:app] not in started and
      ~c"--no-start" not in :init.get_plain_arguments()
  end

  # OTP documents no list of the applications that are starting, but each has a group leader.
  # Concurrent callers share one scan, whose exit reason has the result.
  defp with_processes do
    {_pid, monitor} =
      case Process.whereis(__MODULE__) do
        nil -> spawn_monitor(__MODULE__, :run_scan, [])
        pid -> {pid, Process.monitor(pid)}
      end

    receive do
      {:DOWN, ^monitor, :process, _pid, {:shutdown, apps}} -> apps
      {:DOWN, ^monitor, :process, _pid, :noproc} -> with_processes()
      {:DOWN, ^monitor, :process, _pid, reason} -> exit(reason)
    end
  end

  @doc false
  @spec run_scan() :: no_return
  def run_scan do
    Process.register(self(), __MODULE__)
  rescue
    ArgumentError -> exit({:shutdown, with_processes()})
  else
    true -> exit({:shutdown, scan()})
  end

  defp scan do
    leaders = for pid <- Process.list(), uniq: true, do: Process.info(pid, :group_leader)

    for {:group_leader, leader} when node(leader) == node() <- leaders,
        {:ok, app} <- [:application.get_application(leader)],
        uniq: true,
        do: app
  end

  @doc "Like `Server.local/1`, but first stops a server that has an outdated configuration."
  @spec local(Definition.t()) :: {map | nil, Route.t() | nil}
  def local(%{module: service} = definition) do
    with {%{on_demand: digest}, _route} = local when digest != nil <- Server.local(service) do
      if digest == digest(definition) do
        local
      else
        Server.stop_on_demand(service)
        Server.local(service)
      end
    end
  end

  @doc "Starts the service, or waits for the start that another caller has begun."
  @spec start(Definition.t()) :: :ok | {:error, Exit.t()}
  def start(%{module: service, otp_app: app} = definition) do
    # Mix has loaded the dependencies, and may be about to rewrite the project's own `.app` file.
    mix? = List.keymember?(Application.started_applications(), :mix, 0)
    unless mix?, do: Application.load(app)

    case service.start_link([{:on_demand, digest(definition)} | options(definition)]) do
      {:ok, _server} -> if mix?, do: stop_after_compilation(service), else: :ok
      {:error, {:already_started, server}} -> await(server, definition)
      {:error, reason} -> {:error, %Exit{cause: explain(reason, definition)}}
    end
  end

  defp await(server, definition) do
    Server.os_pid(server)
    :ok
  catch
    :exit, {reason, _call} when reason in [:noproc, :normal] -> start(definition)
    :exit, {reason, _call} -> {:error, %Exit{cause: explain(reason, definition)}}
  end

  # The options in the application's list of children are out of reach, and the service must not
  # silently run with a default argument. It gets a placeholder, for which
  # `tiebeam_node/src/service/lifecycle/init_arg.rs` fails.
  defp options(definition) do
    options = child_options(definition)

    if Keyword.has_key?(definition.options ++ configured(definition) ++ options, :init_arg),
      do: options,
      else: [{:init_arg, {:"$unknown", make_ref()}} | options]
  end

  # The options that the module's own `child_spec/1` adds.
  defp child_options(%{module: service}) do
    case service.child_spec([]) do
      %{start: {^service, :start_link, [options]}} -> options
      _custom -> []
    end
  end

  @doc """
  Refuses the options of an application's child that an instance on demand would silently lack.
  Only a supervised start sees both sets of options. Tests and scripts may pass any.
  """
  @spec check_reachable(Definition.t(), keyword) :: :ok | {:error, {:start_failed, String.t()}}
  def check_reachable(_definition, [{:on_demand, _digest} | _options]), do: :ok

  def check_reachable(%{module: service, otp_app: app} = definition, options) do
    case if(in_application?(app), do: unreachable(definition, options), else: []) do
      [] ->
        :ok

      [key | _others] ->
        {:error,
         {:start_failed,
          "#{inspect(service)} cannot take #{inspect(key)} from a list of children, because a " <>
            "call without the application would start the service without it; move the option " <>
            "to `use Tiebeam.RustService` or to `config #{inspect(app)}, #{inspect(service)}`"}}
    end
  end

  defp in_application?(app) do
    case :application.get_application() do
      {:ok, current} -> app in [current | List.wrap(Application.spec(current, :applications))]
      :undefined -> false
    end
  end

  # A service with a cluster does not start on demand, nor one whose init argument is unknown.
  defp unreachable(definition, options) do
    given = Definition.options!(definition, options)
    alone = Definition.options!(definition, [])
    known = definition.options ++ configured(definition)

    for key <- [:env, :init_arg],
        alone.cluster == nil and given[key] != alone[key],
        key == :env or Keyword.has_key?(known, :init_arg),
        reachable_without?(definition, key),
        do: key
  end

  # Whether a start on demand gets past the module's own `child_spec/1`, and lacks this option.
  defp reachable_without?(definition, key) do
    not Keyword.has_key?(child_options(definition), key)
  rescue
    _needs_options -> false
  end

  defp explain({:start_failed, message} = reason, %{module: service, otp_app: app}) do
    if message =~ ":init_arg",
      do:
        {:start_failed,
         "#{message}. Without its supervisor, it takes that option only from `use` and from " <>
           "`config #{inspect(app)}, #{inspect(service)}`"},
      else: reason
  end

  defp explain(reason, _definition), do: reason

  defp stop_after_compilation(service) do
    if Mix.Project.get() do
      Mix.Task.Compiler.after_compiler(:elixir, fn result ->
        Server.stop_on_demand(service)
        result
      end)
    end

    :ok
  end

  defp digest(definition), do: :erlang.phash2(configured(definition), 0x100000000)
  defp configured(definition), do: Application.get_env(definition.otp_app, definition.module, [])
end
