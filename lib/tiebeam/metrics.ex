defmodule Tiebeam.Metrics do
  @moduledoc """
  Exports this node's Prometheus metrics, with the same names as a Rust node's `/metrics`
  (`tiebeam node --http`).

      iex> text = Tiebeam.Metrics.prometheus(MyApp.Cluster)
      iex> text =~ ~s(\\ntiebeam_members{status="alive"} 1\\n)
      true

  `Tiebeam.Plug.Health` serves the text, or you can serve it yourself with `content_type/0`.
  Metric names do not include the cluster, so if a node runs several, serve each at its own path.

  ## Application metrics

  Tiebeam does not provide application counters. Use `:telemetry`, which also carries Tiebeam's
  own events (`Tiebeam.Telemetry`), and export both with a reporter such as
  `telemetry_metrics_prometheus_core`. On a Rust node, use the `metrics` or `prometheus-client`
  crate with its own exporter.

      :telemetry.execute([:my_app, :order, :placed], %{count: 1}, %{shop: "a"})
  """

  alias Tiebeam.{Group, Registry, Table}

  @statuses [:alive, :suspect, :dead, :left]

  # Name, help text and `t:Tiebeam.metrics/0` key, in the same order as on a Rust node.
  @counters [
    {"messages_sent", "Messages of the membership", :sent},
    {"sent_bytes", "Their bytes", :sent_bytes},
    {"messages_received", "Messages of the membership", :received},
    {"received_bytes", "Their bytes", :received_bytes},
    {"probes", "Members probed", :probes},
    {"probes_failed", "Probes that nobody answered", :probes_failed},
    {"suspicions", "Suspicions raised by this node", :suspicions},
    {"deaths", "Members declared dead", :deaths},
    {"evictions", "Connections of dead members closed", :evictions},
    {"contested", "Verdicts not carried out", :contested}
  ]

  @doc """
  Returns the content type of `prometheus/1`: OpenMetrics 1.0, supported since Prometheus 2.5.
  """
  @spec content_type() :: String.t()
  def content_type, do: "application/openmetrics-text; version=1.0.0; charset=utf-8"

  @doc """
  Renders the node and cluster metrics.

  Reads local tables, including a full scan of the group table. Raises `ArgumentError` if the
  cluster is not running on this node.
  """
  @spec prometheus(Tiebeam.name()) :: String.t()
  def prometheus(cluster) do
    members = Tiebeam.members(cluster)
    health = Tiebeam.health(cluster)
    metrics = Tiebeam.metrics(cluster)
    {leader, term} = Table.Raft.leader(cluster)
    {uptime, _since_the_last_call} = :erlang.statistics(:wall_clock)

    IO.iodata_to_binary([
      gauge("uptime_seconds", "Time since the node began", uptime / 1_000),
      gauge("connected_nodes", "Visible nodes", length(Node.list())),
      gauge("processes", "Processes of the node", :erlang.system_info(:process_count)),
      describe("members", "gauge", "Members of the cluster, by what this node takes them for"),
      for(
        status <- @statuses,
        do: row(~s(members{status="#{status}"}), Enum.count(members, &(&1.status == status)))
      ),
      gauge("term", "The latest term of the group that agrees on a leader", term),
      gauge("led", "1 while a leader is known", flag(leader != nil)),
      gauge("names", "Names of the default scope", Registry.count(cluster)),
      gauge("groups", "Groups of the default scope", length(Group.groups(cluster))),
      gauge("health_multiplier", "1 when all is well, up to 8", health.multiplier),
      gauge("minority", "1 while no majority is seen", flag(health.minority)),
      counter("stalls", "Times the node stood still", health.stalls),
      for({name, help, key} <- @counters, do: counter(name, help, Map.fetch!(metrics, key))),
      "# EOF\n"
    ])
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
