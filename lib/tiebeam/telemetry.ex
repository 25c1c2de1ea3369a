defmodule Tiebeam.Telemetry do
  # Each row has an event without `:tiebeam`, when it comes, its measurements, and its metadata besides `:cluster`.
  @events [
    {[:member, :up], "a member has joined, or is back", [:count], [:member]},
    {[:member, :suspect], "a member does not answer", [:count], [:member]},
    {[:member, :recovered], "a suspect is alive after all", [:count], [:member]},
    {[:member, :updated], "a member has new metadata", [:count], [:member]},
    {[:member, :down], "a member is gone without leaving", [:count], [:member]},
    {[:member, :left], "a member has left the cluster", [:count], [:member]},
    {[:contested],
     "a member seems dead and stays connected, for a reason of `t:Tiebeam.Event.contest/0`",
     [:count], [:member, :reason]},
    {[:conflict], "two running nodes have the same name", [:count], [:member, :creation]},
    {[:refused], "a connected node is in another cluster, `:identity`", [:count],
     [:node, :identity]},
    {[:stalled], "this node stood still", [:milliseconds], []},
    {[:health], "this node keeps up better or worse; 1 is well, 8 the worst", [:multiplier], []},
    {[:leader], "there is another leader, `:node`, or `nil`", [:term], [:node]},
    {[:group],
     "the group that agrees on a leader is in another condition: `t:Tiebeam.group_condition/0`",
     [:count], [:condition]},
    {[:broadcast], "a member sent a broadcast", [:bytes], [:node]},
    {[:registry, :registered], "names that this node's table shows since the last event",
     [:count], []},
    {[:registry, :updated], "names or memberships with new metadata", [:count], []},
    {[:registry, :unregistered], "names that the table shows no more", [:count], []},
    {[:registry, :joined], "memberships of groups that the table shows", [:count], []},
    {[:registry, :left], "memberships that the table shows no more", [:count], []},
    {[:registry, :conflict], "`:pid` of this node lost a name to `:kept`, or to nobody (`nil`)",
     [:count], [:scope, :name, :pid, :kept]},
    {[:registry, :purge],
     "the entries of a node went, because it is `:down`, `:left` or `:restarted`",
     [:names, :memberships, :duration], [:node, :reason]},
    {[:dynamic_supervisor, :gave_up],
     "a child of a `Tiebeam.DynamicSupervisor` failed on every node, and is no longer started",
     [:count], [:supervisor, :id, :reason]},
    {[:dynamic_supervisor, :state_dropped],
     "a child's state was dropped: `:handoff_failed`, `:not_stored`, `:start_failed` or `:conflict`",
     [:count], [:supervisor, :id, :reason]},
    {[:connect_node, :ok], "a discovery connected a node", [:duration], [:discovery, :node]},
    {[:connect_node, :error], "a discovery could not connect a node", [:duration],
     [:discovery, :node, :reason]},
    {[:disconnect_node, :ok], "a discovery disconnected a node that vanished", [:count],
     [:discovery, :node]},
    {[:discovery, :error], "a discovery cannot look for nodes", [:count], [:discovery, :reason]}
  ]

  # Each row has the prefix of a span's events, what it covers, and its metadata.
  @calls [
    {[:kv, :request],
     "a request of `Tiebeam.KV` to the group; `:operation` is `:put`, `:cas`, `:delete`, `:get` or `:list`, whose `:key` is the prefix",
     [:cluster, :operation, :key]},
    {[:lock, :request],
     "a request of `Tiebeam.Lock`; `:operation` is `:acquire`, with the wait for the lock, `:renew` or `:release`",
     [:cluster, :operation, :name]},
    {[:state_machine, :command],
     "`Tiebeam.StateMachine.command/3`, whose first argument is `:machine`", [:machine]},
    {[:state_machine, :query], "`Tiebeam.StateMachine.query/3`", [:machine]},
    {[:pool, :call], "`Tiebeam.Pool.call/3`, with the wait for a worker",
     [:cluster, :pool, :route]},
    {[:ring, :call], "`Tiebeam.Ring.call/4`, with the wait for an owner",
     [:cluster, :ring, :key]},
    {[:rust_service, :call],
     "a call to a `Tiebeam.RustService`, or one enumeration of its stream", [:service, :function]}
  ]

  @tenures [
    {[:pool, :worker],
     "this node runs a worker of a `Tiebeam.Pool`; `:token` is `nil` with `mode: :spread`",
     [:cluster, :pool, :slot, :token]},
    {[:ring, :partition], "this node owns a partition of a `Tiebeam.Ring`",
     [:cluster, :ring, :partition, :token]},
    {[:singleton, :active], "this node is the active one of a `Tiebeam.Singleton`",
     [:cluster, :singleton, :token]}
  ]

  # All events with their measurements and metadata, without what only some events of a span have: `:error` and the context.
  @listed for(
            {name, _when, measurements, metadata} <- @events,
            do: {name, measurements, [:cluster | metadata]}
          ) ++
            for(
              {spans, ended} <- [{@calls, []}, {@tenures, [:reason]}],
              {name, _covers, metadata} <- spans,
              {step, measurements, more} <- [
                {:start, [:system_time, :monotonic_time], []},
                {:stop, [:duration, :monotonic_time], ended},
                {:exception, [:duration, :monotonic_time], [:kind, :reason, :stacktrace]}
              ],
              do: {name ++ [step], measurements, metadata ++ more}
            )

  keys = fn keys -> Enum.map_join(keys, ", ", &"`#{inspect(&1)}`") end

  table = fn rows ->
    Enum.map_join(rows, "\n", fn row ->
      [name, meaning | columns] = Tuple.to_list(row)

      Enum.join(["| `#{inspect([:tiebeam | name])}`", meaning | Enum.map(columns, keys)], " | ") <>
        " |"
    end)
  end

  @moduledoc """
  Lists the events that Tiebeam executes with `:telemetry`.

      :telemetry.attach_many("tiebeam-log", Tiebeam.Telemetry.events(), &MyApp.Log.handle/4, nil)

  Tiebeam does not depend on `:telemetry`: the events are executed if it is in the code path when the cluster starts. `:cluster` in the
  metadata is the local name of the cluster.

  ## Calls

  Each call is a span, as of `:telemetry.span/3`: the events are the prefix with `:start`, and then with `:stop` or `:exception`. They are
  executed in the process that calls.

  | prefix | covers | metadata |
  |---|---|---|
  #{table.(@calls)}

  - `:start` has the measurements `:system_time` and `:monotonic_time`; `:stop` and `:exception` have `:duration` and `:monotonic_time`,
    all in native units.
  - A call that returned `{:error, reason}` ends with `:stop`, and has `:error`, the reason, in the metadata.
  - `:exception` has `:kind`, `:reason` and `:stacktrace` besides: the call raised or exited, for example because the cluster ended.

  What only reads a table of this node has no events, such as `Tiebeam.KV.get/3` with `consistency: :local`. Keys that begin with
  `tiebeam/` are those of state machines.

  ## Work of this node

  These spans last for as long as the node has the work, which may be days.

  | prefix | covers | metadata |
  |---|---|---|
  #{table.(@tenures)}

  - Measurements are those of calls.
  - `:stop` has `:reason`: `:rebalance`, `:drain`, `:step_down`, `:shutdown`, or `:lost`, when another node may have the work in a moment.
  - `:exception` means that the process ended by itself, for whatever reason: `:kind` is `:exit`, `:reason` that of the exit, and
    `:stacktrace` is empty.

  ## Other events

  | event | when | measurements | metadata |
  |---|---|---|---|
  #{table.(@events)}

  `:count`, `:names` and `:memberships` are numbers of things, and `:duration` is in native units. Events about a member have a
  `t:Tiebeam.Member.t/0`. `Tiebeam.subscribe/1` tells processes of the members and the group, without `:telemetry`.

  All but those of discoveries are executed by a process of the cluster, as are the spans of this node's work, so a slow handler delays no
  answer to other nodes. While 1,024 events wait for handlers, further ones are dropped, and the log has their number.

  ## Metrics

  For a supervisor with a reporter of `telemetry_metrics`, such as `MyAppWeb.Telemetry` of a new Phoenix project:

      def metrics do
        # Names may be any term, such as `{:shop, 7}`, and reporters print text.
        names = &Tiebeam.Telemetry.tag_values/1

        [
          summary("tiebeam.kv.request.stop.duration", tags: [:operation], unit: {:native, :millisecond}),
          summary("tiebeam.lock.request.stop.duration", tags: [:operation], unit: {:native, :millisecond}),
          summary("tiebeam.state_machine.command.stop.duration", tags: [:machine], unit: {:native, :millisecond}),
          summary("tiebeam.pool.call.stop.duration", tags: [:pool], tag_values: names, unit: {:native, :millisecond}),
          summary("tiebeam.ring.call.stop.duration", tags: [:ring], tag_values: names, unit: {:native, :millisecond}),
          counter("tiebeam.kv.errors.count", event_name: "tiebeam.kv.request.stop", keep: &is_map_key(&1, :error)),
          counter("tiebeam.ring.partition.start.system_time", tags: [:ring], tag_values: names),
          counter("tiebeam.pool.worker.exception.duration", tags: [:pool], tag_values: names),
          counter("tiebeam.singleton.active.start.system_time", tags: [:singleton], tag_values: names),
          sum("tiebeam.member.down.count"),
          last_value("tiebeam.health.multiplier"),
          last_value("tiebeam.leader.term"),
          summary("tiebeam.connect_node.ok.duration", unit: {:native, :millisecond})
        ]
      end

  `Tiebeam.Metrics` has the counters of the cluster for Prometheus, which need no reporter.
  """

  # `:telemetry` is no dependency: a starting cluster loads it if it is installed.
  @compile {:no_warn_undefined, :telemetry}

  alias Tiebeam.{Reporter, Table}

  @doc """
  Returns the names of all events, for `:telemetry.attach_many/4`.

      iex> [:tiebeam, :kv, :request, :stop] in Tiebeam.Telemetry.events()
      true
  """
  @spec events() :: [[atom, ...]]
  def events, do: for({name, _measurements, _metadata} <- @listed, do: [:tiebeam | name])

  @doc """
  Returns the metadata of an event with values that reporters can print, for the option `:tag_values` of `telemetry_metrics`. What is no
  atom, number or text is inspected.

      iex> Tiebeam.Telemetry.tag_values(%{cluster: MyApp.Cluster, ring: {:shop, 7}})
      %{cluster: MyApp.Cluster, ring: "{:shop, 7}"}
  """
  @spec tag_values(metadata :: map) :: map
  def tag_values(metadata), do: Map.new(metadata, fn {key, value} -> {key, tag_value(value)} end)

  defp tag_value(value) when is_atom(value) or is_number(value), do: value

  defp tag_value(value),
    do: if(is_binary(value) and String.valid?(value), do: value, else: inspect(value))

  @doc false
  # Returns the keys of an event's measurements and metadata, or `nil` if it is not listed.
  @spec keys([atom]) :: {measurements :: [atom], metadata :: [atom]} | nil
  def keys([:tiebeam | name]) do
    with {_name, measurements, metadata} <- List.keyfind(@listed, name, 0),
         do: {measurements, metadata}
  end

  @doc false
  # Runs a call as a span.
  @spec span([atom], map, (() -> answer)) :: answer when answer: term
  def span(name, metadata, call) do
    if function_exported?(:telemetry, :span, 3) do
      :telemetry.span([:tiebeam | name], metadata, fn ->
        case call.() do
          {:error, reason} = answer -> {answer, Map.put(metadata, :error, reason)}
          answer -> {answer, metadata}
        end
      end)
    else
      call.()
    end
  end

  @typedoc false
  @type tenure :: {name :: [atom], metadata :: map, since :: integer}

  @doc false
  # Begins the span of work that this node got. The caller does not wait for handlers.
  @spec begin([atom], map) :: tenure
  def begin(name, metadata) do
    since = System.monotonic_time()
    metadata = Map.put(metadata, :telemetry_span_context, make_ref())

    report(
      name ++ [:start],
      %{system_time: System.system_time(), monotonic_time: since},
      metadata
    )

    {name, metadata, since}
  end

  @doc false
  # Ends the span of work that this node gave up or lost, or of a process that ended by itself.
  @spec finish(tenure, reason :: atom | {:exit, term}) :: :ok
  def finish({name, metadata, since}, reason) do
    now = System.monotonic_time()

    {step, more} =
      case reason do
        {:exit, reason} -> {:exception, %{kind: :exit, reason: reason, stacktrace: []}}
        reason -> {:stop, %{reason: reason}}
      end

    report(
      name ++ [step],
      %{duration: now - since, monotonic_time: now},
      Map.merge(metadata, more)
    )
  end

  @doc false
  # Executes an event. The caller does not wait for handlers.
  @spec report([atom], map, %{required(:cluster) => Tiebeam.name(), optional(atom) => term}) ::
          :ok
  def report(event, measurements, %{cluster: cluster} = metadata) do
    case Table.Config.reporter(cluster) do
      nil -> :ok
      reporter -> Reporter.measure(reporter, event, measurements, metadata)
    end
  end
end
