//! The handoff of children's states.
//!
//! A state stays in the store until its child has started with it. It is dropped earlier only if
//! it loses to another copy ([`replaces`]), or if no node can start the child with it
//! ([`Verdict::DropState`](super::Verdict::DropState)).

use crate::time::Duration;

/// The deadlines of a partition's release. `replies` and `states` count from the moment that a
/// child begins to drain, and `store` from the last progress of a partition that has detached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReleasePlan {
    /// Starts that are still running are aborted. Their states are still in the store, and the
    /// callers of all other children are waiting.
    pub starts: Duration,
    /// Replies that a child has deferred are no longer awaited.
    pub replies: Duration,
    /// Children that are still busy are stopped without their states.
    pub states: Duration,
    /// States that are not stored yet are reported as dropped, before the partition is killed.
    pub store: Duration,
}

impl ReleasePlan {
    /// Divides the time after which the partition is killed.
    pub fn new(timeout: Duration) -> Self {
        let percent = |percent| Duration::from_micros(timeout.as_micros() / 100 * percent);
        Self {
            starts: percent(10),
            replies: percent(50),
            states: percent(75),
            store: percent(95),
        }
    }
}

/// Whether an offered state replaces the current copy of a child: the copy that has run longer
/// stays, and the current one wins a tie.
///
/// The arguments are the ages of the copies: how long they have run since they started from their
/// specification, across handoffs. A state without an age, as Raft stores it, never wins.
pub fn replaces(offered: Option<Duration>, current: Duration) -> bool {
    offered.is_some_and(|offered| offered > current)
}
