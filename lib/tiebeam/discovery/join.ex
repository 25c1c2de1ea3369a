defmodule Tiebeam.Discovery.Join do
  @moduledoc false
  # Connects to nodes that become known at run time. See `Tiebeam.join/3`.

  require Logger

  alias Tiebeam.Net.{Diagnosis, Forwarder, Naming}

  @doc "Dials the nodes concurrently, and returns how many other nodes it reached."
  @spec connect(Tiebeam.name(), [atom], timeout :: non_neg_integer) :: non_neg_integer
  def connect(cluster, nodes, timeout) do
    (Enum.uniq(nodes) -- [node()])
    |> Enum.map(&Task.async(fn -> dial(cluster, &1, timeout) end))
    |> Enum.count(&Task.await(&1, :infinity))
  end

  defp dial(cluster, node, timeout) do
    connected? = dialable?(node) and Forwarder.connect(node, timeout)
    # A diagnosis can outlast the caller's timeout.
    if not connected?, do: Task.start(fn -> log_failure(cluster, node) end)
    connected?
  end

  # OTP would log an error of its own for any other name.
  defp dialable?(node), do: node in Node.list(:connected) or Naming.problem(node) == nil

  defp log_failure(cluster, node) do
    Logger.info(
      "#{inspect(cluster)}: failed to join #{inspect(node)}: #{Diagnosis.explain(node)}"
    )
  end
end
