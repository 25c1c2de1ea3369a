//! The rules of a replicated state machine, for the replicas of both languages.
//!
//! A [`Replica`] keeps the machine's log in the cluster's key-value store. Its host owns the state,
//! runs the callbacks, and encodes and digests terms.
//!
//! # The log
//!
//! Each batch of commands has its own write-once key, whose revision is its position in the total
//! order. A batch is deleted only after a snapshot covers it, so the store always holds a snapshot
//! and all later batches.
//!
//! The watch reports every batch in order, unless this node installs a Raft snapshot: batches that
//! were deleted meanwhile are never reported. The replica detects this because the rest do not add
//! up to the snapshot's count of commands, and loads that snapshot. The cluster reports all such
//! changes before any later reply, so the replica applies batches only after a reply.
//!
//! # Commands that fail
//!
//! A sender that cannot apply its own logged command withdraws it. Any other replica that cannot
//! apply a command waits, because skipping it would let the replicas of two releases diverge. Only
//! the sender acknowledges a batch, once it has applied all of it, so nothing acknowledged is lost.
//! A replica that has applied a withdrawn batch loads again.
//!
//! A replica that has waited in vain halts. It then refuses all requests, and loads again after a
//! backoff, a withdrawal, a snapshot or a reset.
//!
//! # Checkpoints
//!
//! At a checkpoint, all replicas digest their state, and one writes it as the next snapshot. A
//! replica whose digest differs has diverged, and loads that snapshot.
//!
//! A state that is too large for a snapshot fills the log. Only commands that shrink it are then
//! accepted, and an extra checkpoint follows as soon as it fits.
//!
//! # The host's contract
//!
//! 1. Pass any number of events to [`Replica::handle`]. Then perform the effects of
//!    [`Replica::poll`] in order, until it returns `None`. Poll again at [`Replica::deadline`].
//! 2. Reply to each [`Question`] and [`Effect::Apply`] with [`Replica::answer`], and poll again.
//! 3. Reply once to each [`Request`].
//! 4. Pass changes and replies in the order in which the cluster sent them. The replies to
//!    listings may come at any time, and that to a watch may follow its first changes.
//!
//! # Reading path
//!
//! `event` and `effect` define the inputs and outputs, and `keys` what is stored. `replica` joins
//! the parts: `batches`, `trials` and `queries` hold the callers, `log` tracks the position,
//! `spacing` and `priority` decide when and by whom a snapshot is written, and `writer` writes it.
//! `withdrawal` removes a batch that has failed, and `history` undoes its changes to the state.

mod batches;
mod diagnostic;
mod effect;
mod event;
mod history;
mod keys;
mod log;
mod mutation;
mod priority;
mod queries;
mod replica;
mod settings;
mod spacing;
#[cfg(test)]
mod tests;
mod trials;
mod withdrawal;
mod writer;

pub use effect::{Effect, Question, Refusal, Request};
pub use event::{Answer, Event, Failure, Reply};
pub use keys::{Commands, Digest};
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use mutation::Mutation;
pub use replica::{Replica, Status};
pub use settings::{Limits, MAX_COMMAND_BYTES, MAX_QUEUED_COMMANDS, MAX_STATE_BYTES, Settings};
