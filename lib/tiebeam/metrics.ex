defmodule Tiebeam.Metrics do
  @moduledoc """
  Exports this node's Prometheus metrics, with the same names as a Rust node's `/metrics`
  (`tiebeam node --http`).

      iex> text = Tiebeam.Metrics.prometheus(MyApp.Cluster)
      iex> text =~ ~s(\\ntiebeam_members{status="alive"} 1\\n)
      true

  `Tiebeam.Plug.Health` serves the text, or you can serve it yourself with `content_type/0`.
  Metric names do not include the cluster, so if a node runs several, serve each at its own path.

  ## Metrics

  [Monitoring](monitoring.md#metrics) lists the metrics to alert on. These are the others. Names
  that end in `_total` are counters, and the others gauges. A Rust node outside a cluster has only
  the first four.

  | metric | meaning |
  |---|---|
  | `tiebeam_uptime_seconds` | time since the node started |
  | `tiebeam_connected_nodes` | connected visible nodes |
  | `tiebeam_processes` | processes on this node |
  | `tiebeam_service_handles` | open handles; only on the node of a Rust service |
  | `tiebeam_members` | members by `status`: `alive`, `suspect`, `dead` or `left` |
  | `tiebeam_witness_lease_seconds` | how long work can continue without the witness |
  | `tiebeam_witness_can_take_over` | 1 if this node could take over from the other voter |
  | `tiebeam_term` | the latest known Raft term |
  | `tiebeam_names` | names in all scopes but `:global`, without Tiebeam's own |
  | `tiebeam_groups` | process groups in the default scope, including Tiebeam's own |
  | `tiebeam_stalls_total` | stalls of this node |
  | `tiebeam_messages_sent_total`, `tiebeam_sent_bytes_total`, `tiebeam_messages_received_total`, `tiebeam_received_bytes_total` | membership traffic |
  | `tiebeam_probes_total`, `tiebeam_probes_failed_total` | probes, and those without an ack |
  | `tiebeam_suspicions_total` | suspicions that this node raised |
  | `tiebeam_deaths_total`, `tiebeam_evictions_total` | members declared dead, and those disconnected for it |

  ## Names and groups

  `tiebeam_names`, `tiebeam names` and the status page cover the same names, including strong names
  and the unique keys of a `Tiebeam.GlobalRegistry`. The duplicate keys of such a registry are
  process groups in the registry's own scope. The status page counts these groups, and
  `tiebeam_groups` does not.

  ## Application metrics

  Tiebeam does not provide application counters. Use `:telemetry`, which also carries Tiebeam's
  own events (`Tiebeam.Telemetry`), and export both with a reporter such as
  `telemetry_metrics_prometheus_core`. On a Rust node, use the `metrics` or `prometheus-client`
  crate with its own exporter.

      :telemetry.execute([:my_app, :order, :placed], %{count: 1}, %{shop: "a"})

      # in the metrics of your reporter
      [
        Telemetry.Metrics.sum("my_app.order.placed.count"),
        Telemetry.Metrics.sum("tiebeam.member.down.count")
      ]
  """

  alias Tiebeam.{Group, Loss, Table}
  alias Tiebeam.Registry.Reads.Scan

  @statuses [:alive, :suspect, :dead, :left]

  # Name, help text and `t:Tiebeam.metrics/0` key, in the same order as on a Rust node.
  @counters [
    {"messages_sent", "Membership messages sent", :sent},
    {"sent_bytes", "Membership message bytes sent", :sent_bytes},
    {"messages_received", "Membership messages received", :received},
    {"received_bytes", "Membership message bytes received", :received_bytes},
    {"probes", "Probes started", :probes},
    {"probes_failed", "Probes with no direct or indirect ack", :probes_failed},
    {"suspicions", "Suspicions raised by this node", :suspicions},
    {"deaths", "Members declared dead", :deaths},
    {"evictions", "Dead members disconnected", :evictions},
    {"contested", "Contested verdicts, which left the member suspect", :contested},
    {"name_conflicts", "Names lost in a conflict", :name_conflicts},
    {"name_replacements", "Names lost to a replacing registration", :name_replacements}
  ]

  @doc """
  Returns the content type of `prometheus/1`: OpenMetrics 1.0, supported since Prometheus 2.5.
  """
  @spec content_type() :: String.t()
  def content_type, do: "application/openmetrics-text; version=1.0.0; charset=utf-8"

  @doc """
  Renders the node and cluster metrics.

  Reads local tables, including a full scan of the names and groups. Raises `ArgumentError` if the
  cluster is not running on this node.
  """
  @spec prometheus(Tiebeam.name()) :: String.t()
  def prometheus(cluster) do
    members = Tiebeam.members(cluster)
    health = Tiebeam.health(cluster)
    metrics = Tiebeam.metrics(cluster)
    {leader, term} = Table.Status.leader(cluster)
    failing = Tiebeam.Status.Failing.entries(cluster)
    {failing_children, failing_work} = Enum.split_with(failing, &(elem(&1, 0) == :child))
    {uptime, _since_the_last_call} = :erlang.statistics(:wall_clock)

    IO.iodata_to_binary([
      gauge("uptime_seconds", "Time since the node started, in seconds", uptime / 1_000),
      gauge("connected_nodes", "Number of connected visible nodes", length(Node.list())),
      gauge("processes", "Number of processes on the node", :erlang.system_info(:process_count)),
      describe("members", "gauge", "Number of cluster members by status, as seen by this node"),
      for(
        status <- @statuses,
        do: row(~s(members{status="#{status}"}), Enum.count(members, &(&1.status == status)))
      ),
      gauge("term", "Latest known Raft term", term),
      gauge("led", "1 if a Raft leader is known, otherwise 0", flag(leader != nil)),
      gauge("names", "Number of registered names in all scopes", Scan.count_names(cluster)),
      gauge(
        "groups",
        "Number of process groups in the default scope",
        length(Group.groups(cluster))
      ),
      gauge(
        "failing_children",
        "Number of supervised children in the cluster that keep failing",
        length(failing_children)
      ),
      gauge(
        "failing_work",
        "Number of failing singletons, pool workers, ring partitions and state machines",
        length(failing_work)
      ),
      gauge(
        "unowned_work",
        "Number of rings, supervisors, pools and singletons that lack an owner",
        Enum.count(Table.Status.get(cluster).unowned, & &1.is_overdue)
      ),
      gauge(
        "health_multiplier",
        "Local health multiplier, from 1 (healthy) to 8",
        health.multiplier
      ),
      gauge(
        "minority",
        "1 if this node sees no majority of the members, otherwise 0",
        flag(health.minority)
      ),
      raft(Table.Status.get(cluster)),
      witness(health[:witness]),
      machines(Table.Machines.list(cluster)),
      outbox(Table.Outbox.get(cluster)),
      counter(
        "lost_states",
        "Restarts of placed work without its state",
        Loss.total(cluster, :states)
      ),
      counter("lost_casts", "Casts that placed work has lost", Loss.total(cluster, :casts)),
      counter("stalls", "Stalls detected on this node", health.stalls),
      for({name, help, key} <- @counters, do: counter(name, help, Map.fetch!(metrics, key))),
      "# EOF\n"
    ])
  end

  defp raft(%{store: nil}), do: []

  defp raft(%{store: %{bytes: bytes, limit: limit}, quorum: quorum}) do
    zone_help = "1 if one of several zones holds a majority of the voters, otherwise 0"

    quorum = quorum || %{voters: [], alive: 0, needed: 0, expected: 0}

    [
      gauge("voters", "Number of voters, or 0 if they are unknown", length(quorum.voters)),
      gauge("voters_alive", "Number of voters that are alive", quorum.alive),
      gauge("voters_needed", "Number of voters that form a quorum", quorum.needed),
      gauge("voters_expected", "Number of voters that are configured", quorum.expected),
      gauge("store_bytes", "Size of the keys and values in the store, in bytes", bytes),
      gauge("store_limit_bytes", "Maximum size of the keys and values, in bytes", limit),
      gauge("zone_majority", zone_help, flag(quorum[:majority_zone] != nil))
    ]
  end

  defp witness(nil), do: []

  defp witness(%{error: error, can_take_over: can_take_over, lease: lease}) do
    take_over_help = "1 if this node could take over from the other voter, otherwise 0"
    lease_help = "How long work can continue without the witness, in seconds"

    [
      gauge("witness_available", "1 unless calls to the witness fail", flag(error == nil)),
      gauge("witness_can_take_over", take_over_help, flag(can_take_over)),
      if(lease, do: gauge("witness_lease_seconds", lease_help, lease / 1_000), else: [])
    ]
  end

  defp machines(machines) do
    for {metric, type, help, value} <- [
          {"revision", "gauge", "Revision of the last commands that the replica has applied",
           & &1.revision},
          {"bytes", "gauge", "Size of the state when it was last encoded or loaded, in bytes",
           & &1.bytes},
          {"lag", "gauge", "Number of commands on this node that the replica has not applied",
           & &1.lag},
          {"reloads", "counter", "Times that the replica has reloaded its state", & &1.reloads},
          {"last_error_seconds", "gauge", "Unix time of the replica's last error, or 0",
           &div(&1.error_at || 0, 1_000)}
        ] do
      name = "state_machine_" <> metric
      series = if type == "counter", do: name <> "_total", else: name
      rows = for it <- machines, do: row(~s(#{series}{name="#{label(it.name)}"}), value.(it))
      [describe(name, type, help) | rows]
    end
  end

  defp outbox(%{messages: messages, dropped: dropped}) do
    [
      gauge("outbox_messages", "Number of messages that wait in this node's outbox", messages),
      counter("outbox_dropped", "Outbox messages that were rejected or lost", dropped)
    ]
  end

  defp label(name) do
    text = if String.valid?(name), do: name, else: inspect(name, limit: :infinity)
    text |> String.replace(["\\", "\""], &("\\" <> &1)) |> String.replace("\n", "\\n")
  end

  defp gauge(name, help, value), do: [describe(name, "gauge", help), row(name, value)]

  defp counter(name, help, value),
    do: [describe(name, "counter", help), row(name <> "_total", value)]

  defp describe(name, type, help),
    do: ["# HELP tiebeam_", name, " ", help, "\n# TYPE tiebeam_", name, " ", type, "\n"]

  defp row(name, value), do: ["tiebeam_", name, " ", to_string(value), "\n"]

  defp flag(true), do: 1
  defp flag(false), do: 0
end
