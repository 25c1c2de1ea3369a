//! Prometheus metrics. `Tiebeam.Metrics` renders the same names, help texts and order on a BEAM
//! node.

use std::fmt::{Display, Write as _};
use std::sync::OnceLock;

use tiebeam_core::Status;
use tiebeam_core::raft::fsm::MAX_STORE_BYTES;
use tiebeam_core::raft::group::{Quorum, WitnessStatus};
use tokio::sync::watch;

use crate::cluster::membership::ClusterHandle;
use crate::cluster::status::{MachineRow, count_failing, count_names, read_machines};
use crate::node::Node;

/// Content type of [`ClusterHandle::prometheus`] and [`Node::prometheus`]: OpenMetrics 1.0,
/// supported since Prometheus 2.5.
pub const METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

impl Node {
    /// Renders this node's Prometheus metrics without blocking. [`ClusterHandle::prometheus`] adds
    /// the cluster metrics.
    pub fn prometheus(&self) -> String {
        let mut text = Exposition::default();
        text.node(self);
        text.finish()
    }
}

impl ClusterHandle {
    /// Renders the node and cluster metrics that `tiebeam node --http` serves at `/metrics`. Does
    /// not block.
    ///
    /// Serve the text on a dedicated path of your application's HTTP server, with content type
    /// [`METRICS_CONTENT_TYPE`].
    pub fn prometheus(&self) -> String {
        let mut text = Exposition::default();
        text.node(self.node());
        text.cluster(self);
        text.finish()
    }
}

/// The number of open handles, on a node that runs a service.
#[derive(Default)]
pub(crate) struct ServiceHandles(pub(crate) OnceLock<watch::Receiver<usize>>);

/// An OpenMetrics text buffer.
#[derive(Default)]
struct Exposition(String);

impl Exposition {
    fn node(&mut self, node: &Node) {
        let uptime = node.uptime().as_secs_f64();
        self.gauge(
            "uptime_seconds",
            "Time since the node started, in seconds",
            uptime,
        );
        let connected = node.nodes().len() as f64;
        self.gauge(
            "connected_nodes",
            "Number of connected visible nodes",
            connected,
        );
        let processes = node.processes().len() as f64;
        self.gauge("processes", "Number of processes on the node", processes);
        if let Some(count) = node.extension::<ServiceHandles>().0.get() {
            let count = *count.borrow() as f64;
            self.gauge("service_handles", "Number of open service handles", count);
        }
    }

    fn cluster(&mut self, cluster: &ClusterHandle) {
        let help = "Number of cluster members by status, as seen by this node";
        self.describe("members", "gauge", help);
        let members = cluster.members();
        for (word, status) in [
            ("alive", Status::Alive),
            ("suspect", Status::Suspect),
            ("dead", Status::Dead),
            ("left", Status::Left),
        ] {
            let members = members.iter().filter(|member| member.status == status);
            let count = Float(members.count() as f64);
            self.row(format_args!("members{{status=\"{word}\"}}"), count);
        }
        let leader = cluster.leader();
        let help = "Latest known Raft term";
        self.gauge("term", help, leader.term() as f64);
        let has_leader = cluster.working_leader().is_some();
        self.gauge(
            "led",
            "1 if a Raft leader is known, otherwise 0",
            flag(has_leader),
        );
        let names = count_names(cluster) as f64;
        self.gauge("names", "Number of registered names in all scopes", names);
        let groups = cluster.groups().groups().len() as f64;
        self.gauge(
            "groups",
            "Number of process groups in the default scope",
            groups,
        );
        let failing = count_failing(cluster);
        self.gauge(
            "failing_children",
            "Number of supervised children in the cluster that keep failing",
            failing.children as f64,
        );
        self.gauge(
            "failing_work",
            "Number of failing singletons, pool workers, ring partitions and state machines",
            failing.work as f64,
        );
        let help = "Number of rings, supervisors, pools and singletons that lack an owner";
        let unowned = cluster.unowned().into_iter().filter(|it| it.is_overdue);
        self.gauge("unowned_work", help, unowned.count() as f64);
        let health = cluster.health();
        let help = "Local health multiplier, from 1 (healthy) to 8";
        self.gauge("health_multiplier", help, f64::from(health.multiplier));
        let help = "1 if this node sees no majority of the members, otherwise 0";
        self.gauge("minority", help, flag(health.minority));
        if let Some(bytes) = cluster.store_bytes() {
            self.voters(cluster.quorum().as_ref());
            let help = "Size of the keys and values in the store, in bytes";
            self.gauge("store_bytes", help, bytes as f64);
            let help = "Maximum size of the keys and values, in bytes";
            self.gauge("store_limit_bytes", help, MAX_STORE_BYTES as f64);
            let zone = cluster.quorum().and_then(|quorum| quorum.majority_zone);
            let help = "1 if one of several zones holds a majority of the voters, otherwise 0";
            self.gauge("zone_majority", help, flag(zone.is_some()));
        }
        if let Some(status) = cluster.witness() {
            self.witness(&status);
        }
        self.machines(&read_machines(cluster));
        let outbox = cluster.outbox_status();
        let help = "Number of messages that wait in this node's outbox";
        self.gauge("outbox_messages", help, outbox.messages as f64);
        let help = "Outbox messages that were rejected or lost";
        self.describe("outbox_dropped", "counter", help);
        self.row("outbox_dropped_total", outbox.dropped);
        let metrics = cluster.metrics();
        let losses = cluster.node().losses();
        for (name, help, value) in [
            (
                "lost_states",
                "Restarts of placed work without its state",
                losses.states(),
            ),
            (
                "lost_casts",
                "Casts that placed work has lost",
                losses.casts(),
            ),
            ("stalls", "Stalls detected on this node", health.stalls),
            ("messages_sent", "Membership messages sent", metrics.sent),
            (
                "sent_bytes",
                "Membership message bytes sent",
                metrics.sent_bytes,
            ),
            (
                "messages_received",
                "Membership messages received",
                metrics.received,
            ),
            (
                "received_bytes",
                "Membership message bytes received",
                metrics.received_bytes,
            ),
            ("probes", "Probes started", metrics.probes),
            (
                "probes_failed",
                "Probes with no direct or indirect ack",
                metrics.probes_failed,
            ),
            (
                "suspicions",
                "Suspicions raised by this node",
                metrics.suspicions,
            ),
            ("deaths", "Members declared dead", metrics.deaths),
            ("evictions", "Dead members disconnected", metrics.evictions),
            (
                "contested",
                "Contested verdicts, which left the member suspect",
                metrics.contested,
            ),
            (
                "name_conflicts",
                "Names lost in a conflict",
                metrics.name_conflicts,
            ),
            (
                "name_replacements",
                "Names lost to a replacing registration",
                metrics.name_replacements,
            ),
        ] {
            self.describe(name, "counter", help);
            self.row(format_args!("{name}_total"), value);
        }
    }

