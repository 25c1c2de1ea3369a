//! The document at `/status`, which is also the reply to the request `status`.

use serde::Serialize;
use tiebeam_core::health::problems::{self, Facts, Trouble, Voters};
use tiebeam_core::raft::fsm::MAX_STORE_BYTES;
use tiebeam_core::raft::group;
use tiebeam_core::{Kind, Member, NodeName, Status as MemberStatus};

use super::failing_machines;
use super::inventory::Inventory;
use super::problems::ProblemRow;
use crate::cluster::membership::{ClusterHandle, HealthError};
use crate::node::Node;

/// A snapshot of the node and cluster status.
#[derive(Debug, Serialize)]
pub(crate) struct Status {
    node: String,
    version: &'static str,
    /// In seconds.
    uptime: f64,
    /// Connected visible nodes.
    connected: Vec<String>,
    processes: usize,
    /// `None` if the node is not a cluster member.
    cluster: Option<Cluster>,
    /// Why the node is not ready to take work, or for a rolling restart to proceed. `None` if it is
    /// ready.
    waits: Option<String>,
    /// The most serious first.
    problems: Vec<ProblemRow>,
}

#[derive(Debug, Serialize)]
struct Cluster {
    /// How long the next update of this view has been overdue, in milliseconds.
    overdue: u64,
    /// Why singletons, locks and writes are unavailable, and the remedy, as at `/ready`.
    unavailable: Option<String>,
    members: Vec<MemberRow>,
    /// The leader, as far as this node knows.
    leader: Option<String>,
    /// Latest term. 0 if there has never been a leader, or the node is not in the Raft group.
    term: u64,
    health: Health,
    metrics: Counters,
    /// `None` without a Raft group, or if this node does not know its voters.
    quorum: Option<Quorum>,
    /// `None` without a Raft group.
    store: Option<Store>,
    #[serde(skip_serializing_if = "Option::is_none")]
    witness: Option<Witness>,
    #[serde(flatten)]
    inventory: Inventory,
}

#[derive(Debug, Serialize)]
struct Quorum {
    voters: Vec<String>,
    /// The voters that have restarted without their data.
    lost: Vec<String>,
    /// Number of voters that are alive.
    alive: usize,
    /// Quorum size.
    needed: usize,
    /// Number of voters that the configuration calls for.
    expected: usize,
    /// Number of further voters that may fail.
    tolerates: usize,
    /// The one of several zones that holds a majority of the voters.
    majority_zone: Option<String>,
}

#[derive(Debug, Serialize)]
struct Store {
    bytes: usize,
    limit: usize,
}

#[derive(Debug, Serialize)]
struct Witness {
    state: &'static str,
    error: Option<String>,
    /// In milliseconds.
    lease: Option<u64>,
    can_take_over: bool,
}

#[derive(Debug, Serialize)]
struct MemberRow {
    node: String,
    kind: &'static str,
    status: &'static str,
    /// `None` for a member that is not in the Raft group.
    role: Option<&'static str>,
    zone: Option<String>,
    /// In microseconds. `None` for a member that is down.
    round_trip: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Health {
    multiplier: u32,
    stalls: u64,
    minority: bool,
    /// The first of `troubles`.
    trouble: Option<String>,
    /// All reasons why the node is unhealthy.
    troubles: Vec<String>,
    #[serde(skip)]
    errors: Vec<HealthError>,
}

#[derive(Debug, Serialize)]
struct Counters {
    sent: u64,
    sent_bytes: u64,
    received: u64,
    received_bytes: u64,
    probes: u64,
    probes_failed: u64,
    suspicions: u64,
    deaths: u64,
    evictions: u64,
    contested: u64,
}

impl Status {
    /// The cost is linear in the size of the cluster's tables.
    pub(crate) fn read(
        node: &Node,
        handle: Option<&ClusterHandle>,
        readiness: Result<(), HealthError>,
    ) -> Self {
        let waits = readiness.err().map(|error| error.to_string());
        let not_ready = readiness.err().map(Trouble::from);
        let mut cluster = handle.map(Cluster::read);
        let problems = match handle.zip(cluster.as_mut()) {
            Some((handle, cluster)) => cluster.finish(handle, not_ready).problems(),
            None => problems::without_cluster(not_ready),
        };
        Self {
            node: node.name().to_string(),
            version: env!("CARGO_PKG_VERSION"),
            uptime: node.uptime().as_secs_f64(),
            connected: node.nodes().iter().map(ToString::to_string).collect(),
            processes: node.processes().len(),
            cluster,
            waits,
            problems: problems.into_iter().map(ProblemRow::from).collect(),
        }
    }
}

impl Cluster {
    fn read(cluster: &ClusterHandle) -> Self {
        // First, so that the rest is no older than this says.
        let overdue = cluster.overdue().as_millis() as u64;
        let health = cluster.health();
        let errors = cluster.troubles();
        let troubles = cluster.explain(&errors);
        let metrics = cluster.metrics();
        let leader = cluster.working_leader();
        let (voters, learners) = cluster.leader().composition();
        let quorum = cluster.quorum();
        let lost = quorum.as_ref().map_or(&[][..], |quorum| &quorum.lost);
        let row = |member: &Member| {
            let role = match &member.node {
                node if lost.contains(node) => None,
                node if leader.as_ref() == Some(node) => Some("leader"),
                node if voters.contains(node) => Some("voter"),
                node => learners.contains(node).then_some("learner"),
            };
            MemberRow::new(member, role, cluster.leader().zone(&member.node))
        };
        let members: Vec<MemberRow> = cluster.members().iter().map(row).collect();
        let leader = leader.map(|node| node.to_string());
        let witness = cluster.witness().map(|status| Witness {
            state: status.state.name(),
            error: status.error,
            lease: status.lease.map(|lease| lease.as_micros() / 1_000),
            can_take_over: status.can_take_over,
        });
        Self {
            overdue,
            unavailable: cluster.unavailable_reason(),
            quorum: quorum.map(Quorum::from),
            store: cluster.store_bytes().map(|bytes| Store {
                bytes,
                limit: MAX_STORE_BYTES,
            }),
            witness,
            members,
            leader,
            term: cluster.leader().term(),
            health: Health {
                multiplier: health.multiplier,
                stalls: health.stalls,
                minority: health.minority,
                trouble: troubles.first().cloned(),
                troubles,
                errors,
            },
            metrics: Counters {
                sent: metrics.sent,
                sent_bytes: metrics.sent_bytes,
                received: metrics.received,
                received_bytes: metrics.received_bytes,
                probes: metrics.probes,
                probes_failed: metrics.probes_failed,
                suspicions: metrics.suspicions,
                deaths: metrics.deaths,
                evictions: metrics.evictions,
                contested: metrics.contested,
            },
            inventory: Inventory::read(cluster),
        }
    }

