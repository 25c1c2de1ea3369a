defmodule Tiebeam.GlobalRegistry.Owner do
  @moduledoc false
  # The process of a `Tiebeam.GlobalRegistry` on this node. Registered processes are linked to it.
  # Its table, which has the registry's name, holds the view and the metadata.

  use GenServer

  alias Tiebeam.GlobalRegistry.{Meta, Supervised}
  alias Tiebeam.Registry.View
  alias Tiebeam.{Group, Registry, Table}

  @spec start_link(View.t(), meta :: [{term, term}]) :: GenServer.on_start()
  def start_link(view, meta), do: GenServer.start_link(__MODULE__, {view, meta}, name: view.name)

  @spec view!(atom) :: View.t()
  def view!(registry) do
    :ets.lookup_element(registry, :view, 2)
  rescue
    ArgumentError ->
      reraise ArgumentError, "unknown registry: #{inspect(registry)}", __STACKTRACE__
  end

  @doc "Like `view!/1`, but also raises once the registry has begun to stop."
  @spec open_view!(atom) :: View.t()
  def open_view!(registry) do
    view = view!(registry)

    if :ets.member(registry, :stopping),
      do: raise(ArgumentError, "the registry #{inspect(registry)} is stopping")

    view
  end

  @impl true
  def init({view, meta}) do
    Process.flag(:trap_exit, true)
    view = %{view | owner: self()}
    Process.monitor(view.cluster)

    case GenServer.call(Table.process(view.cluster), {:add_view, view}, :infinity) do
      :ok ->
        :ets.new(view.name, [:named_table, read_concurrency: true])
        Meta.init(view, meta)
        :ets.insert(view.name, {:view, view})
        {:ok, view}

      {:error, reason} ->
        {:stop, reason}
    end
  end

  @impl true
  def handle_call({:put_meta, key, value}, _from, view),
    do: {:reply, Meta.put(view, key, value), view}

  @impl true
  def handle_info({:tiebeam, _cluster, event}, view) do
    Meta.apply_event(view, event)
    {:noreply, view}
  end

  # The entries went away with the cluster. Their processes exit through their links, and register
  # again when they restart.
  def handle_info({:DOWN, _monitor, :process, _cluster, _reason}, view),
    do: {:stop, {:shutdown, :cluster_stopped}, view}

  def handle_info(_exit, view), do: {:noreply, view}

  # Entries do not outlive their registry, even if their processes survive the exit signal.
  @impl true
  def terminate(reason, view) do
    # An interrupted child restarts immediately, and must not link itself again.
    :ets.insert(view.name, {:stopping, true})

    case reason do
      :normal -> :ok
      {:shutdown, :cluster_stopped} -> Supervised.interrupt(reason)
      _other -> Supervised.interrupt({:shutdown, :registry_stopped})
    end

    {:links, links} = Process.info(self(), :links)

    Table.served(:ok, fn ->
      for pid when is_pid(pid) and node(pid) == node() <- links,
          reason == :normal or Process.info(pid, :trap_exit) == {:trap_exit, true},
          key <- Enum.dedup(View.keys(view, pid)),
          do: remove(view, key, pid)
    end)
  end

  @doc "Removes all entries of a local process under a key."
  @spec remove(View.t(), key :: term, pid) :: :ok | {:error, Registry.error()}
  def remove(%{kind: :unique} = view, key, pid),
    do: Registry.unregister(view.cluster, key, scope: view.scope, pid: pid)

  def remove(view, key, pid), do: Group.leave(view.cluster, key, pid, scope: view.scope)
end
