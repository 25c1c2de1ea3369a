//! The rules of a cluster-wide supervisor, shared by the BEAM and Rust nodes.
//!
//! A child belongs to a partition, and runs on the node that owns it. [`partition`] is that owner's
//! state machine, and the host only carries out its effects. It builds on these rules:
//!
//! | question | rule |
//! |---|---|
//! | Has a child finished, failed, or been interrupted? | [`ExitFacts::classify`] |
//! | Is a child that exited restarted, deleted, or tried on another node? | [`History::decide`] |
//! | Which of two copies of a child stays? | [`replaces`] |
//! | May a failed call be sent again? | [`CallFailure::is_retryable`] |

mod call;
mod exit;
mod handoff;
pub mod partition;
pub mod parts;
pub mod replica;
mod restart;
#[cfg(test)]
mod tests;

pub use call::{CallFailure, retry_delay};
pub use exit::{ExitFacts, ExitReason, Phase};
pub use handoff::replaces;
pub use restart::{Context, Exit, History, Limits, Ownership, Restart, Verdict};

/// Number of partitions of every supervisor. Must be the same on all nodes and in both languages,
/// or ids would hash to different partitions.
pub const PARTITIONS: u32 = 256;

/// Maximum number of children that a partition starts at a time on its own initiative. Further
/// ones are queued. A child that a caller waits for skips the queue, so that a start can depend on
/// another one.
pub const MAX_STARTS: usize = 16;

/// Maximum number of concurrent starts in a partition, including those that callers wait for, and
/// of requests that wait for one child. Further requests are refused.
pub const MAX_PENDING: usize = 4096;

/// With voters, the maximum number of former owners that still run children of one partition. While
/// all these reservations are taken, the partition does not move for balance.
pub const MAX_RESERVATIONS: u32 = 16;
