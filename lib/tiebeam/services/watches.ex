defmodule Tiebeam.Services.Watches do
  @moduledoc false
  # The local service watches, as part of the server's state. `Tiebeam.Services.Cache` logs the
  # changes of the watched scopes, and each watch has a position in that log.
  #
  # Changes are sent immediately until a time slice is used up. The rest is deferred to later
  # slices, between which the server handles its other messages. Meanwhile, a reply to a watching
  # process is held until that process has its changes, and such processes are served first.
  #
  # | row, in the cache's table | meaning |
  # |---|---|
  # | `{{:watch, pid, reference}, index, filter, monitor}` | a watch, served up to `index` |
  # | `{{:monitor, monitor}, pid, reference}` | the same, by monitor |
  # | `{{:reply, number}, from, reply}` | a held reply |

  alias Tiebeam.Registry.Key
  alias Tiebeam.Server.Calls
  alias Tiebeam.Services.{Cache, Filter}
  alias Tiebeam.{Service, Table}

  # Maximum number of watches, because each change is matched against every watch.
  @max_watches 4096

  # The work in a time slice, about 10 ms, in units of one change for one watch. Finding a process's
  # watches, or rereading a service, costs `@lookup_cost`.
  @slice 4096
  @lookup_cost 3

  # How many changes can be matched against a filter for one such unit.
  @matches_per_unit 16

  # In milliseconds: the minimum interval between slices that are not deferred, and the delay of a
  # deferred one. The server has a high priority, so watchers may run only during that delay.
  @slice_interval 20
  @slice_delay 1

  # Maximum number of the server's messages that may each have to wait for a slice.
  @max_backlog 4

  # Maximum number of changes that one process gets before the next has its turn.
  @max_per_pass 64

  # Maximum size of the log. Beyond it, the server delivers without a break, because no change may
  # be lost.
  @max_log_bytes 64 * 1024 * 1024

  # - `counts`: the number of watches per scope, and `count` in total.
  # - `scans`: the scopes that are being reread, each with the last key read. `loading` holds those
  #   whose watchers have yet to get their first list.
  # - `pass`: `{pids, index}` while these processes have yet to be served up to `index`.
  # - `reply_index`: the last change that precedes the oldest held reply.
  # - `budget`: the work left in the slice that began at `slice_at`.
  # - `read`: the changes that this slice has copied from the log, by index.
  @enforce_keys [:cluster, :table, :cache, :slice_at]
  defstruct @enforce_keys ++
              [:pass, :reply_index, count: 0, counts: %{}, scans: %{}, loading: %{}] ++
              [budget: @slice, deferred?: false, read: %{}]

  @doc "Implements `Tiebeam.Services.watch/2` in the caller, which lists the services itself."
  @spec request(Tiebeam.name(), Filter.t()) ::
          {:ok, reference, [Service.t()]} | {:error, {:busy, pos_integer}}
  def request(cluster, filter) do
    server = Table.process(cluster)

    with {:ok, reference, index} <- GenServer.call(server, {:watch_services, filter}) do
      case Cache.list(cluster, filter) do
        {services, ^index} ->
          {:ok, reference, services}

        # The list may reflect some of the watch's first changes, so they all become part of it.
        {services, _later} ->
          :ok = GenServer.call(server, :settle)
          {:ok, reference, merge(Map.new(services, &{{&1.name, &1.pid}, &1}), reference)}
      end
    end
  end

  defp merge(services, reference) do
    receive do
      {:tiebeam, _cluster, {:service, ^reference, :down, service}} ->
        merge(Map.delete(services, {service.name, service.pid}), reference)

      {:tiebeam, _cluster, {:service, ^reference, _change, service}} ->
        merge(Map.put(services, {service.name, service.pid}, service), reference)
    after
      0 -> Map.values(services)
    end
  end

  @doc "Restores the watches of a crashed server, with the changes that they have yet to get."
  @spec new(Tiebeam.name()) :: struct
  def new(cluster) do
    %{table: table} = cache = Cache.new(cluster)
    for tag <- [:monitor, :reply], do: :ets.match_delete(table, {{tag, :_}, :_, :_})

    state =
      for {key, index, filter, _monitor} <-
            :ets.match_object(table, {{:watch, :_, :_}, :_, :_, :_}),
          reduce: %__MODULE__{cluster: cluster, table: table, cache: cache, slice_at: now()},
          do: (state -> add(state, key, index, filter))

    if state.count == 0, do: state, else: state |> defer() |> refresh()
  end

  @doc "Adds a watch for a process. Returns the reply for `request/2`."
  @spec watch(struct, pid, Filter.t()) :: {term, struct}
  def watch(%{count: count} = state, _pid, _filter) when count >= @max_watches,
    do: {{:error, {:busy, @max_watches}}, state}

  def watch(state, pid, %Filter{scope: scope} = filter) do
    reference = make_ref()

    state =
      if is_map_key(state.counts, scope),
        do: state,
        else: scan(%{state | loading: Map.put(state.loading, scope, true)}, scope)

    state = add(state, {:watch, pid, reference}, state.cache.head, filter)
    {{:ok, reference, state.cache.head}, run(state)}
  end

  defp add(state, {:watch, pid, reference} = key, index, filter) do
    monitor = Process.monitor(pid)

    :ets.insert(state.table, [
      {key, index, filter, monitor},
      {{:monitor, monitor}, pid, reference}
    ])

    counts = Map.update(state.counts, filter.scope, 1, &(&1 + 1))
    %{state | count: state.count + 1, counts: counts}
  end

  @doc "Cancels a process's watch."
  @spec unwatch(struct, pid, reference) :: struct
  def unwatch(state, pid, reference) do
    case :ets.take(state.table, {:watch, pid, reference}) do
      [{_key, _index, %Filter{scope: scope}, monitor}] ->
        Process.demonitor(monitor)
        :ets.delete(state.table, {:monitor, monitor})
        state = %{state | count: state.count - 1}

        case Map.pop!(state.counts, scope) do
          {1, counts} -> %{state | counts: counts} |> scan(scope) |> run()
          {count, counts} -> %{state | counts: Map.put(counts, scope, count - 1)}
        end

      [] ->
        state
    end
  end

  @doc "Removes a watch whose process has exited. Returns `nil` for any other monitor."
  @spec handle_down(struct, monitor :: reference) :: struct | nil
  def handle_down(state, monitor) do
    case :ets.lookup(state.table, {:monitor, monitor}) do
      [{_key, pid, reference}] -> unwatch(state, pid, reference)
      [] -> nil
    end
  end

  @doc "Handles a written or deleted row of the group table."
  @spec changed(struct, {scope :: atom, group :: term, pid}) :: struct
  def changed(state, {scope, name, pid}) when is_map_key(state.counts, scope),
    do: state |> reread({scope, Key.from_name(name), pid}) |> run()

  def changed(state, _key), do: state

  @doc "Rereads all services, because a member's status, or any row, may have changed."
  @spec refresh(struct) :: struct
  def refresh(%{count: 0} = state), do: state
  def refresh(state), do: state.counts |> Map.keys() |> Enum.reduce(state, &scan(&2, &1)) |> run()

  defp scan(state, scope), do: %{state | scans: Map.put(state.scans, scope, nil)}

  defp reread(%{cache: cache} = state, {scope, _group, _pid} = key) do
    cond do
      not is_map_key(state.counts, scope) -> %{state | cache: Cache.delete(cache, key)}
      is_map_key(state.loading, scope) -> %{state | cache: Cache.load(cache, key)}
      true -> limit_log(%{state | cache: Cache.update(cache, key)})
    end
  end

  defp limit_log(state) when state.cache.bytes > @max_log_bytes,
    do: state |> continue_pass() |> limit_log()

  defp limit_log(state), do: state

  # ---- time slices

  @doc "Runs a deferred slice, after the server has received `:continue_services`."
  @spec continue(struct) :: struct
  def continue(state), do: state |> start_slice() |> work()

  @doc "Gives the next turn a slice of its own, unless the server's mailbox has a backlog."
  @spec end_turn(struct) :: struct
  def end_turn(state) when state.budget == @slice or state.deferred?, do: state

  def end_turn(state) do
    {:message_queue_len, messages} = Process.info(self(), :message_queue_len)
    if messages <= @max_backlog, do: start_slice(state), else: state
  end

  defp run(%{deferred?: true} = state), do: state

  defp run(state),
    do: work(if now() - state.slice_at >= @slice_interval, do: start_slice(state), else: state)

  defp start_slice(state), do: %{state | budget: @slice, slice_at: now()}
  defp spend(state, cost), do: %{state | budget: state.budget - cost}
  defp now, do: System.monotonic_time(:millisecond)

  defp work(state) do
    case next_task(state) do
      nil ->
        if state.deferred?, do: Calls.intercept_replies(nil)
        %{state | deferred?: false, read: %{}}

      _task when state.budget <= 0 ->
        defer(state)

      :scan ->
        state |> continue_scan() |> work()

      {:reply, _number} = key ->
        state |> continue_reply(key) |> work()

      :pass ->
        state |> continue_pass() |> work()
    end
  end

  # Scans come first, because a held reply must follow the changes that they find.
  defp next_task(state) when map_size(state.scans) > 0, do: :scan

  defp next_task(state) do
    case state.deferred? and :ets.next(state.table, {:reply, 0}) do
      {:reply, _number} = key -> key
      _none -> if state.cache.tail < state.cache.head, do: :pass
    end
  end

  defp defer(state) do
    Process.send_after(self(), :continue_services, @slice_delay)
    Calls.intercept_replies({&__MODULE__.hold_reply/3, state.table})
    %{state | deferred?: true, read: %{}}
  end

  @doc "Holds a reply if its caller has a watch. Returns whether it did."
  @spec hold_reply(GenServer.from(), reply :: term, :ets.table()) :: boolean
  def hold_reply({caller, _tag} = from, reply, table) do
    # A number sorts before all references.
    match?({:watch, ^caller, _reference}, :ets.next(table, {:watch, caller, 0})) and
      :ets.insert(table, {{:reply, System.unique_integer([:positive, :monotonic])}, from, reply})
  end

  defp continue_scan(state) do
    {scope, previous, _others} = :maps.next(:maps.iterator(state.scans))
    state = spend(state, @lookup_cost)

    case Cache.next(state.cache, scope, previous) do
      nil ->
        %{
          state
          | scans: Map.delete(state.scans, scope),
            loading: Map.delete(state.loading, scope)
        }

      key ->
        reread(%{state | scans: %{state.scans | scope => key}}, key)
    end
  end

  defp continue_reply(state, key) do
    {caller, _tag} = from = :ets.lookup_element(state.table, key, 2)
    index = state.reply_index || state.cache.head

    case serve(state, caller, index) do
      {:done, state} ->
        [{_key, _from, reply}] = :ets.take(state.table, key)
        GenServer.reply(from, reply)
        %{state | reply_index: nil}

      {:more, state} ->
        %{state | reply_index: index}
    end
  end

  # A pass sends the oldest changes to each process that they concern, and then deletes them.
  defp continue_pass(%{pass: nil, cache: cache} = state) do
    index = min(cache.head, cache.tail + @max_per_pass)
    changes = for index <- (cache.tail + 1)..index, do: Cache.change(cache, index)

    pids =
      for [pid, filter] <- :ets.match(state.table, {{:watch, :"$1", :_}, :_, :"$2", :_}),
          concerns?(changes, filter),
          do: pid

    cost = div(state.count * length(changes), @matches_per_unit)
    spend(%{state | pass: {Enum.dedup(pids), index}}, cost)
  end

  defp continue_pass(%{pass: {[], index}} = state),
    do: %{state | pass: nil, read: %{}, cache: Cache.truncate(state.cache, index)}

  defp continue_pass(%{pass: {[pid | pids], index}} = state) do
    case serve(state, pid, index) do
      {:done, state} -> %{state | pass: {pids, index}}
      {:more, state} -> state
    end
  end

  defp concerns?([], _filter), do: false

  defp concerns?([{scope, previous, service} | changes], filter) do
    (scope == filter.scope and
       (Filter.matches?(filter, previous) or Filter.matches?(filter, service))) or
      concerns?(changes, filter)
  end

  # ---- delivery

  # Sends a process its changes up to `index`: at least one, and as many as the budget allows.
  defp serve(state, pid, index) do
    watches = watches(state.table, {:watch, pid, 0})
    count = max(length(watches), 1)
    served = watches |> Enum.reduce(index, &min(elem(&1, 1), &2)) |> max(state.cache.tail)
    last = min(index, served + max(div(state.budget, count), 1))
    state = deliver(state, watches, served + 1, last)
    cost = @lookup_cost + count * max(last - served, 1)
    {if(last == index, do: :done, else: :more), spend(state, cost)}
  end

  defp watches(table, {:watch, pid, _reference} = previous) do
    case :ets.next(table, previous) do
      {:watch, ^pid, _reference} = key -> :ets.lookup(table, key) ++ watches(table, key)
      _other -> []
    end
  end

  defp deliver(state, _watches, index, last) when index > last, do: state

  defp deliver(state, watches, index, last) when not is_map_key(state.read, index),
    do: deliver(put_in(state.read[index], Cache.change(state.cache, index)), watches, index, last)

  defp deliver(state, watches, index, last) do
    change = Map.fetch!(state.read, index)

    # Progress is stored after each message, so a crash repeats at most one.
    for {key, served, filter, _monitor} <- watches,
        served < index,
        notify(state.cluster, key, filter, change) or index == last,
        do: :ets.update_element(state.table, key, {2, index})

    deliver(state, watches, index + 1, last)
  end

  defp notify(cluster, key, %Filter{scope: scope} = filter, {scope, previous, service}) do
    case {Filter.matches?(filter, previous), Filter.matches?(filter, service)} do
      {false, true} -> send_change(cluster, key, :up, service)
      {true, true} -> send_change(cluster, key, :changed, service)
      {true, false} -> send_change(cluster, key, :down, previous)
      {false, false} -> false
    end
  end

  defp notify(_cluster, _key, _filter, _other_scope), do: false

  defp send_change(cluster, {:watch, pid, reference}, change, service) do
    send(pid, {:tiebeam, cluster, {:service, reference, change, service}})
    true
  end
end
