//! The handoff of children's states.
//!
//! A state stays in the store until its child has started with it. It is dropped earlier only if
//! it loses to another copy ([`replaces`]), or if the application discards it.

use crate::time::Duration;

/// Whether an offered state replaces the current copy of a child: the copy that has run longer
/// stays, and the current one wins a tie.
///
/// The arguments are the ages of the copies: how long they have run since they started from their
/// specification, across handoffs. A state without an age, as Raft stores it, never wins.
pub fn replaces(offered: Option<Duration>, current: Duration) -> bool {
    offered.is_some_and(|offered| offered > current)
}
