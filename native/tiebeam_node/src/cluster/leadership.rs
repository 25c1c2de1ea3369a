//! What a majority of voters agrees on: the leader, keys, locks, and names that belong to one
//! process at every instant.

pub(super) mod claim;
pub(super) mod kv;
pub(super) mod leader;
pub(super) mod lock;
pub(super) mod replica;
pub(super) mod strong;
pub(super) mod watch_channel;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::leadership::group::{self, Answer, Command, Missing};
use tiebeam_core::registry::name::NameError;
use tiebeam_wire::{Pid, Term};
use tokio::sync::{mpsc, oneshot};

use crate::cluster::clock::Clock;
use crate::cluster::leadership::replica::{News, Replica};
use crate::cluster::membership::handle::{DriverRequest, Requester};
use crate::cluster::term;
use crate::node::Node;
use crate::node::error::SpawnError;
use crate::resilience::Failure;
use crate::term::typed;
use crate::util::publisher::Subscriptions;
use crate::util::time::core_duration;

pub use crate::cluster::membership::config::Voters;
pub(crate) use claim::{ClaimRequest, Claims, lost_claim};
pub use kv::{
    BackupError, Consistency, Expected, ImportError, Kv, KvChange, KvChanges, KvEntry, KvValue,
    OnFollower,
};
pub use leader::{Leader, LeaderChange, LeaderChanges};
pub use lock::{LockGuard, LockHolder, Locks};
pub use strong::{StrongEvent, StrongEvents, StrongNames, StrongRegistration};
pub use tiebeam_core::leadership::group::{
    Condition as GroupCondition, MAX_LIST, Missing as MissingVoters, Readiness, Standing,
    Timing as LeadershipTiming,
};
pub use tiebeam_core::leadership::machine::{Limit, MAX_KEY_BYTES, MAX_VALUE_BYTES};
pub use tiebeam_core::leadership::{MAX_MEMBERS, MAX_VOTERS};
#[cfg(feature = "store")]
pub use tiebeam_store::StoreError;

/// The default timeout of a call: long enough for several elections.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Changes of the leader that are kept for a slow subscriber: more than are useful to know.
pub(super) const MAX_LEADER_CHANGES: usize = 64;

/// The state that handles need to reach the group.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) node: Node,
    /// Whether this node was started with voters.
    pub(super) takes_part: bool,
    pub(super) replica: Arc<Replica>,
    pub(super) requests: mpsc::Sender<DriverRequest>,
    /// The driver's clock.
    pub(super) clock: Clock,
    pub(super) leaders: Subscriptions<News>,
    pub(super) next_watch: Arc<AtomicU64>,
    pub(super) timeout: Duration,
}

impl Shared {
    /// Reads something: sends a command to the driver, and waits for the answer. A refusal becomes an error.
    pub(super) async fn ask(&self, command: Command) -> Result<Answer, LeadershipError> {
        let answered = self.send(command).await?;
        granted(answered.await.map_err(|_| LeadershipError::Ended)?)
    }

    /// Changes something, and returns the index that the answer has; see [`Shared::ask`].
    pub(super) async fn done(&self, command: Command) -> Result<u64, LeadershipError> {
        let answered = self.send(command).await?;
        // The driver ended after it had got the command, which other members may have agreed to.
        match granted(answered.await.map_err(|_| LeadershipError::Unknown)?)? {
            Answer::Done(index) => Ok(index),
            other => Err(unexpected(&other)),
        }
    }

    async fn send(
        &self,
        command: Command,
    ) -> Result<oneshot::Receiver<tiebeam_core::Answer>, LeadershipError> {
        let (answer, answered) = oneshot::channel();
        let request = DriverRequest {
            command: tiebeam_core::Command::Leadership(group::Request {
                command,
                timeout: core_duration(self.timeout),
            }),
            asked: Requester::Handle(answer),
        };
        self.requests
            .send(request)
            .await
            .map_err(|_| LeadershipError::Ended)?;
        Ok(answered)
    }

    /// Whether a process of this node has ended. Tables may still list it, because the driver has not heard of its end yet.
    pub(super) fn has_ended(&self, pid: &Pid) -> bool {
        pid.node == *self.node.name() && !self.node.is_process_alive(pid)
    }
}

/// Handles an answer of the wrong kind, which the core must never give.
pub(super) fn unexpected(answer: &Answer) -> LeadershipError {
    debug_assert!(false, "not the answer to what was asked: {answer:?}");
    LeadershipError::Unknown
}

