//! The inputs of a replica.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::keys::Digest;
use crate::raft::fsm::Stored;
use crate::raft::group::Read;
use crate::time::Instant;

/// An input. See [`Replica`](super::Replica) for the type parameters.
#[derive(Debug)]
pub enum Event<C, Q, E> {
    /// A local caller submits a command.
    Command {
        /// Gets the reply.
        caller: C,
        /// In the external term format, and at most
        /// [`MAX_COMMAND_BYTES`](super::MAX_COMMAND_BYTES) long.
        bytes: Vec<u8>,
        /// When the caller gives up.
        deadline: Instant,
    },
    /// A local caller submits a query.
    Query {
        /// The query and its caller.
        query: Q,
        /// How recent the state must be.
        read: Read,
        /// When the caller gives up.
        deadline: Instant,
    },
    /// The watch reports a change.
    Changed {
        /// The key.
        key: Vec<u8>,
        /// The stored bytes, or `None` if the key was deleted.
        value: Option<Arc<[u8]>>,
        /// The revision of the change.
        revision: u64,
    },
    /// The cluster has replied to a [`Request`](super::Request).
    Replied {
        /// The request's id.
        request: u64,
        /// The reply.
        reply: Reply<E>,
    },
    /// The watch has ended, or has lost changes. Pending requests still get their replies.
    Unwatched,
    /// The watch has ended, and pending requests get no reply. The cluster's next server may lack
    /// commands that were acknowledged here.
    ServerExited,
}

/// The reply to a [`Request`](super::Request).
#[derive(Debug)]
pub enum Reply<E> {
    /// A revision, whose meaning depends on the request.
    Done(u64),
    /// Keys and their values.
    Rows(Vec<(Vec<u8>, Stored)>),
    /// Keys and their revisions.
    Keys(Vec<(Vec<u8>, u64)>),
    /// The request failed with this error of the host.
    Failed(Failure, E),
}

/// What a failed request means for the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The key was not as expected.
    Differs,
    /// The store is full.
    Full,
    /// The write may have been applied, or may be applied later.
    Unknown,
    /// Any other failure. Nothing has changed.
    Other,
}

/// The answer to a [`Question`](super::Question), or to [`Apply`](super::Effect::Apply).
#[derive(Debug)]
pub enum Answer {
    /// The current state.
    Encoded {
        /// Its canonical encoding.
        state: Arc<[u8]>,
        /// The digest of that.
        digest: Digest,
    },
    /// The host has replaced its state.
    Restored {
        /// Whether encoding it again would lose nothing.
        is_reproduced: bool,
    },
    /// The host has applied the batch.
    Applied,
    /// The command at this index of the batch has failed, with a text that names it. A BEAM host
    /// keeps the state from before the batch, and a Rust host may have changed it in any way.
    Rejected(usize, String),
    /// The indexes of the commands that fail, in ascending order, and the reasons.
    Checked(Vec<(usize, String)>),
    /// The size in the external term format, which need not be canonical. `None` if the host cannot
    /// tell.
    Estimated(Option<usize>),
    /// What the host knows of the cluster.
    Observed {
        /// How much of the store is in use.
        store_bytes: usize,
        /// Whether any member is a BEAM node.
        has_beam: bool,
    },
    /// The state cannot be encoded or restored, for this reason.
    Failed(String),
}
