defmodule Tiebeam.Telemetry do
  # Each row is an event name without `:tiebeam`, its trigger, its measurements, and its metadata
  # other than `:cluster`.
  @events [
    {[:member, :up], "a member joined or returned", [:count], [:member]},
    {[:member, :suspect], "a member missed a probe", [:count], [:member]},
    {[:member, :recovered], "a suspect member is alive again", [:count], [:member]},
    {[:member, :updated], "a member's metadata changed", [:count], [:member]},
    {[:member, :down], "a member went down without leaving", [:count], [:member]},
    {[:member, :left], "a member has left the cluster", [:count], [:member]},
    {[:contested], "a member appears dead but was not evicted: see `t:Tiebeam.Event.contest/0`",
     [:count], [:member, :reason]},
    {[:conflict], "two running nodes have the same name", [:count], [:member, :creation]},
    {[:refused], "a connected node is in another cluster, `:identity`", [:count],
     [:node, :identity]},
    {[:stalled], "this node stalled", [:milliseconds], []},
    {[:health], "the local health multiplier changed: 1 is best, 8 worst", [:multiplier], []},
    {[:leader], "the leader changed to `:node`, or to `nil`", [:term], [:node]},
    {[:group], "the Raft group's condition changed: see `t:Tiebeam.group_condition/0`", [:count],
     [:condition]},
    {[:broadcast], "a member sent a broadcast", [:bytes], [:node]},
    {[:registry, :registered], "names were added to the local table", [:count], []},
    {[:registry, :updated], "names got new metadata", [:count], []},
    {[:registry, :unregistered], "names were removed from the local table", [:count], []},
    {[:registry, :joined], "group memberships were added to the local table", [:count], []},
    {[:registry, :left], "group memberships were removed from the local table", [:count], []},
    {[:registry, :conflict], "the local `:pid` lost a name to `:kept` (`nil` for no holder)",
     [:count], [:scope, :name, :pid, :kept]},
    {[:registry, :purge],
     "a node's entries were purged, because it is `:down`, `:left` or `:restarted`",
     [:names, :memberships, :duration], [:node, :reason]},
    {[:dynamic_supervisor, :gave_up],
     "a child of a `Tiebeam.DynamicSupervisor` keeps failing, and no other node will try it",
     [:count], [:supervisor, :id, :reason]},
    {[:dynamic_supervisor, :state_dropped],
     "a child's state was dropped: " <>
       "`:handoff_failed`, `:not_stored`, `:start_failed`, `:conflict`, `:interrupted` or `:lost`",
     [:count], [:supervisor, :id, :reason]},
    {[:lost],
     "a ring, pool, singleton or supervisor lost `:states` or accepted `:casts` (`:what`); " <>
       "`:cause` is `:shutdown`, `:crash`, `:lease_lost`, `:conflict`, `:no_owner`, " <>
       "`:overflow` or `:handoff_failed`", [:count], [:kind, :name, :what, :cause]},
    {[:rust_service, :restart],
     "a `Tiebeam.RustService` restarts in `:backoff` milliseconds; `:cluster` may be `nil`",
     [:count, :backoff], [:service, :reason]},
    {[:rust_service, :handles],
     "the number of open handles of a `Tiebeam.RustService` changed; at most every 250 ms",
     [:count], [:service]},
    {[:connect_node, :ok], "discovery connected to a node", [:duration], [:discovery, :node]},
    {[:connect_node, :error], "discovery failed to connect to a node", [:duration],
     [:discovery, :node, :reason]},
    {[:disconnect_node, :ok], "discovery disconnected a node that is no longer listed", [:count],
     [:discovery, :node]},
    {[:discovery, :error], "a discovery lookup failed", [:count], [:discovery, :reason]}
  ]

  # Each row is a span's event prefix, what it covers, and its metadata.
  @call_spans [
    {[:kv, :request],
     "a `Tiebeam.KV` request to the Raft group; `:operation` is `:put`, `:cas`, `:delete`, " <>
       "`:get` or `:list`, whose `:key` is the prefix", [:cluster, :operation, :key]},
    {[:lock, :request],
     "a `Tiebeam.Lock` request; `:operation` is `:acquire` (including the wait for the lock), " <>
       "`:renew` or `:release`", [:cluster, :operation, :name]},
    {[:state_machine, :command],
     "`Tiebeam.StateMachine.command/3`, whose first argument is `:machine`", [:machine]},
    {[:state_machine, :query], "`Tiebeam.StateMachine.query/3`", [:machine]},
    {[:rust_service, :call],
     "a call to a `Tiebeam.RustService`, or one enumeration of its stream", [:service, :function]}
  ]

  @routed_spans [
    {[:pool, :call], "`Tiebeam.Pool.call/3`, including the wait for a worker",
     [:cluster, :pool, :route]},
    {[:ring, :call], "`Tiebeam.Ring.call/4`, including the wait for an owner",
     [:cluster, :ring, :key]},
    {[:singleton, :call], "`Tiebeam.Singleton.call/3`, including the wait for the child",
     [:cluster, :singleton]},
    {[:dynamic_supervisor, :call],
     "`Tiebeam.DynamicSupervisor.call/4`, including the wait for the child",
     [:cluster, :supervisor, :id]}
  ]

  @ownership_spans [
    {[:pool, :worker],
     "this node runs a worker of a `Tiebeam.Pool`; `:token` is `nil` with `mode: :spread`",
     [:cluster, :pool, :slot, :token]},
    {[:ring, :partition], "this node owns a partition of a `Tiebeam.Ring`",
     [:cluster, :ring, :partition, :token]},
    {[:singleton, :active], "this node is the active node of a `Tiebeam.Singleton`",
     [:cluster, :singleton, :token]}
  ]

  # All events with their measurements and metadata, except for the keys that only some span
  # events have: `:error` and the span context.
  @all_events for(
                {name, _when, measurements, metadata} <- @events,
                do: {name, measurements, [:cluster | metadata]}
              ) ++
                for(
                  {spans, stop_keys} <- [
                    {@call_spans, []},
                    {@routed_spans, [:node]},
                    {@ownership_spans, [:reason]}
                  ],
                  {name, _covers, metadata} <- spans,
                  {step, measurements, extra} <- [
                    {:start, [:system_time, :monotonic_time], []},
                    {:stop, [:duration, :monotonic_time], stop_keys},
                    {:exception, [:duration, :monotonic_time], [:kind, :reason, :stacktrace]}
                  ],
                  do: {name ++ [step], measurements, metadata ++ extra}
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
  The `:telemetry` events that Tiebeam emits.

      :telemetry.attach_many("tiebeam-log", Tiebeam.Telemetry.events(), &MyApp.Log.handle/4, nil)

  Tiebeam does not depend on `:telemetry`. Events are emitted if it is in the code path when the
  cluster starts, and while its application runs. The `:cluster` metadata is the cluster's local
  name.

  ## Calls

  Each call is a span, as in `:telemetry.span/3`: a `:start` event under the prefix, followed by
  `:stop` or `:exception`. Handlers run in the calling process.

  | prefix | covers | metadata |
  |---|---|---|
  #{table.(@routed_spans ++ @call_spans)}

  - `:start` measures `:system_time` and `:monotonic_time`. `:stop` and `:exception` measure
    `:duration` and `:monotonic_time`. All are in native units.
  - A call that returns `{:error, reason}` emits `:stop`, with the reason in the `:error`
    metadata.
  - For pools, rings, singletons and supervisors, `:stop` adds `:node`: the node that got the
    request, even if the call failed. It is `nil` if no node did, and with `route: :all`.
  - `:exception` adds `:kind`, `:reason` and `:stacktrace`. It means that the call raised or
    exited, for example because the cluster stopped.

  Local table reads, such as `Tiebeam.KV.get/3` with `consistency: :local`, emit no events. State
  machines use keys that start with `tiebeam/`.

  On a Rust node, each call to a pool, ring, singleton or supervised child has the `tracing` span
  `call` at the debug level, with the fields `pattern`, `name`, `node` and `error`.

  ## Ownership spans

  These spans last as long as this node owns the work, which may be days.

  | prefix | covers | metadata |
  |---|---|---|
  #{table.(@ownership_spans)}

  - Measurements are the same as for calls.
  - `:stop` adds `:reason`: `:rebalance`, `:drain`, `:step_down`, `:shutdown`, or `:lost` if
    another node may be about to take over.
  - `:exception` means that the process exited on its own, for any reason. `:kind` is `:exit`,
    `:reason` is the exit reason, and `:stacktrace` is empty.

  ## Log events

  The [log messages](monitoring.md#log) of both languages have one of these as `event` in their
  metadata, and `node`, `term`, `singleton`, `ring`, `supervisor` and `pool` where these apply.

  | topic | `info` | `warning` |
  |---|---|---|
  | members | `member_up`, `member_left`, `member_responsive` | `member_down`, `member_unresponsive`, `link_down`, `duplicate_name`, `too_many_nodes`, `refutation_failed` |
  | bootstrap | `bootstrap_delayed`, `bootstrap_unlisted` | `bootstrap_blocked`, `bootstrap_stalled`, `bootstrap_timed_out`, `group_ended`, `group_stranded`, `group_yielded`, `groups_split` |
  | joining without voters | `join_delayed` | `join_stalled`, `join_timed_out` |
  | Raft | `leader_elected`, `quorum_restored` | `quorum_lost`, `voters_missing`, `handover_failed`, `diskless_voter`, `keys_at_risk`, `high_latency`, `store_nearly_full` |
  | this node | `lease_confirmed`, `disk_recovered` | `lease_expired`, `disk_stalled` |
  | witness | `witness_recovered` | `witness_unavailable`, `witness_blocks`, `took_over`, `group_forked` |
  | placed work | `singleton_active`, `work_owned` | `singleton_lost`, `work_unowned`, `work_restarted` |

  The only event at the level `error` is `bootstrapped_without`.

  A deploy logs none of these warnings, except in
  [the first deploy](deploying.md#the-first-deploy). It may warn of children that move without
  `handoff/1`.

  Beyond 30 messages on one topic in a minute, a `suppressed` warning counts the rest.

  ## Other events

  | event | when | measurements | metadata |
  |---|---|---|---|
  #{table.(@events)}

  `:count`, `:names` and `:memberships` are counts, and `:duration` is in native units. Member
  events carry a `t:Tiebeam.Member.t/0`. To receive membership and Raft events as messages,
  without `:telemetry`, use `Tiebeam.subscribe/1`.

  Ownership spans and these events, except for those of discovery and Rust services, are emitted
  from a dedicated process, so a slow handler does not delay replies to other nodes. Once 1,024
  events are queued, further ones are dropped, and their count is logged.

  ## Metrics

  For a supervisor with a `telemetry_metrics` reporter, such as `MyAppWeb.Telemetry` in a new
  Phoenix project:

      def metrics do
        # Names may be any term, such as `{:shop, 7}`, and reporters print text.
        names = &Tiebeam.Telemetry.tag_values/1
        ms = {:native, :millisecond}

        [
          summary("tiebeam.kv.request.stop.duration", tags: [:operation], unit: ms),
          summary("tiebeam.lock.request.stop.duration", tags: [:operation], unit: ms),
          summary("tiebeam.state_machine.command.stop.duration", tags: [:machine], unit: ms),
          summary("tiebeam.pool.call.stop.duration",
            tags: [:pool, :node],
            tag_values: names,
            unit: ms
          ),
          summary("tiebeam.ring.call.stop.duration", tags: [:ring], tag_values: names, unit: ms),
          counter("tiebeam.kv.errors.count",
            event_name: "tiebeam.kv.request.stop",
            keep: &is_map_key(&1, :error)
          ),
          counter("tiebeam.ring.partition.start.system_time", tags: [:ring], tag_values: names),
          counter("tiebeam.pool.worker.exception.duration", tags: [:pool], tag_values: names),
          counter("tiebeam.singleton.active.start.system_time",
            tags: [:singleton],
            tag_values: names
          ),
          sum("tiebeam.member.down.count"),
          last_value("tiebeam.health.multiplier"),
          last_value("tiebeam.leader.term"),
          summary("tiebeam.connect_node.ok.duration", unit: ms)
        ]
      end

  `Tiebeam.Metrics` exports the cluster's counters to Prometheus without a reporter.
  """

  alias Tiebeam.Table
  alias Tiebeam.Server.Reporter
  alias Tiebeam.Telemetry.Emitter

  @doc """
  Returns the names of all events, for `:telemetry.attach_many/4`.

      iex> [:tiebeam, :kv, :request, :stop] in Tiebeam.Telemetry.events()
      true
  """
  @spec events() :: [[atom, ...]]
  def events, do: for({name, _measurements, _metadata} <- @all_events, do: [:tiebeam | name])

  @doc """
  Makes event metadata printable by reporters, for the `:tag_values` option of
  `telemetry_metrics`. Values other than atoms, numbers and strings are inspected.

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
    with {_name, measurements, metadata} <- List.keyfind(@all_events, name, 0),
         do: {measurements, metadata}
  end

  @doc false
  # Runs a call as a span.
  @spec span([atom], map, (-> result)) :: result when result: term
  def span(name, metadata, call), do: run_span(name, metadata, fn -> {call.(), metadata} end)

  @doc false
  # Like `span/3`, for a call that also returns the node that served it.
  @spec routed_span([atom], map, (-> {result, node | nil})) :: result when result: term
  def routed_span(name, metadata, call) do
    run_span(name, metadata, fn ->
      {result, node} = call.()
      {result, Map.put(metadata, :node, node)}
    end)
  end

  defp run_span(name, metadata, call) do
    if Emitter.running?() do
      Emitter.span(name, metadata, fn ->
        with {{:error, reason} = result, metadata} <- call.(),
             do: {result, Map.put(metadata, :error, reason)}
      end)
    else
      {result, _metadata} = call.()
      result
    end
  end

  @typedoc false
  @type tenure :: {name :: [atom], metadata :: map, started_at :: integer}

  @doc false
  # Starts an ownership span, without waiting for handlers.
  @spec start_span([atom], map) :: tenure
  def start_span(name, metadata) do
    started_at = System.monotonic_time()
    metadata = Map.put(metadata, :telemetry_span_context, make_ref())

    report(
      name ++ [:start],
      %{system_time: System.system_time(), monotonic_time: started_at},
      metadata
    )

    {name, metadata, started_at}
  end

  @doc false
  # Ends an ownership span: the work was released or lost, or its process exited.
  @spec stop_span(tenure, reason :: atom | {:exit, term}) :: :ok
  def stop_span({name, metadata, started_at}, reason) do
    now = System.monotonic_time()

    {step, extra} =
      case reason do
        {:exit, reason} -> {:exception, %{kind: :exit, reason: reason, stacktrace: []}}
        reason -> {:stop, %{reason: reason}}
      end

    report(
      name ++ [step],
      %{duration: now - started_at, monotonic_time: now},
      Map.merge(metadata, extra)
    )
  end

  @doc false
  # Emits an event, without waiting for handlers.
  @spec report([atom], map, %{required(:cluster) => Tiebeam.name(), optional(atom) => term}) ::
          :ok
  def report(event, measurements, %{cluster: cluster} = metadata) do
    case Table.Config.reporter(cluster) do
      nil -> :ok
      reporter -> Reporter.emit(reporter, event, measurements, metadata)
    end
  end
end
