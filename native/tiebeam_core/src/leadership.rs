//! One leader, and a log that a majority keeps: Raft as a value.
//!
//! A [`Replica`] is one member of one group. The driver tells it what happened and when ([`Consensus`]), and it answers
//! with [`Effect`]s. The algorithm is that of Ongaro's dissertation ("Consensus: Bridging Theory and Practice", 2014),
//! cited by its section numbers below. Choices that the dissertation leaves open are fixed here: pre-votes (9.6), a
//! leader that steps down without a majority (6.2, "CheckQuorum"), reads through the ReadIndex protocol (6.4), and no
//! answer before its data is persisted (3.8).
//!
//! # Who leads
//!
//! The role of leader alone proves nothing: an elected member keeps it until it learns that the others elected a new
//! leader. [`Consensus::token`] therefore answers only while a lease holds (6.4.1). The lease begins when a message was
//! *sent* that a majority confirmed, and lasts three quarters of the shortest election timeout, because no confirming
//! member votes for another candidate before that timeout is over. The one exception is a hint that the leader is gone
//! ([`Consensus::forget_leader`]), which makes voters vote earlier. A winner that needed such a vote leads at once, but
//! waits for the old lease to end before it gets a token.
//!
//! # The contract of a driver
//!
//! 1. `now` is a monotonic clock and never goes back (a smaller value counts as the greatest seen). It may begin anew after a
//!    restart.
//! 2. After every call the driver drains the effects with [`Consensus::poll`] and carries them out in order.
//! 3. [`Effect::Persist`] is on disk before [`Consensus::persisted`] is told its token; tokens are told in order. Effects that
//!    depend on the disk come out of `poll` only after that.
//! 4. [`Effect::Send`] is best effort: bytes may be lost, late, repeated and out of order.
//! 5. [`Consensus::wake`] comes at [`Consensus::deadline`]; early or late is safe.
//! 6. A member that lost its persisted state never comes back under its [`MemberId`].
//!
//! # Reading path
//!
//! Begin with `consensus`, the interface. `entry`, `configuration`, `log` and `progress` hold the data, and `replica`
//! joins them. Then read `election` (3.4, 9.6), `replication` (3.5, 10.2), `reading` (6.4), `lease` (6.4.1), `transfer`
//! (3.10), `membership` (chapter 4), `compaction` and `chunks` (chapter 5). `writes` and `restored` have
//! what a member keeps on its disk. `message` has the messages between members,
//! `codec` their bytes. `machine` is the state that a group agrees on; it knows nothing of Raft.

pub mod backup;
mod chunks;
mod codec;
mod compaction;
mod configuration;
mod consensus;
mod election;
mod entry;
pub mod group;
mod lease;
mod log;
pub mod machine;
mod membership;
mod message;
mod mutation;
mod progress;
mod reading;
mod replica;
mod replication;
mod restored;
mod settings;
mod snapshot;
#[cfg(test)]
mod tests;
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub mod transcript;
mod transfer;
mod writes;

pub use chunks::MAX_SNAPSHOT_BYTES;
pub use codec::{DecodeError, MAX_MESSAGE_BYTES};
pub use configuration::{Configuration, ConfigurationError, MAX_MEMBERS, MAX_VOTERS};
pub use consensus::{Consensus, Effect, Refusal, RequestId, Role, Standing, Status};
#[allow(deprecated)]
pub use entry::Term;
pub use entry::{
    Entry, HardState, Index, MAX_COMMAND_BYTES, MemberId, Payload, PersistToken, RaftTerm,
};
pub use log::MAX_TAIL;
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use mutation::Mutation;
pub use replica::{Fault, Replica};
pub use restored::{RestoreError, Restored};
pub use settings::{Settings, SettingsError};
pub use snapshot::{Snapshot, Write};
