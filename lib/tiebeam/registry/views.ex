defmodule Tiebeam.Registry.Views do
  @moduledoc false
  # The server's part of each `Tiebeam.Registry.View`: it indexes the keys by process, counts the
  # entries, and notifies listeners. Scopes without a view pay nothing for this.

  alias Tiebeam.{Group, Table}
  alias Tiebeam.Registry.{Scopes, View}
  alias Tiebeam.Registry.View.{Index, Scan}
  alias Tiebeam.Server.Calls

  # `views` holds each view and its owner's monitor, by scope and kind. `scans` has the scan and
  # the waiting caller of each view that is still being indexed.
  @enforce_keys [:members, :index]
  defstruct @enforce_keys ++ [views: %{}, scans: %{}]

  @doc "Restores the views that the table kept across a restart of the server."
  @spec new(Tiebeam.name()) :: struct
  def new(cluster) do
    state = %__MODULE__{members: Table.members_of(cluster), index: Table.index_of(cluster)}

    for view <- list(cluster), reduce: state do
      state ->
        prune(state, view)
        watch(state, view)
    end
  end

  @spec get(Tiebeam.name(), scope :: term, :unique | :duplicate) :: View.t() | nil
  def get(cluster, scope, kind),
    do:
      Enum.find_value(:ets.lookup(Table.members_of(cluster), {:view, scope, kind}), &elem(&1, 1))

  @spec list(Tiebeam.name()) :: [View.t()]
  def list(cluster),
    do: List.flatten(:ets.match(Table.members_of(cluster), {{:view, :_, :_}, :"$1"}))

  # Deletes the indexed keys that the scope no longer has.
  defp prune(state, view) do
    Index.repair(state.index, view)
    present = MapSet.new(entries(view), fn {key, pid, _values} -> {key, pid} end)

    for {key, pid} = indexed <- Index.registrations(state.index, view),
        indexed not in present,
        do: delete(state, view, key, pid, :restarted)
  end

  @doc """
  Adds a view, and indexes the entries that its scope already has. Then replies with `:ok` or
  `{:error, {:scope_taken, registry}}`. An offline view notifies no listener until `restored/2`.
  """
  @spec add(struct, View.t(), GenServer.from()) :: struct
  def add(state, %View{scope: scope, kind: kind, owner: owner} = view, from) do
    case state.views[{scope, kind}] do
      nil ->
        view =
          if view.offline,
            do: %{view | offline: nil, restoring: view.offline, listeners: []},
            else: view

        Index.clear(state.index, view)
        Index.init(state.index, view)
        scans = Map.put(state.scans, {scope, kind}, {Scan.start(view), from})
        continue(watch(%{state | scans: scans}, view), {scope, kind})

      {%{owner: ^owner}, _monitor} ->
        reply(state, from, :ok)

      {other, monitor} ->
        if Process.alive?(other.owner),
          do: reply(state, from, {:error, {:scope_taken, other.name}}),
          else: state |> exited(monitor) |> add(view, from)
    end
  end

  @doc "Indexes the next entries of a new view, after the server received `{:continue_view, id}`."
  @spec continue(struct, id :: term) :: struct
  def continue(state, {scope, kind} = id) when is_map_key(state.scans, id) do
    {view, _monitor} = state.views[id]
    {scan, from} = state.scans[id]
    {entries, scan} = Scan.next(scan)
    for {key, pid, values} <- entries, do: put(state, view, key, pid, values)

    if Scan.done?(scan) do
      :ets.insert(state.members, {{:view, scope, kind}, view})
      state |> stop_scan(id) |> reply(from, :ok)
    else
      send(self(), {:continue_view, id})
      put_in(state.scans[id], {scan, from})
    end
  end

  def continue(state, _removed), do: state

  defp stop_scan(state, id) do
    {stopped, scans} = Map.pop(state.scans, id)
    with {scan, _from} <- stopped, do: Scan.stop(scan)
    %{state | scans: scans}
  end

  defp reply(state, from, reply) do
    Calls.send_reply(from, reply)
    state
  end

  @doc "Completes a restore, and tells the listeners how the scope differs from the offline table."
  @spec restored(struct, View.t()) :: struct
  def restored(state, %View{scope: scope, kind: kind, owner: owner} = offline) do
    case state.views[{scope, kind}] do
      {%{owner: ^owner, restoring: table}, monitor} when table != nil ->
        view = %{offline | offline: nil}
        # The table is gone if the owner has just exited.
        if view.listeners != [], do: Table.if_running(:ok, fn -> announce(state, view, table) end)
        :ets.insert(state.members, {{:view, scope, kind}, view})
        put_in(state.views[{scope, kind}], {view, monitor})

      _repeated ->
        state
    end
  end

  defp announce(state, view, table) do
    for {key, pid} <- Index.registrations(table, view),
        Index.count(state.index, view, key, pid) == 0,
        do: View.notify(view, {:unregister, view.name, key, pid})

    for {key, pid, values} <- entries(view),
        value <- Enum.drop(values, Index.count(table, view, key, pid)),
        do: View.notify(view, {:register, view.name, key, pid, value})
  end

  # The owner of a pending claim is not an atom. Its events are still to come.
  defp entries(%{kind: :unique} = view) do
    row = {{view.scope, :"$1"}, :"$2", :"$3", :"$4"}
    spec = [{row, [{:is_atom, :"$4"}], [{{:"$1", :"$2", [:"$3"]}}]}]
    Scopes.select(view.cluster, view.scope, spec)
  end

  defp entries(view) do
    for {key, pid, meta, _owner} <- Group.rows(view.cluster, view.scope, :any),
        do: {key, pid, View.unpack(meta)}
  end

  defp watch(state, view),
    do: put_in(state.views[{view.scope, view.kind}], {view, Process.monitor(view.owner)})

  @doc "Removes the view whose owner has exited. Returns `nil` for any other monitor."
  @spec exited(struct, reference) :: struct | nil
  def exited(state, monitor) do
    with {{scope, kind} = id, {view, _monitor}} <-
           Enum.find(state.views, &match?({_id, {_view, ^monitor}}, &1)) do
      Process.demonitor(monitor)
      :ets.delete(state.members, {:view, scope, kind})
      Index.clear(state.index, view)
      stop_scan(%{state | views: Map.delete(state.views, id)}, id)
    end
  end

  @spec follows?(struct, scope :: atom, :unique | :duplicate) :: boolean
  def follows?(%{views: views}, _scope, _kind) when map_size(views) == 0, do: false
  def follows?(state, scope, kind), do: is_map_key(state.views, {scope, kind})

  @doc "Applies an event of `Tiebeam.Registry.subscribe/2`."
  @spec apply_event(struct, tuple) :: :ok
  def apply_event(%{views: views}, _event) when map_size(views) == 0, do: :ok

  def apply_event(state, event) do
    kind = if elem(event, 0) in [:joined, :rejoined, :left], do: :duplicate, else: :unique
    with {view, _monitor} <- state.views[{elem(event, 1), kind}], do: update(state, view, event)
    :ok
  end

  defp update(state, view, {change, _scope, key, pid, value})
       when change in [:registered, :updated],
       do: put(state, view, key, pid, [value])

  defp update(state, view, {change, _scope, key, pid, meta}) when change in [:joined, :rejoined],
    do: put(state, view, key, pid, View.unpack(meta))

  defp update(state, view, {:replaced, _scope, key, pid, value, previous}) do
    delete(state, view, key, previous, :lost)
    put(state, view, key, pid, [value])
  end

  defp update(state, view, {_removed, _scope, key, pid, reason}),
    do: delete(state, view, key, pid, reason)

  defp put(state, view, key, pid, values) do
    # The entries of a key keep their order.
    if view.restoring && view.kind == :duplicate,
      do: Table.if_running(:ok, fn -> Index.copy(view.restoring, state.index, view, key, pid) end)

    View.put(view, state.index, key, pid, values)
  end

  # As with Elixir's `Registry`, listeners learn of an exit from their own monitors.
  defp delete(state, view, key, pid, reason) do
    indexed = Index.put(state.index, view, key, pid, [])
    announced? = indexed > 0 or not is_map_key(state.scans, {view.scope, view.kind})
    if reason != :exited and announced?, do: View.notify(view, {:unregister, view.name, key, pid})
  end
end