    /// Returns the facts for the problems, and truncates the lists.
    fn finish(&mut self, cluster: &ClusterHandle, not_ready: Option<Trouble>) -> Facts {
        let with_status = |status| {
            let members = self.members.iter().filter(|it| it.status == status);
            members.map(|it| it.node.clone()).collect()
        };
        let (node, core) = (cluster.node().name().to_string(), cluster.core_status());
        let texts = |nodes: &[NodeName]| nodes.iter().map(ToString::to_string).collect();
        Facts {
            node: node.clone(),
            has_left: (self.members.iter()).any(|it| it.node == node && it.status == "left"),
            unhealthy: self.health.errors.iter().map(|it| (*it).into()).collect(),
            not_ready,
            unavailable: core.unavailable,
            has_leader: self.leader.is_some(),
            voters: self.quorum.as_ref().map(|quorum| Voters {
                voters: quorum.voters.clone(),
                lost: quorum.lost.clone(),
                alive: quorum.alive,
                needed: quorum.needed,
                expected: quorum.expected,
                tolerates: quorum.tolerates,
            }),
            outdated: texts(&core.outdated),
            dead_listed: texts(&core.dead_listed),
            unlinked: texts(&core.unlinked),
            alive: with_status("alive"),
            suspects: with_status("suspect"),
            machines: failing_machines(cluster),
            witness_error: self.witness.as_ref().and_then(|it| it.error.clone()),
            store: self.store.as_ref().map(|it| (it.bytes, it.limit)),
            ..self.inventory.finish()
        }
    }
}

impl From<group::Quorum> for Quorum {
    fn from(quorum: group::Quorum) -> Self {
        Self {
            voters: quorum.voters.iter().map(ToString::to_string).collect(),
            lost: quorum.lost.iter().map(ToString::to_string).collect(),
            alive: quorum.alive,
            needed: quorum.needed,
            expected: quorum.expected,
            tolerates: quorum.tolerates,
            majority_zone: quorum.majority_zone,
        }
    }
}

impl MemberRow {
    fn new(member: &Member, role: Option<&'static str>, zone: Option<String>) -> Self {
        let is_up = matches!(member.status, MemberStatus::Alive | MemberStatus::Suspect);
        let round_trip = member.round_trip.filter(|_| is_up);
        Self {
            node: member.node.to_string(),
            kind: match member.kind {
                Kind::Rust => "rust",
                Kind::Beam => "beam",
                Kind::Plain => "plain",
            },
            status: status_word(member.status),
            role,
            zone,
            round_trip: round_trip.map(|time| time.as_micros()),
        }
    }
}

const fn status_word(status: MemberStatus) -> &'static str {
    match status {
        MemberStatus::Alive => "alive",
        MemberStatus::Suspect => "suspect",
        MemberStatus::Dead => "dead",
        MemberStatus::Left => "left",
    }
}
