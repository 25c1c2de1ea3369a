defmodule Support.ServiceActor do
  @moduledoc """
  A process that provides and watches services. For each watch, it applies the events to the first
  list, and records those that do not fit.

  It exits normally if a crash of the cluster server interrupts one of its calls.
  """
  use GenServer

  alias Tiebeam.Services

  def start_link(cluster), do: GenServer.start_link(__MODULE__, cluster)

  @doc """
  Starts an operation: `{:register, names, options}`, `{:unregister, name, options}`,
  `{:watch, filter, count}`, or `{:unwatch, position | :all}`.
  """
  def perform(actor, operation), do: GenServer.cast(actor, operation)

  @doc "Waits for the actor's operations. Returns whether it is still alive."
  def await(actor) do
    GenServer.call(actor, :await, :infinity)
  catch
    :exit, _reason -> false
  end

  @doc """
  Compares each watch with `Tiebeam.Services.list/2`, while no service changes. Returns the watched
  scopes, and the faults and the number of repeated events since the last check.
  """
  def check(actor), do: GenServer.call(actor, :check, :infinity)

  @impl true
  def init(cluster),
    do: {:ok, %{cluster: cluster, watches: %{}, order: [], faults: [], repeats: 0}}

  @impl true
  def handle_cast(operation, state) do
    {:noreply, run(operation, state)}
  catch
    :exit, {reason, {GenServer, :call, _}} when reason in [:killed, :noproc] ->
      {:stop, :normal, state}
  end

  @impl true
  def handle_call(:await, _from, state), do: {:reply, true, state}

  def handle_call(:check, _from, state) do
    # A watcher has its events before the reply to any of its calls.
    :ok = Services.unwatch(state.cluster, make_ref())
    state = drain(state)
    views = Enum.uniq(for {_reference, watch} <- state.watches, do: {watch.filter, watch.view})

    differences =
      for {filter, view} <- views,
          listed = view(Services.list(state.cluster, filter)),
          listed !== view,
          do: {filter, missing: only_in(listed, view), stale: only_in(view, listed)}

    result = %{
      scopes: for({filter, _view} <- views, do: filter[:scope]),
      faults: Enum.reverse(state.faults, differences),
      repeats: state.repeats
    }

    {:reply, result, %{state | faults: [], repeats: 0}}
  end

  @impl true
  def handle_info({:tiebeam, _cluster, event}, state), do: {:noreply, apply_event(state, event)}

  defp run({:register, names, options}, state) do
    for name <- names, do: :ok = Services.register(state.cluster, name, options)
    state
  end

  defp run({:unregister, name, options}, state) do
    true = Services.unregister(state.cluster, name, options) in [:ok, {:error, :unknown}]
    state
  end

  defp run({:watch, filter, count}, state) do
    Enum.reduce(1..count, state, fn _n, state ->
      {:ok, reference, services} = Services.watch(state.cluster, filter)
      watch = %{filter: filter, view: view(services), last: nil}
      true = map_size(watch.view) == length(services)
      watches = Map.put(state.watches, reference, watch)
      %{state | watches: watches, order: [reference | state.order]}
    end)
  end

  defp run({:unwatch, :all}, state), do: Enum.reduce(state.order, state, &unwatch/2)
  defp run({:unwatch, _position}, %{order: []} = state), do: state

  defp run({:unwatch, position}, state),
    do: unwatch(Enum.at(state.order, rem(position, length(state.order))), state)

  defp unwatch(reference, state) do
    :ok = Services.unwatch(state.cluster, reference)
    state = drain(state)
    %{state | watches: Map.delete(state.watches, reference), order: state.order -- [reference]}
  end

  defp drain(state) do
    receive do
      {:tiebeam, _cluster, event} -> drain(apply_event(state, event))
    after
      0 -> state
    end
  end

  defp apply_event(state, {:service, reference, change, service}) do
    case state.watches do
      %{^reference => %{last: {^change, ^service}}} ->
        %{state | repeats: state.repeats + 1}

      %{^reference => watch} ->
        known = watch.view[key(service)]

        view =
          if change == :down,
            do: Map.delete(watch.view, key(service)),
            else: Map.put(watch.view, key(service), service)

        state = put_in(state.watches[reference], %{watch | view: view, last: {change, service}})

        if fits?(change, known, service),
          do: state,
          else: fault(state, {watch.filter, [{change, service}, known: known]})

      %{} ->
        fault(state, {:not_watching, change, service})
    end
  end

  defp fits?(:up, known, _service), do: known == nil
  defp fits?(:changed, known, service), do: known not in [nil, service]
  defp fits?(:down, known, service), do: known === service

  defp fault(state, fault), do: %{state | faults: [fault | state.faults]}

  defp view(services), do: Map.new(services, &{key(&1), &1})
  defp key(service), do: {service.name, service.pid}
  defp only_in(view, other), do: Map.values(view) -- Map.values(other)
end
