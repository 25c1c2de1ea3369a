//! Raft messages.

use alloc::vec::Vec;

use super::chunks::Chunk;
use super::entry::{Entry, Index, MemberId, RaftTerm};

/// A message with its header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Packet {
    /// The Raft group ID; see [`Settings::group`](crate::raft::Settings::group).
    pub(super) group: u64,
    pub(super) from: MemberId,
    /// The receiver. Messages addressed to a node's former member ID are rejected.
    pub(super) to: MemberId,
    /// The sender's term. A pre-vote and its grant carry the term that the candidate would have.
    pub(super) term: RaftTerm,
    pub(super) message: Message,
}

/// The content of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Message {
    /// Requests a vote or a pre-vote (`RequestVote`; 3.4, 9.6).
    RequestVote {
        /// Whether this is a non-binding pre-vote (9.6).
        pre: bool,
        /// The candidate's last log index (3.6.1).
        last: Index,
        last_term: RaftTerm,
        cause: Cause,
    },
    /// Reply to [`Message::RequestVote`].
    Vote {
        pre: bool,
        granted: bool,
        /// Whether the voter acknowledged a lease that may still be valid; see
        /// [`Replica`](crate::raft::Replica).
        early: bool,
    },
    /// Replicates entries, or is a heartbeat if it has none (`AppendEntries`; 3.5).
    Append {
        /// Round number, unique within the term, or [`NO_ROUND`].
        round: u64,
        previous: Index,
        previous_term: RaftTerm,
        commit: Index,
        entries: Vec<Entry>,
    },
    /// Reply to [`Message::Append`]: the follower's log matches the leader's, and is persisted, up
    /// to `matched`.
    Accepted { round: u64, matched: Index },
    /// Reply to [`Message::Append`]: the follower's log does not match at `previous`. It may match
    /// at `hint`, whose term is `hint_term`.
    Rejected {
        round: u64,
        previous: Index,
        hint: Index,
        hint_term: RaftTerm,
    },
    /// Makes the receiver start an election immediately (3.10).
    TimeoutNow {
        /// Whether the old leader released its lease: no member held one when this was sent, and
        /// the sender acquires none for the rest of the term.
        released: bool,
    },
    /// Sends a snapshot chunk (`InstallSnapshot`; 5.1).
    Chunk {
        /// Round number, as in [`Message::Append`].
        round: u64,
        chunk: Chunk,
    },
    /// Reply to [`Message::Chunk`]: the follower has the first `bytes` bytes of the snapshot at
    /// `index`.
    Received {
        round: u64,
        index: Index,
        bytes: u32,
    },
}

/// The round of a message that proves nothing about time. An [`Message::Append`] with it only
/// advances the commit index, and needs no reply.
pub(super) const NO_ROUND: u64 = 0;

/// Why a member started an election. The discriminants are used on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The election timeout elapsed, or the member received a hint that the leader is down.
    Silence = 0,
    /// A leadership transfer (3.10), so voters do not wait for a timeout. An old lease may still be
    /// valid.
    Transfer = 1,
    /// A leadership transfer from a leader that has released its lease.
    Released = 2,
}
