//! Requests from local processes to the Raft group, and their replies.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use super::report::Missing;
use crate::identity::NodeName;
use crate::raft::engine::entry::{Index, MemberId};
use crate::raft::fsm::{Expect, Kind, Limit, Stored, WatchId};
use crate::time::Duration;

/// Maximum number of keys in a short listing. A longer one waits in a queue of its own, so that it
/// does not delay the short ones.
pub const MAX_LIST: usize = 1000;

/// A request from a local process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The command.
    pub command: Command,
    /// Time after which the request fails with [`Answer::NoLeader`] or [`Answer::Unknown`].
    pub timeout: Duration,
}

/// The command of a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Sets a key if `expect` holds. Applied only once, even if messages are duplicated. Replies
    /// with the revision in [`Answer::Done`], or with [`Answer::Differs`].
    Put {
        /// At most [`MAX_KEY_BYTES`](crate::raft::fsm::MAX_KEY_BYTES).
        key: Vec<u8>,
        /// At most [`MAX_VALUE_BYTES`](crate::raft::fsm::MAX_VALUE_BYTES).
        value: Arc<[u8]>,
        /// The condition on the key's current state.
        expect: Expect,
    },
    /// Deletes a key if `expect` holds. Replies like [`Command::Put`].
    Delete {
        /// The key.
        key: Vec<u8>,
        /// The condition on the key's current state.
        expect: Expect,
    },
    /// Reads a key. Replies with [`Answer::Value`].
    Get {
        /// The key.
        key: Vec<u8>,
        /// The read consistency level.
        read: Read,
    },
    /// Lists all keys with `prefix` at one revision, in order. Replies with [`Answer::Values`].
    List {
        /// The key prefix.
        prefix: Vec<u8>,
        /// The read consistency level.
        read: Read,
    },
    /// Reports every later change to a key with `prefix` as a
    /// [`Report::Watched`](crate::raft::group::Report::Watched). Replies immediately, with
    /// [`Answer::Done`] and the log index after which changes are reported, or with
    /// [`Answer::Busy`].
    Watch {
        /// Watch ID, chosen by the driver and echoed with each change.
        watch: WatchId,
        /// The key prefix.
        prefix: Vec<u8>,
    },
    /// Cancels a watch. Replies with [`Answer::Done`].
    Unwatch {
        /// The watch.
        watch: WatchId,
    },
    /// Acquires a lock, a singleton or a name for a local process. Replies with the token in
    /// [`Answer::Done`], or with [`Answer::Held`]. A later loss of the claim is reported by
    /// [`Report::Lost`](crate::raft::group::Report::Lost).
    Acquire {
        /// The kind of the claim.
        kind: Kind,
        /// At most [`MAX_NAME_BYTES`](crate::raft::fsm::MAX_NAME_BYTES).
        name: Vec<u8>,
        /// The value that other callers see, for example the pid of the holder.
        value: Arc<[u8]>,
        /// TTL of the claim, from 500 ms to 18 hours; any other is refused. With `None`, the claim
        /// is held until the process exits or releases it.
        ttl: Option<Duration>,
        /// The holder. The claim is released when this process exits.
        pid: Arc<[u8]>,
        /// Whether to wait for the claim to become free, up to the request timeout.
        wait: bool,
    },
    /// Renews a claim. Replies with [`Answer::Done`] or [`Answer::NotHeld`].
    Renew {
        /// The kind of the claim.
        kind: Kind,
        /// The name of the claim.
        name: Vec<u8>,
        /// The token of the claim.
        token: Index,
        /// New TTL, measured from now, as in [`Command::Acquire`].
        ttl: Duration,
    },
    /// Releases a claim. Replies with [`Answer::Done`] or [`Answer::NotHeld`].
    Release {
        /// The kind of the claim.
        kind: Kind,
        /// The name of the claim.
        name: Vec<u8>,
        /// The token of the claim.
        token: Index,
    },
    /// Replaces the value of a held claim. Replies with [`Answer::Done`] or [`Answer::NotHeld`].
    Update {
        /// The kind of the claim.
        kind: Kind,
        /// The name of the claim.
        name: Vec<u8>,
        /// The token of the claim.
        token: Index,
        /// The new value that other callers see.
        value: Arc<[u8]>,
    },
    /// Looks up the holder of a claim, or else of a spelling that excludes it: one with atoms in
    /// place of strings, or the reverse. Replies with [`Answer::Holder`].
    Holder {
        /// The kind of the claim.
        kind: Kind,
        /// The name of the claim.
        name: Vec<u8>,
        /// The read consistency level.
        read: Read,
    },
    /// Lists the voters and learners in this node's view. Replies with [`Answer::Members`].
    Members,
    /// Transfers leadership to `to`, or to the most up-to-date voter. Followers forward the request
    /// to the leader. Replies with the new term in [`Answer::Done`] once another node leads.
    StepDown {
        /// The next leader.
        to: Option<NodeName>,
    },
    /// Promotes a node to voter once it has caught up, then replies with [`Answer::Done`].
    AddVoter(NodeName),
    /// Demotes a voter to learner for as long as its node stays in the cluster, then replies with
    /// [`Answer::Done`].
    RemoveVoter(NodeName),
    /// Bootstraps a new Raft group from this node's state, with this node as the only voter, to
    /// recover from permanent quorum loss. Replies with the term in [`Answer::Done`].
    ///
    /// Replies with [`Answer::Unsafe`] while a leader is heard, or if a connected peer may have a
    /// later log. Entries that only other nodes have are lost. Tokens and revisions resume far
    /// above any issued before.
    ///
    /// A node that still waits to bootstrap starts an empty group, unless a peer has data.
    ForceNewGroup,
    /// Finds the connected member with the latest log, on which a new Raft group can be forced.
    /// Replies with [`Answer::Members`], which is empty if that member is unknown.
    LatestLog,
    /// Raises all further tokens above the clock, and so above those of any earlier Raft group.
    /// Locks are lost, and singletons restart. Replies with the revision in [`Answer::Done`].
    AdvanceTokens,
}

/// Consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Read {
    /// Linearizable: reflects every write acknowledged before the call (6.4). Contacts the leader.
    Linear,
    /// Reads the local replica, without contacting other nodes.
    Local,
    /// Reads the local replica once it has applied this log index. Pass the revision of a write for
    /// read-your-writes consistency.
    AtLeast(Index),
}

/// The reply to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "reply")]
pub enum Answer {
    /// The command succeeded. Contains the key's revision, the claim's token, or the log index.
    Done(Index),
    /// The precondition failed, and nothing changed. Read the key again before retrying.
    Differs {
        /// The revision of the key, 0 if the key does not exist.
        revision: Index,
    },
    /// Another process holds the claim. Nothing changed.
    Held {
        /// The value of the claim, if this node knows it already.
        value: Option<Arc<[u8]>>,
        /// The token of the claim.
        token: Index,
    },
    /// The claim is not, or no longer, held with this token. Stop the work that it protected.
    NotHeld,
    /// The value of a key.
    Value(Option<Stored>),
    /// Keys and their values.
    Values {
        /// The keys with their values, in order. A driver can pass them on without a copy.
        rows: Arc<Vec<(Vec<u8>, Stored)>>,
    },
    /// The holder of a claim, if there is one.
    Holder(Option<Holding>),
    /// The members of the Raft group.
    Members(Vec<Standing>),
    /// No quorum was reachable before the timeout. Nothing changed. Retry later.
    NoLeader,
    /// The Raft group is not bootstrapped yet, because nodes are missing. Nothing changed.
    Unfounded(Missing),
    /// The Raft group is full, and this node is not a member. Nothing changed. Retry on a member,
    /// or remove one.
    NoReplica {
        /// Maximum number of members.
        limit: usize,
    },
    /// The outcome is unknown: the command may have been applied, or may still be. A claim is
    /// released if it was granted. Read a key before retrying a write.
    Unknown,
    /// Too many requests are pending. Nothing changed. Retry later.
    Busy {
        /// Maximum number of pending requests.
        limit: usize,
    },
    /// A field exceeds its size limit. Nothing changed.
    TooLong {
        /// Name of the field.
        part: &'static str,
        /// Its size, in bytes.
        bytes: usize,
        /// Its maximum size, in bytes.
        limit: usize,
    },
    /// The command would exceed a capacity limit. Nothing changed.
    Full(Limit),
    /// The leader does not know this node as a member of the Raft group.
    NoMember(NodeName),
    /// The membership change was rejected. Nothing changed.
    Refused(&'static str),
    /// Forcing a new Raft group could lose data or split the cluster, for this reason. Nothing
    /// changed.
    Unsafe(String),
    /// This node no longer participates in the Raft group.
    Stopped,
}

/// A held claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holding {
    /// The name as its holder spells it.
    pub name: Vec<u8>,
    /// Its fencing token.
    pub token: Index,
    /// The value set by the holder.
    pub value: Arc<[u8]>,
}

/// Status of a Raft group member, as seen by the replying node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "member status")]
pub struct Standing {
    /// The member ID.
    pub member: MemberId,
    /// Its node.
    pub node: NodeName,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it replied to the leader within the last election timeout. `None` unless this node
    /// is the leader.
    pub heard: Option<bool>,
    /// Highest log index replicated to it. A follower knows only its own, and reports `None` for
    /// other members.
    pub matched: Option<Index>,
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done(index) => write!(f, "done at entry {index}"),
            Self::Differs { revision } => write!(
                f,
                "precondition failed: the key has revision {revision}; read it and retry"
            ),
            Self::Held { token, .. } => write!(f, "claim is already held with token {token}"),
            Self::NotHeld => f.write_str("claim is no longer held with this token"),
            Self::Value(_) | Self::Values { .. } | Self::Holder(_) | Self::Members(_) => {
                f.write_str("done")
            }
            Self::NoLeader => f.write_str(
                "no quorum is reachable, or the Raft group is not bootstrapped yet; nothing was \
                 done",
            ),
            Self::Unfounded(missing) => {
                write!(f, "the Raft group is not bootstrapped yet: {missing}")
            }
            Self::NoReplica { limit } => write!(
                f,
                "the Raft group is full ({limit} members) and this node is not a member; retry on \
                 a member"
            ),
            Self::Unknown => f.write_str(
                "timed out with an unknown outcome: the request may have been applied, or may \
                 still be; read before retrying",
            ),
            Self::Busy { limit } => {
                write!(
                    f,
                    "too many pending requests, the limit is {limit}; retry later"
                )
            }
            Self::TooLong { part, bytes, limit } => {
                write!(f, "{part} too long: {bytes} bytes, the limit is {limit}")
            }
            Self::Full(limit) => write!(f, "Raft group capacity exceeded: the limit is {limit}"),
            Self::NoMember(node) => write!(f, "{node} is not a member of the Raft group"),
            Self::Refused(reason) => f.write_str(reason),
            Self::Unsafe(reason) => f.write_str(reason),
            Self::Stopped => f.write_str("this node no longer participates in the Raft group"),
        }
    }
}
