# Rules that both hosts implement. The unit tests of `tiebeam_node` replay the same files.
defmodule VectorsTest do
  use ExUnit.Case, async: true

  alias Tiebeam.{CircuitBreaker, Codec, Retry, Table}
  alias Tiebeam.CircuitBreaker.Machine
  alias Tiebeam.Discovery.ErlangHosts
  alias Tiebeam.Placement.{Eventual, Manager, Strong}
  alias Tiebeam.Raft.Leases
  alias Tiebeam.Registry.Key
  alias Tiebeam.Registry.Conflicts.SupervisedChild
  alias Tiebeam.RustService.Channel.BusyPoll
  alias Tiebeam.StateMachine.Callbacks
  alias Tiebeam.Status.Failing

  test "the check of a restored state matches the shared vectors" do
    replay("machine_preserves.txt", fn ["preserves", stored, own], nil ->
      {Callbacks.preserves?(term(stored), term(own)), nil}
    end)
  end

  test "the status's problems match the shared vectors" do
    lists =
      ~w(unhealthy outdated alive suspects dead_listed unlinked avoided machines unowned halted)a

    facts =
      Map.merge(Map.new(lists, &{&1, []}), %{node: "a@h", has_left: false, has_leader: false})

    facts = Enum.into(~w(not_ready unavailable voters witness_error store)a, facts, &{&1, nil})

    replay("problems.txt", fn [field, how | names], nil ->
      metadata = %{reason: "econnrefused", since: 0, failures: 3, stored_state: how != "crash"}

      failing =
        names |> Enum.flat_map(&Failing.entry(term(&1), :b@h, metadata)) |> Failing.failures()

      [problem] = Tiebeam.Native.status_problems(Map.put(facts, :failing, failing))
      {Map.fetch!(problem, String.to_atom(field)) || "-", nil}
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

  test "retries and circuit breakers classify errors like the shared vectors" do
    replay("outages.txt", &(hd(&1) != "-"), fn [reason, _error], nil ->
      reason = term(reason)
      returned = error_class(fn -> {:error, reason} end)
      assert error_class(fn -> raise Tiebeam.RustService.Error, reason: reason end) == returned
      {returned, nil}
    end)
  end

  test "the terms of a hosts file match the shared vectors" do
    path = Support.Scratch.path()

    replay("hosts_file.txt", fn [text], nil ->
      File.write!(path, text <> ".\n")

      case ErlangHosts.read(path) do
        {:ok, [host]} -> {host, nil}
        {:error, message} -> {hd(Regex.run(~r/is [a-z ]+(?=; write one host)/, message)), nil}
      end
    end)
  end

  test "a comment in a hosts file hides no host behind a carriage return" do
    read = &ErlangHosts.read(Support.Scratch.file(&1))
    assert read.("'h1'.\r'h2'.\r% the\r% end\r") == {:ok, ["h1", "h2"]}
    assert read.("% hosts\r\n'h1'.\r\n") == {:ok, ["h1"]}

    for text <- ["% hosts\r'h1'.\r", "'h1'. % first\r'h2'.\r"] do
      assert {:error, message} = read.(text)
      assert message =~ "LF line ends"
    end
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

  defp replay(file, applies? \\ fn _words -> true end, step) do
    lines = String.split(File.read!("native/tiebeam_node/tests/vectors/" <> file), "\n")

    for {line, number} <- Enum.with_index(lines, 1),
        line =~ ~r/^[^#]/,
        applies?.(String.split(line)),
        reduce: nil do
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

  defp term(text) do
    {:ok, tokens, _location} = :erl_scan.string(String.to_charlist(text <> "."))
    {:ok, term} = :erl_parse.parse_term(tokens)
    term
  end

  defp error_class(fun) do
    start_supervised!({CircuitBreaker, name: __MODULE__.Breaker, failures: 1}, id: :breaker)
    attempts = :counters.new(1, [])

    attempt = fn ->
      :counters.add(attempts, 1, 1)
      fun.()
    end

    for call <- [
          fn -> Retry.run(Retry.new(attempts: 2, delay: 0), attempt) end,
          fn -> CircuitBreaker.call(__MODULE__.Breaker, fun) end
        ] do
      try do
        call.()
      rescue
        Tiebeam.RustService.Error -> :raised
      end
    end

    state = CircuitBreaker.state(__MODULE__.Breaker)
    stop_supervised!(:breaker)

    case {state, :counters.get(attempts, 1)} do
      {:open, 2} -> :retry
      {:open, 1} -> :outage
      {:closed, 1} -> :none
    end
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
