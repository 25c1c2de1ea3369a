//! Messages for the operator's log.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use crate::activity::Activity;
use crate::health::advice::{Advice, command};
use crate::identity::NodeName;
use crate::membership::MAX_PEERS;
use crate::time::Duration;

/// Maximum number of nodes that one message names.
const MAX_NAMED: usize = 8;

const UNREACHED_ADVICE: &str = "check the connection, or remove what is not part of this cluster \
                                from the seed nodes and from discovery";

const FORCE_ADVICE: &str = "If you are sure that no node has data, end the wait on one voter, with \
    `Tiebeam.Leader.force_new_cluster(cluster, i_know: true)` or \
    the CLI's `--force-new-cluster`";

const EXPORT_ADVICE: &str = "export the keys with the CLI's `export --local` or \
    `Tiebeam.KV.export(cluster, consistency: :local)`";

/// A message for the log, from [`Ready::diagnostics`](crate::Ready::diagnostics).
///
/// Unlike a [`Notice`](crate::Notice), it needs no handling: drivers log its `Display` text,
/// with [`event`](Self::event), [`node`](Self::node) and [`term`](Self::term) as metadata. If there
/// is [`work`](Self::work), they put its kind and name before the text. For a wait that any deploy
/// can cause, only the alternate format (`{:#}`) has advice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Diagnostic {
    /// A change in the cluster. These messages are rate-limited.
    Activity(Activity),
    /// The names and group memberships of a node were hidden because it does not respond.
    Unresponsive(NodeName),
    /// A node that was [unresponsive](Self::Unresponsive) responds again.
    Responsive(NodeName),
    /// The session lease expired while this node held claims.
    LeaseExpired,
    /// The session lease is valid again.
    LeaseConfirmed,
    /// The disk has completed no Raft write for this long.
    DiskStalled(Duration),
    /// The disk completes writes again.
    DiskRecovered,
    /// This node does not bootstrap a Raft group yet, because others may already be in one.
    #[non_exhaustive]
    BootstrapDelayed {
        /// The nodes that have not replied.
        nodes: Vec<NodeName>,
        /// Whether a discovery has not returned a result.
        discovery: bool,
        /// Maximum time to wait for them, or [`Duration::MAX`].
        timeout: Duration,
    },
    /// This node stopped waiting, and may bootstrap a Raft group without a reply.
    #[non_exhaustive]
    BootstrapTimedOut {
        /// The nodes that never replied.
        nodes: Vec<NodeName>,
        /// Whether a discovery never returned a result.
        discovery: bool,
    },
    /// This node does not bootstrap a Raft group yet, because discovery does not list it.
    BootstrapUnlisted,
    /// This node has not joined a working Raft group within a minute, for this reason.
    BootstrapStalled(String),
    /// This node has no voters, and accepts no traffic before it has joined its cluster.
    #[non_exhaustive]
    JoinDelayed {
        /// The nodes that have not replied.
        nodes: Vec<NodeName>,
        /// Whether discovery has listed neither this node nor a connected one.
        discovery: bool,
    },
    /// It has been waiting for a minute, for this reason.
    JoinStalled(String),
    /// It has stopped waiting.
    #[non_exhaustive]
    JoinTimedOut {
        /// The nodes that never replied.
        nodes: Vec<NodeName>,
        /// Whether a discovery never returned a usable result.
        discovery: bool,
    },
    /// This node leaves without a quorum, and neither it nor a connected node has the keys on disk.
    KeysAtRisk,
    /// No node with the log of this node's Raft group is connected, so it starts over.
    GroupEnded,
    /// This node's Raft group has met another, and has stopped its work.
    #[non_exhaustive]
    GroupYielded {
        /// The nodes of the other group. Empty after a restart.
        nodes: Vec<NodeName>,
        /// Whether this node holds keys or stored children, and therefore does not join them.
        has_keys: bool,
    },
    /// These nodes are in another Raft group, and neither that nor this node's has yielded.
    GroupsSplit(Vec<NodeName>),
    /// This node exits as a voter, although the remaining nodes have no quorum without it.
    HandoverFailed,
    /// This node may vote and has no data directory, although the given node has one.
    DisklessVoter(NodeName),
    /// The voters are too far apart for a leader to keep its lease.
    #[non_exhaustive]
    HighLatency {
        /// The measured round trip to the nearest quorum.
        round_trip: Duration,
        /// The longest round trip that the timeouts allow.
        limit: Duration,
    },
    /// Calls to the witness fail.
    #[non_exhaustive]
    WitnessUnavailable {
        /// The latest error.
        error: String,
        /// How long work can continue, if it does and depends on the witness.
        lease: Option<Duration>,
    },
    /// They succeed again.
    WitnessRecovered,
    /// The witness keeps this node from serving, for this reason.
    WitnessBlocks(String),
    /// This node takes over from a silent voter, with the vote of the witness.
    TookOver(NodeName),
    /// This node leads the same Raft group too, because the witness has forgotten a takeover.
    GroupForked(NodeName),
    /// The key-value store is close to its limit.
    #[non_exhaustive]
    StoreNearlyFull {
        /// The size of its keys and values.
        bytes: usize,
        /// The size beyond which writes fail.
        limit: usize,
    },
    /// This node ignores further nodes, because it tracks [`MAX_PEERS`] already.
    TooManyNodes,
    /// This node cannot refute an update about itself, which has the maximum incarnation.
    RefutationFailed,
    /// This node has bootstrapped an empty Raft group, after it gave up waiting for these nodes.
    BootstrappedWithout(Vec<NodeName>),
    /// This node does not bootstrap a Raft group while these nodes are listed and down.
    BootstrapAwaitsData(Vec<NodeName>),
    /// This node does not bootstrap a Raft group while these nodes keep the keys of one that has
    /// yielded.
    BootstrapAwaitsReset(Vec<NodeName>),
    /// This node does not bootstrap a Raft group while these listed nodes have another cluster ID.
    BootstrapAwaitsClusterId(Vec<NodeName>),
    /// This node does not bootstrap a Raft group while these peers look for one, or bootstrap one.
    BootstrapAwaitsPeers(Vec<NodeName>),
    /// This node keeps the data of a leaderless Raft group, and so cannot join that of these nodes.
    GroupStranded(Vec<NodeName>),
}

