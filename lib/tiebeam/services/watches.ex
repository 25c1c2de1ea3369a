defmodule Tiebeam.Services.Watches do
  @moduledoc false
  # The local service watches, as part of the server's state. `Tiebeam.Services.Cache` logs the
  # changes of the watched topics, and each watch in `Tiebeam.Services.WatchTable` has a position in
  # that log. `Tiebeam.Services.Topics` decides what is cached.
  #
  # Changes are sent immediately until a time slice is used up. The rest is deferred to later
  # slices, between which the server handles its other messages. Meanwhile, a reply to a watching
  # process is held until that process has its changes, and such processes are served first. A held
  # reply is a row `{{:reply, number}, from, reply}` in the cache's table.

  import Tiebeam.Services.Topics, only: [is_scanning: 1, is_watched: 2]

  alias Tiebeam.{Service, Table}
  alias Tiebeam.Registry.Key
  alias Tiebeam.Registry.Reads.Listing
  alias Tiebeam.Server.{Calls, RevocableCall}
  alias Tiebeam.Services.{Cache, Filter, Topics, WatchTable}

  # Maximum number of watches, because a change may concern all of them.
  @max_watches 4096

  # The work in a time slice, about 10 ms, in units of matching one change against one filter, and
  # the cost of sending a message, and of reading a watch, a change or a service.
  @slice 65_536
  @send_cost 16
  @read_cost 40

  # In milliseconds: the minimum interval between slices that are not deferred, and the delay of a
  # deferred one. The server has a high priority, so watchers may run only during that delay.
  @slice_interval 20
  @slice_delay 1

  # Maximum number of the server's messages that may each have to wait for a slice.
  @max_backlog 4

  # Maximum number of changes that one process gets before the next has its turn.
  @max_per_pass 64

  # How often a failed watch looks for the restarted server, in milliseconds.
  @restart_interval 10

  # Maximum size of the log. Beyond it, the server delivers without a break, because no change may
  # be lost.
  @max_log_bytes 64 * 1024 * 1024

  # - `count`: the number of watches.
  # - `pass`: `{ids, served, index}` while these watches have yet to be served up to `index`. Those
  #   of the first process are served up to `served`.
  # - `reply_index`: the last change that precedes the oldest held reply.
  # - `budget`: the work left in the slice that began at `slice_at`.
  @enforce_keys [:cluster, :table, :cache, :topics, :count, :slice_at]
  defstruct @enforce_keys ++ [:pass, :reply_index, budget: @slice, deferred?: false]

  @doc "Implements `Tiebeam.Services.watch/2` in the caller, which lists the services itself."
  @spec request(Tiebeam.name(), Filter.t()) ::
          {:ok, reference, [Service.t()]} | {:error, {:busy, pos_integer}}
  def request(cluster, filter) do
    Table.read(cluster, fn -> await_kills(cluster, Cache.topic(filter)) end)

    # With a reference that is created here, `merge/2` skips the older messages in the mailbox.
    reference = make_ref()

    try do
      start(cluster, filter, reference)
    catch
      kind, reason ->
        cancel(cluster, reference)
        merge(%{}, reference)
        :erlang.raise(kind, reason, __STACKTRACE__)
    end
  end

  defp start(cluster, filter, reference) do
    server = Table.process(cluster)

    with {:ok, index} <- RevocableCall.call(server, {:watch_services, {reference, filter}}) do
      case Cache.list(cluster, filter) do
        {services, ^index} ->
          {:ok, reference, services}

        # The list may reflect some of the watch's first changes, so they all become part of it.
        {services, _later} ->
          :ok = GenServer.call(server, :settle, :infinity)
          {:ok, reference, merge(Map.new(services, &{{&1.name, &1.pid}, &1}), reference)}
      end
    end
  end

  # A watch outlives a crash of the server, and its caller has not learned the reference.
  defp cancel(cluster, reference) do
    exists? = fn -> WatchTable.member?(Cache.table(cluster), {self(), reference}) end

    unwatch = fn ->
      GenServer.call(Table.process(cluster), {:unwatch_services, reference}, :infinity)
    end

    if Table.if_running(false, exists?) and Table.if_running(:down, unwatch) == :down do
      Process.sleep(@restart_interval)
      cancel(cluster, reference)
    end
  end

  # The server waits for no process when it reads a topic, so a scope's first watch would list one
  # that has yet to handle the caller's kill.
  defp await_kills(cluster, {scope, _name} = topic) do
    if not WatchTable.any?(Cache.table(cluster), scope),
      do: Listing.filter(Cache.local_pids(cluster, topic), & &1)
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
    :ets.match_delete(table, {{:reply, :_}, :_, :_})
    scopes = Enum.map(WatchTable.restore(table), & &1.scope)

    state = %__MODULE__{
      cluster: cluster,
      table: table,
      cache: cache,
      topics: Topics.new(cache, scopes),
      count: length(scopes),
      slice_at: now()
    }

    if next_task(state), do: defer(state), else: state
  end

  @doc "Adds a watch for a process. Returns the reply for `request/2`."
  @spec watch(struct, pid, {reference, Filter.t()}) :: {term, struct}
  def watch(%{count: count} = state, _pid, _watch) when count >= @max_watches,
    do: {{:error, {:busy, @max_watches}}, state}

  def watch(state, pid, {reference, filter}) do
    topics = Topics.acquire(state.topics, Cache.topic(filter))
    WatchTable.add(state.table, {pid, reference}, filter, state.cache.head)
    {{:ok, state.cache.head}, run_scans(%{state | topics: topics, count: state.count + 1})}
  end

  @doc "Cancels a process's watch."
  @spec unwatch(struct, pid, reference) :: struct
  def unwatch(state, pid, reference) do
    if filter = WatchTable.remove(state.table, {pid, reference}) do
      topics = Topics.release(state.topics, Cache.topic(filter))
      run_scans(%{state | topics: topics, count: state.count - 1})
    else
      state
    end
  end

  defp run_scans(state) when is_scanning(state.topics), do: state |> begin_turn() |> run()
  defp run_scans(state), do: state

  @doc "Removes a watch whose process has exited. Returns `nil` for any other monitor."
  @spec handle_down(struct, monitor :: reference) :: struct | nil
  def handle_down(state, monitor) do
    with {pid, reference} <- WatchTable.by_monitor(state.table, monitor),
         do: unwatch(state, pid, reference)
  end

  @doc "Handles a written or deleted row of the group table."
  @spec changed(struct, {scope :: atom, group :: term, pid}) :: struct
  def changed(state, {scope, name, pid}) when is_watched(state.topics, scope),
    do: state |> reread(scope, [{scope, Key.from_name(name), pid}]) |> run()

  def changed(state, _key), do: state

  @doc "Rereads all services, because a member's status, or any row, may have changed."
  @spec refresh(struct) :: struct
  def refresh(%{count: 0} = state), do: state
  def refresh(state), do: run(%{state | topics: Topics.refresh(state.topics)})

  defp reread(%{topics: topics} = state, scope, keys) do
    demand = Topics.demand(topics, scope)

    # A scan of the scope `:_` also finds the keys of other scopes.
    for {^scope, group, _pid} = key <- keys, reduce: state do
      %{cache: cache} = state ->
        case Topics.action(topics, demand, scope, group) do
          :delete -> %{state | cache: Cache.delete(cache, key)}
          :load -> %{state | cache: Cache.load(cache, key)}
          :update -> limit_log(%{state | cache: Cache.update(cache, key)})
        end
    end
  end

  defp limit_log(state) when state.cache.bytes > @max_log_bytes,
    do: state |> start_slice() |> continue_pass() |> limit_log()

  defp limit_log(state), do: state

  # ---- time slices

  @doc "Runs a deferred slice, after the server has received `:continue_services`."
  @spec continue(struct) :: struct
  def continue(state), do: state |> start_slice() |> work()

  @doc """
  Gives the server's turn a slice of its own. While the mailbox has a backlog, turns share a slice.
  No slice starts within a turn, which could then last as long as its changes take.
  """
  @spec begin_turn(struct) :: struct
  def begin_turn(state) when state.budget == @slice or state.deferred?, do: state

  def begin_turn(state) do
    {:message_queue_len, messages} = Process.info(self(), :message_queue_len)

    if messages <= @max_backlog or now() - state.slice_at >= @slice_interval,
      do: start_slice(state),
      else: state
  end

  defp run(%{deferred?: true} = state), do: state
  defp run(state), do: work(state)

  defp start_slice(state), do: %{state | budget: @slice, slice_at: now()}
  defp spend(state, cost), do: %{state | budget: state.budget - cost}
  defp now, do: System.monotonic_time(:millisecond)

  defp work(state) do
    case next_task(state) do
      nil ->
        if state.deferred?, do: Calls.intercept_replies(nil)
        %{state | deferred?: false}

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
  defp next_task(state) when is_scanning(state.topics), do: :scan

  # Passes get half of each slice, because each held reply has to search the whole log.
  defp next_task(state)
       when state.cache.tail < state.cache.head and state.budget < div(@slice, 2),
       do: :pass

  defp next_task(state) do
    case state.deferred? and :ets.next(state.table, {:reply, 0}) do
      {:reply, _number} = key -> key
      _none -> if state.cache.tail < state.cache.head, do: :pass
    end
  end

  defp defer(state) do
    Process.send_after(self(), :continue_services, @slice_delay)
    Calls.intercept_replies({&__MODULE__.hold_reply/3, state.table})
    %{state | deferred?: true}
  end

  @doc "Holds a reply if its caller has a watch. Returns whether it did."
  @spec hold_reply(GenServer.from(), reply :: term, :ets.table()) :: boolean
  def hold_reply({caller, _tag} = from, reply, table) do
    WatchTable.served(table, caller) != nil and
      :ets.insert(table, {{:reply, System.unique_integer([:positive, :monotonic])}, from, reply})
  end

  defp continue_scan(state) do
    case Topics.continue_scan(state.topics, state.cache) do
      {:ended, topics} ->
        spend(%{state | topics: topics}, @read_cost)

      {scope, keys, read, topics} ->
        %{state | topics: topics} |> spend(@read_cost * read) |> reread(scope, keys)
    end
  end

  defp continue_reply(%{table: table} = state, key) do
    {caller, _tag} = from = :ets.lookup_element(table, key, 2)
    index = state.reply_index || state.cache.head
    served = max(WatchTable.served(table, caller) || index, state.cache.tail)

    if served >= index do
      [{_key, _from, reply}] = :ets.take(table, key)
      GenServer.reply(from, reply)
      spend(%{state | reply_index: nil}, @read_cost)
    else
      {entries, ids, cost} = next_changes(state, served, index, caller)
      {served, state} = serve(state, ids, entries)
      WatchTable.put_served(table, caller, served)
      spend(%{state | reply_index: index}, cost)
    end
  end

  # A pass sends the oldest changes to each process that they concern, and then deletes them. A
  # single change needs no order, and takes about a slice at most.
  defp continue_pass(%{pass: nil, cache: cache} = state) when cache.head == cache.tail + 1 do
    [entry] = Cache.entries(cache, cache.head..cache.head)
    deliver = &(&2 + deliver_one(state.cluster, &1, entry))
    {cost, matches} = WatchTable.reduce(state.table, [entry], :all, @read_cost, deliver)
    spend(%{state | cache: Cache.truncate(cache, cache.head)}, cost + matches)
  end

  defp continue_pass(%{pass: nil, cache: cache} = state) do
    {entries, ids, cost} = next_changes(state, cache.tail, cache.head, :all)
    pass(spend(state, cost), {ids, cache.tail, cache.tail + length(entries)}, entries)
  end

  defp continue_pass(%{pass: {_ids, _served, index} = pass, cache: cache} = state),
    do: pass(state, pass, Cache.entries(cache, (cache.tail + 1)..index))

  defp pass(state, {[], _served, index}, _entries),
    do: %{state | pass: nil, cache: Cache.truncate(state.cache, index)}

  defp pass(state, pass, _entries) when state.budget <= 0, do: %{state | pass: pass}

  defp pass(%{cache: %{tail: tail}} = state, {[{pid, _} | _] = ids, served, index}, entries) do
    {own, others} = Enum.split_while(ids, &(elem(&1, 0) == pid))

    case serve(state, own, Enum.drop(entries, served - tail)) do
      {^index, state} -> pass(state, {others, tail, index}, entries)
      {served, state} -> pass(state, {ids, served, index}, entries)
    end
  end

  # Returns the next changes after `served`, up to `index`, their watches, and the search's cost.
  defp next_changes(state, served, index, pid) do
    entries = Cache.entries(state.cache, (served + 1)..min(index, served + @max_per_pass))
    {ids, matches} = WatchTable.reduce(state.table, entries, pid, [], &[elem(&1, 0) | &2])
    {entries, Enum.sort(ids), @read_cost * length(entries) + matches}
  end

  # ---- delivery

  # Sends changes to watches of one process: at least one change, and as many as the budget allows.
  # Returns the index of the last one.
  defp serve(state, ids, entries) do
    {index, state} = deliver(state, WatchTable.lookup(state.table, ids), entries, state.budget)
    {index, spend(state, @read_cost * length(ids))}
  end

  defp deliver(state, watches, [{index, _change} = entry | later], budget) do
    budget = Enum.reduce(watches, budget, &(&2 - deliver_one(state.cluster, &1, entry)))

    if later == [] or budget <= 0,
      do: {index, %{state | budget: budget}},
      else: deliver(state, watches, later, budget)
  end

  # Returns the cost. Progress is stored after each message, so a crash repeats at most one.
  defp deliver_one(cluster, {id, progress, filter}, {index, change}) do
    if :atomics.get(progress, 1) < index and notify(cluster, id, filter, change) do
      :atomics.put(progress, 1, index)
      @send_cost
    else
      1
    end
  end

  defp notify(cluster, id, %Filter{scope: scope} = filter, {scope, previous, service, _mask}) do
    case {Filter.matches?(filter, previous), Filter.matches?(filter, service)} do
      {false, true} -> send_change(cluster, id, :up, service)
      {true, true} -> send_change(cluster, id, :changed, service)
      {true, false} -> send_change(cluster, id, :down, previous)
      {false, false} -> false
    end
  end

  defp notify(_cluster, _id, _filter, _other_scope), do: false

  defp send_change(cluster, {pid, reference}, change, service) do
    send(pid, {:tiebeam, cluster, {:service, reference, change, service}})
    true
  end
end
