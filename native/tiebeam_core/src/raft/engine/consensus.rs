//! The interface between the Raft engine and its driver: input methods and output effects.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use super::codec::DecodeError;
use super::configuration::Configuration;
use super::entry::{Entry, Index, MAX_COMMAND_BYTES, MemberId, PersistToken, RaftTerm};
use super::snapshot::{Snapshot, Write};
use crate::time::Instant;

/// Identifies a pending request. Chosen by the driver, and opaque to the engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Another member that requests a read index from the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Requester {
    /// The member.
    pub member: MemberId,
    /// Its term at some time after the read began.
    pub term: RaftTerm,
}

/// One member of one Raft group. See [the module](crate::raft) for the contract.
///
/// Implemented by [`Replica`](crate::raft::Replica), and in the simulator by a third-party
/// engine for comparison.
pub trait Consensus {
    /// Advances the clock and handles expired timers.
    fn wake(&mut self, now: Instant);

    /// When [`Consensus::wake`] is due.
    fn deadline(&self) -> Instant;

    /// Handles a message from another member; see [`Effect::Send`].
    ///
    /// # Errors
    ///
    /// The message is invalid. The state is unchanged.
    fn receive(&mut self, now: Instant, bytes: &[u8]) -> Result<(), DecodeError>;

    /// Appends a command to the log. Results in one [`Effect::Apply`] with `request`, or in
    /// [`Effect::Unknown`].
    ///
    /// # Errors
    ///
    /// The command was not appended and never will be.
    fn propose(
        &mut self,
        now: Instant,
        request: RequestId,
        command: Vec<u8>,
    ) -> Result<(), Refusal>;

    /// Starts a linearizable read (6.4), which completes once the state machine has applied
    /// everything committed before this call. Results in one [`Effect::Read`] or
    /// [`Effect::Unread`].
    ///
    /// # Errors
    ///
    /// This member cannot serve the read.
    fn read(&mut self, now: Instant, request: RequestId) -> Result<(), Refusal>;

    /// Like [`Consensus::read`], for a read that began on another member. It completes once the
    /// state machine has applied everything committed before then. An engine may count the request
    /// as that member's confirmation.
    ///
    /// # Errors
    ///
    /// This member cannot serve the read.
    fn read_for(
        &mut self,
        now: Instant,
        request: RequestId,
        requester: Requester,
    ) -> Result<(), Refusal> {
        let _ = requester;
        self.read(now, request)
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter (3.10). Proposals are rejected
    /// meanwhile. If no other member has taken over after an election timeout, this member resumes
    /// as leader, or campaigns itself if it has already told the target to campaign.
    ///
    /// # Errors
    ///
    /// This member is not the leader, or no other voter can take over.
    fn transfer(&mut self, now: Instant, to: Option<MemberId>) -> Result<(), Refusal>;

    /// Changes the membership to `to`, which must not be joint. A new voter must first be a
    /// learner. Adding or removing one voter is a single step (4.1). Any other change uses a joint
    /// configuration (4.3), which the engine leaves automatically. Results in one [`Effect::Apply`]
    /// of the change's last entry with `request`, or in [`Effect::Unknown`].
    ///
    /// # Errors
    ///
    /// This member cannot change the membership now.
    fn change(
        &mut self,
        now: Instant,
        request: RequestId,
        to: Configuration,
    ) -> Result<(), Refusal>;

    /// Compacts the log. `state` must reflect exactly the entries delivered by [`Effect::Apply`] so
    /// far.
    ///
    /// The engine persists it as a [`Snapshot`] and discards the log prefix, except for entries
    /// that slightly lagging members still need
    /// ([`Settings::tail`](crate::raft::Settings::tail)). Does nothing if no entry was
    /// applied since the last snapshot, or if `state` exceeds
    /// [`MAX_SNAPSHOT_BYTES`](crate::raft::MAX_SNAPSHOT_BYTES), because no other member could
    /// receive it.
    fn compact(&mut self, now: Instant, state: Arc<[u8]>);

    /// Returns another member's replication progress. `None` if this member is not the leader, or
    /// `member` is unknown.
    fn progress(&self, member: MemberId) -> Option<Standing>;

    /// Hints that `member` is down. If it was the leader, this member votes and campaigns without
    /// waiting for its election timeout. A wrong hint costs at most one election.
    fn forget_leader(&mut self, now: Instant, member: MemberId);

    /// Sets the permanently lost members, replacing the previous set. Their nodes returned with new
    /// member IDs, so their persisted state is gone. If they are half of the voters, the other half
    /// continues without them. An engine without this rule waits for them.
    fn lost_for_good(&mut self, now: Instant, members: BTreeSet<MemberId>) {
        let _ = (now, members);
    }

    /// Confirms that all writes up to `token` are durable.
    fn persisted(&mut self, now: Instant, token: PersistToken);

    /// Returns the next effect, if any. Drain the effects after every call.
    fn poll(&mut self) -> Option<Effect>;

    /// Returns this member's view of the Raft group.
    fn status(&self) -> Status;

    /// Returns the current term as an increasing fencing token, while this member is the leader and
    /// no other can be. The caller acts later than `now`, so the protected resource should compare
    /// tokens.
    fn token(&self, now: Instant) -> Option<RaftTerm>;
}

/// An action for the driver to perform, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Persist the write, then pass its token to [`Consensus::persisted`].
    Persist(Write),
    /// Replace the state machine with this snapshot, because the leader has compacted entries that
    /// this member needs (5.1). Later entries apply on top of it. The snapshot is already
    /// persisted, or is part of the next write. An engine that starts from a stored snapshot emits
    /// this effect first.
    Restore(Snapshot),
    /// Send a message to another member. Best effort.
    Send {
        /// The receiver.
        to: MemberId,
        /// The encoded message, for the receiver's [`Consensus::receive`].
        bytes: Vec<u8>,
    },
    /// Apply the next committed entry to the state machine. Each index is delivered once per engine
    /// instance, in order.
    Apply {
        /// The entry. Only [`Payload::Command`](crate::raft::Payload::Command) affects the
        /// state machine.
        entry: Entry,
        /// The request that proposed it, if it was proposed to this engine.
        request: Option<RequestId>,
    },
    /// Serve a read from the current state of the state machine.
    Read {
        /// The read request.
        request: RequestId,
    },
    /// Fail a read because this member lost leadership. It is safe to retry on another member.
    Unread {
        /// The read request.
        request: RequestId,
    },
    /// This member will never learn the outcome of a proposal. A retry may apply it twice, unless
    /// the state machine deduplicates commands.
    Unknown {
        /// The proposal.
        request: RequestId,
    },
    /// The known leader changed.
    Leader {
        /// The latest term.
        term: RaftTerm,
        /// Its leader, if there is one.
        leader: Option<MemberId>,
    },
    /// This member's active configuration changed.
    Configured(Configuration),
    /// A member lacks entries that it had acknowledged, so its disk was restored from a stale copy.
    /// The leader replicates them again. Committed entries may still be lost if too many members
    /// lose them.
    OldCopy {
        /// The member.
        member: MemberId,
        /// Highest log index that it had acknowledged.
        confirmed: Index,
        /// Highest log index at which its log may still match.
        found: Index,
    },
    /// The engine has stopped permanently and ignores further calls. Restart it from disk only if
    /// the fault says so.
    Stopped(crate::raft::Fault),
}

