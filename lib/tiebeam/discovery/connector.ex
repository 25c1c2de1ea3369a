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

  alias Tiebeam.{Discovery, Native, Table, Unreached}
  alias Tiebeam.Discovery.{Epmd, Name}
  alias Tiebeam.Server.Contacts

  # `:telemetry` is not a dependency. Events are emitted if it is installed.
  @compile {:no_warn_undefined, :telemetry}

  # Maximum number of concurrent tasks. Dialling an unresponsive host occupies a process for
  # seconds. Remaining nodes are dialled after the next lookup, or after `@redial`.
  @max_tasks 16

  # Redial interval, in milliseconds. Independent of the next lookup, which may be late or fail.
  @redial 5_000

  # Maximum number of atoms created for new node names. Atoms are never freed, and a VM holds
  # about a million. The budget lasts for years, even if ten deployments a day rename all nodes.
  @max_atoms 65_536

  # - `tasks` - `{:dial | :explain | :disconnect, name, node, started}` by reference.
  # - `told` - the last failure that was logged.
  # - `refused?` - whether an invalid name has been logged.
  # - `crashes` - the number of consecutive poller crashes.
  # - `sight` - `:blind` while unknown nodes may exist, because the last lookup failed or the
  #   first is pending. `:dialling` while newly discovered nodes are dialled, because an
  #   unresponsive one takes seconds to detect. Otherwise `:clear`.
  # - `found` - the last lookup result.
  @enforce_keys [:cluster, :discovery, :telemetry?, :discovered]
  defstruct @enforce_keys ++
              [
                :search,
                tasks: %{},
                atoms: @max_atoms,
                told: nil,
                refused?: false,
                crashes: 0,
                sight: :clear,
                found: []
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
    Process.send_after(self(), :redial, @redial)

    state = %__MODULE__{
      cluster: cluster,
      discovery: discovery,
      telemetry?: Code.ensure_loaded?(:telemetry),
      discovered: Native.discovery_new()
    }

    # A strategy with a zero interval may block until a node appears.
    {:ok, search(see(state, if(discovery.interval > 0, do: :blind, else: :clear)))}
  end

  # Hot upgrade from a version that had neither `sight` nor the timer.
  @impl true
  def handle_call(message, from, state) when not is_map_key(state, :sight),
    do: handle_call(message, from, upgraded(state))

  def handle_call({:found, names, complete?}, _from, state) do
    sight = if state.sight == :clear and names -- state.found == [], do: :clear, else: :dialling
    state = %{state | told: nil, crashes: 0, sight: sight, found: names}
    {:reply, :ok, dialled(take(renew(state), names, complete?))}
  end

  def handle_call({:failed, reason}, _from, state) do
    execute(state, [:discovery, :error], %{count: 1}, %{reason: reason})

    if state.told != reason do
      Logger.warning(
        "#{inspect(state.cluster)}: #{inspect(state.discovery.module)}: node discovery " <>
          "failed, retrying: " <>
          inspect(reason)
      )
    end

    sight = if loaded(false, fn -> Epmd.nobody?(reason) end), do: :clear, else: :blind
    {:reply, :ok, see(%{state | told: reason, crashes: 0}, sight)}
  end

  @impl true
  def handle_info(message, state) when not is_map_key(state, :sight),
    do: handle_info(message, upgraded(state))

  def handle_info({task, result}, %{tasks: tasks} = state) when is_map_key(tasks, task) do
    Process.demonitor(task, [:flush])
    {:noreply, dialled(ended(renew(state), task, result))}
  end

  def handle_info({:DOWN, task, :process, _pid, reason}, %{tasks: tasks} = state)
      when is_map_key(tasks, task) do
    {:noreply, dialled(ended(renew(state), task, {:exit, reason}))}
  end

  # The poller crashed. Its stack trace is already logged.
  def handle_info({:EXIT, pid, reason}, %{search: pid} = state) do
    execute(state, [:discovery, :error], %{count: 1}, %{reason: reason})
    crashes = state.crashes + 1
    Process.send_after(self(), :search, pause(state.discovery.interval, crashes))
    {:noreply, see(%{state | search: nil, crashes: crashes}, :blind)}
  end

  def handle_info(:search, state), do: {:noreply, search(state)}

  def handle_info(:redial, state) do
    Process.send_after(self(), :redial, @redial)
    # Republish, because the table is recreated if its owner crashes.
    {:noreply, dialled(dial(renew(see(state, state.sight))))}
  end

  # Exits of tasks, already handled by their results or monitors.
  def handle_info(_message, state), do: {:noreply, state}

  defp upgraded(state) do
    Process.send_after(self(), :redial, @redial)
    Map.merge(state, %{sight: :clear, found: []})
  end

  # ---- the poller

  defp search(%{discovery: discovery} = state) do
    connector = self()
    {:ok, pid} = Task.start_link(__MODULE__, :look, [connector, discovery, discovery.state, 0])
    %{state | search: pid}
  end

  @doc false
  def look(connector, %Discovery{module: module, interval: interval} = discovery, state, failures) do
    # The guards accept only proper lists. Anything else is a bug in the strategy, and must crash
    # this process rather than the connector.
    {told, state, failures} =
      case module.find(state) do
        {:ok, names, state} when length(names) >= 0 -> {{:found, names, true}, state, 0}
        {:some, names, state} when length(names) >= 0 -> {{:found, names, false}, state, 0}
        {:error, reason, state} -> {{:failed, reason}, state, failures + 1}
      end

    :ok = GenServer.call(connector, told, :infinity)
    Process.sleep(pause(interval, failures))

    # A fully qualified call switches to new code. The VM kills a process whose code has been
    # replaced twice.
    __MODULE__.look(connector, discovery, state, failures)
  end

  defp pause(interval, failures), do: Native.discovery_pause(interval, failures, :rand.uniform())

  # ---- discovered nodes

  # Recreates the core state if a hot upgrade loaded a different NIF.
  defp renew(state) do
    if Native.current?(state.discovered),
      do: state,
      else: %{state | discovered: Native.discovery_new()}
  end

  defp take(state, names, complete?) do
    state = refuse(state, Enum.filter(names, &(Name.parse(&1) == :error)))
    # Keep the local node: a result with only this node means that all others have vanished.
    names = for name <- names, {:ok, name} <- [Name.parse(name)], uniq: true, do: name
    dial(disconnect(state, Native.discovery_found(state.discovered, names, complete?)))
  end

  # Without distribution, nothing has been dialled yet.
  defp dialled(%{sight: :dialling, tasks: tasks} = state),
    do: see(state, if(tasks == %{} and Node.alive?(), do: :clear, else: :dialling))

  defp dialled(state), do: state

  defp see(state, sight) do
    loaded(false, fn -> Table.Readiness.put_blind(state.cluster, sight != :clear) end)
    names = for name <- state.found, {:ok, name} <- [Name.parse(name)], do: name
    loaded(:ok, fn -> Contacts.searched(state.cluster, sight == :blind, names) end)
    %{state | sight: sight}
  end

  # A hot upgrade loads modules one by one, so a new function may appear slightly later than its
  # caller. The next lookup or `:redial` retries.
  defp loaded(otherwise, ask) do
    ask.()
  rescue
    UndefinedFunctionError -> otherwise
  end

  # Every lookup returns the same invalid names, so warn only once.
  defp refuse(state, names) when names == [] or state.refused?, do: state

  defp refuse(state, [name | _others]) do
    Logger.warning(
      "#{inspect(state.cluster)}: invalid node name #{inspect(name)} from " <>
        "#{inspect(state.discovery.module)}; such names are ignored"
    )

    %{state | refused?: true}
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
    room = max(@max_tasks - map_size(state.tasks), 0)
    connected = [Atom.to_string(node()) | Map.keys(connected())]
    names = Native.discovery_dials(state.discovered, Native.now(), room, connected)

    for name <- names, reduce: state do
      state ->
        case to_atom(state, name) do
          {:ok, node, state} ->
            {module, function, arguments} = state.discovery.connect
            start_task(state, {:dial, name, node}, {module, function, arguments ++ [node]})

          :error ->
            failed(state, name)
            state
        end
    end
  end

  defp to_atom(state, name) do
    {:ok, String.to_existing_atom(name), state}
  rescue
    ArgumentError ->
      if state.atoms == 1 do
        Logger.error(
          "#{inspect(state.cluster)}: #{inspect(state.discovery.module)} reached the limit " <>
            "of #{@max_atoms} new node name atoms and ignores further names; if they are " <>
            "genuine, restart the node"
        )
      end

      if state.atoms > 0,
        do: {:ok, String.to_atom(name), %{state | atoms: state.atoms - 1}},
        else: :error
  end

  # Includes hidden nodes.
  defp connected, do: Map.new(Node.list(:connected), &{Atom.to_string(&1), &1})

  defp start_task(state, {verb, name, node}, {module, function, arguments}) do
    task = Task.async(module, function, arguments)
    started = System.monotonic_time()
    %{state | tasks: Map.put(state.tasks, task.ref, {verb, name, node, started})}
  end

  defp ended(state, task, result) do
    {{verb, name, node, started}, tasks} = Map.pop!(state.tasks, task)
    duration = System.monotonic_time() - started
    ended(%{state | tasks: tasks}, verb, name, node, duration, result)
  end

  defp ended(state, :disconnect, _name, node, _duration, _result) do
    Logger.info(
      "#{inspect(state.cluster)}: #{node} vanished from #{inspect(state.discovery.module)}, " <>
        "disconnected"
    )

    execute(state, [:disconnect_node, :ok], %{count: 1}, %{node: node})
    state
  end

  defp ended(state, :dial, name, node, duration, true) do
    Logger.info(
      "#{inspect(state.cluster)}: connected to #{node}, found by " <>
        "#{inspect(state.discovery.module)}"
    )

    execute(state, [:connect_node, :ok], %{duration: duration}, %{node: node})
    Native.discovery_reached(state.discovered, name)
    state
  end

  defp ended(state, :dial, name, node, duration, result) do
    reason = reason(result)
    execute(state, [:connect_node, :error], %{duration: duration}, %{node: node, reason: reason})

    failed(state, name)

    # The node may be redialled while the failure is being diagnosed.
    look = {Unreached, :why, [state.cluster, state.discovery.connect, node]}

    if result == false,
      do: start_task(state, {:explain, name, node}, look),
      else: ended(state, :explain, name, node, duration, inspect(reason))
  end

  # `:look` tasks were started by an older version, before a hot upgrade.
  defp ended(state, verb, name, node, _duration, why) when verb in [:explain, :look] do
    why = if is_binary(why), do: why, else: inspect(why)

    news? = fn -> Native.discovery_is_news(state.discovered, name, why) end

    # The node may have connected meanwhile.
    if node not in Node.list(:connected) and loaded(true, news?) do
      Logger.warning(
        "#{inspect(state.cluster)}: failed to connect to #{node}, found by " <>
          "#{inspect(state.discovery.module)}; retrying: #{why}"
      )
    end

    state
  end

  defp failed(state, name),
    do: Native.discovery_failed(state.discovered, name, Native.now(), :rand.uniform())

  # Maps the return values of `:net_kernel.connect_node/1`.
  defp reason(false), do: :unreachable
  defp reason(:ignored), do: :not_alive
  defp reason(other), do: other

  defp execute(%{telemetry?: false}, _event, _measurements, _metadata), do: :ok

  defp execute(state, event, measurements, metadata) do
    metadata = Map.merge(metadata, %{cluster: state.cluster, discovery: state.discovery.module})
    :telemetry.execute([:tiebeam | event], measurements, metadata)
  end
end
