//! Features backed by the Raft group: leader election, keys, locks and strong names.

pub(super) mod claim;
pub(super) mod kv;
pub(super) mod leader;
mod lease;
pub(super) mod lock;
pub(super) mod name_guards;
pub(super) mod replica;
pub(super) mod strong;
pub(super) mod watch_channel;
pub(super) mod witness;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::raft::group::{self, Answer, Command, Missing, RequestOptions};
use tiebeam_core::registry::name::NameError;
use tiebeam_wire::{Pid, Term};
use tokio::sync::{mpsc, oneshot};

use crate::cluster::clock::Clock;
use crate::cluster::membership::handle::{DriverRequest, Requester};
use crate::cluster::raft::replica::{LeaderUpdate, Replica};
use crate::cluster::term;
use crate::node::Node;
use crate::node::error::SpawnError;
use crate::resilience::Failure;
use crate::term::typed;
use crate::util::paused_clock::pace;
use crate::util::publisher::Subscriptions;
use crate::util::time::core_duration;

pub use crate::cluster::membership::config::Voters;
pub(crate) use claim::{ClaimRequest, Claims, claim_status, lost_claim};
pub use kv::{
    BackupError, Consistency, Expected, ImportError, Kv, KvChange, KvChanges, KvEntry, KvValue,
    OnFollower, Restored,
};
pub use leader::{Leader, LeaderChange, LeaderChanges};
pub(crate) use lease::{Cover, LeaseReader};
pub use lock::{LockGuard, LockHolder, Locks};
pub use strong::{StrongEvent, StrongEvents, StrongNames, StrongRegistration};
pub use tiebeam_core::raft::fsm::{Limit, MAX_KEY_BYTES, MAX_VALUE_BYTES};
pub use tiebeam_core::raft::group::{
    Condition as GroupCondition, MAX_LIST, Missing as MissingVoters, Readiness,
    Standing as RaftMemberStatus, Timing as LeadershipTiming, WitnessState, WitnessStatus,
};
pub use tiebeam_core::raft::{MAX_MEMBERS, MAX_VOTERS};
#[cfg(feature = "store")]
pub use tiebeam_store::StoreError;
pub(crate) use watch_channel::Overflow;
pub use witness::{Witness, WitnessError};

/// Default request timeout, long enough for several elections.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of leader changes buffered for a slow subscriber. Older ones are of no use.
pub(super) const MAX_LEADER_CHANGES: usize = 64;

/// State that handles need to reach the Raft group.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) node: Node,
    /// Whether this node was started with voters.
    pub(super) is_participant: bool,
    pub(super) replica: Arc<Replica>,
    pub(super) requests: mpsc::Sender<DriverRequest>,
    /// The driver's clock.
    pub(super) clock: Clock,
    pub(super) leaders: Subscriptions<LeaderUpdate>,
    pub(super) next_watch: Arc<AtomicU64>,
    pub(super) timeout: Duration,
    /// The options of this handle's writes.
    pub(super) options: Option<Box<RequestOptions>>,
}

impl Shared {
    /// Sends a read command to the driver and waits for the reply. Rejections become errors.
    pub(super) async fn request(&self, command: Command) -> Result<Answer, LeadershipError> {
        let _pace = pace();
        let reply_rx = self.send(command).await?;
        granted(reply_rx.await.map_err(|_| LeadershipError::Ended)?)
    }

    /// Sends a write command and returns the index in its reply; see [`Shared::request`].
    pub(super) async fn done(&self, command: Command) -> Result<u64, LeadershipError> {
        let _pace = pace();
        self.done_unpaced(command).await
    }

    /// Like [`Shared::done`], but lets a paused clock advance: a standby waits indefinitely.
    async fn done_unpaced(&self, command: Command) -> Result<u64, LeadershipError> {
        let reply_rx = self.send(command).await?;
        // If the driver exits after receiving the command, the command may still have committed.
        match granted(reply_rx.await.map_err(|_| LeadershipError::Unknown)?)? {
            Answer::Done(index) => Ok(index),
            other => Err(unexpected(&other)),
        }
    }

