defmodule Tiebeam.Registry.Views do
  @moduledoc false
  # The server's part of each `Tiebeam.Registry.View`: it indexes the keys by process, counts the
  # entries, and notifies listeners. Scopes without a view pay nothing for this.

  alias Tiebeam.Registry.{Key, View}
  alias Tiebeam.{Group, Table}

  # `views` holds each view and its owner's monitor, by scope and kind.
  @enforce_keys [:members, :index]
  defstruct @enforce_keys ++ [views: %{}]

  @doc "Restores the views that the table kept across a restart of the server."
  @spec new(Tiebeam.name()) :: struct
  def new(cluster) do
    state = %__MODULE__{members: Table.members_of(cluster), index: Table.index_of(cluster)}

    for [view] <- :ets.match(state.members, {{:view, :_, :_}, :"$1"}),
        reduce: state,
        do: (state -> watch(state, view))
  end

  @doc "Adds a view, and indexes the entries that its scope already has."
  @spec add(struct, View.t()) :: {:ok | {:error, {:scope_taken, registry :: atom}}, struct}
  def add(state, %View{scope: scope, kind: kind} = view) do
    case state.views[{scope, kind}] do
      nil ->
        :ets.insert(state.members, {{:view, scope, kind}, view})
        :ets.insert(state.index, {{scope, kind}, 0})
        for {key, pid, values} <- entries(view), do: put(state, view, key, pid, values)
        {:ok, watch(state, view)}

      {other, monitor} ->
        if Process.alive?(other.owner),
          do: {{:error, {:scope_taken, other.name}}, state},
          else: state |> exited(monitor) |> add(view)
    end
  end

  # Pending claims have a tuple as their owner. Their events are still to come.
  defp entries(%{kind: :unique} = view) do
    row = {{view.scope, :"$1"}, :"$2", :"$3", :"$4"}
    :ets.select(view.cluster, [{row, [{:is_atom, :"$4"}], [{{:"$1", :"$2", [:"$3"]}}]}])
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
    with {{scope, kind} = id, _view} <-
           Enum.find(state.views, &match?({_id, {_view, ^monitor}}, &1)) do
      Process.demonitor(monitor, [:flush])
      :ets.delete(state.members, {:view, scope, kind})
      :ets.delete(state.index, id)
      :ets.match_delete(state.index, {{scope, kind, :_, :_}, :_})
      %{state | views: Map.delete(state.views, id)}
    end
  end

  @spec follows_names?(struct, scope :: atom) :: boolean
  def follows_names?(state, scope), do: is_map_key(state.views, {scope, :unique})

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

  # New values are at the end of the list.
  defp put(state, view, key, pid, values) do
    known = set_count(state, view, key, pid, length(values))

    for value <- Enum.drop(values, known),
        do: View.notify(view, {:register, view.name, key, pid, value})
  end

  # As with Elixir's `Registry`, listeners learn of an exit from their own monitors.
  defp delete(state, view, key, pid, reason) do
    set_count(state, view, key, pid, 0)
    if reason != :exited, do: View.notify(view, {:unregister, view.name, key, pid})
  end

  # Returns the previous number of registrations.
  defp set_count(%{index: index}, %{scope: scope, kind: kind}, key, pid, count) do
    key = {scope, kind, pid, Key.from_name(key)}
    previous = with [{_key, previous}] <- :ets.lookup(index, key), do: previous, else: ([] -> 0)
    if count == 0, do: :ets.delete(index, key), else: :ets.insert(index, {key, count})
    :ets.update_counter(index, {scope, kind}, count - previous)
    previous
  end
end
