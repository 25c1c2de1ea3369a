defmodule Tiebeam.Discovery.Connector do
  @moduledoc false
  # Drives one discovery strategy. A linked poller reports its results to this process, which
  # connects and disconnects nodes as the core decides (`native/tiebeam_core/src/discovery.rs`).
  # Both operations run in tasks, so this process never blocks.
  #
  # An exception in a strategy crashes only the poller, which restarts with backoff. Faults in
  # user code never reach the cluster supervisor.

  use GenServer

  require Logger

  alias Tiebeam.{Discovery, Native, Table}
  alias Tiebeam.Discovery.{Identify, Name}
  alias Tiebeam.Net.{Diagnosis, Naming}
  alias Tiebeam.Server.Contacts
  alias Tiebeam.Telemetry.Emitter

  # Maximum number of concurrent tasks. Dialling an unresponsive host occupies a process for
  # seconds. Remaining nodes are dialled after the next lookup, or after `@redial_interval`.
  @max_tasks 16

  # In milliseconds. Independent of the next lookup, which may be late or fail.
  @redial_interval 5_000

  # Maximum number of atoms created for new node names. Atoms are never freed, and a VM holds
  # about a million. The budget lasts for years, even if ten deployments a day rename all nodes.
  @max_atoms 65_536

  # - `tasks` - `{:dial | :explain | :disconnect, name, node, started}` by reference.
  # - `last_error` - the last failure that was logged.
  # - `warned_invalid?` - whether an invalid name has been logged.
  # - `crashes` - the number of consecutive poller crashes.
  # - `status` - `:pending` while unknown nodes may exist, because the last lookup failed or the
  #   first is pending. `:dialling` while newly discovered nodes are dialled, because an
  #   unresponsive one takes seconds to detect. Otherwise `:complete`.
  # - `found` - the last lookup result.
  # - `unknown` - the other nodes on its hosts that may belong to this application.
  @enforce_keys [:cluster, :discovery, :telemetry?, :discovered]
  defstruct @enforce_keys ++
              [
                :search,
                tasks: %{},
                atom_budget: @max_atoms,
                last_error: nil,
                warned_invalid?: false,
                crashes: 0,
                status: :complete,
                found: [],
                unknown: []
              ]

  @spec child_spec({cluster :: atom, index :: non_neg_integer, Discovery.t()}) ::
          Supervisor.child_spec()
  def child_spec({cluster, index, discovery}) do
    %{id: {__MODULE__, index}, start: {__MODULE__, :start_link, [{cluster, discovery}]}}
  end

  @spec start_link({cluster :: atom, Discovery.t()}) :: GenServer.on_start()
  def start_link(argument), do: GenServer.start_link(__MODULE__, argument)

  @impl true
  def init({cluster, discovery}) do
    Process.flag(:trap_exit, true)
    Process.send_after(self(), :redial, @redial_interval)

    state = %__MODULE__{
      cluster: cluster,
      discovery: discovery,
      telemetry?: Emitter.load(),
      discovered: Native.discovery_new()
    }

    # A strategy with a zero interval may block until a node appears.
    {:ok,
     start_poller(put_status(state, if(discovery.interval > 0, do: :pending, else: :complete)))}
  end

  @impl true
  def handle_call({:found, {names, unknown}, complete?}, _from, state) do
    for name <- unknown -- state.unknown, not Identify.placeholder?(name) do
      Logger.warning(
        "#{inspect(state.cluster)}: not connecting to #{name}, whose name is unrelated to " <>
          "this node's; no Raft group is bootstrapped beside it. Set `basename:` in " <>
          "#{inspect(state.discovery.module)} to connect to it, or to ignore it"
      )
    end

    status =
      if state.status == :complete and names -- state.found == [], do: :complete, else: :dialling

    {state, _searching?} = list(state, {:found, {names, unknown}})
    state = %{state | last_error: nil, crashes: 0, status: status}
    {:reply, :ok, finish_dialling(apply_results(state, names, complete?))}
  end

  def handle_call({:failed, reason}, _from, state) do
    execute(state, [:discovery, :error], %{count: 1}, %{reason: reason})

    if state.last_error != reason do
      Logger.warning(
        "#{inspect(state.cluster)}: #{inspect(state.discovery.module)}: node discovery " <>
          "failed, retrying: " <>
          inspect(reason)
      )
    end

    {state, searching?} = list(state, :failed)
    status = if searching?, do: :pending, else: :complete
    {:reply, :ok, put_status(%{state | last_error: reason, crashes: 0}, status)}
  end

  @impl true
  def handle_info({task, result}, %{tasks: tasks} = state) when is_map_key(tasks, task) do
    Process.demonitor(task, [:flush])
    {:noreply, finish_dialling(handle_result(state, task, result))}
  end

  def handle_info({:DOWN, task, :process, _pid, reason}, %{tasks: tasks} = state)
      when is_map_key(tasks, task) do
    {:noreply, finish_dialling(handle_result(state, task, {:exit, reason}))}
  end

  # The poller crashed. Its stack trace is already logged.
  def handle_info({:EXIT, pid, reason}, %{search: pid} = state) do
    execute(state, [:discovery, :error], %{count: 1}, %{reason: reason})
    crashes = state.crashes + 1
    Process.send_after(self(), :search, poll_delay(state.discovery.interval, crashes))
    {:noreply, put_status(%{state | search: nil, crashes: crashes}, :pending)}
  end

  def handle_info(:search, state), do: {:noreply, start_poller(state)}

  def handle_info(:redial, state) do
    Process.send_after(self(), :redial, @redial_interval)
    # Republish, because the table is recreated if its owner crashes.
    {:noreply, finish_dialling(dial(put_status(state, state.status)))}
  end

  # Exits of tasks, already handled by their results or monitors.
  def handle_info(_message, state), do: {:noreply, state}

  # ---- the poller

  defp start_poller(%{discovery: discovery} = state) do
    connector = self()
    {:ok, pid} = Task.start_link(__MODULE__, :poll, [connector, discovery, discovery.state, 0])
    %{state | search: pid}
  end

  @doc false
  def poll(connector, %Discovery{module: module, interval: interval} = discovery, state, failures) do
    identify = &Identify.identify(&1, discovery.guesses_basename?)

    # The guards accept only proper lists. Anything else is a bug in the strategy, and must crash
    # this process rather than the connector.
    {result, state, failures} =
      case module.find(state) do
        {:ok, names, state} when length(names) >= 0 ->
          {{:found, identify.(names), true}, state, 0}

        {:some, names, state} when length(names) >= 0 ->
          {{:found, identify.(names), false}, state, 0}

        {:error, reason, state} ->
          {{:failed, reason}, state, failures + 1}
      end

    :ok = GenServer.call(connector, result, :infinity)
    Process.sleep(poll_delay(interval, failures))

    # A fully qualified call switches to new code. The VM kills a process whose code has been
    # replaced twice.
    __MODULE__.poll(connector, discovery, state, failures)
  end

  defp poll_delay(interval, failures),
    do: Native.discovery_pause(interval, failures, :rand.uniform())

  # ---- discovered nodes

  defp list(state, lookup) do
    {{found, unknown}, searching?} =
      Native.discovery_listing(lookup, {state.found, state.unknown})

    {%{state | found: found, unknown: unknown}, searching?}
  end

  defp apply_results(state, names, complete?) do
    state = warn_invalid(state, Enum.filter(names, &(Name.parse(&1) == :error)))
    # Keep the local node: a result with only this node means that all others have vanished.
    names = for name <- names, {:ok, name} <- [Name.parse(name)], uniq: true, do: name
    dial(disconnect(state, Native.discovery_found(state.discovered, names, complete?)))
  end

  # Without distribution, nothing has been dialled yet.
  defp finish_dialling(%{status: :dialling, tasks: tasks} = state),
    do: put_status(state, if(tasks == %{} and Node.alive?(), do: :complete, else: :dialling))

  defp finish_dialling(state), do: state

  defp put_status(state, status) do
    Table.Readiness.put_discovery_pending(state.cluster, status != :complete)
    names = for name <- state.found ++ state.unknown, {:ok, name} <- [Name.parse(name)], do: name
    # DNS servers rotate their answers, which is no change.
    result = {if(state.discovery.interval > 0, do: :listed, else: :heard), Enum.sort(names)}
    Contacts.put_results(state.cluster, status == :pending, result)
    %{state | status: status}
  end

  # Every lookup returns the same invalid names, so warn only once.
  defp warn_invalid(state, names) when names == [] or state.warned_invalid?, do: state

  defp warn_invalid(state, [name | _others]) do
    Logger.warning(
      "#{inspect(state.cluster)}: invalid node name #{inspect(name)} from " <>
        "#{inspect(state.discovery.module)}; such names are ignored"
    )

    %{state | warned_invalid?: true}
  end

  defp disconnect(%{discovery: %{disconnect_vanished: false}} = state, _vanished), do: state

  defp disconnect(state, vanished) do
    connected = connected()

    for name <- vanished,
        node = connected[name],
        not member?(state.cluster, node),
        reduce: state do
      state -> start_task(state, {:disconnect, name, node}, {:erlang, :disconnect_node, [node]})
    end
  end

  # Members send each other hellos, so they would reconnect immediately.
  defp member?(cluster, node) do
    member = Table.Members.get(cluster, node)
    member != nil and member.status in [:alive, :suspect]
  end

  defp dial(state) do
    # Connecting requires distribution.
    if Node.alive?(), do: dial_found(state), else: state
  end

  defp dial_found(state) do
    capacity = max(@max_tasks - map_size(state.tasks), 0)
    connected = [Atom.to_string(node()) | Map.keys(connected())]
    names = Native.discovery_dials(state.discovered, Native.now(), capacity, connected)

    for name <- names, reduce: state do
      state ->
        case to_atom(state, name) do
          {:ok, node, state} ->
            connect = {Naming, :connect, [state.discovery.connect, node]}
            start_task(state, {:dial, name, node}, connect)

          :error ->
            record_failure(state, name)
            state
        end
    end
  end

  defp to_atom(state, name) do
    {:ok, String.to_existing_atom(name), state}
  rescue
    ArgumentError ->
      if state.atom_budget == 1 do
        Logger.error(
          "#{inspect(state.cluster)}: #{inspect(state.discovery.module)} reached the limit " <>
            "of #{@max_atoms} new node name atoms and ignores further names; if they are " <>
            "genuine, restart the node"
        )
      end

      if state.atom_budget > 0,
        do: {:ok, String.to_atom(name), %{state | atom_budget: state.atom_budget - 1}},
        else: :error
  end

  # Includes hidden nodes.
  defp connected, do: Map.new(Node.list(:connected), &{Atom.to_string(&1), &1})

  defp start_task(state, {operation, name, node}, {module, function, arguments}) do
    task = Task.async(module, function, arguments)
    started = System.monotonic_time()
    %{state | tasks: Map.put(state.tasks, task.ref, {operation, name, node, started})}
  end

  defp handle_result(state, task, result) do
    {{operation, name, node, started}, tasks} = Map.pop!(state.tasks, task)
    duration = System.monotonic_time() - started
    handle_result(%{state | tasks: tasks}, operation, name, node, duration, result)
  end

  defp handle_result(state, :disconnect, _name, node, _duration, _result) do
    Logger.info(
      "#{inspect(state.cluster)}: #{node} vanished from #{inspect(state.discovery.module)}, " <>
        "disconnected"
    )

    execute(state, [:disconnect_node, :ok], %{count: 1}, %{node: node})
    state
  end

  defp handle_result(state, :dial, name, node, duration, true) do
    Logger.info(
      "#{inspect(state.cluster)}: connected to #{node}, found by " <>
        "#{inspect(state.discovery.module)}"
    )

    execute(state, [:connect_node, :ok], %{duration: duration}, %{node: node})
    Native.discovery_reached(state.discovered, name)
    state
  end

  defp handle_result(state, :dial, name, node, duration, result) do
    reason = reason(result)
    execute(state, [:connect_node, :error], %{duration: duration}, %{node: node, reason: reason})

    if record_failure(state, name) == 1, do: Logger.info(failed_to_connect(state, node))

    if result == false do
      # The node may be redialled while the failure is being diagnosed.
      diagnosis = {Diagnosis, :diagnose, [state.cluster, state.discovery.connect, node]}
      start_task(state, {:explain, name, node}, diagnosis)
    else
      warn_failure(state, name, node, inspect(reason))
    end
  end

  defp handle_result(state, :explain, name, node, _duration, {failure, reason})
       when failure in [:unreachable, :rejected] do
    lasted? = Native.discovery_has_lasted(state.discovered, name, failure, Native.now())

    if lasted? and not Diagnosis.repeated?(state.cluster, node, reason),
      do: warn_failure(state, name, node, reason),
      else: state
  end

  defp handle_result(state, :explain, name, node, _duration, crash),
    do: warn_failure(state, name, node, inspect(crash))

  # The node may have connected meanwhile.
  defp warn_failure(state, name, node, reason) do
    if node not in Node.list(:connected) and
         Native.discovery_is_news(state.discovered, name, reason),
       do: Logger.warning("#{failed_to_connect(state, node)}: #{reason}")

    state
  end

  defp failed_to_connect(state, node) do
    "#{inspect(state.cluster)}: failed to connect to #{node}, found by " <>
      "#{inspect(state.discovery.module)}; retrying"
  end

  defp record_failure(state, name),
    do: Native.discovery_failed(state.discovered, name, Native.now(), :rand.uniform())

  # Maps the return values of `:net_kernel.connect_node/1`.
  defp reason(false), do: :unreachable
  defp reason(:ignored), do: :not_alive
  defp reason(other), do: other

  defp execute(%{telemetry?: false}, _event, _measurements, _metadata), do: :ok

  defp execute(state, event, measurements, metadata) do
    metadata = Map.merge(metadata, %{cluster: state.cluster, discovery: state.discovery.module})
    Emitter.execute(event, measurements, metadata)
  end
end
