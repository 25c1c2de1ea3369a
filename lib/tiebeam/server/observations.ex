defmodule Tiebeam.Server.Observations do
  @moduledoc false
  # The questions to kernels of other nodes whose answers may still come: `{probe, node, monitor}` by the reference of the question.

  alias Tiebeam.Connection
  alias Tiebeam.Server.Monitor

  # The core asks a few per period, so the oldest of these questions is minutes old. A late answer to a forgotten question is dropped.
  @max_observations 1024

  # How long the monitor outlives the answer, in milliseconds.
  @late 1_000

  @type t :: %{reference => {probe :: non_neg_integer, node, monitor :: Monitor.t()}}

  @doc """
  Asks whether a node lives, over the connection that is there. Until the answer, the cluster's process on that node is monitored: if there
  is none, the monitor ends with `:noproc`.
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

  @doc "Takes out a question that needs no answer any more. Returns its node and probe."
  @spec answered(reference, t) :: {{node, probe :: non_neg_integer}, t}
  def answered(asked, observations) do
    {{probe, node, monitor}, observations} = Map.pop!(observations, asked)
    # The news that there is no such process may come after the kernel's answer.
    Monitor.stop_after(monitor, @late)
    {{node, probe}, observations}
  end

  @doc "Forgets the questions to a node, whose answers were lost with the connection."
  @spec forget(t, node) :: t
  def forget(observations, node),
    do: Map.reject(observations, fn {_asked, {_probe, asked, _monitor}} -> asked == node end)
end
