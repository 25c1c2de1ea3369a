//! Outputs of the Raft group: events for callers, processes and operators, and disk writes.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use super::config::BootstrapRecord;
use crate::identity::NodeName;
use crate::raft::engine::entry::{Index, RaftTerm};
use crate::raft::engine::replica::Fault;
use crate::raft::engine::snapshot::Write;
use crate::raft::fsm::{Claim, Kind, SnapshotError, Stored, WatchId};
use crate::time::Instant;

/// A Raft group event that callers, processes or operators must see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Report {
    /// An update to the table that callers read.
    Row(Row),
    /// The known leader changed. Terms never decrease within one Raft group.
    Led(Led),
    /// This node holds the leader lease until the given time, unless a later report overrides it.
    /// `None` revokes the lease. Extensions are reported, which keeps the driver's table current.
    Lease {
        /// The term, which is the fencing token.
        term: RaftTerm,
        /// Lease expiry, by the driver's clock.
        until: Option<Instant>,
    },
    /// A local process lost a claim without releasing it, and must stop the protected work
    /// immediately. If node clocks run at similar rates, no other process acquires the claim before
    /// this report.
    Lost(Lost),
    /// A watched key changed.
    Watched {
        /// The watch.
        watch: WatchId,
        /// The key.
        key: Vec<u8>,
        /// Its value; `None` if it was removed.
        stored: Option<Stored>,
        /// Revision of the change.
        revision: Index,
    },
    /// The Raft group's membership changed.
    Members {
        /// The voters, sorted.
        voters: Vec<NodeName>,
        /// The learners, sorted.
        learners: Vec<NodeName>,
    },
    /// A peer belongs to a separately bootstrapped Raft group. Reported once per connection.
    Foreign {
        /// The node.
        node: NodeName,
    },
    /// A node runs on a stale copy of its disk. The missing entries are replicated again, but may
    /// be lost if too many members lost them. Reported by the leader.
    OldCopy {
        /// The node.
        node: NodeName,
        /// Number of acknowledged entries that it no longer has.
        missing: u64,
    },
    /// This node no longer participates in the Raft group, until it is restarted.
    Stopped(Stopped),
    /// This node's Raft group health degraded or recovered. Leader changes are reported only by
    /// [`Report::Led`].
    Condition(Condition),
    /// This node's readiness changed. It is initially not ready.
    Readiness(Readiness),
}

/// A disk write of the bootstrap record and the engine state. Either may be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    /// Replaces the bootstrap record.
    pub bootstrap: Option<BootstrapRecord>,
    /// Whether to clear the term, vote, log and snapshot first, because the node starts over with a
    /// new bootstrap record.
    pub clear: bool,
    /// The engine's write.
    pub write: Write,
}

/// An update to the table that callers read, which mirrors everything that
/// [`Read::Local`](crate::raft::group::Read::Local) returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Row {
    /// A key was set.
    Put {
        /// The key.
        key: Vec<u8>,
        /// Its value.
        stored: Stored,
    },
    /// A key was deleted.
    Deleted {
        /// The key.
        key: Vec<u8>,
    },
    /// A claim was acquired or updated.
    Claimed {
        /// The kind of the claim.
        kind: Kind,
        /// The name of the claim.
        name: Vec<u8>,
        /// The holder, the token and the value.
        claim: Claim,
    },
    /// A claim was freed.
    Freed {
        /// The kind of the claim.
        kind: Kind,
        /// The name of the claim.
        name: Vec<u8>,
        /// The former claim.
        claim: Claim,
    },
}

/// The leader of a term.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "leader")]
pub struct Led {
    /// The latest term.
    pub term: RaftTerm,
    /// Its leader, if it is known.
    pub leader: Option<NodeName>,
}

/// A claim that a local process has lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lost {
    /// The process.
    pub pid: Arc<[u8]>,
    /// The kind of the claim.
    pub kind: Kind,
    /// The name of the claim.
    pub name: Vec<u8>,
    /// The token, which is no longer valid.
    pub token: Index,
}

/// Raft group health, as seen by one node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "health")]
pub enum Condition {
    /// A leader is known.
    Led,
    /// No leader is known.
    Leaderless,
    /// The Raft group is not bootstrapped yet, because nodes are missing.
    Unfounded(Missing),
    /// The Raft group is full, and this node is not a member.
    NoReplica {
        /// Maximum number of members.
        limit: usize,
    },
    /// These nodes belong to a separately bootstrapped Raft group. Empty on a node that has
    /// restarted after it yielded, until it meets them again.
    Foreign(Vec<NodeName>),
    /// This node no longer participates.
    Stopped(Stopped),
}

