defmodule Tiebeam.StateMachine.Replica do
  @moduledoc false
  # The per-node process of a state machine. It writes local callers' commands to the cluster's
  # store, applies the commands of all nodes, and replies. See `Tiebeam.StateMachine.Log` for the
  # rules.

  use GenServer

  require Logger

  alias Tiebeam.{KV, Leader, Leadership, Standalone, Table}
  alias Tiebeam.StateMachine.{Encoding, Log, Size, Snapshot}

  # Maximum number of in-flight batches from this node. Commands that arrive in the meantime form
  # the next batch.
  @in_flight 4

  # Batch limits. The size is below the maximum value size, to leave room for the list encoding.
  @max_batch_bytes 110 * 1024
  @max_batch 1024

  # Maximum number and total size of the commands queued for a batch.
  @max_waiting 4096
  @max_waiting_bytes 16 * 1024 * 1024

  # A replica with a longer mailbox cannot keep up. It reloads from the keys, which are fewer.
  @max_messages 20_000

  # With a longer mailbox, commands for a full log are rejected untried, because each trial
  # serializes the state.
  @max_trials 16

  # The node that sent the last command before a checkpoint writes the snapshot. If none appears
  # within this many milliseconds, plus up to 100% jitter, any other node writes it.
  @takeover 5_000

  # Timeout of requests that do not depend on other nodes, in milliseconds.
  @timeout 5_000

  # Polling interval while the cluster is not running, in milliseconds.
  @retry 100

  # Polling interval while this node is out of the Raft group, in milliseconds.
  @stopped 1_000

  # - `batches`: this node's unapplied batches by key, with their callers and, once known, their
  #   revision.
  # - `asked`: pending requests to the cluster server, by reference.
  # - `waiting`: commands not yet batched, newest first.
  # - `readers`: queries waiting for the in-flight linearizable read. `later` wait for the next.
  # - `monitor`: the cluster's monitor, or `nil` while the cluster is not running on this node.
  # - `fresh?`: the server has just started, so it may lack commands already acknowledged here.
  # - `first`: the result of `init/1`.
  # - `oversized`: the last measured size of a state that has outgrown its snapshots, until the
  #   log has room again. A replica that predates a hot upgrade may lack the field.
  @enforce_keys [:cluster, :module, :argument, :name, :prefix, :client, :every]
  defstruct @enforce_keys ++
              [:state, :log, :monitor, :point, :writer, :timer, takeover: @takeover] ++
              [
                told: [],
                asked: %{},
                batches: %{},
                next: 0,
                waiting: [],
                waiting_count: 0,
                waiting_bytes: 0
              ] ++
              [readers: [], later: [], fresh?: true, first: nil, oversized: nil]

  @spec start_link(map) :: GenServer.on_start()
  def start_link(options), do: GenServer.start_link(__MODULE__, options, name: options.process)

  @impl true
  def init(%{cluster: cluster, module: module, name: name} = options) do
    {prefix, _parts} = Log.prefixes(name)

    replica = %__MODULE__{
      cluster: cluster,
      module: module,
      argument: options.argument,
      name: name,
      prefix: prefix,
      client: Base.encode16(:crypto.strong_rand_bytes(8), case: :lower),
      every: options.snapshot_every
    }

    case KV.watch(cluster, prefix) do
      {:ok, _revision} ->
        {:ok, replica |> load() |> check()}

      {:error, :no_group} ->
        {:stop, Leadership.no_group()}

      {:error, reason} ->
        {:stop, reason}
    end
  end

  # Loads the latest snapshot and the batches after it. Without a server, the replica keeps its
  # state and retries.
  defp load(replica) do
    case Table.served(:unserved, fn -> read_keys(replica) end) do
      {:ok, since, rows, parts} ->
        begin(%{replica | monitor: monitor(replica)}, since, rows, parts)

      _unserved ->
        await_server(replica)
    end
  end

  defp monitor(%{monitor: nil, cluster: cluster}), do: Process.monitor(cluster)
  defp monitor(%{monitor: monitor}), do: monitor

  # The server's notifications and replies arrive in order: changes before `since` appear in the
  # listing that follows, and later ones are reported. The pages of a long listing are read at
  # different times. That matters only if a snapshot is written in between, and the keys are then
  # listed again.
  defp read_keys(%{cluster: cluster, prefix: prefix, name: name}) do
    {_prefix, parts} = Log.prefixes(name)

    with {:ok, since} <- KV.watch(cluster, prefix),
         {:ok, rows} <- KV.list(cluster, prefix, min_revision: 0, timeout: @timeout),
         {:ok, parts} <- KV.list(cluster, parts, min_revision: 0, timeout: @timeout),
         {:ok, _revision} <- KV.watch(cluster, prefix),
         do: {:ok, since, rows, parts}
  end

  defp begin(replica, since, rows, parts) do
    rows = for {key, value, at} <- rows, at <= since, do: Log.read(replica.prefix, key, value, at)

    snapshot =
      Enum.find_value(rows, &with({:snapshot, snapshot} <- &1, do: snapshot, else: (_ -> nil)))

    found = if snapshot, do: Snapshot.read(parts, replica.name, snapshot), else: {:ok, nil}

    told =
      for {key, value, at} <- flush(replica.cluster, []),
          at > since,
          do: Log.read(replica.prefix, key, value, at)

    cond do
      # A snapshot's chunks are deleted only after a newer one exists, which is then reported.
      Enum.any?(told, &match?({:snapshot, _}, &1)) ->
        load(replica)

      found == :gone ->
        exit({:broken_snapshot, replica.prefix, snapshot.revision})

      true ->
        {:ok, state} = found

        replica =
          if snapshot,
            do: %{replica | state: replica.module.restore(state)},
            else: initial(replica)

        log = Log.new(replica.every, snapshot)
        batches = for {:batch, _key, _bytes, _at} = batch <- rows, do: batch
        {:ok, batches} = Log.next(log, decoded(told ++ batches, log), nil)

        replica =
          Map.merge(replica, %{log: log, told: [], point: nil, timer: nil, oversized: nil})

        batches |> Enum.reduce(replica, &apply_batch/2) |> check_size(false) |> settle()
    end
  end

  defp await_server(replica) do
    if replica.monitor, do: Process.demonitor(replica.monitor, [:flush])
    Process.send_after(self(), :look, @retry)
    replica = void(%{replica | monitor: nil})
    if replica.log, do: replica, else: %{initial(replica) | log: Log.new(replica.every, nil)}
  end

  # Drops the requests to an exited server. They will get no reply, and its successor may even be
  # in another Raft group.
  defp void(replica) do
    for {_key, %{callers: callers}} <- replica.batches,
        from <- callers,
        do: reply(from, {:error, :unknown})

    later = replica.readers ++ replica.later
    %{replica | asked: %{}, batches: %{}, told: [], readers: [], later: later}
  end

  # Resets to the initial state. `init/1` is called only once, because it may register a name or
  # read something that later disappears.
  defp initial(%{first: {:ok, state}} = replica), do: %{replica | state: state}

  defp initial(replica) do
    case replica.module.init(replica.argument) do
      {:ok, state} = first ->
        # A replica that predates a hot upgrade may lack the field.
        Map.merge(replica, %{first: first, state: state})

      other ->
        raise ArgumentError,
              "expected #{inspect(replica.module)}.init/1 to return {:ok, state}, " <>
                "got: #{inspect(other)}"
    end
  end

  defp flush(cluster, changes) do
    receive do
      {:tiebeam, ^cluster, {:kv, :put, key, value, at}} ->
        flush(cluster, [{key, value, at} | changes])

      {:tiebeam, ^cluster, {:kv, :delete, _key, _at}} ->
        flush(cluster, changes)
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

      replica.waiting_count >= @max_waiting or replica.waiting_bytes > @max_waiting_bytes ->
        {:reply, {:error, {:busy, @max_waiting}}, replica}

      true ->
        until = System.monotonic_time(:millisecond) + timeout
        {:noreply, send_batches(wait(replica, {from, bytes, until}))}
    end
  end

  def handle_call({:query, query, :local, _timeout}, _from, %{fresh?: false} = replica),
    do: {:reply, query(replica, query), replica}

  def handle_call({:query, query, consistency, timeout}, from, replica) do
    if error = consistency == :linear && no_quorum(replica) do
      {:reply, error, replica}
    else
      until = System.monotonic_time(:millisecond) + timeout
      {:noreply, read_next(%{replica | later: [{from, query, until} | replica.later]})}
    end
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
    do: with(:ok <- Table.served(:ok, fn -> Standalone.check(cluster) end), do: nil)

  @impl true
  def handle_info({:tiebeam, cluster, {:kv, :put, key, value, at}}, %{cluster: cluster} = replica) do
    case Log.read(replica.prefix, key, value, at) do
      :other ->
        {:noreply, replica}

      change ->
        replica = %{replica | told: [change | replica.told]}
        # The reply for this node's own batch follows immediately, so no extra request is needed.
        if under_way?(replica, key), do: {:noreply, replica}, else: {:noreply, ask_watch(replica)}
    end
  end

  def handle_info({:tiebeam, cluster, {:kv, :delete, _key, _at}}, %{cluster: cluster} = replica),
    do: {:noreply, replica}

  # The cluster server crashed, or this node dropped out of the Raft group. In the latter case the
  # server rejects commands, and the replica keeps its state and polls until the node rejoins.
  def handle_info({:tiebeam, cluster, {:kv, :unwatched, _prefix}}, %{cluster: cluster} = replica) do
    case Table.served(:unserved, fn -> KV.watch(cluster, replica.prefix) end) do
      {:error, :stopped} ->
        Process.send_after(
          self(),
          {:tiebeam, cluster, {:kv, :unwatched, replica.prefix}},
          @stopped
        )

        {:noreply, replica}

      _other ->
        {:noreply, begin_again(replica)}
    end
  end

  # The cluster was stopped on this node, or is about to restart.
  def handle_info({:DOWN, monitor, :process, _cluster, _reason}, %{monitor: monitor} = replica),
    do: {:noreply, begin_again(%{replica | monitor: nil})}

  def handle_info(:look, %{monitor: nil} = replica), do: {:noreply, begin_again(replica)}

  # All changes that the server reported before this reply have already arrived.
  def handle_info({reference, answer}, %{asked: asked} = replica)
      when is_map_key(asked, reference) do
    {what, asked} = Map.pop!(asked, reference)
    replica = catch_up(%{replica | asked: asked})
    # Without a server, this reply is discarded like all others.
    {:noreply, if(replica.monitor, do: answered(replica, what, answer), else: replica)}
  end

  def handle_info({:DOWN, _monitor, :process, pid, reason}, %{writer: pid} = replica) do
    if reason != :normal,
      do:
        Logger.warning(
          "failed to write a snapshot of state machine #{replica.name}, " <>
            "will retry: #{inspect(reason)}"
        )

    {:noreply, %{replica | writer: nil}}
  end

  def handle_info({:take_over, timer}, %{timer: timer} = replica) do
    replica = %{replica | timer: nil}
    {:noreply, replica |> write() |> arm()}
  end

  # Late replies and unexpected messages.
  def handle_info(_message, replica), do: {:noreply, replica}

  defp begin_again(replica),
    do: replica |> void() |> load() |> check() |> send_batches() |> read_next()

  # The retained state includes all commands acknowledged here.
  defp check(%{monitor: nil} = replica), do: replica

  # Detects when the new server has caught up, so that the next query need not wait for that. If
  # this fails, queries issue their own read.
  defp check(replica) do
    {_reference, replica} =
      ask(replica, :check, {:get, replica.prefix <> "snapshot", :linear}, @timeout)

    %{replica | fresh?: true}
  end

  defp under_way?(replica, key) do
    case replica.batches do
      %{^key => %{reference: reference}} -> is_map_key(replica.asked, reference)
      _ -> false
    end
  end

  # Sends a request to the cluster's server. If the server is down, `:unwatched` will follow.
  defp ask(%{monitor: nil} = replica, _what, _command, _timeout), do: {nil, replica}

  defp ask(replica, what, command, timeout) do
    reference = Leadership.ask_async(Table.process(replica.cluster), command, timeout)
    {reference, %{replica | asked: Map.put(replica.asked, reference, what)}}
  rescue
    ArgumentError -> {nil, replica}
  end

  defp ask_watch(replica) do
    if Enum.any?(replica.asked, &match?({_reference, :watch}, &1)) do
      replica
    else
      {_reference, replica} = ask(replica, :watch, {:watch, replica.prefix}, @timeout)
      replica
    end
  end

  defp answered(replica, :watch, _answer), do: replica
  defp answered(replica, :check, {:value, _}), do: %{replica | fresh?: false}
  defp answered(replica, :check, _answer), do: replica

  defp answered(replica, {:batch, key}, answer) do
    case {replica.batches, answer} do
      # The batch has already been applied.
      {batches, _answer} when not is_map_key(batches, key) ->
        replica

      {%{^key => batch}, {:done, revision}} ->
        # A snapshot was loaded instead of the batch, so there are no replies.
        if revision <= replica.log.revision,
          do: fail(replica, key, {:error, :unknown}),
          else: put_in(replica.batches[key], %{batch | revision: revision})

      {_batches, refused} ->
        fail(replica, key, Leadership.error(refused))
    end
    |> send_batches()
  end

  defp answered(replica, :read, answer) do
    result =
      case answer do
        {:value, _} -> :ok
        other -> Leadership.error(other)
      end

    for {from, query, _until} <- replica.readers,
        do: reply(from, if(result == :ok, do: query(replica, query), else: result))

    read_next(%{replica | readers: [], fresh?: replica.fresh? and result != :ok})
  end

  # Starts a linearizable read. Only one is in flight at a time, and it serves all queries that
  # arrived before it started.
  defp read_next(%{readers: [], later: [_ | _]} = replica) do
    now = System.monotonic_time(:millisecond)
    {later, late} = Enum.split_with(replica.later, fn {_from, _query, until} -> until > now end)
    for {from, _query, _until} <- late, do: reply(from, {:error, :no_quorum})

    if later == [], do: %{replica | later: []}, else: read(%{replica | later: []}, later, now)
  end

  defp read_next(replica), do: replica

  defp read(replica, readers, now) do
    longest = readers |> Enum.map(&elem(&1, 2)) |> Enum.max()

    case ask(replica, :read, {:get, replica.prefix <> "snapshot", :linear}, longest - now) do
      {nil, replica} ->
        for {from, _query, _until} <- readers, do: reply(from, {:error, :no_quorum})
        replica

      {_reference, replica} ->
        %{replica | readers: readers}
    end
  end

  # An exception in a query must not crash the replica. Only its caller gets the error.
  defp query(replica, query) do
    {:ok, replica.module.handle_query(query, replica.state)}
  catch
    kind, reason -> {:error, {:failed, Exception.format_banner(kind, reason, __STACKTRACE__)}}
  end

  # ---- submitting commands

  defp wait(replica, {_from, bytes, _until} = command) do
    %{
      replica
      | waiting: [command | replica.waiting],
        waiting_count: replica.waiting_count + 1,
        waiting_bytes: replica.waiting_bytes + byte_size(bytes)
    }
  end

  defp send_batches(%{waiting: []} = replica), do: replica

  defp send_batches(replica) do
    if Enum.count(replica.asked, &match?({_reference, {:batch, _key}}, &1)) >= @in_flight do
      replica
    else
      now = System.monotonic_time(:millisecond)
      commands = Enum.reverse(replica.waiting)
      {late, commands} = Enum.split_while(commands, fn {_from, _bytes, until} -> until <= now end)
      for {from, _bytes, _until} <- late, do: reply(from, {:error, :no_quorum})
      {batch, rest} = take(commands, @max_batch_bytes, @max_batch, [])

      replica = %{
        replica
        | waiting: Enum.reverse(rest),
          waiting_count: length(rest),
          waiting_bytes:
            rest |> Enum.map(fn {_from, bytes, _until} -> byte_size(bytes) end) |> Enum.sum()
      }

      if batch == [], do: replica, else: replica |> send_batch(batch, now) |> send_batches()
    end
  end

  # Takes at least one command, since none exceeds the batch size limit.
  defp take([{_from, bytes, _until} = command | rest], room, count, taken)
       when taken == [] or (byte_size(bytes) <= room and count > 0),
       do: take(rest, room - byte_size(bytes), count - 1, [command | taken])

  defp take(rest, _room, _count, taken), do: {Enum.reverse(taken), rest}

  defp send_batch(replica, batch, now) do
    number =
      replica.next |> Integer.to_string(16) |> String.downcase() |> String.pad_leading(16, "0")

    key = "#{replica.prefix}c/#{replica.client}/#{number}"
    longest = batch |> Enum.map(&elem(&1, 2)) |> Enum.max()
    callers = for {from, _bytes, _until} <- batch, do: from
    value = Leadership.encode(batch(for {_from, bytes, _until} <- batch, do: bytes))
    replica = %{replica | next: replica.next + 1}

    case ask(replica, {:batch, key}, {:put, key, value, :anything}, longest - now) do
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

  defp reply(from, answer), do: GenServer.reply(from, answer)

  # ---- applying commands

  defp catch_up(%{told: []} = replica), do: replica

  defp catch_up(replica) do
    {:message_queue_len, messages} = Process.info(self(), :message_queue_len)
    snapshot = latest(for {:snapshot, snapshot} <- replica.told, do: snapshot)

    with true <- messages < @max_messages,
         {:ok, batches} <- Log.next(replica.log, decoded(replica.told, replica.log), snapshot) do
      own? = Enum.any?(batches, &is_map_key(replica.batches, &1.key))
      replica = Enum.reduce(batches, %{replica | told: []}, &apply_batch/2)

      case Log.snapshot(replica.log, snapshot) do
        {:ok, log} -> %{replica | log: log} |> check_size(own?) |> settle()
        :diverged -> diverged(replica, snapshot)
      end
    else
      _ -> %{replica | told: []} |> load() |> forget_lost()
    end
  end

  defp latest([]), do: nil
  defp latest(snapshots), do: Enum.max_by(snapshots, & &1.at)

  defp decoded(told, log) do
    for {:batch, key, bytes, at} <- told, at > log.revision do
      [_ | _] = commands = Leadership.decode!(bytes)
      %{key: key, revision: at, commands: commands, bytes: byte_size(bytes)}
    end
  end

  defp apply_batch(batch, replica) do
    {own, batches} = Map.pop(replica.batches, batch.key)

    {replies, state} =
      Enum.map_reduce(batch.commands, replica.state, &perform(replica, batch.revision, &1, &2))

    if own, do: Enum.zip_with(own.callers, replies, &reply(&1, {:ok, &2}))
    {point?, log} = Log.applied(replica.log, batch)
    replica = %{replica | state: state, log: log, batches: batches}
    if point?, do: point(replica, own != nil), else: replica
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
  defp forget_lost(replica) do
    lost =
      for {key, %{revision: at}} when at != nil and at <= replica.log.revision <- replica.batches,
          do: key

    Enum.reduce(lost, replica, &fail(&2, &1, {:error, :unknown}))
  end

  # ---- snapshots

  defp point(replica, own?) do
    bytes = replica.state |> replica.module.snapshot() |> Encoding.encode()
    digest = :erlang.md5(bytes)
    log = Log.point(replica.log, digest)
    point = %{revision: log.revision, count: log.count, bytes: bytes, digest: digest}
    replica = %{replica | log: log, point: point}

    if byte_size(bytes) > Snapshot.max_bytes() do
      Logger.error(
        "state machine #{replica.name} is too large for a snapshot: " <>
          "#{byte_size(bytes)} bytes, the limit is #{Snapshot.max_bytes()}; " <>
          "commands that do not shrink it will soon be rejected"
      )

      Map.merge(replica, %{point: nil, oversized: byte_size(bytes)})
    else
      if own?, do: write(replica), else: replica
    end
  end

  # A full log may never reach its next checkpoint, so one is added when the state fits again.
  defp check_size(%{oversized: previous, log: log} = replica, own?) when previous != nil do
    cond do
      Log.full(log) ->
        replica = %{replica | oversized: Size.of(replica.module, replica.state)}

        if replica.point == nil and replica.oversized <= Snapshot.max_bytes(),
          do: point(%{replica | log: Log.end_interval(log)}, own?),
          else: replica

      log.points == [] ->
        %{replica | oversized: nil}

      true ->
        replica
    end
  end

  defp check_size(replica, _own?), do: replica

  defp write(%{writer: nil, point: %{} = point, monitor: monitor} = replica)
       when monitor != nil do
    %{cluster: cluster, name: name, log: %{snapshot: latest}} = replica

    {pid, _monitor} =
      spawn_monitor(fn ->
        case Snapshot.write(cluster, name, point, latest) do
          :ok -> :ok
          # Another node has written the snapshot first.
          {:error, {:differs, _revision}} -> :ok
          {:error, reason} -> exit({:shutdown, reason})
        end
      end)

    %{replica | writer: pid}
  end

  defp write(replica), do: replica

  # Drops the checkpoint if a snapshot covers it. Otherwise waits for another node's snapshot.
  defp settle(%{point: %{count: count}} = replica) do
    if Log.covered(replica.log) >= count,
      do: %{replica | point: nil, timer: nil},
      else: arm(replica)
  end

  defp settle(replica), do: replica

  defp arm(%{point: %{}, timer: nil} = replica) do
    timer = make_ref()

    Process.send_after(
      self(),
      {:take_over, timer},
      replica.takeover + :rand.uniform(replica.takeover)
    )

    %{replica | timer: timer}
  end

  defp arm(replica), do: replica

  @spec diverged(struct, Log.snapshot()) :: no_return
  defp diverged(replica, snapshot) do
    Logger.error(
      "state machine #{replica.name} diverged from the snapshot after #{snapshot.count} " <>
        "commands; check that commands are deterministic and that all nodes run the same code. " <>
        "This replica restarts from the snapshot. " <>
        "The leader is #{inspect(Leader.leader(replica.cluster))}"
    )

    exit({:diverged, snapshot.count})
  end
end
