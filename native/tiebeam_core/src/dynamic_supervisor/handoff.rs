//! The handoff of children's states.
//!
//! A state stays in the store until its child has started with it. It is dropped earlier only if
//! it loses to another copy ([`replaces`]), or if the application discards it.

use crate::time::Duration;

/// The deadlines of a partition's release. `trial`, `replies` and `states` count from the moment
/// that a child begins to drain, and `store` from the last progress of a partition that has
/// detached. `backlogs` and `large_states` count from the start of the release, and nothing extends
/// them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReleasePlan {
    /// Starts that are still running are aborted. Their states are still in the store, and the
    /// callers of all other children are waiting.
    pub starts: Duration,
    /// Children that are still busy do not move for balance.
    pub trial: Duration,
    /// Replies that a child has deferred are no longer awaited.
    pub replies: Duration,
    /// Children that are still busy are stopped without their states, unless their mailboxes shrink.
    pub states: Duration,
    /// States that are not stored yet are reported as dropped, before the partition is killed.
    pub store: Duration,
    /// Children are stopped even if their mailboxes shrink.
    pub backlogs: Duration,
    /// A node that stops drops the states that are still being stored in parts. By default that is
    /// 5 s before Kubernetes would kill it.
    pub large_states: Duration,
}

impl ReleasePlan {
    /// Divides the time after which the partition is killed.
    pub fn new(timeout: Duration) -> Self {
        let percent = |percent| Duration::from_micros(timeout.as_micros() / 100).times(percent);
        Self {
            starts: percent(10),
            trial: percent(25),
            replies: percent(50),
            states: percent(75),
            store: percent(95),
            backlogs: percent(200),
            large_states: percent(250),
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
