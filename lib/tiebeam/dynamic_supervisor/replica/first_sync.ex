defmodule Tiebeam.DynamicSupervisor.Replica.FirstSync do
  @moduledoc false
  # Keeps traffic from a new node until its replica's core ends the first sync. Meanwhile it finds
  # out for the core which members run a replica.

  use Task

  alias Tiebeam.DynamicSupervisor.{Config, Replica}
  alias Tiebeam.{Group, Table}

  # In milliseconds.
  @poll_interval 50
  @call_timeout 2_000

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

  @doc false
  def run(config), do: Table.if_running(:ok, fn -> await(config) end)

  defp await(config) do
    unless Table.Status.accepts_traffic?(config.cluster) and synced?(config) do
      Process.sleep(@poll_interval)
      await(config)
    end
  end

  # The replicas' process group may not have arrived yet, so all members are asked.
  defp synced?(config) do
    peers =
      for %{kind: :beam, status: status, node: peer} <- Table.Members.list(config.cluster),
          peer != node() and status in [:alive, :suspect],
          do: peer

    options = [timeout: @call_timeout, on_timeout: :kill_task, max_concurrency: @max_concurrency]
    replies = Task.async_stream(peers, &replicas(&1, config), options)
    answers = for {:ok, pids} when is_list(pids) <- replies, do: pids
    nodes = for pids <- answers, pid <- pids, do: node(pid)
    Replica.synced?(config, nodes, length(answers) == length(peers))
  end

  defp replicas(node, config) do
    :erpc.call(node, Group, :local_members, [config.cluster, Replica.group(config.name)])
  catch
    :error, {:erpc, _no_connection} -> :unknown
    :error, {:exception, _no_cluster, _stacktrace} -> []
  end
end
