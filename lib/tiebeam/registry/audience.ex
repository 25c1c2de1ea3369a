defmodule Tiebeam.Registry.Audience do
  @moduledoc false
  # The local consumers of registry events: subscribers, callers waiting for a name, service
  # watches, and the views behind `Tiebeam.GlobalRegistry`.

  alias Tiebeam.Registry.{Lookup, Name, Subscriptions, Views}
  alias Tiebeam.Services.Watches

  # Maximum number of concurrent `await` calls. Each blocks a local process.
  @max_waiters 65_536

  # `services` holds the service watches. `awaited` holds the waiting callers by name and monitor,
  # and `waiters` maps each monitor to its name.
  @enforce_keys [:cluster, :subscriptions, :services, :views]
  defstruct @enforce_keys ++ [awaited: %{}, waiters: %{}]

  @doc "Restores the subscribers of a crashed server. Pending `await` calls exited with it."
  @spec new(cluster :: atom) :: struct
  def new(cluster) do
    %__MODULE__{
      cluster: cluster,
      subscriptions: Subscriptions.new(cluster),
      services: Watches.new(cluster),
      views: Views.new(cluster)
    }
  end

  @doc "Handles a subscription call from a local process. Returns `nil` for any other call."
  @spec call(struct, request :: term, GenServer.from()) ::
          {:reply, term, struct} | {:noreply, struct} | nil
  def call(audience, {:await, key, timeout}, {caller, _tag} = from) when node(caller) == node(),
    do: {:noreply, await(audience, from, key, timeout)}

  def call(audience, {:subscribe_names, topic}, {caller, _tag}) when node(caller) == node() do
    {reply, subscriptions} = Subscriptions.subscribe(audience.subscriptions, caller, topic)
    {:reply, reply, %{audience | subscriptions: subscriptions}}
  end

  def call(audience, {:unsubscribe_names, topic}, {caller, _tag}),
    do: {:reply, :ok, unsubscribe(audience, caller, topic)}

  def call(audience, {:add_view, view}, {caller, _tag}) when node(caller) == node() do
    {reply, views} = Views.add(audience.views, view)
    {:reply, reply, %{audience | views: views}}
  end

  def call(audience, {:watch_services, filter}, {caller, _tag}) when node(caller) == node() do
    {reply, services} = Watches.watch(audience.services, caller, filter)
    {:reply, reply, %{audience | services: services}}
  end

  def call(audience, {:unwatch_services, watch}, {caller, _tag}),
    do: {:reply, :ok, services(audience, &Watches.unwatch(&1, caller, watch))}

  def call(_audience, _request, _from), do: nil

  @doc "Removes an exited process. Returns `nil` if this module does not own the monitor."
  @spec ended(struct, monitor :: reference, pid) :: struct | nil
  def ended(audience, monitor, pid) do
    cond do
      is_map_key(audience.waiters, monitor) ->
        give_up(audience, monitor)

      is_map_key(audience.services.watches, monitor) ->
        services(audience, &Watches.ended(&1, monitor))

      Subscriptions.monitors?(audience.subscriptions, monitor, pid) ->
        unsubscribe(audience, pid, :all)

      views = Views.exited(audience.views, monitor) ->
        %{audience | views: views}

      true ->
        nil
    end
  end

  # ---- callers waiting for a name

  # Replies once the name is in the table.
  defp await(audience, {caller, _tag} = from, key, timeout) do
    {scope, name} = key = Name.normalize(key)

    case Lookup.entry(audience.cluster, scope, name) do
      {pid, meta} ->
        GenServer.reply(from, {:ok, pid, meta})
        audience

      nil when map_size(audience.waiters) >= @max_waiters ->
        GenServer.reply(from, {:error, {:too_many_waiters, @max_waiters}})
        audience

      nil ->
        monitor = Process.monitor(caller)

        timer =
          if timeout != :infinity, do: :erlang.start_timer(timeout, self(), {:await, monitor})

        waiting = audience.awaited |> Map.get(key, %{}) |> Map.put(monitor, {from, timer})

        %{
          audience
          | awaited: Map.put(audience.awaited, key, waiting),
            waiters: Map.put(audience.waiters, monitor, key)
        }
    end
  end

  @doc "Cancels the wait of a caller that timed out or exited."
  @spec give_up(struct, monitor :: reference) :: struct
  def give_up(audience, monitor) do
    case Map.pop(audience.waiters, monitor) do
      {nil, _waiters} ->
        audience

      {key, waiters} ->
        {waiter, others} = Map.pop!(Map.fetch!(audience.awaited, key), monitor)
        answer({monitor, waiter}, {:error, :timeout})

        awaited =
          if others == %{},
            do: Map.delete(audience.awaited, key),
            else: %{audience.awaited | key => others}

        %{audience | awaited: awaited, waiters: waiters}
    end
  end

  defp found(%{awaited: awaited} = audience, key, pid, meta) when is_map_key(awaited, key) do
    {waiting, awaited} = Map.pop!(awaited, key)
    Enum.each(waiting, &answer(&1, {:ok, pid, meta}))
    %{audience | awaited: awaited, waiters: Map.drop(audience.waiters, Map.keys(waiting))}
  end

  defp found(audience, _key, _pid, _meta), do: audience

  defp answer({monitor, {from, timer}}, answer) do
    if timer, do: :erlang.cancel_timer(timer, async: true, info: false)
    Process.demonitor(monitor, [:flush])
    GenServer.reply(from, answer)
  end

  defp unsubscribe(audience, pid, topic),
    do: %{audience | subscriptions: Subscriptions.unsubscribe(audience.subscriptions, pid, topic)}

  # ---- changes

  @doc "Returns whether writing a name's row requires a notification."
  @spec awaits?(struct, key :: tuple) :: boolean
  def awaits?(audience, {scope, name} = key) do
    is_map_key(audience.awaited, key) or Views.follows_names?(audience.views, scope) or
      Subscriptions.recipients(audience.subscriptions, scope, name) != []
  end

  @doc "Dispatches a `Tiebeam.Registry.subscribe/2` event. Its rows are already written."
  @spec tell(struct, event :: tuple) :: struct
  def tell(audience, event) do
    audience = tell_concerned(audience, event)
    Views.apply_event(audience.views, event)

    case Subscriptions.recipients(audience.subscriptions, elem(event, 1), elem(event, 2)) do
      [] -> :ok
      pids -> Enum.each(pids, &send(&1, {:tiebeam, audience.cluster, event}))
    end

    audience
  end

  defp tell_concerned(audience, {what, scope, name, pid, meta})
       when what in [:registered, :updated],
       do: found(audience, {scope, name}, pid, meta)

  defp tell_concerned(audience, {:replaced, scope, name, pid, meta, _was}),
    do: found(audience, {scope, name}, pid, meta)

  defp tell_concerned(audience, {what, scope, group, pid, _})
       when what in [:joined, :rejoined, :left],
       do: services(audience, &Watches.changed(&1, {scope, group, pid}))

  defp tell_concerned(audience, _event), do: audience

  @doc "Dispatches committed changes of strong names."
  @spec agreed(struct, [{:registered | :updated | :unregistered, term, pid, term}]) :: struct
  def agreed(audience, changes) do
    Enum.reduce(changes, audience, fn
      {:unregistered, name, pid, _meta}, audience ->
        tell(audience, {:unregistered, :strong, name, pid, :freed})

      {what, name, pid, meta}, audience ->
        tell(audience, {what, :strong, name, pid, meta})
    end)
  end

  @doc """
  Notifies service watchers after a member's status changed. A service inherits its node's status.
  """
  @spec look(struct) :: struct
  def look(audience), do: services(audience, &Watches.look/1)

  defp services(audience, change), do: %{audience | services: change.(audience.services)}
end
