//! Persistent Raft state: log entries, and each member's term and vote.

use alloc::sync::Arc;
use core::fmt;

use super::configuration::Configuration;

/// Maximum command size, in bytes. Commands are never split, so this bounds how long one message
/// occupies a connection.
pub const MAX_COMMAND_BYTES: usize = 256 * 1024;

/// A log index, starting at 1. Zero precedes the first entry.
pub type Index = u64;

/// A Raft term, starting at 1. Each term has at most one leader (3.4).
pub type RaftTerm = u64;

/// Identifies a Raft member for the lifetime of its persisted state. A member that loses that state
/// returns with a new ID, because it may have voted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// Sequence number of an [`Effect::Persist`](crate::raft::Effect::Persist). Increases by one
/// per write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PersistToken(pub u64);

/// The term and vote, which must be persisted before the member replies (3.8).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    /// The latest term that this member has seen.
    pub term: RaftTerm,
    /// The member that it voted for in that term.
    pub vote: Option<MemberId>,
}

/// A log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its log index.
    pub index: Index,
    /// The term of the leader that appended it.
    pub term: RaftTerm,
    /// Its content.
    pub payload: Payload,
}

/// The content of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// The empty first entry of each term, which commits the entries before it (6.4, step 1).
    Noop,
    /// A state machine command of at most [`MAX_COMMAND_BYTES`].
    Command(Arc<[u8]>),
    /// A new configuration, effective as soon as the entry is appended (4.1).
    Configuration(Configuration),
}

impl Payload {
    /// Approximate encoded size in bytes, used to enforce limits.
    pub(super) fn weight(&self) -> usize {
        match self {
            Self::Noop => 0,
            Self::Command(bytes) => bytes.len(),
            Self::Configuration(configuration) => configuration.weight(),
        }
    }
}
