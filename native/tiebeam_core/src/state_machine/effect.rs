//! The outputs of a replica.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::keys::{Commands, Digest};
use crate::raft::fsm::Expect;
use crate::raft::group::Read;
use crate::time::{Duration, Instant};

/// An output. See [`Replica`](super::Replica) for the type parameters.
#[derive(Debug)]
pub enum Effect<C, Q, E> {
    /// Send a request to the cluster.
    Request {
        /// Identifies the reply.
        id: u64,
        /// The request.
        request: Request,
        /// Its timeout.
        timeout: Duration,
    },
    /// Apply a batch to the state. Answer [`Applied`](super::Answer::Applied), or
    /// [`Rejected`](super::Answer::Rejected) if a command fails.
    Apply {
        /// The number that [`Question::Check`] gave the batch, if callers wait here. Keep the
        /// replies then.
        batch: Option<u64>,
        /// The commands.
        commands: Commands,
    },
    /// Give these callers the replies of the last batch, in order.
    Acknowledge(Vec<C>),
    /// Run a query on the state as it is now.
    Query(Q),
    /// Fail these commands.
    RefuseCommands(Vec<C>, Refusal<E>),
    /// Fail these queries.
    RefuseQueries(Vec<Q>, Refusal<E>),
    /// Log a warning.
    Warn(String),
    /// Log an error.
    Error(String),
    /// Answer a question. No effect follows until then.
    Ask(Question),
}

/// A request to the cluster's key-value store. Unless stated otherwise, its reply is
/// [`Reply::Done`](super::Reply::Done) with the revision of the change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Replaces the watch. Returns the revision after which changes are reported.
    Watch {
        /// The keys to watch.
        prefix: Vec<u8>,
    },
    /// Returns [`Reply::Rows`](super::Reply::Rows) from the local copy, in the order of the keys.
    List {
        /// The keys to list.
        prefix: Vec<u8>,
    },
    /// Returns [`Reply::Keys`](super::Reply::Keys) from the local copy, which includes all that
    /// this node has written.
    Keys {
        /// The keys to list.
        prefix: Vec<u8>,
    },
    /// Returns any number, after the changes that the cluster knows of. Needs no quorum.
    Barrier,
    /// Returns the revision of a key, or 0 if it is absent.
    Read {
        /// The key.
        key: Vec<u8>,
        /// How recent the result must be.
        read: Read,
    },
    /// Writes a key.
    Put {
        /// The key.
        key: Vec<u8>,
        /// The bytes to store, which are in the external term format.
        value: Arc<[u8]>,
        /// The precondition.
        expect: Expect,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: Vec<u8>,
        /// The precondition.
        expect: Expect,
    },
}

/// Why a command or a query gets no reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal<E> {
    /// A request to the cluster failed with this error.
    Store(E),
    /// The command may have been applied, or may be applied later.
    Unknown,
    /// A queue or the log is full.
    Busy {
        /// Its limit.
        limit: usize,
    },
    /// The deadline has passed. A command was not submitted.
    Expired {
        /// The deadline.
        deadline: Instant,
    },
    /// A backup of the machine is being restored.
    Restoring,
    /// The replica cannot load the latest snapshot.
    Unreadable,
    /// The command has failed, for this reason. It was not logged, or has been withdrawn.
    Failed(String),
    /// The replica cannot apply a logged command, which this text names.
    Halted(String),
}

/// A question, which names its [`Answer`](super::Answer).
#[derive(Debug)]
pub enum Question {
    /// Replace the state with the initial one. `Encoded`, or `Failed` if it has no encoding.
    Initialize,
    /// Replace the state with a snapshot's. `Restored`, or `Failed` if the digest differs or the
    /// host cannot decode it.
    Restore {
        /// The encoded state.
        state: Arc<[u8]>,
        /// The digest that it must have.
        digest: Digest,
    },
    /// Encode the state. `Encoded`, or `Failed` if it has no encoding.
    Encode,
    /// Find the commands that would fail, without changing the state. `Checked`.
    ///
    /// Each follows the earlier ones that pass, and the preceding batches. A failure that the host
    /// misses costs a withdrawal.
    Check {
        /// The number of the batch that the passing commands will form.
        batch: u64,
        /// The commands, each in the external term format.
        commands: Vec<Vec<u8>>,
        /// The numbers of this replica's batches that are sent but not applied, in order.
        preceding: Vec<u64>,
    },
    /// Estimate the size of the encoded state, as cheaply as possible. `Estimated`.
    Estimate,
    /// Estimate that size after this command, without changing the state. `Estimated`. The state
    /// has not changed since the last `Estimate`.
    Try(Vec<u8>),
    /// Describe the cluster. `Observed`.
    Observe,
}

/// The effects that the host has yet to poll.
#[derive(Debug)]
pub(super) struct Effects<C, Q, E> {
    pub(super) queue: VecDeque<Effect<C, Q, E>>,
    last_request: u64,
}

impl<C, Q, E> Effects<C, Q, E> {
    pub(super) fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            last_request: 0,
        }
    }

    pub(super) fn push(&mut self, effect: Effect<C, Q, E>) {
        self.queue.push_back(effect);
    }

    /// Sends a request, and returns its id.
    pub(super) fn request(&mut self, request: Request, timeout: Duration) -> u64 {
        self.last_request += 1;
        let id = self.last_request;
        self.push(Effect::Request {
            id,
            request,
            timeout,
        });
        id
    }

    pub(super) fn refuse_commands(&mut self, callers: Vec<C>, refusal: Refusal<E>) {
        if !callers.is_empty() {
            self.push(Effect::RefuseCommands(callers, refusal));
        }
    }

    pub(super) fn refuse_queries(&mut self, queries: Vec<Q>, refusal: Refusal<E>) {
        if !queries.is_empty() {
            self.push(Effect::RefuseQueries(queries, refusal));
        }
    }
}