/// A member's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Requests pre-votes (9.6).
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// Won an election. The role alone does not rule out another leader; see [`Consensus::token`].
    Leader,
    /// Has stopped.
    Stopped,
}

/// A member's view of its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// Its role.
    pub role: Role,
    /// The latest term it has seen.
    pub term: RaftTerm,
    /// The leader of that term, if it knows one.
    pub leader: Option<MemberId>,
    /// Its commit index.
    pub commit: Index,
    /// Its last log index.
    pub last: Index,
}

/// A member's replication progress, as seen by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(alias = "progress")]
pub struct Standing {
    /// Highest log index that the member has persisted.
    pub matched: Index,
    /// Time of its latest reply.
    pub heard: Option<Instant>,
}

/// Error returned for a rejected request, which has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(alias = "rejection")]
pub enum Refusal {
    /// This member is not the leader. Retry on the leader, or wait for an election.
    NotLeader {
        /// The leader, if known.
        leader: Option<MemberId>,
        /// The latest term that this member knows.
        term: RaftTerm,
    },
    /// A leadership transfer is in progress. Retry after an election timeout.
    Transferring,
    /// Too many requests are waiting for a quorum. Retry later.
    Busy {
        /// Number of pending requests.
        waiting: usize,
    },
    /// The command is too long.
    TooLong {
        /// Its size, in bytes.
        bytes: usize,
    },
    /// No other voter that could take over is known to be alive.
    NoSuccessor,
    /// The member is not a voter.
    NotAVoter(MemberId),
    /// Another membership change is in progress. Retry when it completes.
    Changing,
    /// The membership change is invalid: a new voter was not a learner first, or no voter would
    /// remain.
    Change(&'static str),
    /// This member has stopped.
    Stopped,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader {
                leader: Some(leader),
                term,
            } => {
                write!(
                    f,
                    "not the leader; retry on member {leader}, which leads term {term}"
                )
            }
            Self::NotLeader { leader: None, term } => {
                write!(f, "no known leader in term {term}; wait for an election")
            }
            Self::Transferring => f.write_str("leadership transfer in progress; retry shortly"),
            Self::Busy { waiting } => {
                write!(
                    f,
                    "too many pending requests: {waiting} await a quorum; retry later"
                )
            }
            Self::TooLong { bytes } => write!(
                f,
                "command too long: {bytes} bytes, the limit is {MAX_COMMAND_BYTES}"
            ),
            Self::NoSuccessor => f.write_str("no other voter is known to be alive"),
            Self::NotAVoter(member) => write!(f, "member {member} is not a voter"),
            Self::Changing => f.write_str("another membership change is in progress; retry later"),
            Self::Change(reason) => f.write_str(reason),
            Self::Stopped => f.write_str("this member has stopped; check the reported fault"),
        }
    }
}

impl core::error::Error for Refusal {}