    async fn send(
        &self,
        command: Command,
    ) -> Result<oneshot::Receiver<tiebeam_core::Answer>, LeadershipError> {
        let (reply, reply_rx) = oneshot::channel();
        let request = DriverRequest {
            command: tiebeam_core::Command::Raft(group::Request {
                command,
                timeout: core_duration(self.timeout),
            }),
            requester: match &self.options {
                Some(options) => Requester::Write(reply, options.clone()),
                None => Requester::Handle(reply),
            },
        };
        self.requests
            .send(request)
            .await
            .map_err(|_| LeadershipError::Ended)?;
        Ok(reply_rx)
    }

    /// Whether `pid` is a local process that has exited. Tables can still list it until the driver
    /// handles the exit.
    pub(super) fn has_exited(&self, pid: &Pid) -> bool {
        pid.node == *self.node.name() && !self.node.is_process_alive(pid)
    }
}

/// Handles a reply of the wrong type, which indicates a bug in the core.
pub(super) fn unexpected(reply: &Answer) -> LeadershipError {
    debug_assert!(false, "unexpected reply type: {reply:?}");
    LeadershipError::Unknown
}

/// Returns a successful reply, and converts a rejection to an error.
pub(super) fn granted(reply: tiebeam_core::Answer) -> Result<Answer, LeadershipError> {
    let reply = match reply {
        tiebeam_core::Answer::Raft(reply) => reply,
        tiebeam_core::Answer::NoGroup => return Err(LeadershipError::NoGroup),
        tiebeam_core::Answer::Left => return Err(LeadershipError::Left),
        // The driver itself sends this reply if the process has exited.
        tiebeam_core::Answer::Registry(_) => return Err(LeadershipError::NoProcess),
        tiebeam_core::Answer::Done
        | tiebeam_core::Answer::TooLong { .. }
        | tiebeam_core::Answer::Busy { .. } => return Err(LeadershipError::Ended),
    };
    Err(match reply {
        Answer::Done(_)
        | Answer::Value(_)
        | Answer::Values { .. }
        | Answer::Holder(_)
        | Answer::Members(_) => return Ok(reply),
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
        Answer::Refused(reason) => LeadershipError::Refused(reason),
        Answer::Unsafe(reason) => LeadershipError::Unsafe(reason),
        Answer::Stopped => LeadershipError::Stopped,
    })
}

/// A fencing token for a lock, a name or leadership. Within one Raft group, each successive holder
/// gets a higher token. A protected resource should reject requests whose token is lower than the
/// highest it has seen.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(transparent)]
#[doc(alias = "FencingToken")]
pub struct Token(pub u64);

