defmodule Tiebeam.Server.Observations do
  @moduledoc false
  # Outstanding probes of other nodes' kernels: `{probe, node, monitor}` by request reference.

  alias Tiebeam.Connection
  alias Tiebeam.Server.Monitor

  # Maximum number of outstanding probes. The core sends a few per period, so at this limit the
  # oldest is minutes old. A late reply to an evicted probe is dropped.
  @max_observations 1024

  # How long the monitor outlives the reply, in milliseconds.
  @late 1_000

  @type t :: %{reference => {probe :: non_neg_integer, node, monitor :: Monitor.t()}}

  @doc """
  Probes a node over the existing connection. Its cluster server is monitored until the reply
  arrives: if there is none, the monitor fires with `:noproc`.
  """
  @spec ask(t, process :: atom, node, probe :: non_neg_integer) :: t
  def ask(observations, process, node, probe) do
    # A monitor would dial a node that is not connected.
    asked = if node in :erlang.nodes(:connected), do: Connection.ask(node)

    if asked do
      observations = Map.put(observations, asked, {probe, node, Monitor.start({process, node})})

      # The core numbers its probes in ascending order.
      if map_size(observations) > @max_observations,
        do:
          observations
          |> Enum.min_by(&elem(&1, 1))
          |> elem(0)
          |> answered(observations)
          |> elem(1),
        else: observations
    else
      observations
    end
  end

  @doc "Removes a request that no longer needs a reply. Returns its node and probe number."
  @spec answered(reference, t) :: {{node, probe :: non_neg_integer}, t}
  def answered(asked, observations) do
    {{probe, node, monitor}, observations} = Map.pop!(observations, asked)
    # The `:noproc` notification may arrive after the kernel's reply.
    Monitor.stop_after(monitor, @late)
    {{node, probe}, observations}
  end

  @doc "Drops the probes of a disconnected node, whose replies are lost."
  @spec forget(t, node) :: t
  def forget(observations, node),
    do: Map.reject(observations, fn {_asked, {_probe, asked, _monitor}} -> asked == node end)
end
