defmodule Tiebeam.DynamicSupervisor.Capacity do
  @moduledoc false
  # Enforces `:max_children`. A new child is checked before it starts, and again under a
  # cluster-wide lock when it is stored. The lock cannot cover the start, which may itself start
  # children. Children that are already stored always pass.

  alias Tiebeam.DynamicSupervisor.{Config, Replica, Store}
  alias Tiebeam.Registry.Mutex
  alias Tiebeam.Table

  @spec check(Config.t(), Store.partition_id(), Store.id()) :: :ok | {:error, :max_children}
  def check(%{max_children: :infinity}, _partition_id, _id), do: :ok

  def check(%{cluster: cluster, name: name} = config, partition_id, id) do
    store = if config.consistency == :strong, do: Store, else: Replica

    Table.if_running(:ok, fn ->
      if store.member?(partition_id, id) or
           elem(store.count(cluster, name), 0) < config.max_children,
         do: :ok,
         else: {:error, :max_children}
    end)
  end

  @doc "Runs `write`, which stores a new child, if there is room."
  @spec create(Config.t(), Store.partition_id(), Store.id(), (-> Store.reply())) :: Store.reply()
  def create(%{max_children: :infinity}, _partition_id, _id, write), do: write.()

  def create(%{cluster: cluster} = config, partition_id, id, write) do
    mutex = Table.if_running(nil, fn -> Mutex.name(Table.process(cluster)) end)

    Mutex.with_lock(cluster, mutex, {:children, config.name}, fn ->
      case check(config, partition_id, id) do
        :ok -> write.()
        {:error, reason} -> {:rejected, reason}
      end
    end)
  end
end
