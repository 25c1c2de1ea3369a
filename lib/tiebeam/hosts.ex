defmodule Tiebeam.Hosts do
  @moduledoc false
  # Checks whether a disconnected node is still running, by probing its distribution port. A
  # refused connection means that the host is up and the node is not. The core decides which hosts
  # to probe, and when. This runs outside the server, because it mostly waits.
  #
  # A node's address is resolved while it is connected: epmd forgets a node that has exited, and
  # never lists one that cannot be dialled.

  use GenServer

  # Maximum number of concurrent lookups and probes, each a process with a socket. The rest are
  # queued, and probes have priority.
  @max_tasks 64

  # Maximum number of tracked nodes. Matches the core's limit.
  @max_nodes 4096

  # Timeouts for an epmd lookup and a host probe, in milliseconds.
  @look_up_time 5_000
  @answer_time 1_000

  # The OS still accepts connections for an exiting process, and resets them shortly after. An
  # accepted connection is therefore watched for `@linger` milliseconds, unless the core overrides
  # that, and a probe makes several attempts.
  @linger 20
  @attempts 3

  # `tasks` holds the running lookups and probes by monitor. `questions` (probes) and `look_ups`
  # are queued. Each is valid while its reference is the node's `latest`.
  @enforce_keys [:server]
  defstruct @enforce_keys ++
              [addresses: %{}, latest: %{}, tasks: %{}, questions: [], look_ups: []]

  @typep address :: {:inet.ip_address(), :inet.port_number()}

  @doc """
  Starts the process. The caller receives the probe results: `{:gone, node, creation}` if the node
  has exited, `{:reachable, node}` if the host accepts connections, and `{:silent, node}` if it
  does not respond.
  """
  @spec start_link() :: GenServer.on_start()
  def start_link, do: GenServer.start_link(__MODULE__, self())

  @doc "Reports that a node has connected."
  @spec connected(pid, node) :: :ok
  def connected(hosts, node), do: GenServer.cast(hosts, {:connected, node})

  @doc """
  Probes the host of a disconnected node, and watches an accepted connection for `linger`
  milliseconds.
  """
  @spec ask(pid, node, creation :: non_neg_integer, linger :: non_neg_integer) :: :ok
  def ask(hosts, node, creation, linger),
    do: GenServer.cast(hosts, {:ask, node, creation, linger})

  @doc "Resolves a node's listen address as `inet_tcp_dist` does. Blocks on DNS and epmd."
  @spec locate(node) ::
          {:ok, :inet.ip_address(), :inet.port_number()}
          | {:error, :not_tcp | :not_registered | {:host, term} | {:epmd, term}}
  def locate(node) do
    epmd = :net_kernel.epmd_module()

    [name, host] =
      node |> Atom.to_string() |> String.split("@", parts: 2) |> Enum.map(&String.to_charlist/1)

    with {:ok, family} <- family(), {:ok, ip} <- resolve(epmd, name, host, family) do
      case port(epmd, name, ip) do
        {:port, port, _version} -> {:ok, ip, port}
        :noport -> {:error, :not_registered}
        {:error, reason} -> {:error, {:epmd, reason}}
        other -> {:error, {:epmd, other}}
      end
    else
      nil -> {:error, :not_tcp}
      {:ok, ip, port, _version} -> {:ok, ip, port}
      {:error, reason} -> {:error, {:host, reason}}
    end
  end

  @impl true
  def init(server) do
    # A link is not enough, because a `:normal` exit does not propagate.
    Process.monitor(server)
    {:ok, %__MODULE__{server: server}}
  end

  @impl true
  def handle_cast({:connected, node}, state) do
    state = forget(state, node)
    state = if map_size(state.latest) < @max_nodes, do: state, else: forget_unconnected(state)
    look_up = {node, make_ref()}
    {:noreply, work(remember(%{state | look_ups: [look_up | state.look_ups]}, look_up))}
  end

  def handle_cast({:ask, node, creation, linger}, state) do
    case state.addresses do
      %{^node => address} ->
        question = {node, make_ref()}
        state = remember(state, question)

        {:noreply,
         work(%{state | questions: [{question, creation, address, linger} | state.questions]})}

      %{} ->
        {:noreply, forget(state, node)}
    end
  end

  @impl true
  def handle_info({:DOWN, _monitor, :process, server, _reason}, %{server: server} = state),
    do: {:stop, :normal, state}

  def handle_info({:DOWN, task, :process, _pid, outcome}, state) do
    {purpose, tasks} = Map.pop!(state.tasks, task)
    {:noreply, work(done(purpose, outcome, %{state | tasks: tasks}))}
  end

  defp done({:look_up, {node, _tag} = look_up}, {:done, {_ip, _port} = address}, state) do
    if latest?(state, look_up),
      do: %{state | addresses: Map.put(state.addresses, node, address)},
      else: state
  end

  defp done({:look_up, _look_up}, _unknown, state), do: state

  defp done({:question, {{node, _tag} = question, creation}}, {:done, answer}, state) do
    cond do
      not latest?(state, question) ->
        state

      # Keep the address for the next probe.
      answer == :silence ->
        send(state.server, {:silent, node})
        state

      answer == :refusal ->
        send(state.server, {:gone, node, creation})
        forget(state, node)

      answer == :connection ->
        send(state.server, {:reachable, node})
        forget(state, node)
    end
  end

  defp remember(state, {node, tag}), do: %{state | latest: Map.put(state.latest, node, tag)}
  defp latest?(state, {node, tag}), do: state.latest[node] == tag

  defp forget(state, node),
    do: %{
      state
      | latest: Map.delete(state.latest, node),
        addresses: Map.delete(state.addresses, node)
    }

  defp forget_unconnected(state) do
    connected = Node.list(:connected)

    %{
      state
      | latest: Map.take(state.latest, connected),
        addresses: Map.take(state.addresses, connected)
    }
  end

  # Starts queued probes and lookups, up to the limit.
  defp work(state) when map_size(state.tasks) >= @max_tasks, do: state

  defp work(%{questions: [{question, creation, address, linger} | questions]} = state) do
    ask = fn -> ask_host(address, linger, @attempts) end
    work(start(%{state | questions: questions}, {:question, {question, creation}}, ask))
  end

  defp work(%{look_ups: [{node, _tag} = look_up | look_ups]} = state),
    do: work(start(%{state | look_ups: look_ups}, {:look_up, look_up}, fn -> address(node) end))

  defp work(state), do: state

  defp start(state, purpose, fun) do
    {_pid, task} = spawn_monitor(fn -> exit({:done, fun.()}) end)
    %{state | tasks: Map.put(state.tasks, task, purpose)}
  end

  @doc "Probes an address by connecting to it. A refusal means that no node listens there."
  @spec ask_host(address) :: :connection | :refusal | :silence
  def ask_host(address), do: ask_host(address, @linger, @attempts)

  defp ask_host(_address, _linger, 0), do: :connection

  defp ask_host({ip, port} = address, linger, attempts) do
    case :gen_tcp.connect(ip, port, [active: false], @answer_time) do
      {:error, :econnrefused} ->
        :refusal

      {:error, :econnreset} ->
        ask_host(address, linger, attempts - 1)

      {:error, _no_answer} ->
        :silence

      {:ok, socket} ->
        if ends?(socket, linger), do: ask_host(address, linger, attempts - 1), else: :connection
    end
  end

  defp ends?(socket, linger) do
    outcome = :gen_tcp.recv(socket, 0, linger)
    :gen_tcp.close(socket)
    match?({:error, reason} when reason != :timeout, outcome)
  end

  # Returns `nil` if the distribution does not use TCP, or if the node cannot be found.
  @spec address(node) :: address | nil
  defp address(node) do
    with {:ok, ip, port} <- locate(node), do: {ip, port}, else: (_unknown -> nil)
  end

  defp family do
    case :init.get_argument(:proto_dist) do
      :error -> {:ok, :inet}
      {:ok, [[protocol] | _]} when protocol in [~c"inet_tcp", ~c"inet_tls"] -> {:ok, :inet}
      {:ok, [[protocol] | _]} when protocol in [~c"inet6_tcp", ~c"inet6_tls"] -> {:ok, :inet6}
      {:ok, _other} -> nil
    end
  end

  defp resolve(epmd, name, host, family) do
    if exports?(epmd, :address_please, 3),
      do: epmd.address_please(name, host, family),
      else: :inet.getaddr(host, family)
  end

  defp port(epmd, name, ip) do
    if exports?(epmd, :port_please, 3),
      do: epmd.port_please(name, ip, @look_up_time),
      else: epmd.port_please(name, ip)
  end

  defp exports?(module, function, arity),
    do: Code.ensure_loaded?(module) and function_exported?(module, function, arity)
end
