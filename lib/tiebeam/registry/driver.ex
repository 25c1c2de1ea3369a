defmodule Tiebeam.Registry.Driver do
  @moduledoc false
  # The part of `Tiebeam.Server` for the registry: it writes rows into tables, and notifies processes and subscribers. It runs in the
  # server's process.
  #
  # The core sees a name as bytes, and callers see it as a term. The caller encodes it. A name from another node is decoded once, by the
  # NIF.

  alias Tiebeam.{Codec, Native, Reporter, Table}
  alias Tiebeam.Placement.Manager
  alias Tiebeam.Registry.{Audience, Claim, Holders, Key, Loser, Request, Verdicts}
  alias Tiebeam.Server.Calls

  # The fields after `groups` belong to the modules of their names. `counts` has the number of names per scope, and `counted` the scopes
  # whose row in the table is old. `placed?` is whether managers of rings, pools and singletons must be told of a change.
  @enforce_keys [:cluster, :reporter, :members, :groups, :audience, :holders, :claims]
  defstruct @enforce_keys ++ [verdicts: %{}, counts: %{}, counted: [], placed?: false]

  # The name is that of the group of a ring, a pool or a singleton, or of a claim that needs no voters.
  defguardp is_placed(name)
            when is_tuple(name) and tuple_size(name) in [3, 4] and elem(name, 0) == :tiebeam

  @spec new(cluster :: atom, struct) :: struct
  def new(cluster, reporter) do
    %__MODULE__{
      cluster: cluster,
      reporter: reporter,
      members: Table.members_of(cluster),
      groups: Table.groups_of(cluster),
      audience: Audience.new(cluster),
      holders: Holders.new(),
      claims: Claim.new(cluster),
      counts: Map.new(:ets.select(cluster, [{{{:"$1"}, :"$2"}, [], [{{:"$1", :"$2"}}]}]))
    }
  end

  @doc """
  Empties the tables for a new core. Returns the registrations of this node, which the core must be told: each as a call and its command.
  """
  def restart(%{cluster: cluster, groups: groups, members: members, audience: audience} = state) do
    claims = state.claims |> Claim.close() |> Claim.flush()
    rows = :ets.select(cluster, [{{{:_, :_}, :_, :_, :_}, [], [:"$_"]}])

    memberships =
      for {{scope, key, pid}, meta, owner} <- :ets.tab2list(groups),
          do: {{scope, Key.to_name(key), pid}, meta, owner}

    for {key, _pid, _meta, _owner} <- rows, do: :ets.delete(cluster, key)
    :ets.delete_all_objects(groups)

    # No subscriber was told of claims.
    names =
      for {{scope, name}, pid, _meta, owner} <- rows,
          not is_tuple(owner),
          do: {:unregistered, scope, name, pid, :restarted}

    left =
      for {{scope, group, pid}, _meta, _owner} <- memberships,
          do: {:left, scope, group, pid, :restarted}

    audience = Enum.reduce(names ++ left, audience, &Audience.tell(&2, &1))
    scopes = Map.keys(state.counts)

    state = %{
      state
      | claims: claims,
        audience: audience,
        counts: Map.from_keys(scopes, 0),
        counted: scopes
    }

    {calls, state} =
      rows |> requests(memberships, members) |> Enum.flat_map_reduce(state, &ask_again/2)

    {calls, write_counts(state)}
  end

  @doc """
  Deletes the names and memberships of other nodes, after this node has left, and those names of its own whose work the others now begin.
  """
  @spec left(struct) :: struct
  def left(state) do
    state = lose_work(state)

    # The owner of a claim is a tuple.
    others = [{:is_atom, :"$3"}, {:"=/=", :"$3", node()}]
    names = [{{{:"$1", :"$2"}, :_, :_, :"$3"}, others, [{{:"$3", {{:"$1", :"$2"}}}}]}]
    memberships = [{{:"$1", :_, :"$3"}, others, [{{:"$3", :"$1"}}]}]

    [names, memberships] =
      for {table, rows} <- [{state.cluster, names}, {state.groups, memberships}],
          do: table |> :ets.select(rows) |> Enum.group_by(&elem(&1, 0), &elem(&1, 1))

    memberships =
      Map.new(memberships, fn {owner, keys} -> {owner, Enum.map(keys, &Key.to_name/1)} end)

    owners = Map.keys(Map.merge(names, memberships))

    change(
      state,
      for(
        owner <- owners,
        do: {:purged, owner, nil, :left, names[owner] || [], memberships[owner] || []}
      )
    )
  end

  # Without voters, a node runs a singleton or a partition for as long as one of its processes has the name. Now nodes that may take it
  # begin it, and nobody else tells these processes that they must stop.
  defp lose_work(state) do
    own =
      for name <- [{:tiebeam, :singleton, :_}, {:tiebeam, :ring, :_, :_}],
          do: {{{:default, name}, :_, :_, node()}, [], [:"$_"]}

    work = Enum.group_by(:ets.select(state.cluster, own), &task_of/1)

    for {{kind, task}, rows} <- work,
        Manager.elsewhere?(state.cluster, kind, task),
        {{scope, name} = key, pid, _, _} <- rows,
        reduce: state do
      state ->
        :ets.delete(state.cluster, key)
        notify(state, pid, {:lost, scope, name, nil})
        unregistered(state, scope, name, pid, :left)
    end
  end

  defp task_of({{_scope, name}, _pid, _meta, _owner}), do: {elem(name, 1), elem(name, 2)}

  # Returns the requests for the entries for which this node is the authority, each with the name that the process loses if it is refused.
  defp requests(rows, memberships, members) do
    own? = fn pid, owner -> owner == node() or node(pid) == node() end

    names =
      for {{scope, name}, pid, meta, owner} <- rows, own?.(pid, owner) do
        {on_conflict, resolve} =
          case owner do
            {:claim, _caller, on_conflict} -> {on_conflict, nil}
            _node -> choice(members, pid, scope, name)
          end

        {:ok, request} =
          Request.new(:register, scope, name, pid, meta,
            on_conflict: on_conflict,
            resolve: resolve
          )

        {{scope, name, pid, on_conflict}, request}
      end

    groups =
      for {{scope, group, pid}, meta, owner} <- memberships, own?.(pid, owner) do
        {:ok, request} = Request.new(:join, scope, group, pid, meta)
        {nil, request}
      end

    guests =
      for {_key, request} <- :ets.match_object(members, {{:guest, :_, :_, :_}, :_}),
          do: {nil, request}

    names ++ groups ++ guests
  end

  @doc """
  Remembers that a process of another node is in a group through this one, or forgets it. The next server after a crash needs that: the
  process may be in the group through several members, and the table of groups shows only one of them.
  """
  @spec note_guest(struct, request :: tuple) :: boolean
  def note_guest(state, {:registry, {:join, scope, group, pid, _meta}, _, _, _} = request)
      when node(pid) != node(),
      do: :ets.insert(state.members, {{:guest, pid, scope, group}, request})

  def note_guest(state, {:registry, {:leave, scope, group, pid}, _, _, _}),
    do: :ets.delete(state.members, {:guest, pid, scope, group})

  def note_guest(_state, _request), do: true

  defp ask_again({lost, {:registry, _command, pid, choice, row} = request}, state) do
    case prepare(state, pid, choice) do
      {:ok, state} -> {[{{:again, lost, row}, Request.command(request)}], state}
      {:error, _reason} -> {[], state}
    end
  end

  @doc "Forgets a process that has ended and was no holder of names; returns `nil` if the monitor is not of this part."
  @spec ended(struct, monitor :: reference, pid) :: struct | nil
  def ended(%{verdicts: verdicts} = state, monitor, _pid) when is_map_key(verdicts, monitor),
    do: %{state | verdicts: Verdicts.ended(verdicts, monitor)}

  def ended(state, monitor, pid) do
    with %{} = audience <- Audience.ended(state.audience, monitor, pid),
         do: %{state | audience: audience}
  end

  # ---- events for the core

  @doc """
  Takes the claims with which `messages` begin. Returns their events in front of the `earlier` ones of this turn, and the other messages.
  """
  @spec claims([term], struct, [Native.event()]) :: {[Native.event()], rest :: [term], struct}
  def claims(messages, state, earlier), do: claims(messages, state, earlier, [])

  defp claims(
         [{:claim, counter, row, command} | rest],
         %{claims: %{counter: counter}} = state,
         events,
         pids
       ) do
    choose(state, elem(row, 1), Claim.choice(row, command))
    claims(rest, state, [{:claimed, row, command} | events], [elem(row, 1) | pids])
  end

  defp claims(rest, state, events, pids) do
    claims = %{state.claims | taken: state.claims.taken + length(pids)}
    {events, rest, %{state | holders: Holders.add_local(state.holders, pids), claims: claims}}
  end

  @doc """
  Returns the events of the core for a message, or the call that the core must answer; `nil` if the message is not about names and groups.
  `earlier` are the events of this turn so far.
  """
  @spec event(term, struct, [Native.event()]) ::
          {[Native.event()], struct} | {:ask, Calls.asked(), Native.command(), struct} | nil
  def event(
        {:checked, from, {:registry, command, pid, choice, entry} = request} = message,
        state,
        earlier
      ) do
    with nil <- under_way(state, entry, earlier),
         :ok <- current(state, command, entry, earlier),
         {:ok, state} <- prepare(state, pid, choice) do
      {:ask, {from, request}, Request.command(request), state}
    else
      {:claimed_by, caller} ->
        Claim.put_off(state.claims, message, caller)
        {[], state}

      error ->
        Calls.send_reply(from, error)
        {[], state}
    end
  end

  def event({:put_off, counter, dead?, request}, %{claims: %{counter: counter}} = state, earlier) do
    {:checked, _from, {:registry, _command, _pid, _choice, entry}} = request

    if dead? and under_way(state, entry, earlier) != nil,
      do: Claim.drop(state.claims, elem(entry, 0))

    event(request, state, earlier)
  end

  def event({:exited, watcher, pids}, %{holders: %{watcher: watcher}} = state, _earlier),
    do: Enum.map_reduce(pids, state, &exited/2)

  def event({:DOWN, _monitor, :process, pid, _reason}, state, _earlier) when is_pid(pid) do
    {event, state} = exited(pid, state)
    {[event], state}
  end

  def event({:resolved, id, keep}, state, _earlier)
      when is_integer(id) and keep in [:older, :younger, :neither],
      do: {[{:resolved, id, keep}], state}

  def event(_message, _state, _earlier), do: nil

  # Returns the claim of this name that the core has not been told of yet, if there is one.
  defp under_way(_state, nil, _earlier), do: nil

  defp under_way(state, entry, earlier) do
    key = elem(entry, 0)

    with {:claimed_by, caller} <- Claim.under_way(state.claims, key) do
      arrived? = Enum.any?(earlier, &match?({:claimed, {^key, _pid, _meta, _node}, _command}, &1))
      if arrived?, do: nil, else: {:claimed_by, caller}
    end
  end

  # A conditional update is stale if the metadata has changed, or is about to change in this turn.
  defp current(state, {:update, scope, name, _meta}, {key, {:ok, expected}}, earlier) do
    pending? =
      Enum.any?(earlier, fn
        {:asked, _call, command} when tuple_size(command) > 3 ->
          elem(command, 1) == scope and elem(command, 2) == name

        _event ->
          false
      end)

    unchanged? = match?([{_key, _pid, ^expected, _owner}], :ets.lookup(state.cluster, key))
    if unchanged? and not pending?, do: :ok, else: {:error, :stale}
  end

  defp current(_state, _command, _entry, _earlier), do: :ok

  # Stores the choice about conflicts, and watches the process that a request is about.
  defp prepare(state, pid, choice) do
    with {:ok, holders} <- Holders.add(state.holders, pid) do
      choose(state, pid, choice)
      {:ok, %{state | holders: holders}}
    end
  end

  defp choose(_state, _pid, nil), do: true

  defp choose(state, pid, {scope, name, on_conflict, resolve}),
    do:
      :ets.insert(
        state.members,
        {{:choice, pid, scope, Key.from_name(name)}, on_conflict, resolve}
      )

  defp exited(pid, state) do
    :ets.match_delete(state.members, {{:choice, pid, :_, :_}, :_, :_})
    :ets.match_delete(state.members, {{:guest, pid, :_, :_}, :_})
    {{:exited, Codec.encode(pid)}, %{state | holders: Holders.ended(state.holders, pid)}}
  end

  # ---- changes of the tables

  @doc "Carries out changes of the table, in order."
  @spec change(struct, [Native.change()]) :: struct
  def change(state, changes) do
    changes = Enum.reject(changes, &reserved?/1)
    state = changes |> keep_rows() |> apply_changes(state) |> tell_managers()
    measure(state.reporter, changes)
    state
  end

  # Here the names of `:strong` are those on which the group has agreed, and those of `:global` are OTP's. Rust nodes of earlier releases may
  # have ordinary scopes that are called so.
  defp reserved?({:purged, _node, _creation, _why, _names, _memberships}), do: false

  defp reserved?(change) do
    scope = with {scope, _name} <- elem(elem(change, 1), 0), do: scope
    scope in [:strong, :global]
  end

  # Callers take names that have no row. So a name that is freed and registered again in one run of changes must not be without a row in
  # between: the change that frees it becomes `:passed_on`, and writes the next row at once.
  defp keep_rows(changes) do
    if Enum.any?(changes, &match?({:unregistered, _key, _pid, _why}, &1)),
      do: changes |> List.foldr({[], %{}}, &keep_row/2) |> elem(0),
      else: changes
  end

  defp keep_row(
         {:registered, {{_scope, _name} = key, _pid, _meta, _node} = row} = change,
         {changes, next}
       ),
       do: {[change | changes], Map.put(next, key, row)}

  defp keep_row({:unregistered, {scope, name}, pid, why} = change, {changes, next})
       when next != %{} do
    with {:ok, name} <- Codec.decode(name),
         {:ok, pid} <- Codec.decode(pid),
         {row, next} when row != nil <- Map.pop(next, {scope, name}) do
      {[{:passed_on, row, pid, why} | changes], next}
    else
      _ -> {[change | changes], next}
    end
  end

  defp keep_row(change, {changes, next}), do: {[change | changes], next}

  # A row is written before anyone is told of it. Rows are written one by one: a list would lock the whole table against callers.
  defp apply_changes([], state), do: write_counts(state)

  defp apply_changes(
         [{:registered, {{scope, _name}, _pid, _meta, _node}} = first | others] = changes,
         state
       ) do
    case write_unwatched(changes, scope, state, 0) do
      {_rest, 0} -> apply_changes(others, apply_change(first, state))
      {rest, written} -> apply_changes(rest, count(state, scope, written))
    end
  end

  defp apply_changes([change | rest], state), do: apply_changes(rest, apply_change(change, state))

  # Most changes are new names that nobody watches. Writes those of one scope with which the changes begin, and counts them.
  defp write_unwatched(
         [{:registered, {{scope, name} = key, _, _, _} = row} | rest] = changes,
         scope,
         state,
         written
       )
       when not is_placed(name) do
    if Audience.awaits?(state.audience, key) do
      {changes, written}
    else
      :ets.insert(state.cluster, row)
      write_unwatched(rest, scope, state, written + 1)
    end
  end

  defp write_unwatched(changes, _scope, _state, written), do: {changes, written}

  defp apply_change({what, entry}, state) when what in [:registered, :updated] do
    case row(entry) do
      {{scope, name}, pid, meta, _node} = row ->
        :ets.insert(state.cluster, row)
        state = if what == :registered, do: state |> count(scope, 1) |> placed(name), else: state
        tell(state, {what, scope, name, pid, meta})

      :error ->
        state
    end
  end

  defp apply_change({:replaced, entry, was}, state) do
    with {{scope, name}, pid, meta, _node} = row <- row(entry), {:ok, was} <- Codec.decode(was) do
      :ets.insert(state.cluster, row)
      state |> placed(name) |> tell({:replaced, scope, name, pid, meta, was})
    else
      :error -> state
    end
  end

  defp apply_change({what, entry}, state) when what in [:joined, :rejoined] do
    case row(entry) do
      {{scope, group}, pid, meta, node} ->
        :ets.insert(state.groups, {{scope, Key.from_name(group), pid}, meta, node})
        state |> placed(group) |> tell({what, scope, group, pid, meta})

      :error ->
        state
    end
  end

  defp apply_change({:unregistered, {scope, name}, pid, why}, state) do
    with {:ok, name} <- Codec.decode(name), {:ok, pid} <- Codec.decode(pid) do
      :ets.delete(state.cluster, {scope, name})
      unregistered(state, scope, name, pid, why)
    else
      :error -> state
    end
  end

  defp apply_change({:passed_on, {{scope, name}, _pid, _meta, _node} = row, pid, why}, state) do
    :ets.insert(state.cluster, row)
    unregistered(state, scope, name, pid, why)
  end

  defp apply_change({:left, {scope, group}, pid, why}, state) do
    with {:ok, group} <- Codec.decode(group), {:ok, pid} <- Codec.decode(pid) do
      :ets.delete(state.groups, {scope, Key.from_name(group), pid})
      state |> placed(group) |> tell({:left, scope, group, pid, why})
    else
      :error -> state
    end
  end

  defp apply_change({:purged, node, _creation, why, keys, memberships}, state),
    do: purge(state, node, why, keys, memberships)

  defp unregistered(state, scope, name, pid, why) do
    # A process that lost its name may be waiting for it, so its choice stays.
    if why != :lost, do: :ets.delete(state.members, {:choice, pid, scope, Key.from_name(name)})
    state |> count(scope, -1) |> placed(name) |> tell({:unregistered, scope, name, pid, why})
  end

  # Returns the row that the NIF has decoded, or decodes the entry here.
  defp row({{_scope, _name}, _pid, _meta, _node} = row), do: row

  defp row({scope, name, pid, meta, node}) do
    with {:ok, name} <- Codec.decode(name),
         {:ok, pid} when is_pid(pid) <- Codec.decode(pid),
         {:ok, meta} <- Codec.decode(meta) do
      {{scope, name}, pid, meta, node}
    else
      _ -> :error
    end
  end

  # The core knows the entries of the node, so no search through the whole table is needed. Rows of other owners stay.
  defp purge(state, node, why, names, memberships) do
    began = System.monotonic_time()

    names =
      for {scope, name} = key <- names,
          [{_key, pid, _meta, ^node}] <- [:ets.lookup(state.cluster, key)] do
        :ets.delete(state.cluster, key)
        {scope, name, pid}
      end

    groups =
      for {scope, group, pid} = membership <- memberships,
          [{key, _meta, ^node}] <- [:ets.lookup(state.groups, {scope, Key.from_name(group), pid})] do
        :ets.delete(state.groups, key)
        membership
      end

    state =
      Enum.reduce(names, state, fn {scope, name, pid}, state ->
        state |> count(scope, -1) |> tell({:unregistered, scope, name, pid, why})
      end)

    state =
      Enum.reduce(groups, state, fn {scope, group, pid}, state ->
        state |> placed(group) |> tell({:left, scope, group, pid, why})
      end)

    duration = System.monotonic_time() - began
    measurements = %{names: length(names), memberships: length(groups), duration: duration}

    Reporter.measure(state.reporter, [:registry, :purge], measurements, %{node: node, reason: why})

    state
  end

  defp tell(state, event), do: %{state | audience: Audience.tell(state.audience, event)}

  # Notes that the managers must be told of a change, once the rows are written.
  defp placed(state, name) when is_placed(name), do: %{state | placed?: true}
  defp placed(state, _name), do: state

  defp tell_managers(%{placed?: false} = state), do: state

  defp tell_managers(state) do
    Table.Managers.notify_all(state.members)
    %{state | placed?: false}
  end

  defp count(state, scope, by) do
    counts = Map.update(state.counts, scope, by, &(&1 + by))
    counted = if scope in state.counted, do: state.counted, else: [scope | state.counted]
    %{state | counts: counts, counted: counted}
  end

  defp write_counts(%{counted: []} = state), do: state

  defp write_counts(state) do
    for scope <- state.counted,
        do: :ets.insert(state.cluster, {{scope}, Map.fetch!(state.counts, scope)})

    %{state | counted: []}
  end

  defp measure(%{telemetry?: false}, _changes), do: :ok

  defp measure(reporter, changes) do
    for {change, count} <- Enum.frequencies_by(changes, &elem(&1, 0)),
        change in [:registered, :updated, :unregistered, :joined, :left],
        do: Reporter.measure(reporter, [:registry, change], %{count: count}, %{})

    :ok
  end

  # ---- conflicts

  @doc "Does what the core wants of processes with the same name."
  @spec act(tuple, struct) :: struct
  def act({:lost, {scope, name}, pid, kept, on_conflict}, state) do
    with {:ok, name} <- Codec.decode(name),
         {:ok, pid} <- Codec.decode(pid),
         {:ok, kept} <- if(kept, do: Codec.decode(kept), else: {:ok, nil}),
         do: lost(state, {scope, name, pid, on_conflict}, kept)

    state
  end

  # The process waited for its name, and has it again.
  def act({:promoted, {scope, name}, pid}, state) do
    with {:ok, name} <- Codec.decode(name), {:ok, pid} <- Codec.decode(pid) do
      notify(state, pid, {:promoted, scope, name})
    end

    state
  end

  def act(
        {:resolve, id, {scope, name, older, older_meta, _}, {_, _, younger, younger_meta, _}},
        state
      ) do
    with {:ok, name} <- Codec.decode(name),
         {:ok, older} <- Codec.decode(older),
         {:ok, younger} <- Codec.decode(younger),
         {:ok, older_meta} <- Codec.decode(older_meta),
         {:ok, younger_meta} <- Codec.decode(younger_meta),
         {_on_conflict, {module, function}} <- choice(state.members, older, scope, name) do
      resolve = fn ->
        apply(module, function, [scope, name, {older, older_meta}, {younger, younger_meta}])
      end

      %{state | verdicts: Verdicts.ask(state.verdicts, id, resolve, older, younger)}
    else
      _ -> state
    end
  end

  @doc "Takes back a claim that the core refused, and tells its process."
  @spec unclaimed(struct, Native.row(), Native.answer()) :: struct
  def unclaimed(state, {{scope, name}, pid, _meta, _node} = row, answer) do
    Claim.refuse(state.claims, row)
    {on_conflict, _resolve} = choice(state.members, pid, scope, name)
    lost(state, {scope, name, pid, on_conflict}, Calls.holder(answer))
    state
  end

  @doc "Handles the core's answer to a call of `restart/1`."
  @spec answered(struct, Calls.asked(), Native.answer()) :: :ok
  # Another process got the name while it was missing from this node's table.
  def answered(state, {:again, lost, _row}, answer) when lost != nil and answer != :done,
    do: lost(state, lost, Calls.holder(answer))

  def answered(_state, {:again, _lost, _row}, _answer), do: :ok

  # A process has lost its name; `kept` is the process that has it now.
  defp lost(state, {scope, name, pid, on_conflict}, kept) do
    if on_conflict == :exit,
      do: Loser.stop(state.cluster, pid, name, kept),
      else: notify(state, pid, {:lost, scope, name, kept})

    metadata = %{scope: scope, name: name, pid: pid, kept: kept}
    Reporter.measure(state.reporter, [:registry, :conflict], %{count: 1}, metadata)
  end

  defp notify(state, pid, event) do
    :erlang.send(pid, {:tiebeam, state.cluster, event}, [:noconnect, :nosuspend])
    :ok
  end

  defp choice(members, pid, scope, name) do
    case :ets.lookup(members, {:choice, pid, scope, Key.from_name(name)}) do
      [{_key, on_conflict, resolve}] -> {on_conflict, resolve}
      [] -> {:notify, nil}
    end
  end
end
