defmodule Tiebeam.Capabilities do
  @moduledoc """
  Announces what each node of a cluster can do, and its release: a gate for rolling upgrades.

      children = [
        {Tiebeam, name: MyApp.Cluster},
        {Tiebeam.Capabilities, cluster: MyApp.Cluster, version: "1.4.0", capabilities: ["orders.v2"]}
      ]

  A release that understands a new message announces that, and sends the message only once all other nodes announce it as well:

      if Tiebeam.Capabilities.all?(MyApp.Cluster, "orders.v2"),
        do: Orders.V2.wrap(order),
        else: Orders.V1.wrap(order)

  A node that announces nothing has no capabilities, so nodes of older releases keep the gate closed. Rust nodes announce theirs with
  `ClusterHandle::capabilities`, or `tiebeam node --capability NAME`.

      iex> {:ok, _} = Tiebeam.Capabilities.start_link(cluster: MyApp.Cluster, capabilities: ["orders.v2"])
      iex> Tiebeam.Capabilities.all?(MyApp.Cluster, "orders.v2")
      true
      iex> Tiebeam.Capabilities.missing(MyApp.Cluster, "orders.v3") == [node()]
      true

  ## What is promised

  The answer is the view of this node; the nodes do not agree on it. Each node reads its own table, which shows an announcement about a
  round trip later. On either side of a network split, the members seen there open the gate. A node of an old release that starts later
  closes the gate again, and may already have been sent a message that it does not understand: `Tiebeam.Message` refuses that with both
  versions.

  An announcement is metadata of the group `{:tiebeam, :capabilities}` in the default scope of `Tiebeam.Group`. It disappears with its
  node.

  ## Options

  - `:cluster` - the name of the cluster. Required; one per cluster and node.
  - `:capabilities` - at most 32 strings of at most 64 bytes. Default: none.
  - `:version` - the version of the application, a string of at most 64 bytes. Default: `nil`.
  """

  use GenServer

  alias Tiebeam.{Arguments, Group, Member, Table}

  @typedoc "The announcement of a node; `:tiebeam` is the version of the package, or of the crate."
  @type announced :: %{tiebeam: String.t(), version: String.t() | nil, capabilities: [String.t()]}

  @group {:tiebeam, :capabilities}
  @defaults [cluster: nil, capabilities: [], version: nil]

  # The limits together stay below the metadata limit of a group's member.
  @max_count 32
  @max_bytes 64

  # The pause before the next announcement if the cluster did not take the last one, in milliseconds.
  @pause 500

  @tiebeam Mix.Project.config()[:version]

  @doc "Starts the announcing process, linked to the caller. The options are listed [above](#module-options)."
  @spec start_link(keyword) :: GenServer.on_start()
  def start_link(options) do
    options = options |> Arguments.options!(@defaults) |> Arguments.cluster!()
    check!(options.capabilities)

    Arguments.check!(
      options,
      :version,
      "a string of at most #{@max_bytes} bytes",
      &(&1 == nil or text?(&1))
    )

    GenServer.start_link(__MODULE__, options, name: process(options.cluster))
  end

  @doc "Returns the child specification. Start it after the cluster, and after the processes that provide the capabilities."
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options) do
    %{id: {__MODULE__, options[:cluster]}, start: {__MODULE__, :start_link, [options]}}
  end

  @doc """
  Replaces the capabilities of this node. Blocks for the time of a call. Exits like `GenServer.call/2`, also if no process of this module
  runs for that cluster.
  """
  @spec put(Tiebeam.name(), [String.t()]) :: :ok
  def put(cluster, capabilities) do
    check!(capabilities)
    GenServer.call(process(cluster), {:put, capabilities})
  end

  @doc """
  Returns the announcement of a node, or `nil` if there is none. Like the functions below, it reads a table and never waits.

      iex> Tiebeam.Capabilities.of(MyApp.Cluster, :"nobody@127.0.0.1")
      nil
  """
  @spec of(Tiebeam.name(), node) :: announced | nil
  def of(cluster, node) when is_atom(node), do: cluster |> announced() |> Map.get(node)

  @doc """
  Returns whether all members have a capability. Members here are nodes that run Tiebeam and are alive or suspect. The option `:among`, a
  list of nodes, asks about these nodes instead, whatever their status.
  """
  @spec all?(Tiebeam.name(), String.t(), keyword) :: boolean
  def all?(cluster, capability, options \\ []), do: missing(cluster, capability, options) == []

  @doc "Returns the members that lack a capability, in order. The option is `:among`, as for `all?/3`."
  @spec missing(Tiebeam.name(), String.t(), keyword) :: [node]
  def missing(cluster, capability, options \\ []) when is_binary(capability) do
    %{among: among} = Arguments.options!(options, among: nil)
    announced = announced(cluster)

    for node <- among || members(cluster),
        capability not in Map.get(announced, node, %{capabilities: []}).capabilities,
        do: node
  end

  @doc "Returns the nodes that have a capability, in order."
  @spec nodes(Tiebeam.name(), String.t()) :: [node]
  def nodes(cluster, capability) when is_binary(capability) do
    Enum.sort(for {node, %{capabilities: has}} <- announced(cluster), capability in has, do: node)
  end

  defp members(cluster) do
    for %Member{node: node, kind: kind, status: status} <- Tiebeam.members(cluster),
        kind != :plain and status in [:alive, :suspect],
        do: node
  end

  # A Rust node may have several announcements, and another program may have joined the group with any metadata.
  defp announced(cluster) do
    for {pid, %{} = said} <- Group.lookup(cluster, @group), reduce: %{} do
      nodes -> Map.update(nodes, node(pid), read(said), &together(&1, read(said)))
    end
  end

  # A struct cannot be read as `said[:version]`.
  defp read(said) do
    %{
      tiebeam: text(Map.get(said, :tiebeam)) || "",
      version: text(Map.get(said, :version)),
      capabilities: Enum.filter(list(Map.get(said, :capabilities)), &is_binary/1)
    }
  end

  defp together(one, other) do
    capabilities = Enum.sort(Enum.uniq(one.capabilities ++ other.capabilities))
    %{one | version: one.version || other.version, capabilities: capabilities}
  end

  defp text(text), do: if(is_binary(text), do: text)

  defp list([_ | _] = list), do: if(List.improper?(list), do: [], else: list)
  defp list(_), do: []

  defp check!(capabilities) do
    unless is_list(capabilities) and length(capabilities) <= @max_count and
             Enum.all?(capabilities, &text?/1),
           do:
             raise(
               ArgumentError,
               "the capabilities must be at most #{@max_count} strings of at most #{@max_bytes} bytes, got: #{inspect(capabilities)}"
             )
  end

  defp text?(text),
    do: is_binary(text) and byte_size(text) in 1..@max_bytes and String.valid?(text)

  defp process(cluster), do: Module.concat(cluster, Capabilities)

  @impl true
  def init(%{cluster: cluster} = options) do
    # Raises if no cluster of that name runs here.
    _process = Table.process(cluster)
    {:ok, announce(Map.merge(options, %{monitor: nil, timer: nil}))}
  end

  @impl true
  def handle_call({:put, capabilities}, _from, state),
    do: {:reply, :ok, announce(%{state | capabilities: capabilities})}

  # A restarted server does not know the announcement any more.
  @impl true
  def handle_info({:DOWN, monitor, :process, _pid, _reason}, %{monitor: monitor} = state),
    do: {:noreply, later(%{state | monitor: nil})}

  def handle_info({:timeout, timer, :announce}, %{timer: timer} = state),
    do: {:noreply, announce(%{state | timer: nil})}

  def handle_info(_message, state), do: {:noreply, state}

  defp announce(%{cluster: cluster} = state) do
    said = %{
      tiebeam: @tiebeam,
      version: state.version,
      capabilities: Enum.sort(Enum.uniq(state.capabilities))
    }

    # The cluster may be stopped for a while. If it has left the others, there is nobody to tell until its next server runs.
    state = Table.served(state, fn -> watch(state) end)
    joined = Table.served(:unserved, fn -> Group.join(cluster, @group, self(), said) end)
    if joined in [:ok, {:error, :left}], do: state, else: later(state)
  end

  defp watch(%{monitor: nil, cluster: cluster} = state),
    do: %{state | monitor: Process.monitor(Table.process(cluster))}

  defp watch(state), do: state

  defp later(%{timer: nil} = state),
    do: %{state | timer: :erlang.start_timer(@pause, self(), :announce)}

  defp later(state), do: state
end
