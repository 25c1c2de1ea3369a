defmodule Tiebeam.StateMachine.Replica do
  @moduledoc false
  # The per-node process of a state machine. It writes local callers' commands to the cluster's
  # store, applies the commands of all nodes, and replies. See `Tiebeam.StateMachine.Log` for the
  # rules.

  use GenServer

  require Logger

  alias Tiebeam.{KV, Leader, Leadership, Standalone, Table}
  alias Tiebeam.StateMachine.{Call, Encoding, Log, Size, Snapshot, Writer}

  # Maximum number of in-flight batches from this node. Commands that arrive in the meantime form
  # the next batch.
  @max_in_flight 4

  # Batch limits. The size is below the maximum value size, to leave room for the list encoding.
  @max_batch_bytes 110 * 1024
  @max_batch 1024

  @max_queued 4096
  @max_queued_bytes 16 * 1024 * 1024

  # A replica with a longer mailbox cannot keep up. It reloads from the keys, which are fewer.
  @max_messages 20_000

  # With a longer mailbox, commands for a full log are rejected untried, because each trial
  # serializes the state.
  @max_trials 16

  # The node that sent the last command before a checkpoint writes the snapshot. If none appears
  # within this many milliseconds, plus up to 100% jitter, any other node writes it. A replica whose
  # priority is not the first waits longer.
  @takeover_delay 5_000

  # Timeout of requests that do not depend on other nodes, in milliseconds.
  @timeout 5_000

  # Polling interval while the cluster is not running, in milliseconds.
  @retry_delay 100

  @rejoin_poll_interval 1_000

  # - `batches`: this node's unapplied batches by key, with their callers and, once known, their
  #   revision.
  # - `pending`: requests to the cluster server, by reference.
  # - `queue`: commands not yet batched, newest first.
  # - `readers`: queries waiting for the in-flight linearizable read. `next_readers` wait for the
  #   next.
  # - `monitor`: the cluster's monitor, or `nil` while the cluster is not running on this node.
  # - `catching_up?`: the server has just started, so it may lack commands already acknowledged
  #   here.
  # - `restoring?`: a restore is writing the keys. The replica ignores them, and refuses requests.
  # - `initial`: the result of `init/1`.
  # - `priority`: see `Tiebeam.StateMachine.Writer`.
  # - `oversized`: the last measured size of a state that has outgrown its snapshots, until the
  #   log has room again.
  # - `cleaned_up`: the snapshot whose leftovers this replica has deleted.
  @enforce_keys [:cluster, :module, :argument, :name, :prefix, :client, :every]
  defstruct @enforce_keys ++
              [:state, :log, :monitor, :checkpoint, :writer, :timer, takeover: @takeover_delay] ++
              [
                priority: :first,
                changes: [],
                pending: %{},
                batches: %{},
                next: 0,
                queue: [],
                queue_length: 0,
                queue_bytes: 0
              ] ++
              [readers: [], next_readers: [], catching_up?: true, initial: nil, oversized: nil] ++
              [cleaned_up: nil, warned_of_interval?: false, restoring?: false]

  @spec start_link(map) :: GenServer.on_start()
  def start_link(options), do: GenServer.start_link(__MODULE__, options, name: options.process)

  @impl true
  def init(%{cluster: cluster, module: module, name: name} = options) do
    {prefix, _parts} = Log.prefixes(name)
    Call.put_cluster(cluster)

    replica = %__MODULE__{
      cluster: cluster,
      module: module,
      argument: options.argument,
      name: name,
      prefix: prefix,
      client: Base.encode16(:crypto.strong_rand_bytes(8), case: :lower),
      every: options.snapshot_every
    }

    case Leadership.watch_internal(cluster, prefix) do
      {:ok, _revision} ->
        {:ok, replica |> load() |> check_caught_up()}

      {:error, :no_group} ->
        {:stop, Leadership.no_group()}

      {:error, reason} ->
        {:stop, reason}
    end
  end

  # Loads the latest snapshot and the batches after it. Without a server, the replica keeps its
  # state and retries.
  defp load(replica) do
    case Table.if_running(:unavailable, fn -> read_keys(replica) end) do
      {:ok, since, rows, parts} ->
        restoring? = Log.restoring?(replica.prefix, rows)
        replica = %{replica | monitor: monitor(replica), restoring?: restoring?}
        if restoring?, do: suspend(replica), else: restore(replica, since, rows, parts)

      _unavailable ->
        await_server(replica)
    end
  end

  defp monitor(%{monitor: nil, cluster: cluster}), do: Process.monitor(cluster)
  defp monitor(%{monitor: monitor}), do: monitor

  # The server's notifications and replies arrive in order: changes before `since` appear in the
  # listing that follows, and later ones are reported. The two listings are read at different
  # times. That matters only if a snapshot is written in between, and the keys are then listed
  # again.
  defp read_keys(%{cluster: cluster, prefix: prefix, name: name}) do
    {_prefix, parts} = Log.prefixes(name)

    with {:ok, since} <- Leadership.watch_internal(cluster, prefix),
         {:ok, rows} <- KV.list(cluster, prefix, min_revision: 0, timeout: @timeout),
         {:ok, parts} <- KV.list(cluster, parts, min_revision: 0, timeout: @timeout),
         {:ok, _revision} <- Leadership.watch_internal(cluster, prefix),
         do: {:ok, since, rows, parts}
  end

  defp restore(replica, since, rows, parts) do
    rows = for {key, value, at} <- rows, at <= since, do: Log.read(replica.prefix, key, value, at)

    snapshot =
      Enum.find_value(rows, &with({:snapshot, snapshot} <- &1, do: snapshot, else: (_ -> nil)))

    found = if snapshot, do: Snapshot.read(parts, replica.name, snapshot), else: {:ok, nil}

    changes =
      for {at, change} <- flush(replica, []), at > since, do: change

    cond do
      # A snapshot's chunks are deleted only after a newer one exists, which is then reported.
      Enum.any?(changes, &(&1 == :reset or match?({:snapshot, _}, &1))) ->
        load(replica)

      found == :gone ->
        exit({:broken_snapshot, replica.prefix, snapshot.revision})

      true ->
        {:ok, state} = found

        replica =
          if snapshot,
            do: restore_state(replica, snapshot, state),
            else: reset_state(replica)

        log = Log.new(replica.every, snapshot)
        batches = for {:batch, _key, _bytes, _at} = batch <- rows, do: batch
        {:ok, batches} = Log.next(log, decode_batches(changes ++ batches, log), nil)

        replica =
          Map.merge(replica, %{log: log, changes: [], checkpoint: nil, timer: nil, oversized: nil})

        batches
        |> Enum.reduce(replica, &apply_batch/2)
        |> check_size(false)
        |> drop_covered_checkpoint()
    end
  end

  # A batch that is in flight may still be written.
  defp suspend(replica) do
    replica = Enum.reduce(Map.keys(replica.batches), replica, &fail(&2, &1, {:error, :unknown}))
    ensure_log(%{replica | changes: [], checkpoint: nil, timer: nil, oversized: nil})
  end

  defp restore_state(%{module: module} = replica, snapshot, stored) do
    state = module.restore(stored)
    reproduced? = Writer.preserves?(stored, module.snapshot(state))
    set_priority(%{replica | state: state}, Writer.after_snapshot(snapshot, reproduced?))
  end

  defp await_server(replica) do
    if replica.monitor, do: Process.demonitor(replica.monitor, [:flush])
    Process.send_after(self(), :retry, @retry_delay)
    ensure_log(drop_pending(%{replica | monitor: nil}))
  end

  defp ensure_log(%{log: nil} = replica),
    do: %{reset_state(replica) | log: Log.new(replica.every, nil)}

  defp ensure_log(replica), do: replica

  # Drops the requests to an exited server. They will get no reply, and its successor may even be
  # in another Raft group.
  defp drop_pending(replica) do
    for {_key, %{callers: callers}} <- replica.batches,
        from <- callers,
        do: reply(from, {:error, :unknown})

    next_readers = replica.readers ++ replica.next_readers
    %{replica | pending: %{}, batches: %{}, changes: [], readers: [], next_readers: next_readers}
  end

  # Resets to the initial state. `init/1` is called only once, because it may register a name or
  # read something that later disappears.
  defp reset_state(%{initial: {:ok, state}} = replica), do: %{replica | state: state}

  defp reset_state(replica) do
    case replica.module.init(replica.argument) do
      {:ok, state} = initial ->
        %{replica | initial: initial, state: state}

      other ->
        raise ArgumentError,
              "expected #{inspect(replica.module)}.init/1 to return {:ok, state}, " <>
                "got: #{inspect(other)}"
    end
  end

  defp flush(%{cluster: cluster, prefix: prefix} = replica, changes) do
    receive do
      {:tiebeam, ^cluster, {:kv, :put, key, value, at}} ->
        flush(replica, [{at, Log.read(prefix, key, value, at)} | changes])

      {:tiebeam, ^cluster, {:kv, :delete, key, at}} ->
        flush(replica, [{at, Log.deleted(prefix, key)} | changes])
    after
      0 -> changes
    end
  end

  @impl true
  def handle_call({:command, bytes, timeout}, from, replica) do
    cond do
      error = no_quorum(replica) ->
        {:reply, error, replica}

      limit = log_limit(replica, bytes) ->
        {:reply, {:error, {:busy, limit}}, replica}

      replica.queue_length >= @max_queued or replica.queue_bytes > @max_queued_bytes ->
        {:reply, {:error, {:busy, @max_queued}}, replica}

      true ->
        deadline = System.monotonic_time(:millisecond) + timeout
        {:noreply, send_batches(enqueue(replica, {from, bytes, deadline}))}
    end
  end

  def handle_call({:query, query, :local, _timeout}, _from, %{catching_up?: false} = replica),
    do: {:reply, query(replica, query), replica}

  def handle_call({:query, query, consistency, timeout}, from, replica) do
    if error = consistency == :linear && no_quorum(replica) do
      {:reply, error, replica}
    else
      deadline = System.monotonic_time(:millisecond) + timeout

      {:noreply,
       read_next(%{replica | next_readers: [{from, query, deadline} | replica.next_readers]})}
    end
  end

  def handle_call({:cancellable, flag, query}, from, replica) do
    if Call.cancelled?(flag), do: {:noreply, replica}, else: handle_call(query, from, replica)
  end

  def handle_call(:info, _from, replica) do
    %{revision: revision, count: count, snapshot: snapshot} = replica.log
    digest = replica.state |> replica.module.snapshot() |> Encoding.encode() |> :erlang.md5()
    snapshot = snapshot && snapshot.count
    {:reply, %{revision: revision, commands: count, snapshot: snapshot, digest: digest}, replica}
  end

  defp log_limit(replica, command) do
    limit = Log.full(replica.log)
    if limit && not shrinks?(replica, command), do: limit
  end

  defp shrinks?(%{oversized: size} = replica, command) when size != nil do
    {:message_queue_len, messages} = Process.info(self(), :message_queue_len)

    next =
      if messages <= @max_trials, do: Size.after_command(replica.module, replica.state, command)

    next != nil and Log.accepts?(replica.log, size, next, Snapshot.max_bytes())
  end

  defp shrinks?(_replica, _command), do: false

  defp no_quorum(%{cluster: cluster}),
    do: with(:ok <- Table.if_running(:ok, fn -> Standalone.check(cluster) end), do: nil)

  @impl true
  def handle_info(
        {:tiebeam, cluster, {:kv, :put, key, value, at}},
        %{cluster: cluster} = replica
      ),
      do: {:noreply, add_change(replica, key, Log.read(replica.prefix, key, value, at))}

  def handle_info({:tiebeam, cluster, {:kv, :delete, key, _at}}, %{cluster: cluster} = replica),
    do: {:noreply, add_change(replica, key, Log.deleted(replica.prefix, key))}

  # The cluster server crashed, or this node has joined another Raft group or dropped out. In the
  # last case the server rejects commands, and the replica keeps its state and polls until the
  # node rejoins.
  def handle_info({:tiebeam, cluster, {:kv, :unwatched, _prefix}}, %{cluster: cluster} = replica) do
    case Table.if_running(:unavailable, fn ->
           Leadership.watch_internal(cluster, replica.prefix)
         end) do
      {:error, :stopped} ->
        Process.send_after(
          self(),
          {:tiebeam, cluster, {:kv, :unwatched, replica.prefix}},
          @rejoin_poll_interval
        )

        {:noreply, replica}

      _other ->
        {:noreply, reload(replica)}
    end
  end

  # The cluster was stopped on this node, or is about to restart.
  def handle_info({:DOWN, monitor, :process, _cluster, _reason}, %{monitor: monitor} = replica),
    do: {:noreply, reload(%{replica | monitor: nil})}

  def handle_info(:retry, %{monitor: nil} = replica), do: {:noreply, reload(replica)}

  # All changes that the server reported before this reply have already arrived.
  def handle_info({reference, reply}, %{pending: pending} = replica)
      when is_map_key(pending, reference) do
    {kind, pending} = Map.pop!(pending, reference)
    replica = Call.measure(fn -> catch_up(%{replica | pending: pending}) end)
    if reply in [:no_leader, :unknown], do: Call.group_failed()
    # Without a server, this reply is discarded like all others.
    {:noreply, if(replica.monitor, do: handle_reply(replica, kind, reply), else: replica)}
  end

  def handle_info({:DOWN, _monitor, :process, pid, reason}, %{writer: pid} = replica) do
    if reason != :normal,
      do:
        Logger.warning(
          "failed to write a snapshot of state machine #{replica.name}, " <>
            "will retry: #{inspect(reason)}"
        )

    {:noreply,
     %{replica | writer: nil, cleaned_up: if(reason == :normal, do: replica.cleaned_up)}}
  end

  def handle_info({:take_over, timer}, %{timer: timer} = replica) do
    replica = %{replica | timer: nil}
    {:noreply, replica |> write() |> schedule_takeover()}
  end

  # Late replies and unexpected messages.
  def handle_info(_message, replica), do: {:noreply, replica}

  defp add_change(replica, _key, :other), do: replica
  defp add_change(%{restoring?: true} = replica, _key, change) when change != :reset, do: replica

  defp add_change(replica, key, change) do
    replica = %{replica | changes: [change | replica.changes]}
    # The reply for this node's own batch follows immediately, so no extra request is needed.
    if in_flight?(replica, key), do: replica, else: request_watch(replica)
  end

  defp reload(replica),
    do: replica |> drop_pending() |> load() |> check_caught_up() |> send_batches() |> read_next()

  # The retained state includes all commands acknowledged here.
  defp check_caught_up(%{monitor: nil} = replica), do: replica

  # Detects when the new server has caught up, so that the next query need not wait for that. If
  # this fails, queries issue their own read.
  defp check_caught_up(replica) do
    {_reference, replica} =
      request(replica, :check, {:get, replica.prefix <> "snapshot", :linear}, @timeout)

    %{replica | catching_up?: true}
  end

  defp in_flight?(replica, key) do
    case replica.batches do
      %{^key => %{reference: reference}} -> is_map_key(replica.pending, reference)
      _ -> false
    end
  end

  # Sends a request to the cluster's server. If the server is down, `:unwatched` will follow.
  defp request(%{monitor: nil} = replica, _kind, _command, _timeout), do: {nil, replica}

  defp request(replica, kind, command, timeout) do
    reference = Leadership.request_async(Table.process(replica.cluster), command, timeout)
    {reference, %{replica | pending: Map.put(replica.pending, reference, kind)}}
  rescue
    ArgumentError -> {nil, replica}
  end

  defp request_watch(replica) do
    if Enum.any?(replica.pending, &match?({_reference, :watch}, &1)) do
      replica
    else
      {_reference, replica} =
        request(replica, :watch, {:watch_internal, replica.prefix}, @timeout)

      replica
    end
  end

  defp handle_reply(replica, :watch, _reply), do: replica
  defp handle_reply(replica, :check, {:value, _}), do: %{replica | catching_up?: false}
  defp handle_reply(replica, :check, _reply), do: replica

  defp handle_reply(replica, {:batch, key}, reply) do
    case {replica.batches, reply} do
      # The batch has already been applied.
      {batches, _reply} when not is_map_key(batches, key) ->
        replica

      {%{^key => batch}, {:done, revision}} ->
        # A snapshot was loaded instead of the batch, so there are no replies.
        if revision <= replica.log.revision,
          do: fail(replica, key, {:error, :unknown}),
          else: put_in(replica.batches[key], %{batch | revision: revision})

      {_batches, {:full, :store} = error} ->
        replica |> fail(key, Leadership.error(error)) |> clean_up()

      {_batches, error} ->
        fail(replica, key, Leadership.error(error))
    end
    |> send_batches()
  end

  defp handle_reply(replica, :read, reply) do
    result =
      case reply do
        {:value, _} -> :ok
        other -> Leadership.error(other)
      end

    for {from, query, _deadline} <- replica.readers,
        do: reply(from, if(result == :ok, do: query(replica, query), else: result))

    read_next(%{replica | readers: [], catching_up?: replica.catching_up? and result != :ok})
  end

  # Starts a linearizable read. Only one is in flight at a time, and it serves all queries that
  # arrived before it started.
  defp read_next(%{readers: [], next_readers: [_ | _]} = replica) do
    now = System.monotonic_time(:millisecond)

    {next_readers, expired} =
      Enum.split_with(replica.next_readers, fn {_from, _query, deadline} -> deadline > now end)

    for {from, _query, deadline} <- expired, do: reply(from, Call.expired(:query, deadline))

    if next_readers == [],
      do: %{replica | next_readers: []},
      else: read(%{replica | next_readers: []}, next_readers, now)
  end

  defp read_next(replica), do: replica

  defp read(replica, readers, now) do
    max_deadline = readers |> Enum.map(&elem(&1, 2)) |> Enum.max()

    case request(
           replica,
           :read,
           {:get, replica.prefix <> "snapshot", :linear},
           max_deadline - now
         ) do
      {nil, replica} ->
        for {from, _query, _deadline} <- readers, do: reply(from, {:error, :no_quorum})
        replica

      {_reference, replica} ->
        %{replica | readers: readers}
    end
  end

  defp query(%{restoring?: true}, _query), do: {:error, :restoring}

  # An exception in a query must not crash the replica. Only its caller gets the error.
  defp query(replica, query) do
    {:ok, Call.measure(fn -> replica.module.handle_query(query, replica.state) end)}
  catch
    kind, reason -> {:error, {:failed, Exception.format_banner(kind, reason, __STACKTRACE__)}}
  end

  # ---- submitting commands

  defp enqueue(replica, {_from, bytes, _deadline} = command) do
    %{
      replica
      | queue: [command | replica.queue],
        queue_length: replica.queue_length + 1,
        queue_bytes: replica.queue_bytes + byte_size(bytes)
    }
  end

  defp send_batches(%{queue: []} = replica), do: replica

  defp send_batches(%{restoring?: true} = replica) do
    for {from, _bytes, _deadline} <- replica.queue, do: reply(from, {:error, :restoring})
    %{replica | queue: [], queue_length: 0, queue_bytes: 0}
  end

  defp send_batches(replica) do
    if Enum.count(replica.pending, &match?({_reference, {:batch, _key}}, &1)) >= @max_in_flight do
      replica
    else
      now = System.monotonic_time(:millisecond)
      commands = Enum.reverse(replica.queue)

      {expired, commands} =
        Enum.split_while(commands, fn {_from, _bytes, deadline} -> deadline <= now end)

      for {from, _bytes, deadline} <- expired, do: reply(from, Call.expired(:command, deadline))
      {batch, rest} = take(commands, @max_batch_bytes, @max_batch, [])

      replica = %{
        replica
        | queue: Enum.reverse(rest),
          queue_length: length(rest),
          queue_bytes:
            rest |> Enum.map(fn {_from, bytes, _deadline} -> byte_size(bytes) end) |> Enum.sum()
      }

      if batch == [], do: replica, else: replica |> send_batch(batch, now) |> send_batches()
    end
  end

  # Takes at least one command, since none exceeds the batch size limit.
  defp take([{_from, bytes, _deadline} = command | rest], capacity, count, taken)
       when taken == [] or (byte_size(bytes) <= capacity and count > 0),
       do: take(rest, capacity - byte_size(bytes), count - 1, [command | taken])

  defp take(rest, _capacity, _count, taken), do: {Enum.reverse(taken), rest}

  defp send_batch(replica, batch, now) do
    number =
      replica.next |> Integer.to_string(16) |> String.downcase() |> String.pad_leading(16, "0")

    label = if replica.log.count == 0, do: Writer.batch_label(replica.module, replica.state)
    key = "#{replica.prefix}c/#{replica.client}/#{number}#{label}"
    max_deadline = batch |> Enum.map(&elem(&1, 2)) |> Enum.max()
    callers = for {from, _bytes, _deadline} <- batch, do: from
    value = Leadership.encode(batch(for {_from, bytes, _deadline} <- batch, do: bytes))
    replica = %{replica | next: replica.next + 1}

    case request(replica, {:batch, key}, {:put, key, value, :anything}, max_deadline - now) do
      {nil, replica} ->
        for from <- callers, do: reply(from, {:error, :no_quorum})
        replica

      {reference, replica} ->
        put_in(replica.batches[key], %{callers: callers, reference: reference, revision: nil})
    end
  end

  # Encodes the commands as a list, stripping each one's version byte.
  defp batch(commands) do
    terms = for <<131, term::binary>> <- commands, do: term
    IO.iodata_to_binary([<<131, 108, length(commands)::32>>, terms, 106])
  end

  defp fail(replica, key, error) do
    {batch, batches} = Map.pop!(replica.batches, key)
    for from <- batch.callers, do: reply(from, error)
    %{replica | batches: batches}
  end

  defp reply(from, reply), do: GenServer.reply(from, reply)

  # ---- applying commands

  defp catch_up(%{changes: []} = replica), do: replica

  defp catch_up(replica) do
    {:message_queue_len, messages} = Process.info(self(), :message_queue_len)
    snapshot = latest(for {:snapshot, snapshot} <- replica.changes, do: snapshot)

    with true <- messages < @max_messages and :reset not in replica.changes,
         {:ok, batches} <-
           Log.next(replica.log, decode_batches(replica.changes, replica.log), snapshot) do
      local? = Enum.any?(batches, &is_map_key(replica.batches, &1.key))
      replica = Enum.reduce(batches, %{replica | changes: []}, &apply_batch/2)

      case Log.snapshot(replica.log, snapshot) do
        {:ok, log} ->
          replica = renew_priority(replica, snapshot)
          %{replica | log: log} |> check_size(local?) |> drop_covered_checkpoint()

        # This is expected while the previous release writes the snapshots.
        :diverged when replica.priority == :last ->
          replica |> load() |> fail_compacted()

        :diverged ->
          diverged(replica, snapshot)
      end
    else
      :behind ->
        %{replica | changes: []} |> warn_of_interval(snapshot) |> load() |> fail_compacted()

      false ->
        %{replica | changes: []} |> load() |> fail_compacted()
    end
  end

  defp warn_of_interval(replica, snapshot) do
    if not replica.warned_of_interval? and Log.lacks_checkpoint?(replica.log, snapshot) do
      Logger.warning(
        "state machine #{replica.name} reloads, because this replica expected no snapshot after " <>
          "#{snapshot.count} commands; check that :snapshot_every is the same on all nodes"
      )

      %{replica | warned_of_interval?: true}
    else
      replica
    end
  end

  defp latest([]), do: nil
  defp latest(snapshots), do: Enum.max_by(snapshots, & &1.at)

  defp decode_batches(changes, log) do
    for {:batch, key, bytes, at} <- changes, at > log.revision do
      [_ | _] = commands = Leadership.decode!(bytes)
      %{key: key, revision: at, commands: commands, bytes: byte_size(bytes)}
    end
  end

  defp apply_batch(batch, replica) do
    replica = if replica.log.count == 0, do: first_priority(replica, batch), else: replica
    {local, batches} = Map.pop(replica.batches, batch.key)

    {replies, state} =
      Enum.map_reduce(batch.commands, replica.state, &perform(replica, batch.revision, &1, &2))

    if local, do: Enum.zip_with(local.callers, replies, &reply(&1, {:ok, &2}))
    {checkpoint?, log} = Log.applied(replica.log, batch)
    replica = %{replica | state: state, log: log, batches: batches}
    if checkpoint?, do: checkpoint(replica, local != nil), else: replica
  end

  defp perform(replica, revision, command, state) do
    case replica.module.handle_command(command, state) do
      {:reply, reply, state} ->
        {reply, state}

      other ->
        raise ArgumentError,
              "expected #{inspect(replica.module)}.handle_command/2 to return " <>
                "{:reply, reply, state}, got: #{inspect(other)}"
    end
  catch
    kind, reason ->
      Logger.error(
        "failed to apply the command at revision #{revision}; state machine #{replica.name} " <>
          "stops on every node until its code can handle the command: " <>
          inspect(command, limit: 20, printable_limit: 200)
      )

      :erlang.raise(kind, reason, __STACKTRACE__)
  end

  # Fails the batches that are in the loaded snapshot, because their replies are unknown.
  defp fail_compacted(replica) do
    lost =
      for {key, %{revision: at}} when at != nil and at <= replica.log.revision <- replica.batches,
          do: key

    Enum.reduce(lost, replica, &fail(&2, &1, {:error, :unknown}))
  end

  # ---- snapshots

  defp first_priority(replica, batch) do
    running? = not replica.catching_up? and replica.priority == :first
    initial = fn -> Writer.digest(replica.module, replica.state) end
    set_priority(replica, Writer.after_first_batch(batch.key, initial, running?))
  end

  defp renew_priority(replica, snapshot) do
    if snapshot && Log.matches?(replica.log, snapshot),
      do: set_priority(replica, Writer.after_snapshot(snapshot, true)),
      else: replica
  end

  defp set_priority(replica, priority) do
    log_if_lossy(priority, replica.name)
    %{replica | priority: priority, timer: nil}
  end

  defp log_if_lossy(:last, name) do
    Logger.warning(
      "this replica of state machine #{name} cannot reproduce the stored state, and overwrites " <>
        "its snapshot if no other replica writes one; check that restore/1 and snapshot/1 are " <>
        "meant to drop or change data"
    )
  end

  defp log_if_lossy(:never, name) do
    Logger.error(
      "this replica of state machine #{name} cannot reproduce the state of the Rust replicas, " <>
        "and writes no snapshot; use the same terms for its state, or keep a Rust replica running"
    )
  end

  defp log_if_lossy(_priority, _name), do: :ok

  defp checkpoint(replica, local?) do
    bytes = replica.state |> replica.module.snapshot() |> Encoding.encode()
    digest = :erlang.md5(bytes)
    log = Log.checkpoint(replica.log, digest)
    checkpoint = %{revision: log.revision, count: log.count, bytes: bytes, digest: digest}
    replica = %{replica | log: log, checkpoint: checkpoint}

    if byte_size(bytes) > Snapshot.max_bytes() do
      Logger.error(
        "state machine #{replica.name} is too large for a snapshot: " <>
          "#{byte_size(bytes)} bytes, the limit is #{Snapshot.max_bytes()}; " <>
          "commands that do not shrink it will soon be rejected"
      )

      Map.merge(replica, %{checkpoint: nil, oversized: byte_size(bytes)})
    else
      log_if_lossy(replica.priority, replica.name)
      due? = local? and (replica.priority == :first or low_on_space?(replica))
      if due?, do: write(replica), else: replica
    end
  end

  # A full log may never reach its next checkpoint, so one is added when the state fits again.
  defp check_size(%{oversized: previous, log: log} = replica, local?) when previous != nil do
    cond do
      Log.full(log) ->
        replica = %{replica | oversized: Size.of(replica.module, replica.state)}

        if replica.checkpoint == nil and replica.oversized <= Snapshot.max_bytes(),
          do: checkpoint(%{replica | log: Log.end_interval(log)}, local?),
          else: replica

      log.checkpoints == [] ->
        %{replica | oversized: nil}

      true ->
        replica
    end
  end

  defp check_size(replica, _local?), do: replica

  # All machines share the store, and a full one has no room for a snapshot.
  defp low_on_space?(%{cluster: cluster, log: log}) do
    store = Table.if_running(nil, fn -> Table.Status.get(cluster).store end)
    Log.half_full?(log) or (store != nil and 4 * store.bytes >= 3 * store.limit)
  end

  defp write(%{priority: :never} = replica), do: replica

  defp write(%{writer: nil, checkpoint: %{} = checkpoint, monitor: monitor} = replica)
       when monitor != nil do
    %{cluster: cluster, name: name, log: %{snapshot: latest}} = replica
    start_writer(replica, fn -> Snapshot.write(cluster, name, checkpoint, latest) end)
  end

  defp write(replica), do: replica

  # What a crashed writer failed to delete may leave no room to reach the next checkpoint.
  defp clean_up(%{writer: nil, log: %{snapshot: %{} = latest}, cleaned_up: cleaned_up} = replica)
       when latest != cleaned_up do
    %{cluster: cluster, name: name} = replica

    start_writer(%{replica | cleaned_up: latest}, fn ->
      Snapshot.clean_up(cluster, name, latest)
    end)
  end

  defp clean_up(replica), do: replica

  defp start_writer(replica, work) do
    {pid, _monitor} =
      spawn_monitor(fn ->
        case work.() do
          :ok -> :ok
          # Another node has written the snapshot first.
          {:error, {:differs, _revision}} -> :ok
          {:error, reason} -> exit({:shutdown, reason})
        end
      end)

    %{replica | writer: pid}
  end

  # Drops the checkpoint if a snapshot covers it. Otherwise waits for another node's snapshot.
  defp drop_covered_checkpoint(%{checkpoint: %{count: count}} = replica) do
    if Log.covered(replica.log) >= count,
      do: %{replica | checkpoint: nil, timer: nil},
      else: schedule_takeover(replica)
  end

  defp drop_covered_checkpoint(replica), do: replica

  defp schedule_takeover(%{checkpoint: %{}, timer: nil} = replica) do
    timer = make_ref()
    delay = Writer.delay(replica.priority, replica.takeover)
    Process.send_after(self(), {:take_over, timer}, delay + :rand.uniform(replica.takeover))
    %{replica | timer: timer}
  end

  defp schedule_takeover(replica), do: replica

  @spec diverged(struct, Log.snapshot()) :: no_return
  defp diverged(replica, snapshot) do
    Logger.error(
      "state machine #{replica.name} diverged from the snapshot after #{snapshot.count} " <>
        "commands; check that all nodes run the same code, and that commands are deterministic: " <>
        "the order of a map's keys differs between nodes, so sort a map or MapSet before " <>
        "iterating it. This replica restarts from the snapshot. " <>
        "The leader is #{inspect(Leader.leader(replica.cluster))}"
    )

    exit({:diverged, snapshot.count})
  end
end
