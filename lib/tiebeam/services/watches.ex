defmodule Tiebeam.Services.Watches do
  @moduledoc false
  # The local service watches, as part of the server's state. For each watched scope, it caches
  # the services last reported to the watchers. After a possible change, it rereads the tables and
  # sends the differences.

  alias Tiebeam.{Group, Service, Table}
  alias Tiebeam.Services.Filter
  alias Tiebeam.Registry.Key

  # Maximum number of watches, because each change is matched against every watch in its scope.
  @max_watches 4096

  # `watches` holds `{reference, pid, filter}` by monitor, and `monitors` the reverse. `known` holds
  # the services of watched scopes, by scope and then by name and pid. `counts` has the number of
  # watches per scope.
  @enforce_keys [:cluster]
  defstruct @enforce_keys ++ [watches: %{}, monitors: %{}, known: %{}, counts: %{}]

  @doc """
  Restores the watches of a crashed server. The tables still show the services that it reported.
  """
  @spec new(cluster :: atom) :: struct
  def new(cluster) do
    rows =
      :ets.select(Table.members_of(cluster), [
        {{{:service_watch, :"$1"}, :"$2", :"$3"}, [], [:"$$"]}
      ])

    for [reference, pid, filter] <- rows,
        reduce: %__MODULE__{cluster: cluster} do
      state -> add(state, reference, pid, filter)
    end
  end

  @doc "Adds a watch for a process, and returns the result of `Tiebeam.Services.watch/2`."
  def watch(state, _pid, _filter) when map_size(state.watches) >= @max_watches,
    do: {{:error, {:busy, @max_watches}}, state}

  def watch(state, pid, filter) do
    reference = make_ref()
    :ets.insert(Table.members_of(state.cluster), {{:service_watch, reference}, pid, filter})
    state = add(state, reference, pid, filter)

    services =
      for {_key, service} <- state.known[filter.scope],
          Filter.matches?(filter, service),
          do: service

    {{:ok, reference, services}, state}
  end

  defp add(state, reference, pid, %Filter{scope: scope} = filter) do
    known = Map.put_new_lazy(state.known, scope, fn -> services(state.cluster, scope) end)
    monitor = Process.monitor(pid)

    %{
      state
      | watches: Map.put(state.watches, monitor, {reference, pid, filter}),
        monitors: Map.put(state.monitors, {reference, pid}, monitor),
        counts: Map.update(state.counts, scope, 1, &(&1 + 1)),
        known: known
    }
  end

  @doc "Cancels a process's watch."
  def unwatch(state, pid, reference) do
    case state.monitors do
      %{{^reference, ^pid} => monitor} ->
        Process.demonitor(monitor)
        handle_down(state, monitor)

      %{} ->
        state
    end
  end

  @doc "Removes a watch whose process has exited, or that `unwatch/3` cancelled."
  def handle_down(state, monitor) do
    {{reference, pid, %Filter{scope: scope}}, watches} = Map.pop!(state.watches, monitor)
    :ets.delete(Table.members_of(state.cluster), {:service_watch, reference})
    state = %{state | watches: watches, monitors: Map.delete(state.monitors, {reference, pid})}

    case Map.pop!(state.counts, scope) do
      {1, counts} -> %{state | counts: counts, known: Map.delete(state.known, scope)}
      {count, counts} -> %{state | counts: Map.put(counts, scope, count - 1)}
    end
  end

  @doc "Handles a written or deleted row of the group table."
  def changed(state, {scope, name, pid}) when is_map_key(state.known, scope) do
    service =
      with [{_key, meta, owner}] <-
             :ets.lookup(Table.groups_of(state.cluster), {scope, Key.from_name(name), pid}),
           do: Service.from_row(state.cluster, {name, pid, meta, owner}),
           else: ([] -> nil)

    notify(state, scope, {name, pid}, service)
  end

  def changed(state, _key), do: state

  @doc "Rechecks all services, because a member's status, or any row, may have changed."
  def refresh(%{known: known} = state) when known == %{}, do: state

  def refresh(state) do
    for {scope, known} <- state.known, services = services(state.cluster, scope), reduce: state do
      state ->
        known
        |> Map.merge(services)
        |> Enum.reduce(state, fn {key, _}, state -> notify(state, scope, key, services[key]) end)
    end
  end

  defp services(cluster, scope) do
    for row <- Group.rows(cluster, scope, :any),
        service = Service.from_row(cluster, row),
        into: %{} do
      {{service.name, service.pid}, service}
    end
  end

  defp notify(state, scope, key, service) do
    {previous, known} = Map.pop(state.known[scope], key)

    for {_monitor, {reference, pid, %Filter{scope: ^scope} = filter}} <-
          if(previous == service, do: [], else: state.watches),
        {change, reported} <- difference(filter, previous, service) do
      send(pid, {:tiebeam, state.cluster, {:service, reference, change, reported}})
    end

    known = if service, do: Map.put(known, key, service), else: known
    %{state | known: %{state.known | scope => known}}
  end

  defp difference(filter, previous, service) do
    case {Filter.matches?(filter, previous), Filter.matches?(filter, service)} do
      {false, true} -> [up: service]
      {true, true} -> [changed: service]
      {true, false} -> [down: previous]
      {false, false} -> []
    end
  end
end
