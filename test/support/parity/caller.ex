defmodule Support.Parity.Caller do
  @moduledoc """
  Reaches each feature through its public API, without knowing the callee's language. Runs on the
  caller's node. A key selects the same process for as long as the cluster does not change.
  """

  alias Tiebeam.{DynamicSupervisor, Group, Pool, Ring, Services, Singleton, StateMachine}

  @name {:via, Tiebeam.Registry, {Parity, "name"}}
  @timeout 60_000

  @doc "Returns enough keys to reach every node."
  def keys, do: 1..32

  @doc "Returns `{:ok, {node, items}}` or `{:error, reason}`. An exit is `{:exit, reason}` there."
  def call(feature, key, request) do
    with {:ok, {:error, reason}} <- request(feature, key, request), do: {:error, reason}
  catch
    :exit, {reason, {GenServer, :call, _arguments}} -> {:error, {:exit, reason}}
  end

  defp request(:pool, :any, request), do: Pool.call({Parity, "pool"}, request, @timeout)

  defp request(:pool, key, request),
    do: Pool.call({Parity, "pool"}, request, route: {:key, key}, timeout: @timeout)

  defp request(:ring, key, request), do: Ring.call({Parity, "ring"}, key, request, @timeout)

  defp request(:singleton, _key, request),
    do: Singleton.call({Parity, "singleton"}, request, @timeout)

  defp request(:supervisor, key, request),
    do: DynamicSupervisor.call({Parity, "supervisor"}, key, request, @timeout)

  # A replica is addressed by its node. Every member of the group runs beside one.
  defp request(:machine, key, request) do
    node = node(server(:group, key) || self())

    with {:ok, items} <- StateMachine.command({:machine, node}, request, @timeout),
         do: {:ok, {node, items}}
  end

  defp request(feature, key, request),
    do: {:ok, GenServer.call(server(feature, key), request, @timeout)}

  defp cast(:group, _key, request), do: Group.publish(Parity, "group", request)
  defp cast(:pool, key, request), do: Pool.cast({Parity, "pool"}, request, route: {:key, key})
  defp cast(:ring, key, request), do: Ring.cast({Parity, "ring"}, key, request)

  defp cast(:singleton, _key, request),
    do: Singleton.cast({Parity, "singleton"}, request, @timeout)

  defp cast(:supervisor, key, request),
    do: DynamicSupervisor.cast({Parity, "supervisor"}, key, request, @timeout)

  defp cast(:machine, key, request), do: with({:ok, _} <- call(:machine, key, request), do: :ok)
  defp cast(feature, key, request), do: GenServer.cast(server(feature, key), request)

  defp server(:name, _key), do: @name
  defp server(:group, key), do: Parity |> Group.members("group") |> pick(key)

  defp server(:service, key),
    do: Parity |> Services.list(name: "service", status: :any) |> Enum.map(& &1.pid) |> pick(key)

  defp pick([], _key), do: nil
  defp pick(pids, key), do: pids |> Enum.sort_by(&node/1) |> Enum.at(rem(key, length(pids)))

  @doc "Makes these `{key, request}` calls concurrently, and returns their results in order."
  def call_many(feature, calls) do
    calls
    |> Enum.map(fn {key, request} -> Task.async(fn -> call(feature, key, request) end) end)
    |> Task.await_many(:infinity)
  end

  @doc "Calls all keys. Returns a map from each node that replied, or each error, to one key."
  def survey(feature) do
    results = call_many(feature, for(key <- keys(), do: {key, :ping}))

    for {result, key} <- Enum.zip(results, keys()),
        into: %{},
        do: {with({:ok, {node, []}} <- result, do: node), key}
  end

  @doc "Casts these requests in order."
  def cast_all(feature, key, requests), do: Enum.each(requests, &(:ok = cast(feature, key, &1)))

  @doc "Casts the items of each batch, and returns what a call finds immediately after the batch."
  def cast_batches(feature, key, batches) do
    {:ok, _earlier} = call(feature, key, :take)

    for batch <- batches do
      for item <- batch, do: :ok = cast(feature, key, {:add, item})
      {:ok, {_node, items}} = call(feature, key, :take)
      items
    end
  end

  @doc "Asks all these nodes at once to start a server. Returns whether all of them did."
  def open(nodes, name) do
    nodes
    |> Enum.map(&:erpc.send_request(&1, Support.Parity.Callee, :open, [name]))
    |> Enum.map(&:erpc.receive_response/1)
    |> Enum.all?()
  end

  @doc "Returns the different holders that these nodes know for a name."
  def holders(nodes, name) do
    for node <- nodes,
        uniq: true,
        do: GenServer.call({:tiebeam, node}, {:whereis, :default, name}, @timeout)
  end

  @doc "Kills a node's replica, and waits for its exit. A failing command would crash them all."
  def kill_replica(node) do
    replica = :erpc.call(node, :erlang, :whereis, [:machine])
    monitor = Process.monitor(replica)
    Process.exit(replica, :kill)
    receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> :ok)
  end
end