impl From<Token> for u64 {
    fn from(token: Token) -> Self {
        token.0
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Error returned by leader, key, lock, strong name and placement operations. Only after
/// [`LeadershipError::Unknown`] may the operation have taken effect.
#[derive(Clone)]
#[non_exhaustive]
pub enum LeadershipError {
    /// This node was started without voters.
    NoGroup,
    /// This node is not the leader.
    NotLeader {
        /// The last known leader, if any.
        leader: Option<NodeName>,
    },
    /// No quorum was reachable within the timeout.
    NoQuorum,
    /// The Raft group has not bootstrapped yet, and is waiting for these nodes. Nothing was
    /// changed.
    #[doc(alias = "not_bootstrapped")]
    NotFounded(Missing),
    /// The Raft group is full and this node is not in it. Nothing was changed. Any node can still
    /// send requests to a member: see [`Node::cluster`](crate::Node::cluster).
    NoReplica {
        /// Maximum size of the Raft group.
        limit: usize,
    },
    /// The outcome is unknown: the operation may have been applied, or may still be.
    Unknown,
    /// Another process holds the lock or the name.
    Held {
        /// The holder, if already known locally.
        by: Option<Pid>,
        /// The holder's fencing token. If a lock was between two holders, that of the previous one,
        /// or 0.
        token: Token,
    },
    /// The token does not belong to the current holder.
    NotHeld,
    /// The lock or leadership was lost, and the work was cancelled.
    Lost,
    /// The key does not have the expected value or revision.
    #[doc(alias = "precondition_failed")]
    Differs {
        /// The key's current revision, or 0 if it does not exist.
        revision: u64,
    },
    /// Too many pending requests or open watches.
    Busy {
        /// The limit.
        limit: usize,
    },
    /// The operation needs a process, but the node is at its process limit. Nothing was changed.
    Processes {
        /// The limit; see [`Limits::processes`](crate::Limits::processes).
        limit: usize,
    },
    /// A part of the request is too long.
    TooLong {
        /// The name of the part.
        part: &'static str,
        /// Actual size, in bytes.
        bytes: usize,
        /// Maximum size, in bytes.
        limit: usize,
    },
    /// A limit of the Raft group would be exceeded.
    Full(Limit),
    /// According to the leader, the node is not in the Raft group.
    NoMember(NodeName),
    /// The node name is invalid.
    Node(tiebeam_core::NodeNameError),
    /// The request was rejected, such as a membership change or a TTL out of range.
    Refused(&'static str),
    /// [`Leader::force_new_cluster`] could lose data or split the cluster, for this reason. Nothing
    /// was done.
    Unsafe(String),
    /// This node's Raft replica stopped after a disk failure or another fatal error. See the log
    /// for the cause.
    Stopped,
    /// The term is not a valid name.
    Name(NameError),
    /// The value cannot be encoded as a term, or it is not of the requested type.
    Value(typed::Error),
    /// The process has exited.
    NoProcess,
    /// The process runs on another node.
    Elsewhere {
        /// The process.
        pid: Pid,
    },
    /// The ring or pool is already started on this node.
    AlreadyStarted {
        /// The process that runs it.
        pid: Pid,
    },
    /// This node has left the cluster.
    Left,
    /// The local cluster server has exited, or the node has stopped.
    Ended,
    /// The state machine is being restored from a backup. Nothing was changed.
    Restoring,
    /// The local replica cannot load the state machine's latest snapshot. Nothing was changed.
    Unreadable,
    /// The command has panicked or cannot be decoded, as this text says. Nothing was changed.
    Failed(String),
    /// The local replica cannot apply a logged command, which this text names. Nothing was changed.
    Halted(String),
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
            Self::Unsafe(reason) => pair("refused", Term::from(reason.clone())),
            Self::Stopped => Term::atom("stopped"),
            Self::NoProcess => Term::atom("noproc"),
            Self::AlreadyStarted { pid } => pair("already_started", Term::from(pid)),
            Self::Left => Term::atom("left"),
            Self::Restoring => Term::atom("restoring"),
            Self::Unreadable => Term::atom("unreadable"),
            Self::Failed(text) => pair("failed", Term::from(text.clone())),
            Self::Halted(text) => pair("halted", Term::from(text.clone())),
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

/// For operations that spawn a process.
impl From<SpawnError> for LeadershipError {
    fn from(error: SpawnError) -> Self {
        match error {
            SpawnError::Limit(limit) => Self::Processes { limit },
            _ => Self::Ended,
        }
    }
}

const NO_GROUP: &str = "this node was started without voters; set ClusterConfig::expect or \
    ClusterConfig::voters, or TIEBEAM_EXPECT or TIEBEAM_VOTERS, even if it does not vote. A \
    singleton with Singleton::eventual (consistency: :eventual in Elixir) needs no voters";

/// As if derived, but `NoGroup` names its setting, because `main` prints a returned error this way.
impl fmt::Debug for LeadershipError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        macro_rules! debug {
            ($($unit:ident)*; $($tuple:ident)*; $($named:ident { $($field:ident)* })*) => {
                match self {
                    Self::NoGroup => f.debug_tuple("NoGroup").field(&NO_GROUP).finish(),
                    $(Self::$unit => f.write_str(stringify!($unit)),)*
                    $(Self::$tuple(it) => f.debug_tuple(stringify!($tuple)).field(it).finish(),)*
                    $(Self::$named { $($field),* } => f
                        .debug_struct(stringify!($named))
                        $(.field(stringify!($field), $field))*
                        .finish(),)*
                }
            };
        }
        debug! {
            NoQuorum Unknown NotHeld Lost Stopped NoProcess Left Ended Restoring Unreadable;
            NotFounded Full NoMember Node Refused Unsafe Name Value Failed Halted;
            NotLeader { leader } NoReplica { limit } Held { by token } Differs { revision }
            Busy { limit } Processes { limit } TooLong { part bytes limit } Elsewhere { pid }
            AlreadyStarted { pid }
        }
    }
}

impl fmt::Display for LeadershipError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoGroup => write!(f, "no Raft group: {NO_GROUP}"),
            Self::NotLeader {
                leader: Some(leader),
            } => write!(f, "this node is not the leader; the leader is {leader}"),
            Self::NotLeader { leader: None } => {
                f.write_str("this node is not the leader, and no leader is known")
            }
            Self::NoQuorum => write!(f, "{}; try again later", Answer::NoLeader),
            Self::NotFounded(missing) => Answer::Unfounded(missing.clone()).fmt(f),
            Self::NoReplica { limit } => Answer::NoReplica { limit: *limit }.fmt(f),
            Self::Unknown => Answer::Unknown.fmt(f),
            Self::Held {
                by: Some(pid),
                token,
            } => write!(f, "claim is already held by {pid:?} with token {token}"),
            Self::Held { by: None, token } => write!(f, "claim is already held with token {token}"),
            Self::NotHeld => Answer::NotHeld.fmt(f),
            Self::Lost => f.write_str("lock or leadership was lost; the work was cancelled"),
            &Self::Differs { revision } => Answer::Differs { revision }.fmt(f),
            Self::Busy { limit } => write!(
                f,
                "too many pending requests or open watches on this node, the limit is {limit}; \
                 nothing was done"
            ),
            &Self::TooLong { part, bytes, limit } => Answer::TooLong { part, bytes, limit }.fmt(f),
            Self::Full(limit) => Answer::Full(*limit).fmt(f),
            Self::NoMember(node) => write!(
                f,
                "{node} is not a member of the Raft group, according to the leader; start it with \
                 voters and connect it first"
            ),
            Self::Node(error) => error.fmt(f),
            Self::Refused(reason) => f.write_str(reason),
            Self::Unsafe(text) | Self::Failed(text) | Self::Halted(text) => f.write_str(text),
            Self::Stopped => {
                f.write_str("this node no longer participates in the Raft group; see its log")
            }
            Self::Name(error) => error.fmt(f),
            Self::Value(error) => write!(f, "invalid value: {error}"),
            Self::NoProcess => f.write_str("the process has exited"),
            Self::Elsewhere { pid } => {
                write!(
                    f,
                    "{pid:?} is not a local process; send the request on its node"
                )
            }
            Self::AlreadyStarted { pid } => {
                write!(f, "already started on this node as {pid:?}; drain it first")
            }
            Self::Left => f.write_str("this node has left the cluster; start it again to rejoin"),
            Self::Unreadable => f.write_str(
                "this replica cannot load the state machine's snapshot; see its log, and deploy a \
                 release that can read the state",
            ),
            Self::Restoring => f.write_str(
                "the state machine is being restored; try again later, or repeat the restore if \
                 it was interrupted",
            ),
            &Self::Processes { limit } => SpawnError::Limit(limit).fmt(f),
            Self::Ended => f.write_str("the local cluster server has exited; restart the cluster"),
        }
    }
}

impl std::error::Error for LeadershipError {}

impl Failure for LeadershipError {
    /// True if nothing was changed and a quorum or capacity may soon be available. Excludes
    /// [`Unknown`](Self::Unknown), after which the change may have been applied.
    fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::NoQuorum
                | Self::NotFounded(_)
                | Self::Busy { .. }
                | Self::Full(Limit::Outstanding)
                | Self::Processes { .. }
                | Self::Restoring
        )
    }

    fn is_outage(&self) -> bool {
        self.is_retryable()
            || matches!(
                self,
                Self::Unknown
                    | Self::Lost
                    | Self::Unreadable
                    | Self::Halted(_)
                    | Self::Stopped
                    | Self::Ended
            )
    }
}
