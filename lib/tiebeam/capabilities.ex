defmodule Tiebeam.Capabilities do
  @moduledoc """
  Announces each node's capabilities and version, to gate features during rolling upgrades.

      children = [
        {Tiebeam, name: MyApp.Cluster},
        {Tiebeam.Capabilities,
         cluster: MyApp.Cluster, version: "1.4.0", capabilities: ["orders.v2"]}
      ]

  A release that understands a new message announces a capability, and sends the message only once
  all other nodes announce it too:

      if Tiebeam.Capabilities.all?(MyApp.Cluster, "orders.v2"),
        do: Orders.V2.wrap(order),
        else: Orders.V1.wrap(order)

  A node that announces nothing has no capabilities, so nodes of older releases keep the gate
  closed. Rust nodes announce theirs with `ClusterHandle::capabilities`, or
  `tiebeam node --capability NAME`.

      iex> {:ok, _} =
      ...>   Tiebeam.Capabilities.start_link(cluster: MyApp.Cluster, capabilities: ["orders.v2"])
      iex> Tiebeam.Capabilities.all?(MyApp.Cluster, "orders.v2")
      true
      iex> Tiebeam.Capabilities.missing(MyApp.Cluster, "orders.v3") == [node()]
      true

  ## Guarantees

  Results are the local view; there is no consensus. Each node reads its own table, where an
  announcement appears after about one round trip. During a netsplit, each side considers only the
  members that it sees. An old node that starts later closes the gate again, but may already have
  been sent a message that it does not understand. `Tiebeam.Message` rejects such a message and
  reports both versions.

  An announcement is stored as metadata in the group `{:tiebeam, :capabilities}`, in the default
  scope of `Tiebeam.Group`. It is removed with its node.

  ## Options

  - `:cluster` - the cluster name. Required. Start one process per cluster on each node.
  - `:capabilities` - up to 32 strings of up to 64 bytes each. Default: none.
  - `:version` - the application version, a string of up to 64 bytes. Default: `nil`.
  """

  use GenServer

  alias Tiebeam.{Arguments, Group, Member, Table}

  @typedoc "A node's announcement. `:tiebeam` is the package or crate version."
  @type announced :: %{tiebeam: String.t(), version: String.t() | nil, capabilities: [String.t()]}

  @group {:tiebeam, :capabilities}
  @defaults [cluster: nil, capabilities: [], version: nil]

  # These limits keep an announcement below the size limit for group metadata.
  @max_count 32
  @max_bytes 64

  @retry_delay 500

  @tiebeam_version Mix.Project.config()[:version]

  @doc "Starts the announcing process, linked to the caller. See [Options](#module-options)."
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

  @doc """
  Returns the child specification. Start it after the cluster, and after the processes that
  provide the capabilities.
  """
  @spec child_spec(keyword) :: Supervisor.child_spec()
  def child_spec(options) do
    %{id: {__MODULE__, options[:cluster]}, start: {__MODULE__, :start_link, [options]}}
  end

  @doc """
  Replaces this node's capabilities.

  Blocks and exits like `GenServer.call/2`, including when this module was not started for the
  cluster.
  """
  @spec put(Tiebeam.name(), [String.t()]) :: :ok
  def put(cluster, capabilities) do
    check!(capabilities)
    GenServer.call(process(cluster), {:put, capabilities})
  end

  @doc """
  Returns a node's announcement, or `nil`. Like the other queries, it reads a local table and
  never waits for another node.

      iex> Tiebeam.Capabilities.of(MyApp.Cluster, :"nobody@127.0.0.1")
      nil
  """
  @spec of(Tiebeam.name(), node) :: announced | nil
  def of(cluster, node) when is_atom(node), do: cluster |> announcements() |> Map.get(node)

  @doc """
  Returns whether all members have a capability.

  Considers the nodes that run Tiebeam and are alive or suspect. The `:among` option checks a
  given list of nodes instead, regardless of their status.
  """
  @spec all?(Tiebeam.name(), String.t(), keyword) :: boolean
  def all?(cluster, capability, options \\ []), do: missing(cluster, capability, options) == []

  @doc "Returns the members that lack a capability, in order. Accepts `:among`, like `all?/3`."
  @spec missing(Tiebeam.name(), String.t(), keyword) :: [node]
  def missing(cluster, capability, options \\ []) when is_binary(capability) do
    %{among: among} = Arguments.options!(options, among: nil)
    announced = announcements(cluster)

    for node <- among || members(cluster),
        capability not in Map.get(announced, node, %{capabilities: []}).capabilities,
        do: node
  end

  @doc "Returns the nodes that have a capability, sorted."
  @spec nodes(Tiebeam.name(), String.t()) :: [node]
  def nodes(cluster, capability) when is_binary(capability) do
    Enum.sort(
      for {node, %{capabilities: capabilities}} <- announcements(cluster),
          capability in capabilities,
          do: node
    )
  end

  defp members(cluster) do
    for %Member{node: node, kind: kind, status: status} <- Tiebeam.members(cluster),
        kind != :plain and status in [:alive, :suspect],
        do: node
  end

  # A Rust node may have several announcements, and other code may have joined the group with
  # arbitrary metadata.
  defp announcements(cluster) do
    for {pid, %{} = announcement} <- Group.lookup(cluster, @group), reduce: %{} do
      nodes -> Map.update(nodes, node(pid), parse(announcement), &merge(&1, parse(announcement)))
    end
  end

  # Uses `Map.get/2`, because structs do not implement `Access`.
  defp parse(announcement) do
    %{
      tiebeam: text(Map.get(announcement, :tiebeam)) || "",
      version: text(Map.get(announcement, :version)),
      capabilities: Enum.filter(list(Map.get(announcement, :capabilities)), &is_binary/1)
    }
  end

  defp merge(one, other) do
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
               "the capabilities must be at most #{@max_count} strings of at most " <>
                 "#{@max_bytes} bytes, got: #{inspect(capabilities)}"
             )
  end

  defp text?(text),
    do: is_binary(text) and byte_size(text) in 1..@max_bytes and String.valid?(text)

  defp process(cluster), do: Module.concat(cluster, Capabilities)

  @impl true
  def init(%{cluster: cluster} = options) do
    # Raises if the cluster is not running on this node.
    _process = Table.process(cluster)
    {:ok, announce(Map.merge(options, %{monitor: nil, timer: nil}))}
  end

  @impl true
  def handle_call({:put, capabilities}, _from, state),
    do: {:reply, :ok, announce(%{state | capabilities: capabilities})}

  # The announcement is lost when the server restarts.
  @impl true
  def handle_info({:DOWN, monitor, :process, _pid, _reason}, %{monitor: monitor} = state),
    do: {:noreply, schedule_retry(%{state | monitor: nil})}

  def handle_info({:timeout, timer, :announce}, %{timer: timer} = state),
    do: {:noreply, announce(%{state | timer: nil})}

  def handle_info(_message, state), do: {:noreply, state}

  defp announce(%{cluster: cluster} = state) do
    announcement = %{
      tiebeam: @tiebeam_version,
      version: state.version,
      capabilities: Enum.sort(Enum.uniq(state.capabilities))
    }

    # The cluster may be temporarily down. After a leave, wait for the next server instead of
    # retrying.
    state = Table.if_running(state, fn -> monitor_server(state) end)

    result =
      Table.if_running(:unavailable, fn -> Group.join(cluster, @group, self(), announcement) end)

    if result in [:ok, {:error, :left}], do: state, else: schedule_retry(state)
  end

  defp monitor_server(%{monitor: nil, cluster: cluster} = state),
    do: %{state | monitor: Process.monitor(Table.process(cluster))}

  defp monitor_server(state), do: state

  defp schedule_retry(%{timer: nil} = state),
    do: %{state | timer: :erlang.start_timer(@retry_delay, self(), :announce)}

  defp schedule_retry(state), do: state
end
