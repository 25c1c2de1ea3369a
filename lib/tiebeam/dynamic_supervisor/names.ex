defmodule Tiebeam.DynamicSupervisor.Names do
  @moduledoc false
  # Registers children as `{supervisor name, id}` in a dedicated scope. The metadata is
  # `%{gate: pid}`, or `nil` for a child without a `Tiebeam.Gate`.

  alias Tiebeam.{Descendants, Registry, Table}
  alias Tiebeam.DynamicSupervisor.Store

  # Backoff between two attempts to register, in milliseconds.
  @retry 20

  @spec scope :: atom
  def scope, do: :tiebeam_children

  @doc "Returns the process of a child. Without voters, children outlive the cluster's tables."
  @spec whereis(Store.place(), Registry.name()) :: pid | nil
  def whereis({cluster, name, _partition}, id),
    do: Table.served(nil, fn -> Registry.whereis(cluster, {name, id}, scope: scope()) end)

  @doc "Returns whether a copy of the child runs on another node."
  @spec elsewhere?(Store.place(), Registry.name()) :: boolean
  def elsewhere?(place, id) do
    pid = whereis(place, id)
    pid != nil and node(pid) != node()
  end

  @doc "Kills a local process that has outlived its parent, and waits for its exit."
  @spec kill_leftover(pid | nil) :: :ok
  def kill_leftover(pid) when is_pid(pid) and node(pid) == node() do
    monitor = Process.monitor(pid)
    Descendants.kill(pid)
    receive do: ({:DOWN, ^monitor, :process, _pid, _reason} -> :ok)
  end

  def kill_leftover(_pid), do: :ok

  @doc "Registers in the background until done: the previous process may still be listed."
  @spec register_later(module, Store.place(), Registry.name(), {pid, metadata :: term}) :: pid
  def register_later(store, place, id, process),
    do: spawn(fn -> keep_trying(store, place, id, process) end)

  defp keep_trying(store, place, id, process) do
    unless register(store, place, id, process) do
      Process.sleep(@retry)
      keep_trying(store, place, id, process)
    end
  end

  @doc """
  Registers a child. Returns `false` if the attempt should be retried. A node that has left cannot
  register names until its server restarts. The replica then makes its partitions check them.
  """
  @spec register(module, Store.place(), Registry.name(), {pid, metadata :: term}) :: boolean
  def register(store, {cluster, name, _partition}, id, {pid, metadata}) do
    # The child does not handle name conflict messages.
    options =
      [scope: scope()] ++ if(store == Store, do: [], else: [on_conflict: :exit, resolve: nil])

    Table.served(false, fn ->
      result = Registry.register(cluster, {name, id}, pid, metadata, options)
      result in [:ok, {:error, :noproc}, {:error, :left}]
    end)
  end
end
