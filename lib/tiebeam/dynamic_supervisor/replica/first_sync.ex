defmodule Tiebeam.DynamicSupervisor.Replica.FirstSync do
  @moduledoc false
  # Keeps traffic from a new node until its replica has as many children as any peer's. A rollout
  # could otherwise stop the last node that has them. It compares counts, because digests need
  # never match while children start and stop.
  #
  # The node may own partitions before that, and must not deny the children that it lacks.

  use Task

  require Logger

  alias Tiebeam.DynamicSupervisor.{Config, Replica, Store}
  alias Tiebeam.DynamicSupervisor.Replica.Mirror
  alias Tiebeam.Table

  # In milliseconds.
  @poll_interval 50
  @call_timeout 2_000

  # In milliseconds. Less than an attempt of `Tiebeam.DynamicSupervisor.Locator`.
  @lookup_timeout 500

  # Maximum wait once the node has joined, in milliseconds, so that no rollout hangs forever.
  @timeout 60_000

  # Maximum number of peers that are asked concurrently.
  @max_concurrency 64

  @doc "Starts the wait, unless the node already serves: its traffic is never taken away."
  @spec start_link(Config.t()) :: {:ok, pid} | :ignore
  def start_link(%{cluster: cluster} = config) do
    Table.if_running(:ignore, fn ->
      if serving?(cluster) do
        :ignore
      else
        {:ok, pid} = Task.start_link(__MODULE__, :run, [config])
        Table.Readiness.put_syncing(cluster, pid)
        {:ok, pid}
      end
    end)
  end

  defp serving?(cluster) do
    match?(%{accepts_traffic: true, phase: :running}, Table.Status.get(cluster).observation) and
      not Table.Readiness.syncing?(cluster)
  end

  @doc "Returns whether this node may lack children that it has never been sent."
  @spec pending?(Config.t()) :: boolean
  def pending?(%{cluster: cluster, consistency: consistency}) do
    consistency == :eventual and
      Table.if_running(false, fn -> Table.Readiness.syncing?(cluster) end)
  end

  @doc "Returns whether a responsive peer has a child. Blocks."
  @spec known_to_peer?(Store.partition_id(), Store.id()) :: boolean
  def known_to_peer?({cluster, _name, _partition} = partition_id, id) do
    peers = Table.if_running([], fn -> peers(cluster) end)
    {:ok, true} in :erpc.multicall(peers, Replica, :member?, [partition_id, id], @lookup_timeout)
  end

  @doc false
  def run(config), do: Table.if_running(:ok, fn -> await_join(config) end)

  defp await_join(config) do
    if Table.Status.accepts_traffic?(config.cluster) do
      await_children(config, now() + @timeout)
    else
      Process.sleep(@poll_interval)
      await_join(config)
    end
  end

  defp await_children(config, deadline) do
    cond do
      synced?(config) ->
        :ok

      now() < deadline ->
        await_children(config, deadline)

      true ->
        Logger.warning(
          "#{inspect(config.cluster)}: supervisor #{inspect(config.name)}: timed out waiting " <>
            "for the children of the other nodes; this node accepts traffic without some of them"
        )
    end
  end

  defp synced?(config) do
    replies = peer_counts(config)
    # Allows for the children that were on their way.
    if replies != [], do: Process.sleep(@poll_interval)

    case Enum.filter(replies, &is_integer/1) do
      [] -> :unknown not in replies
      counts -> count(node(), config) >= Enum.max(counts)
    end
  end

  # The replicas' process group may not have arrived yet, so all members are asked.
  defp peers(cluster) do
    for %{kind: :beam, status: status, node: peer} <- Table.Members.list(cluster),
        peer != node() and status in [:alive, :suspect],
        do: peer
  end

  defp peer_counts(config) do
    options = [timeout: @call_timeout, on_timeout: :kill_task, max_concurrency: @max_concurrency]

    for reply <- Task.async_stream(peers(config.cluster), &count(&1, config), options),
        do: with({:ok, count} <- reply, do: count, else: (_timeout -> :unknown))
  end

  defp count(node, config) do
    mirror = :erpc.call(node, Mirror, :fetch!, [config.cluster, config.name])
    {children, _supervisors} = :erpc.call(node, Mirror, :count, [mirror])
    children
  catch
    :error, {:erpc, _no_connection} -> :unknown
    :error, {:exception, _no_replica, _stacktrace} -> :none
  end

  defp now, do: System.monotonic_time(:millisecond)
end
