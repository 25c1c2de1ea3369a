# Telemetry events. `Support.Telemetry` fails any of these tests that emits an unlisted event.
defmodule Tiebeam.TelemetryTest do
  use ExUnit.Case

  import Support.Eventually

  alias Tiebeam.{
    DynamicSupervisor,
    KV,
    Leader,
    Lock,
    Pool,
    Ring,
    Singleton,
    StateMachine,
    Telemetry
  }

  alias Tiebeam.Server.Reporter

  @cluster __MODULE__.Cluster

  defmodule Echo do
    use Ring

    @impl true
    def handle_call(_partition, _key, request, state), do: {:reply, request, state}
  end

  setup do
    Support.Telemetry.start()
    start_supervised!({Tiebeam, name: @cluster, process: :telemetry_test, voters: [node()]})
    {:ok, _node, _term} = Leader.await(@cluster, timeout: 30_000)
    :ok
  end

  doctest Telemetry

  # Returns the measurements and the metadata of the next `:stop` of a span, whose `:start` must
  # come before with the same metadata.
  defp stopped(span, metadata) do
    {start, stop} = {[:tiebeam | span ++ [:start]], [:tiebeam | span ++ [:stop]]}
    assert_receive {^start, %{system_time: _}, ^metadata}
    assert_receive {^stop, %{duration: duration}, stop_metadata}
    assert duration > 0 and Map.take(stop_metadata, Map.keys(metadata)) == metadata
    Map.drop(stop_metadata, Map.keys(metadata))
  end

  test "no event is emitted until the application of :telemetry runs" do
    start_application = Support.Telemetry.stop_application()

    emit = fn key ->
      {:ok, _revision} = KV.put(@cluster, key, 1)
      Telemetry.report([:broadcast], %{bytes: 1}, %{cluster: @cluster, node: key})
      :sys.get_state(Reporter.new(@cluster).process)
    end

    emit.("early")
    refute_received {_event, _measurements, %{key: "early"}}
    refute_received {_event, _measurements, %{node: "early"}}
    start_application.()
    emit.("late")
    assert_received {_event, _measurements, %{key: "late"}}
    assert_received {_event, _measurements, %{node: "late"}}
  end

  test "KV and lock requests emit spans" do
    request = &%{cluster: @cluster, operation: &1, key: &2}
    {:ok, revision} = KV.put(@cluster, "k", 1)
    assert stopped([:kv, :request], request.(:put, "k")) == %{}
    {:error, {:differs, ^revision} = differs} = KV.cas(@cluster, "k", revision + 1, 2)
    assert stopped([:kv, :request], request.(:cas, "k")) == %{error: differs}
    {:ok, 1, ^revision} = KV.get(@cluster, "k")
    assert stopped([:kv, :request], request.(:get, "k")) == %{}
    {:ok, [_]} = KV.list(@cluster, "")
    assert stopped([:kv, :request], request.(:list, "")) == %{}
    {:ok, _} = KV.delete(@cluster, "k")
    assert stopped([:kv, :request], request.(:delete, "k")) == %{}

    # A local read is only a table lookup.
    :not_found = KV.get(@cluster, "k", consistency: :local)
    refute_received {[:tiebeam, :kv | _], _, _}

    {:ok, :done} = Lock.with(@cluster, "l", fn _token -> :done end)

    for operation <- [:acquire, :release],
        do:
          assert(
            stopped([:lock, :request], %{cluster: @cluster, operation: operation, name: "l"}) ==
              %{}
          )

    # The cluster server exits before it replies.
    :sys.suspend(:telemetry_test)
    caller = spawn(fn -> KV.put(@cluster, "k", 2) end)
    assert_receive {[:tiebeam, :kv, :request, :start], _, %{operation: :put}}
    eventually(fn -> Process.info(caller, :status) in [{:status, :waiting}, nil] end)
    :telemetry_test |> Process.whereis() |> Process.exit(:kill)

    assert_receive {[:tiebeam, :kv, :request, :exception], %{duration: _},
                    %{kind: :exit, reason: {:killed, _}}}
  end

  test "giving up on a child emits an event" do
    supervisor = {@cluster, "s"}
    start_supervised!({DynamicSupervisor, cluster: @cluster, name: "s", max_restarts: 0})
    {:ok, pid} = DynamicSupervisor.start_child(supervisor, {Agent, &Map.new/0}, 30_000)
    Process.exit(pid, :kill)

    assert_receive {[:tiebeam, :dynamic_supervisor, :gave_up], %{count: 1}, metadata}
    assert metadata == %{cluster: @cluster, supervisor: "s", id: Agent, reason: :killed}
  end

  test "placement calls and ownership emit spans" do
    start_supervised!({Pool, cluster: @cluster, name: "p", child: {Agent, fn -> 1 end}})
    assert {:ok, 1} = Pool.call({@cluster, "p"}, {:get, & &1}, timeout: 30_000)

    assert stopped([:pool, :call], %{cluster: @cluster, pool: "p", route: :any}) == %{
             node: node()
           }

    assert_receive {[:tiebeam, :pool, :worker, :start], _, %{pool: "p", slot: 0, token: nil}}

    start_supervised!(
      {Ring, cluster: @cluster, name: "r", partitions: 1, handler: Echo, settle: 0}
    )

    assert {:ok, :hello} = Ring.call({@cluster, "r"}, :key, :hello, 30_000)
    assert stopped([:ring, :call], %{cluster: @cluster, ring: "r", key: :key}) == %{node: node()}

    assert_receive {[:tiebeam, :ring, :partition, :start], _,
                    %{ring: "r", partition: 0, token: token, telemetry_span_context: context}}

    :ok = Ring.drain({@cluster, "r"})

    assert_receive {[:tiebeam, :ring, :partition, :stop], %{duration: _},
                    %{ring: "r", token: ^token, reason: :drain, telemetry_span_context: ^context}}

    start_supervised!({Support.Bank, cluster: @cluster, name: "bank"})
    {:ok, :ok} = StateMachine.command(Support.Bank, {:deposit, "a", 1})
    assert stopped([:state_machine, :command], %{machine: Support.Bank}) == %{}
    {:ok, 1} = StateMachine.query(Support.Bank, {:balance, "a"})
    assert stopped([:state_machine, :query], %{machine: Support.Bank}) == %{}
  end

  test "a call's span names the node that got the request, also after an error" do
    child = {Agent, &Map.new/0}
    start_supervised!({Pool, cluster: @cluster, name: "n", child: child})
    start_supervised!({Singleton, cluster: @cluster, name: "n", child: child})
    start_supervised!({DynamicSupervisor, cluster: @cluster, name: "n", settle: 0})
    {:ok, _pid} = DynamicSupervisor.start_child({@cluster, "n"}, child)

    for {pattern, metadata, call} <- [
          {:pool, &%{pool: &1, route: :any}, &Pool.call/3},
          {:singleton, &%{singleton: &1}, &Singleton.call/3},
          {:dynamic_supervisor, &%{supervisor: &1, id: Agent},
           &DynamicSupervisor.call(&1, Agent, &2, &3)}
        ] do
      stop = &stopped([pattern, :call], Map.put(metadata.(&1), :cluster, @cluster))
      {:ok, 0} = call.({@cluster, "n"}, {:get, &map_size/1}, 30_000)
      assert stop.("n") == %{node: node()}
      {:error, reason} = call.({@cluster, "n"}, {:get, fn _ -> exit(:shutdown) end}, 30_000)
      assert stop.("n") == %{node: node(), error: reason}
      {:error, reason} = call.({@cluster, "absent"}, :hello, 1)
      assert stop.("absent") == %{node: nil, error: reason}
    end
  end

  test "a singleton span distinguishes step-down from child exit" do
    start =
      &Singleton.start_link(
        cluster: @cluster,
        name: &1,
        child: {Agent, fn -> self() end},
        cooldown: 60_000
      )

    {:ok, _} = start.("ordered")

    assert_receive {[:tiebeam, :singleton, :active, :start], _,
                    %{singleton: "ordered", token: token}}

    eventually(fn -> Singleton.owner({@cluster, "ordered"}) == {node(), token} end)
    :ok = Singleton.step_down(@cluster, "ordered")

    assert_receive {[:tiebeam, :singleton, :active, :stop], %{duration: _},
                    %{singleton: "ordered", token: ^token, reason: :step_down}}

    test = self()
    child = {Task, fn -> exit(send(test, :over)) end}

    {:ok, _} =
      Singleton.start_link(cluster: @cluster, name: "ended", child: child, cooldown: 60_000)

    assert_receive {[:tiebeam, :singleton, :active, :exception], %{duration: _},
                    %{
                      singleton: "ended",
                      kind: :exit,
                      reason: {:shutdown, {:child_ended, :over}},
                      stacktrace: []
                    }}
  end

  test "every cluster event is listed" do
    member = Tiebeam.Table.Members.get(@cluster, node())

    changes =
      for change <- [:up, :suspect, :recovered, :updated, :down, :left], do: {change, member}

    notices =
      changes ++
        [
          {:contested, member, :minority},
          {:conflict, member, 2},
          {:refused, :a@h, "other"},
          {:stalled, 7}
        ] ++
        [{:health, 2}, {:leader, nil, 3}, {:group, :ok, "well"}, {:broadcast, :a@h, "news"}]

    reporter = Tiebeam.Table.Config.reporter(@cluster)
    for notice <- notices, do: Reporter.publish(reporter, notice)
    assert_receive {[:tiebeam, :broadcast], %{bytes: 4}, %{node: :a@h, cluster: @cluster}}
  end

  defmodule Metrics do
    # Stubs for the `telemetry_metrics` functions that the docs call.
    for kind <- [:summary, :counter, :sum, :last_value],
        do: def(unquote(kind)(name, options \\ []), do: {name, options})
  end

  test "documented metrics use listed events and printable tags" do
    {:docs_v1, _, _, _, %{"en" => text}, _, _} = Code.fetch_docs(Telemetry)
    [_all, code] = Regex.run(~r/^    def metrics do\n(.*?)^    end$/ms, text)
    {metrics, _binding} = Code.eval_string("import #{inspect(Metrics)}\n" <> code)
    assert length(metrics) > 10

    for {name, options} <- metrics do
      # The package treats a name's last segment as the measurement, and the rest as the event.
      {event, [measurement]} = name |> atoms() |> Enum.split(-1)
      event = if name = options[:event_name], do: atoms(name), else: event
      {measurements, metadata} = Telemetry.keys(event)
      assert options[:event_name] || measurement in measurements

      # These are atoms; all other tags are names that the application chose.
      {atoms, names} = Enum.split_with(options[:tags] || [], &(&1 in [:operation, :machine]))
      assert (atoms ++ names) -- metadata == []
      tag_values = options[:tag_values] || (& &1)
      values = tag_values.(Map.new(names, &{&1, {:shop, 7}}))
      for name <- names, do: assert(to_string(values[name]) == "{:shop, 7}")
    end
  end

  defp atoms(name), do: name |> String.split(".") |> Enum.map(&String.to_existing_atom/1)
end