/// Returns an answer that grants the request; a refusal becomes an error.
pub(super) fn granted(answer: tiebeam_core::Answer) -> Result<Answer, LeadershipError> {
    let answer = match answer {
        tiebeam_core::Answer::Leadership(answer) => answer,
        tiebeam_core::Answer::NoGroup => return Err(LeadershipError::NoGroup),
        tiebeam_core::Answer::Left => return Err(LeadershipError::Left),
        // The driver itself gives this answer, for a process that has ended.
        tiebeam_core::Answer::Registry(_) => return Err(LeadershipError::NoProcess),
        tiebeam_core::Answer::Done
        | tiebeam_core::Answer::TooLong { .. }
        | tiebeam_core::Answer::Busy { .. } => return Err(LeadershipError::Ended),
    };
    Err(match answer {
        Answer::Done(_)
        | Answer::Value(_)
        | Answer::Values { .. }
        | Answer::Holder(_)
        | Answer::Members(_) => return Ok(answer),
        Answer::Differs { revision } => LeadershipError::Differs { revision },
        Answer::Held { value, token } => LeadershipError::Held {
            by: value
                .and_then(|value| replica::holder(&value))
                .map(|(pid, _)| pid),
            token: Token(token),
        },
        Answer::NotHeld => LeadershipError::NotHeld,
        Answer::NoLeader => LeadershipError::NoQuorum,
        Answer::Unfounded(missing) => LeadershipError::NotFounded(missing),
        Answer::NoReplica { limit } => LeadershipError::NoReplica { limit },
        Answer::Unknown => LeadershipError::Unknown,
        Answer::Busy { limit } => LeadershipError::Busy { limit },
        Answer::TooLong { part, bytes, limit } => LeadershipError::TooLong { part, bytes, limit },
        Answer::Full(limit) => LeadershipError::Full(limit),
        Answer::NoMember(node) => LeadershipError::NoMember(node),
        Answer::Refused(why) => LeadershipError::Refused(why),
        Answer::Stopped => LeadershipError::Stopped,
    })
}

/// A fencing token, which shows who held a lock, a name or the leadership later: a later holder has a greater token. A
/// protected resource should refuse requests whose token is less than the greatest it has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The error of an operation on the leader, keys, locks, strong names or patterns. Only after [`LeadershipError::Unknown`]
/// may the operation have been done.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum LeadershipError {
    /// This node was started without voters.
    NoGroup,
    /// Another node leads, or none does.
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeName>,
    },
    /// No majority of the voters could be reached in time.
    NoQuorum,
    /// The group is not founded yet; it waits for these nodes. Nothing was done.
    NotFounded(Missing),
    /// The group is full, and this node is not a member. Nothing was done. Any node may send requests to a member: see
    /// [`Node::cluster`](crate::Node::cluster).
    NoReplica {
        /// How many members it may have.
        limit: usize,
    },
    /// The result was not known in time. The operation may have been done, or may still be done.
    Unknown,
    /// Another process holds the lock or the name.
    Held {
        /// The process, if this node knows it already.
        by: Option<Pid>,
        /// The token under which it is held.
        token: Token,
    },
    /// The token is not, or no longer, that of the holder.
    NotHeld,
    /// The lock or the leadership was lost during the work, which was cancelled.
    Lost,
    /// The key does not have the expected value or revision.
    Differs {
        /// The present revision of the key; 0 if the key does not exist.
        revision: u64,
    },
    /// Too many requests wait already, or too many watches are open.
    Busy {
        /// The limit.
        limit: usize,
    },
    /// This node runs as many processes as it may, and the operation needs one more. Nothing was done.
    Processes {
        /// The limit; see [`Limits::processes`](crate::Limits::processes).
        limit: usize,
    },
    /// A part of the request is too long.
    TooLong {
        /// The name of the part.
        part: &'static str,
        /// How many bytes it has.
        bytes: usize,
        /// How many it may have.
        limit: usize,
    },
    /// A limit of the group would be exceeded.
    Full(Limit),
    /// The node is not a member of the group, as far as the leader knows.
    NoMember(NodeName),
    /// The text is not a valid node name.
    Node(tiebeam_core::NodeNameError),
    /// The change of members cannot be made.
    Refused(&'static str),
    /// This node no longer takes part in the group, because its disk failed or for a worse reason; the log has the reason.
    Stopped,
    /// The term cannot be a name.
    Name(NameError),
    /// The value cannot be encoded as a term, or it is not of the requested type.
    Value(typed::Error),
    /// The process has ended.
    NoProcess,
    /// The process runs on another node.
    Elsewhere {
        /// The process.
        pid: Pid,
    },
    /// This node takes part in the ring or the pool already.
    AlreadyStarted {
        /// The process that runs this part.
        pid: Pid,
    },
    /// This node has left the cluster.
    Left,
    /// The cluster's process on this node has ended, or the node has stopped.
    Ended,
}

