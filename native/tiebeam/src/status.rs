//! Node and cluster status over HTTP: a web page, JSON and Prometheus metrics.

mod http;

use serde::Serialize;
use tiebeam_node::status::{Inventory, NamePage};
use tiebeam_node::{
    ClusterHandle, GroupCondition, Kind, Member, Node, NodeName, Readiness, Status as MemberStatus,
};

pub(crate) use http::Server;

/// Kernel processes that serve requests from peers.
const KERNEL: [&str; 2] = ["net_kernel", "rex"];

/// Local health multiplier at which a node counts as unhealthy: it is missing messages or stalling.
const UNWELL: u32 = 4;

/// The node and the cluster that a status is read from.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    node: Node,
    cluster: Option<ClusterHandle>,
}

impl Source {
    pub(crate) fn new(node: Node, cluster: Option<ClusterHandle>) -> Self {
        Self { node, cluster }
    }

    fn metrics(&self) -> String {
        match &self.cluster {
            Some(cluster) => cluster.prometheus(),
            None => self.node.prometheus(),
        }
    }

    /// Reads the full status. The cost is linear in the size of the cluster's tables.
    fn read_with_inventory(&self) -> Status {
        let mut status = self.read();
        if let Some(cluster) = &mut status.cluster {
            cluster.inventory = self.cluster.as_ref().map(Inventory::read);
        }
        status
    }

    fn names(&self, search: &str, page: usize) -> Option<NamePage> {
        Some(NamePage::read(self.cluster.as_ref()?, search, page))
    }

    /// Reads the status without the inventory, which is enough for health checks.
    fn read(&self) -> Status {
        let cluster = self.cluster.as_ref().map(Cluster::read);
        let node = self.node.name().to_string();
        let lost = || {
            let present = KERNEL.iter().all(|name| self.node.whereis(name).is_some());
            (!present).then_some("is not responding to other nodes; check its log and restart it")
        };
        let health = cluster.as_ref().and_then(|cluster| cluster.health.trouble);
        let trouble = health.or_else(lost);
        let group = self
            .cluster
            .as_ref()
            .and_then(ClusterHandle::group_condition);
        let foreign = matches!(group, Some(GroupCondition::Foreign(_)))
            .then_some("is connected to a node of a different Raft group; see its log");
        let waits = cluster.as_ref().and_then(|cluster| cluster.waits(&node));
        let waits = trouble.or(foreign).or(waits);
        Status {
            node,
            version: env!("CARGO_PKG_VERSION"),
            uptime: self.node.uptime().as_secs_f64(),
            connected: self.node.nodes().iter().map(ToString::to_string).collect(),
            processes: self.node.processes().len(),
            cluster,
            trouble,
            waits,
        }
    }
}

/// A snapshot of the node and cluster status.
#[derive(Debug, Serialize)]
struct Status {
    node: String,
    version: &'static str,
    /// In seconds.
    uptime: f64,
    /// Connected visible nodes.
    connected: Vec<String>,
    processes: usize,
    /// `None` if the node is not a cluster member.
    cluster: Option<Cluster>,
    /// Why the node is unhealthy, if it is.
    #[serde(skip)]
    trouble: Option<&'static str>,
    /// Why the node is not ready to take work, or for a rolling restart to proceed. `None` if it is
    /// ready.
    waits: Option<&'static str>,
}

#[derive(Debug, Serialize)]
struct Cluster {
    members: Vec<MemberRow>,
    /// The leader, as far as this node knows.
    leader: Option<String>,
    /// Latest term. 0 if there has never been a leader, or the node is not in the Raft group.
    term: u64,
    health: Health,
    /// The node's readiness in the Raft group. `None` if no voters are configured, so no leader is
    /// needed.
    #[serde(skip)]
    readiness: Option<Readiness>,
    metrics: Counters,
    /// `None` without a Raft group.
    quorum: Option<Quorum>,
    #[serde(flatten)]
    inventory: Option<Inventory>,
}

#[derive(Debug, Serialize)]
struct Quorum {
    voters: Vec<String>,
    /// Number of voters that are alive.
    alive: usize,
    /// Quorum size.
    needed: usize,
    /// Number of further voters that may fail.
    tolerates: usize,
}

