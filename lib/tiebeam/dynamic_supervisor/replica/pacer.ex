defmodule Tiebeam.DynamicSupervisor.Replica.Pacer do
  @moduledoc false
  # Grants the turns of the partitions that leave this node, in order of arrival. A partition
  # counts until it has ended its turn and has a new owner, because its children are down so long.

  alias Tiebeam.DynamicSupervisor.Config
  alias Tiebeam.Placement.Manager
  alias Tiebeam.{Ring, Table}

  # Number of moving children at which further partitions wait.
  @max_moving 128

  # A larger partition counts as this many children, because it paces its own.
  @max_weight 16

  # How long a turn counts at most, in milliseconds. The partition may find no new owner.
  @max_turn 3_000

  # How often the owners are checked while partitions wait, in milliseconds.
  @interval 20

  # Each list has at most one entry per partition process.
  defstruct waiting: [], moving: [], timer: nil

  @type t :: %__MODULE__{waiting: [map], moving: [map], timer: reference | nil}

  @typedoc "Arrives as `{:pacer, message}`. A partition receives `:turn`."
  @type message :: {:request, pid, Ring.partition(), pos_integer} | {:end, pid} | :check

  @spec handle(t, Config.t(), message) :: t
  def handle(pacer, config, message) do
    pacer = record(pacer, message)
    moving = Table.if_running([], fn -> still_moving(pacer.moving, config) end)
    grant(%{pacer | moving: moving})
  end

  defp record(pacer, :check), do: %{pacer | timer: nil}

  defp record(pacer, {:request, pid, partition, children}) do
    weight = min(children, @max_weight)
    turn = %{pid: pid, partition: partition, weight: weight, ended?: false, until: nil}
    %{pacer | waiting: pacer.waiting ++ [turn]}
  end

  # A partition that has waited too long moves without a turn.
  defp record(pacer, {:end, pid}) do
    moving = for turn <- pacer.moving, do: %{turn | ended?: turn.ended? or turn.pid == pid}
    %{pacer | moving: moving, waiting: Enum.reject(pacer.waiting, &(&1.pid == pid))}
  end

  defp still_moving(turns, %{cluster: cluster, name: name} = config) do
    if Manager.nodes(cluster, :ring, name) in [[], [node()]],
      do: [],
      else: Enum.reject(turns, &(now() >= &1.until or moved?(&1, config)))
  end

  defp moved?(turn, %{cluster: cluster, name: name}) do
    (turn.ended? or not Process.alive?(turn.pid)) and
      match?(
        {pid, _token} when node(pid) != node(),
        Manager.holder(cluster, :ring, name, turn.partition)
      )
  end

  defp grant(%{waiting: []} = pacer), do: pacer

  defp grant(%{waiting: [turn | waiting], moving: moving} = pacer) do
    if Enum.sum(for turn <- moving, do: turn.weight) < @max_moving do
      send(turn.pid, :turn)
      grant(%{pacer | waiting: waiting, moving: [%{turn | until: now() + @max_turn} | moving]})
    else
      %{pacer | timer: pacer.timer || Process.send_after(self(), {:pacer, :check}, @interval)}
    end
  end

  defp now, do: System.monotonic_time(:millisecond)
end
