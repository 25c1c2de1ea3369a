# Rules that both hosts implement. The unit tests of `tiebeam_node` replay the same files.
defmodule VectorsTest do
  use ExUnit.Case, async: true

  alias Tiebeam.{Codec, Retry, Table}
  alias Tiebeam.CircuitBreaker.Machine
  alias Tiebeam.Leadership.Leases
  alias Tiebeam.Placement.{Eventual, Manager, Strong}
  alias Tiebeam.Registry.{Key, SupervisedChild}
  alias Tiebeam.RustService.BusyPoll
  alias Tiebeam.StateMachine.{Log, Snapshot, Writer}

  test "the state machine log matches the shared vectors" do
    replay("machine_log.txt", fn [operation | arguments], log ->
      log_step(operation, Enum.map(arguments, &log_argument/1), log)
    end)
  end

  test "the snapshot writer matches the shared vectors" do
    replay("machine_writer.txt", fn words, nil -> {writer_step(words), nil} end)
  end

  test "the leftovers of a snapshot match the shared vectors" do
    replay("machine_leftovers.txt", fn
      ["snapshot", at, revision, id], _snapshot ->
        {:ok, %{at: String.to_integer(at), revision: String.to_integer(revision), id: id}}

      [key, revision], snapshot ->
        {Snapshot.fate("m", snapshot, {key, String.to_integer(revision)}), snapshot}
    end)
  end

  test "the circuit breaker matches the shared vectors" do
    replay("circuit_breaker.txt", &breaker_step/2)
  end

  test "retry delays match the shared vectors" do
    replay("backoff.txt", fn words, nil ->
      [delay, max, retry] = integers(words)
      policy = Retry.new(delay: delay, max: max, attempts: retry + 2, jitter: :none)
      {List.last(Retry.delays(policy)), nil}
    end)
  end

  test "the backoff of polling matches the shared vectors" do
    replay("busy_poll.txt", fn [hits], poll ->
      polls = Stream.iterate(poll || %BusyPoll{}, &BusyPoll.received(BusyPoll.sent(&1)))
      missed = polls |> Enum.at(String.to_integer(hits)) |> BusyPoll.missed()
      waits = missed |> Stream.iterate(&BusyPoll.sent/1) |> Enum.take_while(&(!&1.deadline))
      {length(waits) - 1, List.last(waits)}
    end)
  end

  test "the restart after a lost name matches the shared vectors" do
    replay("lost_name.txt", fn [restart, winner, start], nil ->
      error = %{"taken" => {:already_started, self()}, "error" => :no_database}[start]

      start = fn ->
        if Process.put(:started?, true) && error,
          do: {:error, error},
          else: Agent.start_link(Map, :new, [])
      end

      spec = %{id: 1, restart: String.to_atom(restart), start: {:erlang, :apply, [start, []]}}
      {:ok, supervisor} = Supervisor.start_link([], strategy: :one_for_one)
      {:ok, pid} = Supervisor.start_child(supervisor, spec)
      {:ok, child} = SupervisedChild.stop(supervisor, pid)
      result = SupervisedChild.restart(child, if(winner == "pid", do: self()))

      case {result, Supervisor.count_children(supervisor).active} do
        {:ok, 1} -> {:running, nil}
        {:ok, 0} -> {:down, nil}
        {{:error, _reason}, 0} -> {:failed, nil}
      end
    end)
  end

  test "the names of rings, pools and singletons match the shared vectors" do
    replay("task_names.txt", fn [operation, kind], nil ->
      {kind, slot} = {String.to_atom(kind), if(kind == "singleton", do: 0, else: 3)}

      name =
        case operation do
          "ranking_key" -> Manager.ranking_key(kind, :jobs)
          "participants" -> Manager.group(kind, :jobs)
          "claim" -> Strong.key(kind, :jobs, slot)
          "eventual_claim" -> Eventual.key(kind, :jobs, slot)
          "workers" -> Manager.workers(kind, :jobs)
          "replicas" -> Tiebeam.DynamicSupervisor.Replica.group(:jobs)
        end

      {:io_lib.write(name), nil}
    end)
  end

  test "the watchdog matches the shared vectors" do
    Table.new(__MODULE__, :no_server)
    leases = Leases.new(__MODULE__, self())

    replay("watchdog.txt", fn words, nil ->
      result = watchdog_step(Enum.map(words, &atom_or_integer/1), leases) ++ notifications()
      {if(result == [], do: "-", else: Enum.join(result, " ")), nil}
    end)
  end

  defp replay(file, step) do
    lines = String.split(File.read!("native/tiebeam_node/tests/vectors/" <> file), "\n")

    for {line, number} <- Enum.with_index(lines, 1), line =~ ~r/^[^#]/, reduce: nil do
      state ->
        [operation, results] = String.split(line, " = ")
        [expected | _rust] = String.split(results, " | ")
        {result, state} = step.(String.split(operation), state)
        assert to_string(result) == expected, "#{file}:#{number}: #{line}, got #{result}"
        state
    end
  end

  defp integers(words), do: Enum.map(words, &String.to_integer/1)

  defp atom_or_integer(word),
    do: if(word =~ ~r/^\d/, do: String.to_integer(word), else: String.to_atom(word))

  defp watchdog_step([:session, id, until], _leases) do
    :ets.insert(__MODULE__, {:session_lease, id, until, :no_server, self()})
    []
  end

  defp watchdog_step([:lease, kind, token, ttl, on_expiry], leases) do
    unless Process.put({:granted, token}, true),
      do: :ets.insert(Table.raft_of(__MODULE__), {claim_key(kind), token, self(), nil})

    lease = {Codec.encode(self()), token, if(ttl > 0, do: ttl), on_expiry}
    Leases.update(leases, [{kind, Codec.encode(kind), lease}], 0)
    []
  end

  defp watchdog_step([:end, kind], leases) do
    Leases.update(leases, [{kind, Codec.encode(kind), nil}], 0)
    []
  end

  defp watchdog_step([:notify, kind, token, status], leases) do
    Leases.notify(leases, {status, Codec.encode(self()), kind, Codec.encode(kind), token})
    []
  end

  defp watchdog_step([:expire], leases) do
    case Leases.next_expiry(leases) do
      {at, token, {cause, _value}} -> Leases.expire(leases, token) && [cause, at]
      nil -> []
    end
  end

  defp watchdog_step([:listed], _leases),
    do:
      Enum.filter(
        [:lock, :name, :singleton],
        &:ets.member(Table.raft_of(__MODULE__), claim_key(&1))
      )

  defp claim_key(kind), do: {kind, Key.from_name(kind)}

  defp notifications do
    receive do
      {:tiebeam, __MODULE__, {status, _kind, _name, token}} -> [status, token | notifications()]
    after
      0 -> []
    end
  end

  defp log_argument(word) do
    case integers(String.split(word, ":")) do
      [number] ->
        number

      [revision, count] ->
        %{revision: revision, commands: List.duplicate(:command, count)}

      [at, revision, count, digest] ->
        %{at: at, revision: revision, count: count, digest: <<digest>>}
    end
  end

  defp log_step("new", [every | snapshot], _log), do: {:ok, Log.new(every, List.first(snapshot))}

  defp log_step("next", arguments, log) do
    {snapshot, batches} = Enum.split_with(arguments, &is_map_key(&1, :at))

    case Log.next(log, batches, List.first(snapshot)) do
      {:ok, batches} -> {"[#{Enum.map_join(batches, ", ", & &1.revision)}]", log}
      :behind -> {:behind, log}
    end
  end

  defp log_step("apply", [batch, bytes, digest], log) do
    case Log.applied(log, Map.put(batch, :bytes, bytes)) do
      {true, log} -> {:checkpoint, Log.checkpoint(log, <<digest>>)}
      {false, log} -> {:ok, log}
    end
  end

  defp log_step("checkpoint", [digest], log),
    do: {:ok, log |> Log.end_interval() |> Log.checkpoint(<<digest>>)}

  defp log_step("stored", [snapshot], log) do
    case Log.snapshot(log, snapshot) do
      {:ok, log} -> {Log.covered(log), log}
      :diverged -> {:diverged, log}
    end
  end

  defp log_step("lacks", [snapshot], log), do: {Log.lacks_checkpoint?(log, snapshot), log}
  defp log_step("full", [], log), do: {Log.full(log) != nil, log}
  defp log_step("accepts", [from, to, max], log), do: {Log.accepts?(log, from, to, max), log}

  defp writer_step(["snapshot", id, reproduced]),
    do: Writer.after_snapshot(%{id: id}, reproduced == "true")

  defp writer_step(["batch", key, beam]),
    do: Writer.after_first_batch(key, fn -> String.duplicate("01", 16) end, beam == "running")

  defp writer_step(["delay", priority]),
    do: Writer.delay(String.to_atom(priority), Tiebeam.StateMachine.Replica.__struct__().takeover)

  defp writer_step(["preserves", stored, own]), do: Writer.preserves?(term(stored), term(own))

  defp term(text) do
    {:ok, tokens, _location} = :erl_scan.string(String.to_charlist(text <> "."))
    {:ok, term} = :erl_parse.parse_term(tokens)
    term
  end

  defp breaker_step(["new" | settings], _state) do
    [failures, cooldown, trials] = integers(settings)
    machine = %Machine{failures: failures, cooldown: cooldown, trials: trials}
    {Machine.state(machine, 0), {machine, %{}}}
  end

  defp breaker_step(["admit", call, time], {machine, permits}) do
    now = String.to_integer(time)

    case Machine.admit(machine, now) do
      {:ok, permit, machine} ->
        {Machine.state(machine, now), {machine, Map.put(permits, call, permit)}}

      {:error, cooldown, machine} ->
        {"wait #{cooldown}", {machine, permits}}
    end
  end

  defp breaker_step([operation, call, time], {machine, permits}) do
    outcomes = %{"succeed" => :succeeded, "fail" => :failed, "cancel" => :abandoned}
    now = String.to_integer(time)
    machine = Machine.record_outcome(machine, permits[call], Map.fetch!(outcomes, operation), now)
    {Machine.state(machine, now), {machine, permits}}
  end
end
