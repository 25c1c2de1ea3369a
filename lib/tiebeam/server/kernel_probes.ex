defmodule Tiebeam.Server.KernelProbes do
  @moduledoc false
  # Outstanding probes of other nodes' kernels: `{probe, node, monitor}` by request reference.

  alias Tiebeam.Server.Monitor

  # Maximum number of outstanding probes. The core sends a few per period, so at this limit the
  # oldest is minutes old. A late reply to an evicted probe is dropped.
  @max_probes 1024

  # How long the monitor outlives the reply, in milliseconds.
  @monitor_linger 1_000

  @type t :: %{reference => {probe :: non_neg_integer, node, monitor :: Monitor.t()}}

  @doc """
  Records a ping that was sent. The node's cluster server is monitored until the reply arrives: if
  there is none, the monitor fires with `:noproc`.
  """
  @spec add(t, reference, server :: {atom, node}, probe :: non_neg_integer) :: t
  def add(probes, ref, {_name, node} = server, probe) do
    probes = Map.put(probes, ref, {probe, node, Monitor.start(server)})

    # The core numbers its probes in ascending order.
    if map_size(probes) > @max_probes,
      do: probes |> Enum.min_by(&elem(&1, 1)) |> elem(0) |> complete(probes) |> elem(1),
      else: probes
  end

  @doc "Removes a request that no longer needs a reply. Returns its node and probe number."
  @spec complete(reference, t) :: {{node, probe :: non_neg_integer}, t}
  def complete(ref, probes) do
    {{probe, node, monitor}, probes} = Map.pop!(probes, ref)
    # The `:noproc` notification may arrive after the kernel's reply.
    Monitor.stop_after(monitor, @monitor_linger)
    {{node, probe}, probes}
  end

  @doc "Drops the probes of a disconnected node, whose replies are lost."
  @spec forget(t, node) :: t
  def forget(probes, node),
    do: Map.reject(probes, fn {_ref, {_probe, target, _monitor}} -> target == node end)
end
