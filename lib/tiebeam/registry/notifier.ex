defmodule Tiebeam.Registry.Notifier do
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
  def call(notifier, {:await, key, timeout}, {caller, _tag} = from) when node(caller) == node(),
    do: {:noreply, await(notifier, from, key, timeout)}

  def call(notifier, {:subscribe_names, topic}, {caller, _tag}) when node(caller) == node() do
    {reply, subscriptions} = Subscriptions.subscribe(notifier.subscriptions, caller, topic)
    {:reply, reply, %{notifier | subscriptions: subscriptions}}
  end

  def call(notifier, {:unsubscribe_names, topic}, {caller, _tag}),
    do: {:reply, :ok, unsubscribe(notifier, caller, topic)}

  def call(notifier, {:add_view, view}, {caller, _tag}) when node(caller) == node() do
    {reply, views} = Views.add(notifier.views, view)
    {:reply, reply, %{notifier | views: views}}
  end

  def call(notifier, {:view_restored, view}, {caller, _tag}) when node(caller) == node(),
    do: {:reply, :ok, %{notifier | views: Views.restored(notifier.views, view)}}

  def call(notifier, {:watch_services, filter}, {caller, _tag}) when node(caller) == node() do
    {reply, services} = Watches.watch(notifier.services, caller, filter)
    {:reply, reply, %{notifier | services: services}}
  end

  def call(notifier, {:unwatch_services, watch}, {caller, _tag}),
    do: {:reply, :ok, services(notifier, &Watches.unwatch(&1, caller, watch))}

  def call(_notifier, _request, _from), do: nil

  @doc "Removes an exited process. Returns `nil` if this module does not own the monitor."
  @spec handle_down(struct, monitor :: reference, pid) :: struct | nil
  def handle_down(notifier, monitor, pid) do
    cond do
      is_map_key(notifier.waiters, monitor) ->
        expire_waiter(notifier, monitor)

      is_map_key(notifier.services.watches, monitor) ->
        services(notifier, &Watches.handle_down(&1, monitor))

      Subscriptions.monitors?(notifier.subscriptions, monitor, pid) ->
        unsubscribe(notifier, pid, :all)

      views = Views.exited(notifier.views, monitor) ->
        %{notifier | views: views}

      true ->
        nil
    end
  end

  # ---- callers waiting for a name

  # Replies once the name is in the table.
  defp await(notifier, {caller, _tag} = from, key, timeout) do
    {scope, name} = key = Name.normalize(key)

    case Lookup.entry(notifier.cluster, scope, name) do
      {pid, meta} ->
        GenServer.reply(from, {:ok, pid, meta})
        notifier

      nil when map_size(notifier.waiters) >= @max_waiters ->
        GenServer.reply(from, {:error, {:too_many_waiters, @max_waiters}})
        notifier

      nil ->
        monitor = Process.monitor(caller)

        timer =
          if timeout != :infinity, do: :erlang.start_timer(timeout, self(), {:await, monitor})

        waiting = notifier.awaited |> Map.get(key, %{}) |> Map.put(monitor, {from, timer})

        %{
          notifier
          | awaited: Map.put(notifier.awaited, key, waiting),
            waiters: Map.put(notifier.waiters, monitor, key)
        }
    end
  end

  @doc "Cancels the wait of a caller that timed out or exited."
  @spec expire_waiter(struct, monitor :: reference) :: struct
  def expire_waiter(notifier, monitor) do
    case Map.pop(notifier.waiters, monitor) do
      {nil, _waiters} ->
        notifier

      {key, waiters} ->
        {waiter, others} = Map.pop!(Map.fetch!(notifier.awaited, key), monitor)
        reply({monitor, waiter}, {:error, :timeout})

        awaited =
          if others == %{},
            do: Map.delete(notifier.awaited, key),
            else: %{notifier.awaited | key => others}

        %{notifier | awaited: awaited, waiters: waiters}
    end
  end

  defp wake_waiters(%{awaited: awaited} = notifier, key, pid, meta)
       when is_map_key(awaited, key) do
    {waiting, awaited} = Map.pop!(awaited, key)
    Enum.each(waiting, &reply(&1, {:ok, pid, meta}))
    %{notifier | awaited: awaited, waiters: Map.drop(notifier.waiters, Map.keys(waiting))}
  end

  defp wake_waiters(notifier, _key, _pid, _meta), do: notifier

  defp reply({monitor, {from, timer}}, reply) do
    if timer, do: :erlang.cancel_timer(timer, async: true, info: false)
    Process.demonitor(monitor, [:flush])
    GenServer.reply(from, reply)
  end

  defp unsubscribe(notifier, pid, topic),
    do: %{notifier | subscriptions: Subscriptions.unsubscribe(notifier.subscriptions, pid, topic)}

  # ---- changes

  @doc "Returns whether writing a name's row requires a notification."
  @spec watched?(struct, key :: tuple) :: boolean
  def watched?(notifier, {scope, name} = key) do
    is_map_key(notifier.awaited, key) or Views.follows_names?(notifier.views, scope) or
      Subscriptions.recipients(notifier.subscriptions, scope, name) != []
  end

  @doc "Dispatches a `Tiebeam.Registry.subscribe/2` event. Its rows are already written."
  @spec notify(struct, event :: tuple) :: struct
  def notify(notifier, event) do
    notifier = notify_watchers(notifier, event)
    Views.apply_event(notifier.views, event)

    case Subscriptions.recipients(notifier.subscriptions, elem(event, 1), elem(event, 2)) do
      [] -> :ok
      pids -> Enum.each(pids, &send(&1, {:tiebeam, notifier.cluster, event}))
    end

    notifier
  end

  defp notify_watchers(notifier, {change, scope, name, pid, meta})
       when change in [:registered, :updated],
       do: wake_waiters(notifier, {scope, name}, pid, meta)

  defp notify_watchers(notifier, {:replaced, scope, name, pid, meta, _previous}),
    do: wake_waiters(notifier, {scope, name}, pid, meta)

  defp notify_watchers(notifier, {change, scope, group, pid, _})
       when change in [:joined, :rejoined, :left],
       do: services(notifier, &Watches.changed(&1, {scope, group, pid}))

  defp notify_watchers(notifier, _event), do: notifier

  @doc "Dispatches committed changes of strong names."
  @spec notify_strong(struct, [{:registered | :updated | :unregistered, term, pid, term}]) ::
          struct
  def notify_strong(notifier, changes) do
    Enum.reduce(changes, notifier, fn
      {:unregistered, name, pid, _meta}, notifier ->
        notify(notifier, {:unregistered, :strong, name, pid, :freed})

      {change, name, pid, meta}, notifier ->
        notify(notifier, {change, :strong, name, pid, meta})
    end)
  end

  @doc """
  Notifies service watchers after a member's status changed. A service inherits its node's status.
  """
  @spec refresh_services(struct) :: struct
  def refresh_services(notifier), do: services(notifier, &Watches.refresh/1)

  defp services(notifier, change), do: %{notifier | services: change.(notifier.services)}
end
