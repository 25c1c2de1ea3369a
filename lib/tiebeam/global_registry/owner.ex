defmodule Tiebeam.GlobalRegistry.Owner do
  @moduledoc false
  # The process of a `Tiebeam.GlobalRegistry` on this node. Registered processes are linked to it.
  # Its table, which has the registry's name, holds the view and the metadata.

  use GenServer

  alias Tiebeam.{Registry, Table}
  alias Tiebeam.GlobalRegistry.{Meta, Supervised}
  alias Tiebeam.Registry.{Mutex, View}
  alias Tiebeam.Registry.View.{Offline, Restore}
  alias Tiebeam.Registry.Writes.Backpressure

  # Polling interval while the cluster is stopped, in milliseconds.
  @attach_interval 50

  @spec start_link(View.t(), meta :: [{term, term}]) :: GenServer.on_start()
  def start_link(view, meta), do: GenServer.start_link(__MODULE__, {view, meta}, name: view.name)

  @spec view!(atom) :: View.t()
  def view!(registry) do
    :ets.lookup_element(registry, :view, 2)
  rescue
    ArgumentError ->
      reraise ArgumentError, "unknown registry: #{inspect(registry)}", __STACKTRACE__
  end

  @doc "Calls `fun` with the view, and again if it raised because the cluster stopped or started."
  @spec with_view(atom, (View.t() -> result)) :: result when result: term
  def with_view(registry, fun) do
    view = view!(registry)

    try do
      fun.(view)
    rescue
      error in ArgumentError ->
        if view!(registry) == view,
          do: reraise(error, __STACKTRACE__),
          else: with_view(registry, fun)
    end
  end

  @doc "Raises once the registry has begun to stop."
  @spec ensure_open!(View.t()) :: nil
  def ensure_open!(view) do
    if :ets.member(view.name, :stopping),
      do: raise(ArgumentError, "the registry #{inspect(view.name)} is stopping")
  end

  @doc "Replaces the caller's values under a key while the cluster is stopped."
  @spec put_offline(View.t(), key :: term, [term]) :: :ok | {:error, Registry.error()}
  def put_offline(view, key, values) do
    with :online <- GenServer.call(view.owner, {:put_offline, key, values}, :infinity),
         do: raise(ArgumentError, "the cluster has restarted")
  end

  @impl true
  def init({view, meta}) do
    Process.flag(:trap_exit, true)
    view = %{view | owner: self()}
    :ets.new(view.name, [:named_table, :public, read_concurrency: true])
    state = %{view: view, meta: Meta.new(view, meta), mutex: nil, table: nil, restore: nil}
    view = %{view | instance: Table.instance(view.cluster)}
    with {:error, reason} <- attach(start_mutex(state), view, :add_view), do: {:stop, reason}
  end

  defp start_mutex(state) do
    {:ok, mutex} = Mutex.start_link(Mutex.name(state.view.name))
    %{state | mutex: mutex}
  end

  # Returns `{:more, state}` until all entries are back in the cluster.
  defp restore(%{restore: %{instance: instance}} = state, %{instance: instance} = view) do
    case Restore.step(state.restore, view) do
      {:more, restore} -> {:more, %{state | restore: restore}}
      :done -> attach(state, view, :view_restored)
    end
  end

  defp restore(state, view) do
    with {:ok, restore} <- Restore.begin(view, state.restore),
         do: {:more, %{state | restore: restore}}
  end

  defp attach(state, view, request) do
    table = Table.index_of(view.cluster)
    meta = Meta.attach(state.meta, view)

    # No step may fail after this one: a cluster that stops hands back its copy of the entries,
    # which would lack any later offline change.
    with :ok <- Backpressure.call(view.cluster, {request, view}, instance: view.instance) do
      Table.monitor(table) || send(self(), {:DOWN, nil, :process, nil, :noproc})
      {:ok, put_table(%{state | view: view, meta: meta, table: table, restore: nil}, nil)}
    end
  end

  # A published view with another table comes from `Offline.detach_all/1`, and is newer.
  defp put_table(%{view: previous} = state, table) do
    view = %{previous | offline: table}
    replace = [{{:view, %{offline: previous.offline}}, [], [{{:view, {:const, view}}}]}]
    :ets.insert_new(view.name, {:view, view}) or :ets.select_replace(view.name, replace)
    if previous.offline, do: :ets.delete(previous.offline)
    %{state | view: view}
  end

  @impl true
  def handle_call({:put_meta, key, value}, _from, state) do
    {reply, meta} = Meta.put(state.meta, state.view, key, value)
    {:reply, reply, %{state | meta: meta}}
  end

  def handle_call({:put_offline, _key, _values}, _from, state) when state.view.offline == nil,
    do: {:reply, :online, state}

  def handle_call({:put_offline, key, values}, {pid, _tag}, state) do
    case Offline.put(state.view, key, pid, values) do
      :ok -> {:reply, :ok, %{state | restore: Restore.changed(state.restore, key, pid)}}
      error -> {:reply, error, state}
    end
  end

  @impl true
  def handle_info({:tiebeam, _cluster, event}, state),
    do: {:noreply, %{state | meta: Meta.apply_event(state.meta, state.view, event)}}

  def handle_info({:"ETS-TRANSFER", table, _from, nil}, state) do
    state = put_table(state, table)

    for {_key, pid, _value} <- View.entries(state.view),
        not Process.alive?(pid),
        do: Offline.exited(state.view, pid)

    {:noreply, state}
  end

  def handle_info({:DOWN, _monitor, :process, _table_owner, _reason}, state) do
    cond do
      Table.monitor(state.table) -> {:noreply, state}
      state.view.offline -> handle_info(:attach, state)
      # The entries are lost. Their processes exit through their links, and register again when
      # they restart.
      true -> {:stop, {:shutdown, :cluster_stopped}, state}
    end
  end

  def handle_info(:attach, %{view: view} = state) do
    instance = Table.if_running(nil, fn -> Table.instance(view.cluster) end)

    case instance &&
           Table.if_running(:failed, fn -> restore(state, %{view | instance: instance}) end) do
      {:ok, state} ->
        {:noreply, state}

      {:more, state} ->
        send(self(), :attach)
        {:noreply, state}

      {:error, reason} ->
        {:stop, reason, state}

      _stopped ->
        Process.send_after(self(), :attach, @attach_interval)
        {:noreply, %{state | restore: instance && state.restore}}
    end
  end

  def handle_info({:EXIT, mutex, _reason}, %{mutex: mutex} = state),
    do: {:noreply, start_mutex(state)}

  def handle_info({:EXIT, pid, _reason}, state) when state.view.offline != nil do
    Offline.exited(state.view, pid)
    {:noreply, state}
  end

  def handle_info(_exit, state), do: {:noreply, state}

  # Entries do not outlive their registry, even if their processes survive the exit signal.
  @impl true
  def terminate(reason, %{view: view, restore: restore}) do
    # An interrupted child restarts immediately, and must not link itself again.
    :ets.insert(view.name, {:stopping, true})

    case reason do
      :normal -> :ok
      {:shutdown, :cluster_stopped} -> Supervised.interrupt(reason)
      _other -> Supervised.interrupt({:shutdown, :registry_stopped})
    end

    {:links, links} = Process.info(self(), :links)

    Table.if_running(:ok, fn ->
      if restore, do: Restore.flush(restore, view)

      for pid when is_pid(pid) and node(pid) == node() <- links,
          reason == :normal or Process.info(pid, :trap_exit) == {:trap_exit, true},
          key <- Enum.dedup(View.keys(view, pid)),
          do: Restore.remove(view, key, pid)
    end)
  end
end