impl Condition {
    /// Whether this is a problem that does not resolve by itself.
    pub fn is_trouble(&self) -> bool {
        !matches!(
            self,
            Self::Led | Self::Leaderless | Self::Stopped(Stopped::Left)
        )
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Led => f.write_str("the Raft group has a leader"),
            Self::Leaderless => f.write_str("the Raft group has no leader"),
            Self::Unfounded(missing) => {
                write!(f, "the Raft group is not bootstrapped yet: {missing}")
            }
            Self::NoReplica { limit } => write!(
                f,
                "the Raft group is full ({limit} members) and this node is not a member"
            ),
            Self::Foreign(nodes) if nodes.is_empty() => {
                f.write_str("this node's Raft group has yielded to another")
            }
            Self::Foreign(nodes) => {
                f.write_str("these nodes belong to a separately bootstrapped Raft group: ")?;
                f.write_str(&list(nodes))
            }
            Self::Stopped(reason) => write!(
                f,
                "this node no longer participates in the Raft group: {reason}"
            ),
        }
    }
}

/// The nodes still needed to bootstrap the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Missing {
    /// These named voters. They are down, disconnected, or configured with no or different voters.
    Voters(Vec<NodeName>),
    /// This many more nodes, with any names.
    Count(usize),
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Voters(nodes) => {
                f.write_str("waiting for these voters to connect: ")?;
                f.write_str(&list(nodes))
            }
            Self::Count(count) => write!(
                f,
                "waiting for {count} more node(s) with the same expected voter count"
            ),
        }
    }
}

/// Formats node names as a comma-separated list.
pub(crate) fn list<'a>(nodes: impl IntoIterator<Item = &'a NodeName>) -> String {
    let names: Vec<&str> = nodes.into_iter().map(NodeName::as_str).collect();
    names.join(", ")
}

/// Starts the reason of a node that stops because its data directory is a copy, as when `b@host`
/// boots from a clone of the volume of a running `a@host`. Its disk is intact, so its message omits
/// the advice to fix it. [`Stopped`] is public and exhaustive, so it cannot get another variant.
pub(crate) const COPIED: &str = "this node's data directory is a copy of the one that";

/// Why a node no longer participates in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stopped {
    /// The engine detected an invariant violation.
    Fault(Fault),
    /// The disk failed, or holds a copy of a running member's data.
    Disk(String),
    /// The node may vote and has no data directory, and it started beside this node, which has one.
    Diskless(NodeName),
    /// A received or stored snapshot failed to decode.
    Unreadable(SnapshotError),
    /// The node left.
    Left,
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fault(fault) => fault.fmt(f),
            Self::Disk(reason) if reason.starts_with(COPIED) => f.write_str(reason),
            Self::Disk(reason) => write!(
                f,
                "failed to load or persist the Raft state: {reason}; fix the disk and restart the \
                 node"
            ),
            Self::Diskless(other) => write!(
                f,
                "this node may vote and has no data directory, but {other} has one. After a power \
                 cut this node could start first, with an empty store. Give it a data directory, \
                 or set `voter: false` (`ClusterConfig::voter(false)`, `--no-vote`), and restart it"
            ),
            Self::Unreadable(error) => write!(
                f,
                "failed to decode a snapshot: {error}; run the same version on all nodes, then \
                 restart this node with an empty disk"
            ),
            Self::Left => f.write_str("the node left"),
        }
    }
}

/// Whether a node may take work, and whether the next one may be restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Readiness {
    /// The Raft group is not bootstrapped yet, or this node has not found it.
    #[default]
    Founding,
    /// With [`Policy::ready_when_alone`](crate::raft::group::Policy::ready_when_alone): this node
    /// waited for a Raft group, and found no sign of one. It may count as ready, so that its
    /// address is published. The host does not count it as ready while a discovery is incomplete.
    Alone,
    /// This node is still catching up on the log, or is waiting for its vote or for a connection to
    /// another voter. Also the state of a node whose Raft group is outranked by another, or whose
    /// disk has stalled.
    Joining,
    /// This node has fully joined the Raft group.
    Ready,
}
