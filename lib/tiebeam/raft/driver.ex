defmodule Tiebeam.Raft.Driver do
  @moduledoc false
  # The Raft part of `Tiebeam.Server`, which runs in the server process. It updates the tables,
  # notifies subscribers, and passes writes to the store process and claims to the watchdog.
  #
  # Keys and values stay encoded, and readers decode them. Claim names and holders are decoded
  # once, here.

  alias Tiebeam.{Codec, Error, Native, Options, Server, Table}
  alias Tiebeam.Raft.{Leases, RemoteRequest, StaleNames, Store, Subscribers, Watchdog, Watches}
  alias Tiebeam.Registry.Key
  alias Tiebeam.Registry.Events.UnsentEvents
  alias Tiebeam.Server.Reporter
  alias Tiebeam.Table.Counts

  # - `store` - the store process.
  # - `instance_id` - the store's reference for the current core instance.
  # - `issued`, `written` - the tokens of the last issued write and the last persisted one.
  # - `token_floor` - the value in the table, or `nil` before this server has written one.
  # - `in_flight` - counts pending remote requests.
  # - `guards` - the processes that run work under the lease, with their monitors.
  # - `changed` - name changes not yet sent to subscribers.
  # - `stale_names?` - whether the table may have rows of `StaleNames`.
  @enforce_keys [
    :cluster,
    :raft_table,
    :members,
    :reporter,
    :store,
    :leases,
    :in_flight,
    :enabled?,
    :subscribers,
    :watches
  ]
  defstruct @enforce_keys ++
              [:instance_id, :token_floor, issued: 0, written: 0, origin: 0, stopped?: false] ++
              [guards: %{}, changed: [], stale_names?: false]

  @typedoc "The notices for the log and telemetry."
  @type notice ::
          {:leader, node | nil, term :: non_neg_integer}
          | {:foreign_group, node}
          | {:old_copy, node, missing :: non_neg_integer}
          | {:group_stopped, String.t()}
          | {:group, Tiebeam.group_condition(), String.t()}

  @spec new(Options.t(), struct) :: struct
  def new(options, reporter) do
    %__MODULE__{
      cluster: options.name,
      raft_table: Table.raft_of(options.name),
      members: Table.members_of(options.name),
      reporter: reporter,
      store: if(options.data_dir != :memory, do: Store.process(options.name)),
      leases: Leases.new(options.name, Watchdog.process(options.name)),
      in_flight: RemoteRequest.new_counter(),
      enabled?: Options.leadership?(options),
      subscribers: Server.Subscribers.new(options, :leader_subscriber),
      watches: Watches.new(options.name, reporter)
    }
  end

  @doc """
  Prepares for a new core, created at the time `origin` (`Tiebeam.Native.now/0`). The caller
  must revoke what the previous core granted, unless the new one inherits it.

  Raises `Tiebeam.Error` if the store cannot be read.
  """
  def restart(state, settings, origin) do
    state = %{
      revoke_lease(state)
      | origin: origin,
        instance_id: nil,
        issued: 0,
        written: 0,
        stopped?: false
    }

    state = %{state | watches: Watches.restart(state.watches)}
    state = %{state | stale_names?: StaleNames.clear_table(state.raft_table)}
    :ets.delete(state.cluster, :raft_members)
    :ets.delete(state.cluster, :lagging)

    state = put_leader(state, nil, 0)
    if state.enabled?, do: :ets.insert(state.cluster, {:readiness, :founding})

    if state.enabled? and settings.leadership.durable,
      do: load(state, settings),
      else: {settings, state}
  end

  defp load(state, settings) do
    case Store.load(state.store, settings.node, settings.cluster, Options.new_member_id()) do
      {:ok, instance_id, loaded} ->
        {put_in(settings.leadership.stored, loaded), %{state | instance_id: instance_id}}

      {:error, reason} ->
        raise Error, reason: {:store, reason}
    end
  end

  @doc "Returns whether the store process has exited, which stops the server too."
  def store_exited?(state), do: state.store != nil and Process.whereis(state.store) == nil

  @doc "Returns whether Raft is unconfigured or stopped on this node."
  def stopped?(state), do: not state.enabled? or state.stopped?

  @doc """
  Revokes all local claims, because the server is exiting or the node is leaving. Holders are
  notified before the Raft group, which may reassign the claims immediately.
  """
  def abandon_claims(state) do
    Watchdog.revoke(state.leases)

    for kind <- [:lock, :singleton, :name],
        pattern <- [{kind, :"$1"}, {:unlisted, {kind, :"$1"}}],
        [key, token, pid] <- :ets.match(state.raft_table, {pattern, :"$2", :"$3", :_}),
        is_pid(pid) and node(pid) == node(),
        reduce: revoke_lease(state),
        do: (state -> remove_claim(state, kind, Key.to_name(key), token))
  end

  # ---- calls and processes

  @doc "Handles a call that does not involve the core. Returns `nil` for any other call."
  @spec call(struct, request :: term, GenServer.from()) :: {:reply, term, struct} | nil
  def call(state, {:guard_lease, term}, {caller, _tag}) when node(caller) == node() do
    {reply, state} = guard(state, caller, term)
    {:reply, reply, state}
  end

  def call(%{enabled?: false} = state, {:subscribe_leader, pid}, _from) when is_pid(pid),
    do: {:reply, {:error, :no_group}, state}

  def call(state, {:subscribe_leader, pid}, _from) when is_pid(pid) do
    {reply, subscribers} = Subscribers.add(state.subscribers, pid)
    {:reply, reply, %{state | subscribers: subscribers}}
  end

  def call(state, {:unsubscribe_leader, pid}, _from) when is_pid(pid),
    do: {:reply, :ok, %{state | subscribers: Server.Subscribers.remove(state.subscribers, pid)}}

  def call(_state, _request, _from), do: nil

  # The process gets `{:tiebeam_guard, :lost}` when the lease of `term` ends.
  defp guard(state, pid, term) do
    with {^term, expires_at} <- Table.Raft.lease(state.cluster),
         true <- Native.now() < expires_at do
      {:ok, %{state | guards: Map.put(state.guards, pid, Process.monitor(pid))}}
    else
      _ -> {:lost, state}
    end
  end

  defp revoke_lease(state) do
    :ets.delete(state.cluster, :lease)

    for {pid, monitor} <- state.guards do
      send(pid, {:tiebeam_guard, :lost})
      Process.demonitor(monitor)
    end

    %{state | guards: %{}}
  end

  @doc """
  Handles a process exit. Returns the command for the core, if any, or `nil` for an unknown
  monitor.
  """
  @spec handle_down(struct, monitor :: reference, pid) :: {command :: term, struct} | nil
  def handle_down(%{subscribers: subscribers, guards: guards} = state, monitor, pid) do
    case {Watches.handle_down(state.watches, monitor, pid), subscribers.remote, guards} do
      {{command, watches}, _, _} ->
        {command, %{state | watches: watches}}

      {nil, %{^pid => {^monitor, _missed}}, _} ->
        {nil, %{state | subscribers: Server.Subscribers.remove(subscribers, pid)}}

      {nil, _, %{^pid => ^monitor}} ->
        {nil, %{state | guards: Map.delete(guards, pid)}}

      _other ->
        nil
    end
  end

  @doc """
  Returns the events that must precede a claim request: the exit of the current holder, if it is a
  dead local process. A successor's request can overtake the `:DOWN` message.
  """
  @spec preceding_events(struct, command :: term) :: [Native.event()]
  def preceding_events(state, {:acquire, kind, name, _value, _ttl, _pid, _wait}) do
    with {:ok, name} <- Codec.decode(name),
         [{_key, _token, pid, _meta}] when is_pid(pid) <-
           :ets.lookup(state.raft_table, {kind, Key.from_name(name)}),
         true <- Tiebeam.Registry.Reads.Listing.exited?(pid) do
      [{:exited, Codec.encode(pid)}]
    else
      _ -> []
    end
  end

  def preceding_events(state, {:with, command, _options}), do: preceding_events(state, command)
  def preceding_events(_state, _command), do: []

  # ---- effects from the core

  @doc "Passes a write to the store process. Returns `:done` with in-memory storage."
  def persist(%{instance_id: nil}, _token, _pending), do: :done

  def persist(state, token, pending) do
    Store.write(state.store, state.instance_id, token, pending)
    {:later, %{state | issued: token}}
  end

  @doc "Records the store's reply."
  def persisted(state, {:persisted, token}), do: %{state | written: token}
  def persisted(state, {:unpersisted, _reason}), do: state

  @doc """
  Returns whether a write can be batched into the next step, because two disk writes are already
  in flight.
  """
  def batch?(%{issued: issued, written: written}, _command) when issued - written < 2, do: false
  def batch?(_state, {:put, _key, _value, _expect}), do: true
  def batch?(_state, {:delete, _key, _expect}), do: true
  def batch?(state, {:with, command, _options}), do: batch?(state, command)
  def batch?(_state, _command), do: false

  @doc "Applies a Raft report to the tables, subscribers and logs."
  def perform(state, {:row, {:put, key, revision, value}}) do
    Counts.put_key(state.raft_table, key, value)
    :ets.insert(state.raft_table, {{:key, key}, revision, value})
    state
  end

  def perform(state, {:row, {:deleted, key}}) do
    Counts.put_key(state.raft_table, key, nil)
    :ets.delete(state.raft_table, {:key, key})
    state
  end

  def perform(state, {:row, {:claimed, kind, name, token, value}}) do
    with {:ok, name} <- Codec.decode(name) do
      {pid, meta} = holder(value)

      state =
        if state.stale_names? and kind == :name,
          do: add_changes(state, StaleNames.claimed(state.raft_table, name, token, pid)),
          else: state

      change =
        case :ets.lookup(state.raft_table, {kind, Key.from_name(name)}) do
          [{_key, ^token, _pid, last}] ->
            if kind == :name and is_pid(pid),
              do: UnsentEvents.put(state.members, {:updated, :strong, name, pid, meta}, last)

            :updated

          _ ->
            :registered
        end

      :ets.insert(state.raft_table, {{kind, Key.from_name(name)}, token, pid, meta})
      changed(state, kind, name, {change, pid, meta})
    else
      _ -> state
    end
  end

  def perform(state, {:row, {:freed, kind, name, token}}) do
    # Another process may already have the claim, under another token.
    case Codec.decode(name) do
      {:ok, name} -> remove_claim(state, kind, name, token)
      :error -> state
    end
  end

  def perform(state, :caught_up),
    do: add_changes(%{state | stale_names?: false}, StaleNames.take(state.raft_table))

  def perform(state, {:led, term, leader}), do: put_leader(state, leader, term)
  def perform(state, {:lease, _term, nil}), do: revoke_lease(state)

  def perform(state, {:lease, term, expires_at}) do
    state =
      case Table.Raft.lease(state.cluster) do
        {other, _expires_at} when other != term -> revoke_lease(state)
        _ -> state
      end

    :ets.insert(state.cluster, {:lease, term, expires_at + state.origin})
    state
  end

  def perform(%{cluster: cluster} = state, {:session_lease, session, expires_at, floor}) do
    if floor != state.token_floor, do: :ets.insert(cluster, {:token_floor, floor})
    row = {:session_lease, session, expires_at + state.origin, Table.process(cluster), self()}
    :ets.insert(cluster, row)
    %{state | token_floor: floor}
  end

  def perform(state, {:lagging, _lagging?} = row) do
    :ets.insert(state.cluster, row)
    Table.Managers.notify_all(state.members)
    state
  end

  def perform(state, {:leases, updates}) do
    Watchdog.update(state.leases, updates, state.origin)
    state
  end

  def perform(state, {status, _pid, kind, name, token} = report)
      when status in [:suspended, :resumed, :lost] do
    Watchdog.notify(state.leases, report)
    if status == :lost, do: perform(state, {:row, {:freed, kind, name, token}}), else: state
  end

  def perform(state, {:watched, id, key, value, revision}),
    do: %{state | watches: Watches.notify(state.watches, id, key, value, revision)}

  def perform(state, {:members, voters, learners}) do
    :ets.insert(state.cluster, {:raft_members, voters, learners})
    state
  end

  def perform(state, {:unwatched, ids}),
    do: %{state | watches: Watches.cancel(state.watches, ids)}

  def perform(state, {:readiness, readiness}) do
    # A node that starts over needs its contacts again.
    if readiness == :founding, do: send(self(), {:tiebeam_contacts, []})
    :ets.insert(state.cluster, {:readiness, readiness})
    state
  end

  def perform(state, {:foreign, node}) do
    Reporter.publish(state.reporter, {:foreign_group, node})
    state
  end

  def perform(state, {:old_copy, _node, _missing} = notice) do
    Reporter.publish(state.reporter, notice)
    state
  end

  def perform(state, {:stopped, reason, text}) do
    if reason != :left, do: Reporter.publish(state.reporter, {:group_stopped, text})
    # No more key changes will arrive.
    state = revoke_lease(%{state | stopped?: true, watches: Watches.restart(state.watches)})

    Server.Subscribers.notify_local(state.subscribers, {:stopped, reason})
    {_leader, term} = Table.Raft.leader(state.cluster)
    put_leader(state, nil, term)
  end

  @doc "Returns the name changes since the last call, oldest first."
  @spec changed(struct) :: {[{:registered | :updated | :unregistered, term, pid, term}], struct}
  def changed(%{changed: []} = state), do: {[], state}
  def changed(state), do: {Enum.reverse(state.changed), %{state | changed: []}}

  defp add_changes(state, changes), do: %{state | changed: Enum.reverse(changes, state.changed)}

  defp remove_claim(state, kind, name, token) do
    case Table.Raft.claim_rows(state.raft_table, {kind, Key.from_name(name)}, token) do
      [{_key, _token, pid, meta} | _] = rows ->
        # A new core reports the current holders again, but no release.
        if kind == :name and is_pid(pid),
          do: UnsentEvents.put(state.members, {:unregistered, :strong, name, pid, :freed}, meta)

        Enum.each(rows, &:ets.delete(state.raft_table, elem(&1, 0)))
        changed(state, kind, name, {:unregistered, pid, meta})

      [] ->
        state
    end
  end

  defp changed(state, kind, name, {change, pid, meta}) do
    notify_manager(state, kind, name)

    if kind == :name and is_pid(pid),
      do: %{state | changed: [{change, name, pid, meta} | state.changed]},
      else: state
  end

  defp holder(value) do
    case Codec.decode(value) do
      {:ok, {pid, meta}} when is_pid(pid) -> {pid, meta}
      _ -> {nil, nil}
    end
  end

  # Such a name is the claim for a ring or pool slot, so notify its manager.
  defp notify_manager(state, _claim, {kind, task, slot})
       when kind in [:ring, :pool] and is_integer(slot),
       do: Table.Managers.notify(state.members, kind, task)

  defp notify_manager(state, :singleton, name),
    do: Table.Managers.notify_concerned(state.members, name)

  defp notify_manager(_state, _kind, _name), do: :ok

  defp put_leader(state, leader, term) do
    case Table.Raft.leader(state.cluster) do
      {^leader, ^term} ->
        state

      {nil, _term} when leader == nil and term == 0 ->
        state

      _ ->
        :ets.insert(state.cluster, {:leader, leader, term})
        Table.Managers.notify_all(state.members)
        Reporter.publish(state.reporter, {:leader, leader, term})
        %{state | subscribers: Subscribers.notify(state.subscribers)}
    end
  end
end
