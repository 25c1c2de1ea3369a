defmodule Tiebeam.Net.PortProbe do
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

  @lookup_timeout 5_000
  @connect_timeout 1_000

  # The OS still accepts connections for an exiting process, and resets them shortly after. An
  # accepted connection is therefore watched for `@linger` milliseconds, unless the core overrides
  # that, and a probe makes several attempts.
  @linger 20
  @attempts 3

  # `tasks` holds the running lookups and probes by monitor. `probes` and `lookups` are queued.
  # Each is valid while its reference is the node's `latest`.
  @enforce_keys [:server]
  defstruct @enforce_keys ++
              [addresses: %{}, latest: %{}, tasks: %{}, probes: [], lookups: []]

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
  def connected(prober, node), do: GenServer.cast(prober, {:connected, node})

  @doc """
  Probes the host of a disconnected node, and watches an accepted connection for `linger`
  milliseconds.
  """
  @spec probe(pid, node, creation :: non_neg_integer, linger :: non_neg_integer) :: :ok
  def probe(prober, node, creation, linger),
    do: GenServer.cast(prober, {:probe, node, creation, linger})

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
    lookup = {node, make_ref()}
    {:noreply, start_queued(put_latest(%{state | lookups: [lookup | state.lookups]}, lookup))}
  end

  def handle_cast({:probe, node, creation, linger}, state) do
    case state.addresses do
      %{^node => address} ->
        probe = {node, make_ref()}
        state = put_latest(state, probe)

        {:noreply,
         start_queued(%{state | probes: [{probe, creation, address, linger} | state.probes]})}

      %{} ->
        {:noreply, forget(state, node)}
    end
  end

  @impl true
  def handle_info({:DOWN, _monitor, :process, server, _reason}, %{server: server} = state),
    do: {:stop, :normal, state}

  def handle_info({:DOWN, task, :process, _pid, outcome}, state) do
    {purpose, tasks} = Map.pop!(state.tasks, task)
    {:noreply, start_queued(handle_result(purpose, outcome, %{state | tasks: tasks}))}
  end

  defp handle_result({:lookup, {node, _tag} = lookup}, {:done, {_ip, _port} = address}, state) do
    if latest?(state, lookup),
      do: %{state | addresses: Map.put(state.addresses, node, address)},
      else: state
  end

  defp handle_result({:lookup, _lookup}, _unknown, state), do: state

  defp handle_result({:probe, {{node, _tag} = probe, creation}}, {:done, result}, state) do
    cond do
      not latest?(state, probe) ->
        state

      # Keep the address for the next probe.
      result == :silence ->
        send(state.server, {:silent, node})
        state

      result == :refusal ->
        send(state.server, {:gone, node, creation})
        forget(state, node)

      result == :connection ->
        send(state.server, {:reachable, node})
        forget(state, node)
    end
  end

  defp put_latest(state, {node, tag}), do: %{state | latest: Map.put(state.latest, node, tag)}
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

  defp start_queued(state) when map_size(state.tasks) >= @max_tasks, do: state

  defp start_queued(%{probes: [{probe, creation, address, linger} | probes]} = state) do
    run = fn -> probe_address(address, linger, @attempts) end
    start_queued(start(%{state | probes: probes}, {:probe, {probe, creation}}, run))
  end

  defp start_queued(%{lookups: [{node, _tag} = lookup | lookups]} = state),
    do:
      start_queued(start(%{state | lookups: lookups}, {:lookup, lookup}, fn -> address(node) end))

  defp start_queued(state), do: state

  defp start(state, purpose, fun) do
    {_pid, task} = spawn_monitor(fn -> exit({:done, fun.()}) end)
    %{state | tasks: Map.put(state.tasks, task, purpose)}
  end

  @doc "Probes an address by connecting to it. A refusal means that no node listens there."
  @spec probe_address(address) :: :connection | :refusal | :silence
  def probe_address(address), do: probe_address(address, @linger, @attempts)

  defp probe_address(_address, _linger, 0), do: :connection

  defp probe_address({ip, port} = address, linger, attempts) do
    case :gen_tcp.connect(ip, port, [active: false], @connect_timeout) do
      {:error, :econnrefused} ->
        :refusal

      {:error, :econnreset} ->
        probe_address(address, linger, attempts - 1)

      {:error, _reason} ->
        :silence

      {:ok, socket} ->
        if closes?(socket, linger),
          do: probe_address(address, linger, attempts - 1),
          else: :connection
    end
  end

  defp closes?(socket, linger) do
    outcome = :gen_tcp.recv(socket, 0, linger)
    :gen_tcp.close(socket)
    match?({:error, reason} when reason != :timeout, outcome)
  end

  # Returns `nil` if the distribution does not use TCP, or if the node cannot be found.
  @spec address(node) :: address | nil
  defp address(node) do
    with {:ok, ip, port} <- locate(node), do: {ip, port}, else: (_unknown -> nil)
  end

  @doc "Returns the address family of the distribution, or `nil` if it does not use TCP."
  @spec family() :: {:ok, :inet | :inet6} | nil
  def family do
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
      do: epmd.port_please(name, ip, @lookup_timeout),
      else: epmd.port_please(name, ip)
  end

  defp exports?(module, function, arity),
    do: Code.ensure_loaded?(module) and function_exported?(module, function, arity)
end