impl Diagnostic {
    /// Whether the message is an error, because data may have been lost.
    pub const fn is_error(&self) -> bool {
        matches!(self, Self::BootstrappedWithout(_))
    }

    /// Whether the message is at least a warning. The others are informational.
    pub fn is_warning(&self) -> bool {
        match self {
            Self::Activity(activity) => activity.is_warning(),
            other => !matches!(
                other,
                Self::Responsive(_)
                    | Self::LeaseConfirmed
                    | Self::DiskRecovered
                    | Self::BootstrapDelayed { .. }
                    | Self::BootstrapAwaitsData(_)
                    | Self::BootstrapAwaitsPeers(_)
                    | Self::BootstrapUnlisted
                    | Self::JoinDelayed { .. }
                    | Self::WitnessRecovered
            ),
        }
    }

    /// A stable name for the kind of message, such as `"member_down"`.
    pub fn event(&self) -> &'static str {
        match self {
            Self::Activity(activity) => activity.event(),
            Self::Unresponsive(_) => "member_unresponsive",
            Self::Responsive(_) => "member_responsive",
            Self::TooManyNodes => "too_many_nodes",
            Self::RefutationFailed => "refutation_failed",
            Self::LeaseExpired => "lease_expired",
            Self::LeaseConfirmed => "lease_confirmed",
            Self::DiskStalled(_) => "disk_stalled",
            Self::DiskRecovered => "disk_recovered",
            Self::BootstrapDelayed { .. }
            | Self::BootstrapAwaitsData(_)
            | Self::BootstrapAwaitsPeers(_) => "bootstrap_delayed",
            Self::BootstrapAwaitsReset(_) | Self::BootstrapAwaitsClusterId(_) => {
                "bootstrap_blocked"
            }
            Self::BootstrapTimedOut { .. } => "bootstrap_timed_out",
            Self::BootstrapUnlisted => "bootstrap_unlisted",
            Self::BootstrapStalled(_) => "bootstrap_stalled",
            Self::BootstrappedWithout(_) => "bootstrapped_without",
            Self::JoinDelayed { .. } => "join_delayed",
            Self::JoinStalled(_) => "join_stalled",
            Self::JoinTimedOut { .. } => "join_timed_out",
            Self::KeysAtRisk => "keys_at_risk",
            Self::GroupEnded => "group_ended",
            Self::GroupYielded { .. } => "group_yielded",
            Self::GroupStranded(_) => "group_stranded",
            Self::GroupsSplit(_) => "groups_split",
            Self::HandoverFailed => "handover_failed",
            Self::DisklessVoter(_) => "diskless_voter",
            Self::HighLatency { .. } => "high_latency",
            Self::WitnessUnavailable { .. } => "witness_unavailable",
            Self::WitnessRecovered => "witness_recovered",
            Self::WitnessBlocks(_) => "witness_blocks",
            Self::TookOver(_) => "took_over",
            Self::GroupForked(_) => "group_forked",
            Self::StoreNearlyFull { .. } => "store_nearly_full",
        }
    }

    /// The node that the message is about.
    pub fn node(&self) -> Option<&NodeName> {
        match self {
            Self::Activity(activity) => activity.node(),
            Self::Unresponsive(node)
            | Self::Responsive(node)
            | Self::TookOver(node)
            | Self::GroupForked(node) => Some(node),
            _ => None,
        }
    }

    /// The full message, with the command that it advises. `me` is this node.
    pub(crate) fn advice(&self, me: &NodeName) -> Advice {
        let export = |node: &NodeName| {
            command(&["kv", node.as_str(), "export", "--local", "yielded.backup"])
        };
        let command = match self {
            Self::BootstrapDelayed {
                timeout: Duration::MAX,
                ..
            }
            | Self::BootstrapAwaitsData(_)
            | Self::BootstrapAwaitsClusterId(_)
            | Self::BootstrapAwaitsPeers(_)
            | Self::BootstrapUnlisted => {
                Some(command(&["voters", me.as_str(), "--force-new-cluster"]))
            }
            Self::BootstrapAwaitsReset(nodes) => nodes.first().map(export),
            Self::GroupYielded { has_keys: true, .. } => Some(export(me)),
            _ => None,
        };
        Advice {
            command,
            ..format!("{self:#}").into()
        }
    }

    /// The Raft term of a new leader.
    pub fn term(&self) -> Option<u64> {
        match self {
            Self::Activity(Activity::LeaderElected { term, .. }) => Some(*term),
            _ => None,
        }
    }

    /// The kind of placed work that the message is about, and its name in the external term format.
    /// The text continues after them.
    pub fn work(&self) -> Option<(&'static str, &[u8])> {
        match self {
            Self::Activity(
                Activity::SingletonActive { name, .. } | Activity::SingletonLost(name),
            ) => Some(("singleton", name)),
            Self::Activity(
                Activity::Unowned(work) | Activity::Owned(work) | Activity::Restarted { work, .. },
            ) => Some((work.kind, &work.name)),
            _ => None,
        }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Activity(activity) => activity.fmt(f),
            Self::Unresponsive(node) => write!(
                f,
                "{node} is unresponsive: its names and group memberships are hidden until it \
                 responds, and its work moves to other nodes"
            ),
            Self::Responsive(node) => write!(f, "{node} responds again"),
            Self::TooManyNodes => write!(f, "failed to track a node: the limit is {MAX_PEERS}"),
            Self::RefutationFailed => f.write_str(
                "failed to refute an update about this node: maximum incarnation reached",
            ),
            Self::LeaseExpired => f.write_str(
                "session lease expired: this node stalled or reached no quorum in time. Its \
                 supervised children, singletons, rings and strong names are suspended if they can \
                 be, and its other claims are lost",
            ),
            Self::LeaseConfirmed => f.write_str(
                "session lease confirmed: suspended work resumes unless another node took it over",
            ),
            Self::DiskStalled(duration) => write!(
                f,
                "disk stalled: no Raft write has completed for {duration}. Until it recovers, \
                 this node is not ready, and its work moves to other nodes if they have a quorum"
            ),
            Self::DiskRecovered => f.write_str("disk recovered: Raft writes complete again"),
            Self::BootstrapDelayed {
                nodes,
                discovery,
                timeout,
            } => {
                write!(
                    f,
                    "not bootstrapping a Raft group yet, as one may already exist: no reply from \
                     {}",
                    Awaited(nodes, *discovery)
                )?;
                match *timeout {
                    Duration::MAX if nodes.is_empty() => {
                        advise(f, &format!("{UNREACHED_ADVICE}. {FORCE_ADVICE}"))
                    }
                    Duration::MAX => {
                        advise(f, UNREACHED_ADVICE)?;
                        write!(
                            f,
                            ". If they run a release without Tiebeam, follow \"The first deploy\" \
                             in the Deploying guide. If they run Tiebeam, they hold your data: \
                             correct this node's cookie, or follow \"Changing the cookie\". \
                             {FORCE_ADVICE}"
                        )
                    }
                    timeout => write!(
                        f,
                        "; waiting up to {} s",
                        timeout.as_micros().div_ceil(1_000_000)
                    ),
                }
            }
            Self::BootstrapAwaitsData(nodes) => {
                write!(
                    f,
                    "not bootstrapping a Raft group yet, as listed nodes that are down may hold \
                     the data: {}",
                    Awaited(nodes, false)
                )?;
                advise(
                    f,
                    "start them, or roll back a release that keeps crashing. For a rollback to \
                     end, start the endpoint first, and take strong names and locks only after \
                     the boot. If they are gone for good or never start Tiebeam, use a DNS name \
                     that lists only the nodes that run Tiebeam. Or set down_node_timeout, at the \
                     risk of an empty Raft group without their data",
                )?;
                write!(f, ". {FORCE_ADVICE}")
            }
            Self::BootstrapAwaitsClusterId(nodes) => write!(
                f,
                "not bootstrapping a Raft group yet, as listed nodes with another cluster ID may \
                 hold the data: {}. Give this node their ID. If they are a separate cluster, \
                 remove them from the seed nodes and from discovery. {FORCE_ADVICE}",
                Awaited(nodes, false)
            ),
            Self::BootstrapAwaitsPeers(nodes) => {
                write!(
                    f,
                    "not bootstrapping a Raft group yet, as these nodes are still looking for \
                     one: {}",
                    Awaited(nodes, false)
                )?;
                advise(
                    f,
                    &format!("their logs say what they await. {FORCE_ADVICE}"),
                )
            }
            Self::BootstrapAwaitsReset(nodes) => write!(
                f,
                "not bootstrapping a Raft group yet, as these nodes hold the keys of a group that \
                 has yielded: {}. There, {EXPORT_ADVICE}. Then reset all of them: restart them \
                 with empty data directories. If the wrong group has yielded, follow \"Two \
                 groups\" in the Recovery guide instead",
                Awaited(nodes, false)
            ),
            Self::BootstrapUnlisted => {
                f.write_str(
                    "not bootstrapping a Raft group yet: discovery does not list this node, so it \
                     may not list the others either",
                )?;
                advise(
                    f,
                    &format!(
                        "check that the query returns every node under its name, even before it \
                         is ready, or turn discovery off on a single machine. {FORCE_ADVICE}"
                    ),
                )
            }
            Self::BootstrappedWithout(nodes) => write!(
                f,
                "bootstrapped an empty Raft group after giving up on {}. Any keys and children \
                 that they stored are missing; start them with their data directories, or restore \
                 a backup",
                Awaited(nodes, false)
            ),
            Self::BootstrapStalled(reason) => write!(
                f,
                "keys, locks and singletons are still unavailable: {reason}"
            ),
            Self::JoinDelayed { nodes, discovery } => {
                let awaited = Awaited(nodes, *discovery);
                write!(f, "not joined to the cluster yet: waiting for {awaited}")?;
                advise(
                    f,
                    "check the cookie, the cluster ID and the network, and that discovery lists \
                     nodes before they are ready. If the others run a release without Tiebeam, \
                     follow \"The first deploy\" in the Deploying guide. To serve without joining, \
                     set ready_when_alone",
                )
            }
            Self::JoinStalled(reason) => write!(f, "this node still accepts no traffic: {reason}"),
            Self::JoinTimedOut { nodes, discovery } => write!(
                f,
                "timed out waiting for {}; this node may now accept traffic without their names \
                 and children",
                Awaited(nodes, *discovery)
            ),
            Self::StoreNearlyFull { bytes, limit } => write!(
                f,
                "the key-value store is {}% full ({} of {} MiB). Once it is full, writes fail, and \
                 children neither start nor keep their state in a deploy; delete keys or children \
                 that are no longer needed",
                bytes / (limit / 100).max(1),
                bytes >> 20,
                limit >> 20
            ),
            Self::KeysAtRisk => f.write_str(
                "stopping with what may be the last copy of the keys: no connected node has them \
                 on disk, and without a quorum new nodes get none. Before you stop another node, \
                 follow \"Lost quorum\" in the Recovery guide",
            ),
            Self::GroupEnded => f.write_str(
                "no node with the Raft group's log is connected, and this node has no copy. If \
                 they are gone, its keys and children are lost, and this node joins or \
                 bootstraps another group",
            ),
            Self::GroupYielded { nodes, has_keys } => {
                f.write_str("this node's Raft group has yielded to ")?;
                match nodes.is_empty() {
                    true => f.write_str("another group before this node restarted")?,
                    false => write!(f, "the separate group of {}", Awaited(nodes, false))?,
                }
                f.write_str(", and has stopped its singletons and children. ")?;
                match has_keys {
                    false => f.write_str(
                        "It holds no keys or stored children, so this node joins that group",
                    ),
                    true => write!(
                        f,
                        "It holds keys or stored children, which this node keeps: first \
                         {EXPORT_ADVICE}. If the wrong group has yielded, stop the nodes of the \
                         other group, and force a new group on this node. Otherwise restart this \
                         node with an empty data directory"
                    ),
                }
            }
            Self::GroupStranded(nodes) => write!(
                f,
                "cannot join the working Raft group of {}: this node holds keys or children of \
                 another group, which has no leader. If you need that data, start the voters of \
                 this node's group, or follow \"Two groups\" in the Recovery guide. If it is \
                 obsolete, restart this node with an empty data directory",
                Awaited(nodes, false)
            ),
            Self::GroupsSplit(nodes) => write!(
                f,
                "two Raft groups are working, each with its own keys, locks and singletons: this \
                 node's, and that of {}. They merge only if each has a leader, and the discovery \
                 of each lists the other; follow \"Two groups\" in the Recovery guide",
                Awaited(nodes, false)
            ),
            Self::DisklessVoter(node) => write!(
                f,
                "this node may vote and has no data directory, but {node} has one. It will not \
                 start again beside that node; give it a data directory, or set `voter: false`"
            ),
            Self::HandoverFailed => f.write_str(
                "timed out handing over this node's vote, so the remaining nodes have no quorum; \
                 restart it with its data directory, or follow \"Lost quorum\" in the Recovery \
                 guide",
            ),
            Self::HighLatency { round_trip, limit } => write!(
                f,
                "no leader can keep its lease: the round trip to a quorum is {} ms, and the \
                 profile allows {} ms; use the wan profile on all nodes, or move the voters closer \
                 together",
                round_trip.as_micros() / 1000,
                limit.as_micros() / 1000
            ),
            Self::WitnessUnavailable { error, lease } => {
                write!(f, "failed to call the witness: {error}")?;
                let seconds = lease.map(|lease| lease.as_micros() / 1_000_000);
                seconds.map_or(Ok(()), |seconds| {
                    write!(f, "; work stops in {seconds} s unless a node reaches it")
                })
            }
            Self::WitnessRecovered => f.write_str("the witness is available again"),
            Self::WitnessBlocks(reason) => f.write_str(reason),
            Self::TookOver(node) => write!(
                f,
                "voter {node} is silent: this node takes over with the vote of the witness"
            ),
            Self::GroupForked(node) => write!(
                f,
                "the Raft group has forked: {node} leads it too, so work may have run twice. The \
                 witness has forgotten a takeover; use synchronous replication for its database"
            ),
            Self::BootstrapTimedOut { nodes, discovery } => write!(
                f,
                "timed out waiting for {}; this node may now bootstrap a new Raft group. If one \
                 already exists there, fix the connection: one of the two groups then yields",
                Awaited(nodes, *discovery)
            ),
        }
    }
}

/// Appends advice to a message in the alternate format.
fn advise(f: &mut fmt::Formatter<'_>, advice: &str) -> fmt::Result {
    match f.alternate() {
        true => write!(f, "; {advice}"),
        false => Ok(()),
    }
}

/// Formats the awaited nodes, and discovery if the flag is set.
struct Awaited<'a>(&'a [NodeName], bool);

impl fmt::Display for Awaited<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(nodes, discovery) = *self;
        let listed = nodes.iter().take(MAX_NAMED).map(NodeName::as_str);
        let all: Vec<&str> = discovery
            .then_some("node discovery")
            .into_iter()
            .chain(listed)
            .collect();
        f.write_str(&all.join(", "))?;
        match nodes.len().saturating_sub(MAX_NAMED) {
            0 => Ok(()),
            omitted => write!(f, " and {omitted} more"),
        }
    }
}