impl LeadershipError {
    /// Returns the error as an Erlang term: the `Reason` in the reply `{error, Reason}`.
    pub(crate) fn reason(&self) -> Term {
        let pair = |name, value| Term::tuple([Term::atom(name), value]);
        match self {
            Self::NoGroup => Term::atom("no_group"),
            Self::NotLeader { leader } => pair("not_leader", node_term(leader.as_ref())),
            Self::NoQuorum => Term::atom("no_quorum"),
            Self::NotFounded(missing) => pair("not_founded", term::missing(missing)),
            Self::NoReplica { limit } => pair("no_replica", Term::from(*limit as u64)),
            Self::Unknown => Term::atom("unknown"),
            Self::Held { .. } => Term::atom("held"),
            Self::NotHeld => Term::atom("not_held"),
            Self::Lost => Term::atom("lost"),
            Self::Differs { revision } => pair("differs", Term::from(*revision)),
            Self::Busy { .. } => Term::atom("busy"),
            Self::Full(_) => Term::atom("full"),
            Self::NoMember(node) => pair("no_member", node_term(Some(node))),
            Self::Stopped => Term::atom("stopped"),
            Self::NoProcess => Term::atom("noproc"),
            Self::AlreadyStarted { pid } => pair("already_started", Term::from(pid)),
            Self::Left => Term::atom("left"),
            Self::TooLong { .. }
            | Self::Node(_)
            | Self::Refused(_)
            | Self::Name(_)
            | Self::Value(_)
            | Self::Elsewhere { .. }
            | Self::Processes { .. }
            | Self::Ended => pair("invalid", Term::from(self.to_string())),
        }
    }
}

/// Converts a node name to an atom; `None` becomes `nil`.
pub(super) fn node_term(node: Option<&NodeName>) -> Term {
    let atom = node.and_then(|node| tiebeam_wire::Atom::new(node.as_str()).ok());
    atom.map_or_else(|| Term::atom("nil"), Term::from)
}

/// The error of an operation that needs a process of its own.
impl From<SpawnError> for LeadershipError {
    fn from(error: SpawnError) -> Self {
        match error {
            SpawnError::Limit(limit) => Self::Processes { limit },
            _ => Self::Ended,
        }
    }
}

impl fmt::Display for LeadershipError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoGroup => tiebeam_core::Answer::NoGroup.fmt(f),
            Self::NotLeader {
                leader: Some(leader),
            } => write!(f, "this node does not lead, {leader} does"),
            Self::NotLeader { leader: None } => {
                f.write_str("this node does not lead, and knows of nobody who does")
            }
            Self::NoQuorum => write!(f, "{}; try again later", Answer::NoLeader),
            Self::NotFounded(missing) => Answer::Unfounded(missing.clone()).fmt(f),
            Self::NoReplica { limit } => Answer::NoReplica { limit: *limit }.fmt(f),
            Self::Unknown => Answer::Unknown.fmt(f),
            Self::Held {
                by: Some(pid),
                token,
            } => write!(f, "it is held by {pid:?} under token {token}"),
            Self::Held { by: None, token } => write!(f, "it is held under token {token}"),
            Self::NotHeld => Answer::NotHeld.fmt(f),
            Self::Lost => f.write_str("it was lost, and the work that it protected given up"),
            &Self::Differs { revision } => Answer::Differs { revision }.fmt(f),
            Self::Busy { limit } => write!(
                f,
                "the limit of this node is reached: {limit} requests wait, or {limit} watches are open; nothing was done"
            ),
            &Self::TooLong { part, bytes, limit } => Answer::TooLong { part, bytes, limit }.fmt(f),
            Self::Full(limit) => Answer::Full(*limit).fmt(f),
            Self::NoMember(node) => write!(
                f,
                "{node} takes no part in the group, as far as its leader knows; start it with voters, and connect it, first"
            ),
            Self::Node(error) => error.fmt(f),
            Self::Refused(why) => f.write_str(why),
            Self::Stopped => {
                f.write_str("this node takes no part in the group any more; its log says why")
            }
            Self::Name(error) => error.fmt(f),
            Self::Value(error) => write!(f, "the value does not fit: {error}"),
            Self::NoProcess => f.write_str("the process has ended"),
            Self::Elsewhere { pid } => {
                write!(f, "{pid:?} is a process of another node: ask there")
            }
            Self::AlreadyStarted { pid } => {
                write!(f, "this node takes part already: {pid:?}; drain that first")
            }
            Self::Left => {
                f.write_str("this node has left the cluster; start it again to take part")
            }
            &Self::Processes { limit } => SpawnError::Limit(limit).fmt(f),
            Self::Ended => {
                f.write_str("the cluster's process on this node has ended; start the cluster again")
            }
        }
    }
}

impl std::error::Error for LeadershipError {}

impl Failure for LeadershipError {
    /// True if nothing was done, and a majority or room may be there soon. After [`Unknown`](Self::Unknown) the change may
    /// have been made.
    fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::NoQuorum | Self::NotFounded(_) | Self::Busy { .. }
        )
    }

    fn is_outage(&self) -> bool {
        self.is_retryable() || matches!(self, Self::Unknown | Self::Stopped | Self::Ended)
    }
}
