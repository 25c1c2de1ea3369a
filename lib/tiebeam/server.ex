defmodule Tiebeam.Server do
  @moduledoc false
  # The BEAM driver of the core: feeds it events and performs its effects, in order. All decisions
  # are made by the core.
  #
  # Each part of the core has its own driver module and state: `Tiebeam.Server.Membership`,
  # `Tiebeam.Registry.Driver` for names and groups, and `Tiebeam.Leadership.Driver` for Raft.
  #
  # Failure detection depends on how quickly this process replies, so it never blocks on another
  # process: sends neither connect nor suspend, blocking calls run in tasks, and log and telemetry
  # handlers run in `Tiebeam.Reporter`.
  #
  # It also serves requests from any node: see `Tiebeam.Server.Question`. Only local processes may
  # change the node's metadata or make it leave.

  use GenServer, shutdown: 23_000

  alias Tiebeam.{Codec, Connection, Error, Leadership, Member, Native, Options, Table}
  alias Tiebeam.Leadership.{Followers, Watches}
  alias Tiebeam.Registry.{Audience, Backpressure, Claim, Driver, Holders, Verdicts}
  alias Tiebeam.Server.{Calls, Connections, Contacts, Core, Mailbox, Membership, Question}

  # Maximum time that a stopping server waits for the Raft group, in microseconds. The core needs
  # up to 20 s, and the supervisor waits longer.
  @farewell 21_000_000

  # Refresh interval of the round-trip times, health and metrics in the table, in microseconds.
  # All other values are written when they change.
  @refresh 1_000_000

  # Maximum batching delay for key writes, in milliseconds, as in the core.
  @gather 5

  # `membership`, `names` and `group` are the states of the three driver modules. `refreshed` is
  # the time of the last table refresh. `caused` holds follow-up events produced by the core's
  # effects, and `gathered` the key writes batched for the next turn, newest first.
  @enforce_keys [:options, :membership, :names, :group]
  defstruct @enforce_keys ++ [:core, calls: %Calls{}, refreshed: 0, caused: [], gathered: []]

  @spec start_link({Options.t(), struct}) :: {:ok, pid} | {:error, Error.t() | term}
  def start_link({options, _reporter} = argument) do
    with {:error, {:already_started, pid}} <-
           GenServer.start_link(__MODULE__, argument, name: options.process) do
      {:error, %Error{reason: {:process_taken, options.process, pid}}}
    end
  end

  @impl true
  def init({options, reporter}) do
    # `terminate/2` must run to leave gracefully. Linked tasks exit with this process, but their
    # exits must not stop it.
    Process.flag(:trap_exit, true)

    # This process replies to probes, so it must not queue behind others. `:max` is reserved for
    # the VM.
    Process.flag(:priority, :high)

    Table.Config.put_server(options.name)

    state = %__MODULE__{
      options: options,
      membership: Membership.new(options, reporter),
      names: Driver.new(options.name, reporter),
      group: Leadership.Driver.new(options, reporter)
    }

    {:ok, start_core(state)}
  rescue
    # The disk cannot be read.
    error in Error -> {:stop, error}
  end

  # ---- calls

  @impl true
  def handle_call(request, from, state) do
    with {:reply, reply, state} <- call(request, from, state) do
      Calls.send_reply(from, reply)
      {:noreply, state}
    end
  end

  defp call(:members, _from, state), do: {:reply, Table.Members.list(state.options.name), state}

  defp call(vitals, _from, state) when vitals in [:health, :metrics] do
    state = if current?(state.core), do: state, else: start_core(state)
    {:reply, apply(Native, vitals, [state.core.cluster]), state}
  end

  defp call(:export, {caller, _tag}, state) when node(caller) == node() do
    backup = current?(state.core) && Native.backup_export(state.core.cluster)
    {:reply, if(backup, do: {:ok, backup}, else: {:error, :no_quorum}), state}
  end

  defp call(:leave, {caller, _tag} = from, state) when node(caller) == node() do
    ask(tell_names(%{state | group: Leadership.Driver.give_up(state.group)}), from, :leave)
  end

  defp call({command, bytes} = asked, {caller, _tag} = from, state)
       when command in [:set_metadata, :broadcast] and is_binary(bytes) and node(caller) == node(),
       do: ask(state, from, asked)

  # For local callers only: the request, with the data that the tables need.
  defp call({:registry, _command, _pid, _choice, _entry} = request, from, state) do
    batch(state, [{:"$gen_call", from, request}])
  end

  # The caller's earlier claims have all been received by now.
  defp call(:settle, {caller, _tag}, state) when node(caller) == node(), do: {:reply, :ok, state}

  # For local callers only. The process that the command refers to is monitored.
  defp call({:leadership, command, _timeout, _pid} = request, {caller, _tag} = from, state)
       when node(caller) == node() do
    message = {:"$gen_call", from, request}

    # A turn costs as much as many writes, so batch them until the next one, which the store's
    # reply or any other message triggers.
    if Leadership.Driver.gathers?(state.group, command) do
      if state.gathered == [], do: Process.send_after(self(), :gathered, @gather)
      {:noreply, %{state | gathered: [message | state.gathered]}}
    else
      batch(state, [message])
    end
  end

  defp call(request, from, state) do
    cond do
      handled = Membership.call(state.membership, request, from) ->
        reply(handled, &%{state | membership: &1})

      handled = Leadership.Driver.call(state.group, request, from) ->
        reply(handled, &%{state | group: &1})

      handled = Audience.call(state.names.audience, request, from) ->
        reply(handled, &put_in(state.names.audience, &1))

      true ->
        answer(request, from, state)
    end
  end

  defp reply({:reply, reply, part}, put), do: {:reply, reply, put.(part)}
  defp reply({:noreply, part}, put), do: {:noreply, put.(part)}

  # Requests from any node. An unknown request from a newer release must not crash the server.
  defp answer(request, from, state) do
    case Question.answer(request, from, state.options.name, state.group.waiting) do
      {:reply, reply} -> {:reply, reply, state}
      {:ask, request} -> batch(state, [{:checked, from, request}])
      :later -> {:noreply, state}
    end
  end

  @impl true
  def handle_cast(_request, state), do: {:noreply, state}

  # ---- messages

  @impl true
  def handle_info({:timeout, timer, :wake}, %{core: %{timer: {_deadline, timer}}} = state) do
    batch(%{state | core: Core.woken(state.core)}, [])
  end

  def handle_info({task, result}, state)
      when is_map_key(state.membership.connections.tasks, task),
      do:
        {:noreply, update_in(state.membership.connections, &Connections.ended(&1, task, result))}

  # Helpers restart alone, because a new server would lose this node's Raft session.
  def handle_info({:EXIT, pid, _reason}, state) when pid == state.names.holders.watcher,
    do: {:noreply, update_in(state.names.holders, &Holders.start_watcher/1)}

  def handle_info({:EXIT, pid, _reason}, state) when pid == state.membership.hosts,
    do: {:noreply, update_in(state.membership, &Membership.restart_hosts/1)}

  def handle_info({:DOWN, monitor, :process, pid, _reason} = message, state) when is_pid(pid) do
    cond do
      state.names.holders.guests[pid] == monitor ->
        batch(state, [message])

      names = Driver.ended(state.names, monitor, pid) ->
        {:noreply, %{state | names: names}}

      ended = Leadership.Driver.ended(state.group, monitor, pid) ->
        {command, group} = ended
        state = %{state | group: group}
        if command, do: ask(state, nil, {:leadership, command, 0}), else: {:noreply, state}

      true ->
        {:noreply, update_in(state.membership, &Membership.ended(&1, monitor, pid))}
    end
  end

  def handle_info({:tiebeam_contacts, contacts}, state) do
    if current?(state.core), do: Contacts.report(state.core, state.options, contacts)
    {:noreply, step(state, [])}
  end

  def handle_info(:purge, state), do: {:noreply, update_in(state.names, &Driver.continue_purge/1)}

  def handle_info({:tell_leader, pid}, state),
    do: {:noreply, update_in(state.group.followers, &Followers.tell_again(&1, pid))}

  def handle_info({:timeout, _timer, {:await, monitor}}, state),
    do: {:noreply, update_in(state.names.audience, &Audience.give_up(&1, monitor))}

  def handle_info({:timeout, _timer, {:verdict, monitor}}, state),
    do: {:noreply, update_in(state.names.verdicts, &Verdicts.expire(&1, monitor))}

  def handle_info(message, state), do: batch(state, [message])

  # ---- shutdown

  @impl true
  def terminate(reason, state) do
    # No graceful leave after a crash, because a new core is about to take over.
    state = if orderly?(reason), do: leave(state), else: state
    Leadership.Driver.give_up(state.group)
    Core.stop(state.core)
    :ok
  end

  # Waits until the Raft group has transferred this node's leadership and claims.
  defp leave(state) do
    {:noreply, state} = if state.gathered == [], do: {:noreply, state}, else: batch(state, [])
    state = %{state | group: Leadership.Driver.give_up(state.group)}
    {:noreply, state} = ask(state, nil, :leave)
    hand_over(state, Native.now() + @farewell)
  end

  defp hand_over(state, deadline) do
    left = div(deadline - Native.now(), 1000)
    wake = with {_deadline, timer} <- state.core.timer, do: timer

    if Leadership.Driver.stopped?(state.group) or left <= 0 do
      state
    else
      receive do
        {:timeout, ^wake, :wake} ->
          step(%{state | core: Core.woken(state.core)}, [])

        message ->
          {events, state} = events([message], state, [])
          step(state, events)
      after
        left -> state
      end
      |> hand_over(deadline)
    end
  end

  defp orderly?(:normal), do: true
  defp orderly?(:shutdown), do: true
  defp orderly?({:shutdown, _}), do: true
  defp orderly?(_reason), do: false

  # ---- the core

  # Creates a core under the current node name, and resubmits the previous core's pending calls.
  defp start_core(state) do
    membership = Membership.restart(state.membership)

    settings =
      Options.settings(%{state.options | metadata: Table.Config.metadata(state.options.name)})

    origin = Native.now()
    {settings, group} = Leadership.Driver.restart(state.group, settings, origin)
    core = Core.new(settings, origin)
    if state.core, do: Core.stop(state.core)
    {registrations, names} = Driver.restart(state.names)
    {unanswered, calls} = Calls.take(state.calls)

    state = %{
      state
      | core: core,
        membership: membership,
        names: names,
        group: group,
        calls: calls
    }

    {registered, state} =
      Enum.flat_map_reduce(registrations, state, fn {call, command}, state ->
        asked(state, call, command)
      end)

    # The older registration wins a name conflict, so the previous core's names are re-registered
    # with the start time of the first server.
    Native.set_wall_clock(core.cluster, 0, began(state))
    Contacts.start(core, state.options)
    state = turn(state, Membership.connected(membership) ++ [:woke | registered])
    state = update_in(state.names, &Driver.replayed/1)
    {asked, state} = Enum.flat_map_reduce(unanswered, state, &ask_again/2)
    state |> step(asked) |> refresh()
  end

  # The outcome of a pending Raft request is unknown.
  defp ask_again({_from, {:leadership, _command, _timeout}} = asked, state),
    do: {[], answered(asked, {:leadership, :unknown}, state)}

  defp ask_again({from, {:registry, _command, _pid, _choice, _entry} = request}, state),
    do: event({:checked, from, request}, state, [])

  defp ask_again({_from, command} = asked, state), do: asked(state, asked, command)

  defp ask(state, from, command) do
    {events, state} = asked(state, {from, command}, command)
    {:noreply, step(state, events)}
  end

  defp asked(state, asked, command) do
    {call, calls} = Calls.add(state.calls, asked)
    {[{:asked, call, command}], %{state | calls: calls}}
  end

  defp batch(state, messages) do
    messages =
      Mailbox.take(messages ++ state.gathered, state.membership.observations, state.names)

    {events, state} = events(messages, %{state | gathered: []}, [])
    state = if events == [] and state.core.timer != nil, do: state, else: step(state, events)
    claims = Claim.turn_ended(state.names.claims, state.core.cluster, length(messages))
    Backpressure.report(claims.counter)
    {:noreply, %{state | names: %{state.names | claims: claims}}}
  end

  defp step(%{core: core} = state, events) do
    if current?(core) do
      # The wall clock may be corrected, sometimes minutes after startup.
      Native.set_wall_clock(core.cluster, Native.now() - core.origin, wall_clock())
      turn(state, events)
    else
      # The events can be dropped: the new core rediscovers what they report.
      start_core(state)
    end
  end

  defp turn(state, events) do
    {core, state} = Core.turn(state.core, events, state, &carry_out/2)
    state = %{state | core: core}
    if Native.now() - state.refreshed >= @refresh, do: refresh(state), else: state
  end

  defp wall_clock, do: max(System.os_time(:microsecond), 0)

  # Returns the first server's start time in terms of the current wall clock, which may have been
  # wrong back then. If nothing is stored, this is the first server.
  defp began(state) do
    members = Table.members_of(state.options.name)

    # The first clock stops while the machine is suspended, and the second restarts with each new
    # NIF.
    now = [System.monotonic_time(:microsecond), Native.now()]
    :ets.insert_new(members, {{:option, :started}, now})
    ages = Enum.zip_with(now, :ets.lookup_element(members, {:option, :started}, 2), &-/2)
    max(wall_clock() - Enum.max(ages), 0)
  end

  # The core is replaced when distribution starts or stops, which changes the node name, or when a
  # release upgrade loads a different NIF.
  defp current?(core), do: core.node == node() and Native.current?(core.cluster)

  defp refresh(%{core: %{cluster: core}, options: %{name: name}} = state) do
    Table.Members.refresh(name, Native.view(core), Native.health(core), Native.metrics(core))
    names = %{state.names | claims: Claim.refresh(state.names.claims, core)}
    %{state | names: names, refreshed: Native.now()}
  end

  # ---- events for the core

  # Converts a turn's messages to core events. `earlier` holds the events so far, newest first.
  defp events([], state, earlier), do: {Enum.reverse(earlier), state}

  defp events([{:claim, counter, _row, _command} | _] = messages, state, earlier)
       when counter == state.names.claims.counter do
    {earlier, rest, names} = Driver.claims(messages, state.names, earlier)
    events(rest, %{state | names: names}, earlier)
  end

  defp events([message | rest], state, earlier) do
    {events, state} = event(message, state, earlier)
    events(rest, state, Enum.reverse(events, earlier))
  end

  # Converts a message to core events. Returns no events if it is not for the core.
  defp event({:"$gen_call", {caller, _tag} = from, request}, state, earlier) do
    # Only local callers validate their requests, so this form is rejected from other nodes.
    if node(caller) == node() do
      event({:checked, from, request}, state, earlier)
    else
      Calls.send_reply(from, {:error, :unknown_request})
      {[], state}
    end
  end

  defp event(
         {:checked, {caller, _tag} = from, {:leadership, command, timeout, pid}},
         state,
         _earlier
       ) do
    # Claim holders are monitored, like name holders.
    case Holders.add(state.names.holders, pid) do
      {:ok, holders} ->
        before = Leadership.Driver.before(state.group, command)
        {command, watches} = Watches.asked(state.group.watches, command, caller)
        command = {:leadership, command, timeout}
        state = put_in(put_in(state.names.holders, holders).group.watches, watches)
        {events, state} = asked(state, {from, command}, command)
        {before ++ events, state}

      error ->
        Calls.send_reply(from, error)
        {[], state}
    end
  end

  # Ignores store replies that were meant for a previous core.
  defp event({:tiebeam_store, life, what}, %{group: %{life: life}} = state, _earlier),
    do: {[what], %{state | group: Leadership.Driver.persisted(state.group, what)}}

  defp event(message, state, earlier) do
    case Driver.event(message, state.names, earlier) do
      {:ask, call, command, names} ->
        asked(%{state | names: names}, call, command)

      {events, names} ->
        {events, %{state | names: names}}

      nil ->
        {events, membership} = Membership.event(message, state.membership)
        {events, %{state | membership: membership}}
    end
  end

  # ---- effects

  # Performs the effects, and returns the events that they produce immediately.
  defp carry_out(ready, state) do
    state = Enum.reduce(ready, update_in(state.names.holders, &Holders.watch/1), &act/2)
    {Enum.reverse(state.caused), %{state | caused: []}}
  end

  defp act({:sample, node}, state), do: cause(state, {:sampled, node, Connection.received(node)})

  defp act({:check, id, pid}, state) do
    alive? = with {:ok, pid} <- Codec.decode(pid), do: Holders.alive?(state.names.holders, pid)
    cause(state, {:checked, id, alive? == true})
  end

  defp act({:names, changes}, state),
    do: %{
      state
      | names: Driver.change(state.names, Enum.map(changes, &Calls.with_row(state.calls, &1)))
    }

  defp act(conflict, state) when elem(conflict, 0) in [:lost, :promoted, :resolve],
    do: %{state | names: Driver.act(conflict, state.names)}

  defp act({:unclaimed, row, answer}, state),
    do: %{state | names: Driver.unclaimed(state.names, row, answer)}

  defp act({:leadership, {:condition, condition, text}}, state),
    do: publish(state, {:group, condition, text})

  defp act({:leadership, report}, state) do
    tell_names(%{state | group: Leadership.Driver.act(state.group, report)})
  end

  defp act({:persist, token, pending}, state) do
    case Leadership.Driver.persist(state.group, token, pending) do
      :done -> cause(state, {:persisted, token})
      {:later, group} -> %{state | group: group}
    end
  end

  defp act({:notify, notice}, state) do
    Membership.record(state.membership, notice)
    publish(look(state, notice), notice)
  end

  defp act({:answer, call, answer}, state) do
    {asked, calls} = Calls.pop(state.calls, call)
    answered(asked, answer, %{state | calls: calls})
  end

  defp act(other, state), do: %{state | membership: Membership.act(other, state.membership)}

  defp cause(state, event), do: %{state | caused: [event | state.caused]}

  # ---- replies from the core

  defp answered(nil, _answer, state), do: state

  defp answered({from, command}, answer, state) when from == nil or is_tuple(from) do
    state = done(command, answer, state)

    # Without `from`, the server itself is stopping. The tables are no longer read, and
    # subscribers must not be notified that all peers have left.
    state = if command == :leave and from != nil, do: forget_others(state), else: state
    if from, do: Calls.send_reply(from, Calls.reply(command, answer))
    state
  end

  defp answered(asked, answer, state) do
    Driver.answered(state.names, asked, answer)
    state
  end

  defp done({:leadership, command, _timeout}, answer, state),
    do: update_in(state.group.watches, &Watches.answered(&1, command, answer))

  # After a crash, the restarted server uses this metadata.
  defp done({:set_metadata, metadata}, :done, state) do
    Table.Config.put_metadata(state.options.name, metadata)
    state
  end

  defp done({:registry, _command, _pid, _choice, _entry} = request, :done, state) do
    Driver.note_guest(state.names, request)
    state
  end

  # After leaving, every caller must get `:left`, so the table is closed to claims.
  defp done(:leave, _answer, state),
    do: %{state | names: %{state.names | claims: Claim.close(state.names.claims)}}

  defp done(_command, _answer, state), do: state

  # This node no longer receives updates about its peers, so its view of them would become stale.
  defp forget_others(state) do
    %{state | membership: Membership.left(state.membership), names: Driver.left(state.names)}
  end

  # ---- notifications

  # Forwards changes of strong names to registry subscribers.
  defp tell_names(state) do
    {changed, group} = Leadership.Driver.changed(state.group)
    update_in(%{state | group: group}.names.audience, &Audience.agreed(&1, changed))
  end

  # A service inherits its node's status, so service watchers may need a notification.
  defp look(state, {change, %Member{}}) when change != :updated,
    do: update_in(state.names.audience, &Audience.look/1)

  defp look(state, _notice), do: state

  defp publish(state, notice), do: update_in(state.membership, &Membership.publish(&1, notice))
end
