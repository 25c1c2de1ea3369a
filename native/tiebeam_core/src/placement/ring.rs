//! The rules for a ring's partition: how its state moves, and what follows its failures.
//!
//! A [released](super::release) partition stores its state in
//! [parts](crate::dynamic_supervisor::parts), and only then gives up its claim. The next owner
//! loads the state, starts with it, and deletes it before it handles a request. So a stored state
//! is always the latest, and survives any failed start. One that cannot be read stays until someone
//! discards it.

use crate::time::Duration;

/// A partition is suspected of being broken after this many failed requests in a row, which span
/// this time. A burst of bad requests is shorter.
const BROKEN_FAILURES: u32 = 3;
const BROKEN_SPAN: Duration = Duration::from_secs(2);

/// What a partition that runs in its own process knows after a callback has failed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FailedRequests {
    /// Number of failures since the last request that succeeded.
    pub count: u32,
    /// The time since the first of them.
    pub span: Duration,
    /// Whether the partition has a socket, a port or a process of its own.
    pub has_connection: bool,
    /// Whether one of those has closed or exited.
    pub is_closed: bool,
    /// Whether the partition has stored nothing since its start.
    pub is_stateless: bool,
}

impl FailedRequests {
    /// Whether to restart the partition. That may cost all its keys their state, so bad requests
    /// never restart one that only holds data.
    pub fn needs_restart(self) -> bool {
        let keeps_failing = self.count >= BROKEN_FAILURES && self.span >= BROKEN_SPAN;
        self.is_closed || (keeps_failing && (self.has_connection || self.is_stateless))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_requests_restart_only_what_a_restart_can_repair() {
        let restarts = |count, seconds, change: fn(&mut FailedRequests)| {
            let mut failed = FailedRequests {
                count,
                span: Duration::from_secs(seconds),
                ..FailedRequests::default()
            };
            change(&mut failed);
            failed.needs_restart()
        };
        assert!(restarts(1, 0, |it| it.is_closed = true));
        assert!(restarts(3, 2, |it| it.has_connection = true));
        assert!(restarts(3, 2, |it| it.is_stateless = true));
        assert!(!restarts(1000, 1, |it| it.has_connection = true));
        assert!(!restarts(2, 3600, |it| it.has_connection = true));
        assert!(!restarts(1000, 3600, |_| {}));
    }
}