    fn voters(&mut self, quorum: Option<&Quorum>) {
        let count = |read: fn(&Quorum) -> usize| quorum.map_or(0, read) as f64;
        let help = "Number of voters, or 0 if they are unknown";
        self.gauge("voters", help, count(|it| it.voters.len()));
        let help = "Number of voters that are alive";
        self.gauge("voters_alive", help, count(|it| it.alive));
        let help = "Number of voters that form a quorum";
        self.gauge("voters_needed", help, count(|it| it.needed));
        let help = "Number of voters that are configured";
        self.gauge("voters_expected", help, count(|it| it.expected));
    }

    fn witness(&mut self, status: &WitnessStatus) {
        let help = "1 unless calls to the witness fail";
        self.gauge("witness_available", help, flag(status.error.is_none()));
        let help = "1 if this node could take over from the other voter, otherwise 0";
        self.gauge("witness_can_take_over", help, flag(status.can_take_over));
        if let Some(lease) = status.lease {
            let help = "How long work can continue without the witness, in seconds";
            self.gauge(
                "witness_lease_seconds",
                help,
                lease.as_micros() as f64 / 1e6,
            );
        }
    }

    fn machines(&mut self, machines: &[MachineRow]) {
        let help = "Revision of the last commands that the replica has applied";
        self.describe("state_machine_revision", "gauge", help);
        self.each(machines, "revision", |it| it.status.revision);
        let help = "Size of the state when it was last encoded or loaded, in bytes";
        self.describe("state_machine_bytes", "gauge", help);
        self.each(machines, "bytes", |it| it.status.bytes as u64);
        let help = "Number of commands on this node that the replica has not applied";
        self.describe("state_machine_lag", "gauge", help);
        self.each(machines, "lag", |it| it.lag);
        let help = "Times that the replica has reloaded its state";
        self.describe("state_machine_reloads", "counter", help);
        self.each(machines, "reloads_total", |it| it.status.reloads);
        let help = "Unix time of the replica's last error, or 0";
        self.describe("state_machine_last_error_seconds", "gauge", help);
        self.each(machines, "last_error_seconds", |it| {
            it.status.error_at.unwrap_or(0) / 1_000
        });
    }

    fn each(&mut self, machines: &[MachineRow], metric: &str, value: fn(&MachineRow) -> u64) {
        for machine in machines {
            let name = machine.name.replace('\\', "\\\\");
            let name = name.replace('"', "\\\"").replace('\n', "\\n");
            let series = format_args!("state_machine_{metric}{{name=\"{name}\"}}");
            self.row(series, value(machine));
        }
    }

    fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.describe(name, "gauge", help);
        self.row(name, Float(value));
    }

    fn describe(&mut self, name: &str, kind: &str, help: &str) {
        self.line(format_args!("# HELP tiebeam_{name} {help}"));
        self.line(format_args!("# TYPE tiebeam_{name} {kind}"));
    }

    fn row(&mut self, name: impl Display, value: impl Display) {
        self.line(format_args!("tiebeam_{name} {value}"));
    }

    fn line(&mut self, line: impl Display) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.0, "{line}");
    }

    fn finish(mut self) -> String {
        self.line("# EOF");
        self.0
    }
}

/// Formats a gauge with a decimal point (`1.0`), as Prometheus clients do.
struct Float(f64);

impl Display for Float {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

fn flag(set: bool) -> f64 {
    f64::from(u8::from(set))
}
