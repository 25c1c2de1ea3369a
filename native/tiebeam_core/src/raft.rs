//! Raft leader election and log replication, as a pure (sans-I/O) state machine.
//!
//! A [`Replica`] is one member of one Raft group. The driver feeds it timestamped events
//! ([`Consensus`]) and performs the resulting [`Effect`]s. The algorithm follows Ongaro's
//! dissertation ("Consensus: Bridging Theory and Practice", 2014), cited below by section number.
//! Where the dissertation leaves a choice, this implementation uses pre-vote (9.6), steps down on
//! loss of quorum (6.2, "CheckQuorum"), reads through ReadIndex (6.4), and persists state before
//! replying (3.8).
//!
//! # Leader leases
//!
//! The leader role alone proves nothing: a deposed leader keeps it until it learns of its
//! successor. [`Consensus::token`] therefore returns a token only under a valid lease (6.4.1). The
//! lease starts at the *send* time of a message that a quorum acknowledged, and lasts three
//! quarters of the minimum election timeout, because no acknowledging member votes for another
//! candidate within that timeout. The one exception is a hint that the leader is down
//! ([`Consensus::forget_leader`]), which allows early votes. A candidate that needed an early vote
//! becomes leader immediately, but gets no token until the old lease has expired.
//!
//! # Driver contract
//!
//! 1. `now` is monotonic (a smaller value is clamped to the greatest seen). The clock may reset on
//!    restart.
//! 2. After every call, drain the effects with [`Consensus::poll`] and perform them in order.
//! 3. An [`Effect::Persist`] must be durable before its token is passed to
//!    [`Consensus::persisted`], and tokens must be passed in order. `poll` withholds effects that
//!    depend on the write until then.
//! 4. [`Effect::Send`] is best effort: messages may be lost, delayed, duplicated or reordered.
//! 5. Call [`Consensus::wake`] at [`Consensus::deadline`]. Early or late calls are safe.
//! 6. A member that lost its persisted state must never reuse its [`MemberId`].
//!
//! # Reading path
//!
//! `engine` is Raft itself. [`fsm`] is the replicated state machine, which is independent of Raft.
//! [`group`] combines both into a node's role in the Raft group.

pub mod backup;
mod engine;
pub mod fsm;
pub mod group;

pub use engine::chunks::MAX_SNAPSHOT_BYTES;
pub use engine::codec::{DecodeError, MAX_MESSAGE_BYTES};
pub use engine::configuration::{Configuration, ConfigurationError, MAX_MEMBERS, MAX_VOTERS};
pub use engine::consensus::{
    Consensus, Effect, Refusal, RequestId, Requester, Role, Standing, Status,
};
pub use engine::entry::{
    Entry, HardState, Index, MAX_COMMAND_BYTES, MemberId, Payload, PersistToken, RaftTerm,
};
pub use engine::log::MAX_TAIL;
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use engine::mutation::Mutation;
pub use engine::replica::{Fault, Replica};
pub use engine::restored::{RestoreError, Restored};
pub use engine::settings::{Settings, SettingsError};
pub use engine::snapshot::{Snapshot, Write};
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use engine::transcript;
