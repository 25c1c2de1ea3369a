defmodule Tiebeam.DynamicSupervisor.Replica.Supervisor do
  @moduledoc false
  # The process of a supervisor without voters: the parent of its replica and its ring. It owns
  # the replica's `Tiebeam.DynamicSupervisor.Replica.Mirror`, so that each restarts alone.

  use Supervisor

  alias Tiebeam.DynamicSupervisor.{Config, Replica}
  alias Tiebeam.Table

  @spec start_link(Config.t(), ring :: Supervisor.child_spec()) :: Supervisor.on_start()
  def start_link(config, ring) do
    with :ok <- await_predecessor(config, :ring),
         :ok <- await_predecessor(config, :replica),
         do: Supervisor.start_link(__MODULE__, {config, ring})
  end

  # The children of a killed supervisor are still handing off, for a time that they limit.
  defp await_predecessor(config, kind) do
    with {pid, _policy} <- Table.Managers.get(config.cluster, kind, config.name),
         {:parent, parent} <- Process.info(pid, :parent) do
      if Process.alive?(parent) do
        {:error, {:already_started, pid}}
      else
        monitor = Process.monitor(pid)
        receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> :ok)
      end
    else
      nil -> :ok
    end
  end

  @impl true
  def init({config, ring}) do
    children = [{Replica, {config, Replica.Mirror.new()}}, ring, {Replica.FirstSync, config}]
    Supervisor.init(children, strategy: :one_for_one)
  end
end