#[derive(Debug, Serialize)]
struct MemberRow {
    node: String,
    kind: &'static str,
    status: &'static str,
    /// `None` for a member that is not in the Raft group.
    role: Option<&'static str>,
    /// In microseconds.
    round_trip: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Health {
    multiplier: u32,
    stalls: u64,
    minority: bool,
    /// Why the node is unhealthy, if it is.
    trouble: Option<&'static str>,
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

impl Cluster {
    fn read(cluster: &ClusterHandle) -> Self {
        let health = cluster.health();
        let group = cluster.group_condition();
        let metrics = cluster.metrics();
        let leader = cluster.leader().current().map(|(node, _)| node);
        let (voters, learners) = cluster.leader().composition();
        let row = |member: &Member| {
            let role = match &member.node {
                node if leader.as_ref() == Some(node) => Some("leader"),
                node if voters.contains(node) => Some("voter"),
                node => learners.contains(node).then_some("learner"),
            };
            MemberRow::new(member, role)
        };
        let members: Vec<MemberRow> = cluster.members().iter().map(row).collect();
        let leader = leader.map(|node| node.to_string());
        // A partitioned learner remembers its leader until the connection closes.
        let led = leader
            .as_ref()
            .is_some_and(|leader| is_alive(&members, leader));
        Self {
            quorum: Quorum::new(&voters, &members),
            members,
            leader,
            term: cluster.leader().term(),
            health: Health {
                multiplier: health.multiplier,
                stalls: health.stalls,
                minority: health.minority,
                trouble: if cluster.has_ended() {
                    Some("has stopped participating in its cluster; check its log and restart it")
                } else if health.minority && group.is_some() && !led {
                    Some("sees no majority of the last known members, and no leader")
                } else if health.multiplier >= UNWELL {
                    Some("is overloaded, or its network is losing packets")
                } else if matches!(group, Some(GroupCondition::Stopped(_))) {
                    Some("has stopped participating in its Raft group; see its log")
                } else {
                    None
                },
            },
            readiness: cluster.readiness(),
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
            inventory: None,
        }
    }

    /// Returns why a healthy node is not ready: it is not a member, or has not finished joining its
    /// Raft group.
    fn waits(&self, node: &str) -> Option<&'static str> {
        let stranger = (!is_alive(&self.members, node)).then_some("is not a cluster member");
        stranger.or(self.group_waits())
    }

    fn is_alone(&self) -> bool {
        let alive = |member: &&MemberRow| member.status == "alive";
        self.members.iter().filter(alive).count() == 1
    }

    fn group_waits(&self) -> Option<&'static str> {
        match self.readiness {
            None | Some(Readiness::Alone) => None,
            Some(Readiness::Founding) if self.is_alone() => {
                Some("cannot find or reach another member; see its log")
            }
            Some(_) if self.leader.is_none() => Some("knows of no leader"),
            Some(Readiness::Ready) => None,
            Some(_) => Some(
                "is catching up with the Raft log, or waiting to become a voter or for its disk",
            ),
        }
    }
}

impl Quorum {
    fn new(voters: &[NodeName], members: &[MemberRow]) -> Option<Self> {
        let voters: Vec<String> = voters.iter().map(ToString::to_string).collect();
        let alive = voters.iter().filter(|node| is_alive(members, node)).count();
        let needed = voters.len() / 2 + 1;
        (!voters.is_empty()).then_some(Self {
            voters,
            alive,
            needed,
            tolerates: alive.saturating_sub(needed),
        })
    }
}

impl MemberRow {
    fn new(member: &Member, role: Option<&'static str>) -> Self {
        Self {
            node: member.node.to_string(),
            kind: match member.kind {
                Kind::Rust => "rust",
                Kind::Beam => "beam",
                Kind::Plain => "plain",
            },
            status: status_word(member.status),
            role,
            round_trip: member.round_trip.map(|time| time.as_micros()),
        }
    }
}

fn is_alive(members: &[MemberRow], node: &str) -> bool {
    members
        .iter()
        .any(|member| member.node == node && member.status == "alive")
}

const fn status_word(status: MemberStatus) -> &'static str {
    match status {
        MemberStatus::Alive => "alive",
        MemberStatus::Suspect => "suspect",
        MemberStatus::Dead => "dead",
        MemberStatus::Left => "left",
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use tiebeam_node::{ClusterConfig, Config, Cookie, EpmdMode, Term};

    use super::*;

    /// `/health` must not return 200 for a node that is no longer a member.
    #[tokio::test]
    async fn a_node_whose_part_in_the_cluster_has_ended_is_not_well() {
        let config = Config::new("a@127.0.0.1", Cookie::new("secret"))
            .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
            .epmd(EpmdMode::None, 0);
        let node = Node::start(config).await.unwrap();
        let cluster = node.cluster(ClusterConfig::fast()).await.unwrap();
        let source = Source::new(node.clone(), Some(cluster.clone()));
        let trouble = || source.read().trouble;
        assert_eq!(trouble(), None);
        let process = node.whereis("tiebeam").unwrap();
        node.send_exit(&process, Term::atom("kill"));
        while !cluster.has_ended() {
            tokio::task::yield_now().await;
        }
        assert!(trouble().is_some_and(|why| why.contains("has stopped participating")));
        // A node without a cluster is also unhealthy once it stops responding to peers.
        let source = Source::new(node.clone(), None);
        assert_eq!(source.read().trouble, None);
        node.send_exit(&node.whereis("rex").unwrap(), Term::atom("kill"));
        while node.whereis("rex").is_some() {
            tokio::task::yield_now().await;
        }
        let trouble = source.read().trouble;
        assert!(trouble.is_some_and(|why| why.contains("is not responding")));
        node.stop().await;
    }
}
