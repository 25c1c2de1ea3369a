//! The rules for a ring's partition: how its state moves, and what follows its failures.
//!
//! A released partition handles its backlog, awaits its deferred replies, stores its state in
//! [parts](crate::dynamic_supervisor::parts), and only then gives up its claim. The next owner
//! loads the state, starts with it, and deletes it before it handles a request. So a stored state
//! is always the latest, and survives any failed start. If a handoff fails, a move for balance is
//! declined.

use crate::time::Duration;

/// How long a node retries a state that it cannot restore, before it may drop it. Other nodes get
/// their attempts in that time.
const UNREADABLE_GRACE: Duration = Duration::from_secs(30);

/// A partition is suspected of being broken after this many failed requests in a row, which span
/// this time. A burst of bad requests is shorter.
const BROKEN_FAILURES: u32 = 3;
const BROKEN_SPAN: Duration = Duration::from_secs(2);

/// The number of release timeouts for which storing a state may delay a stop.
const STORE_TIMEOUTS: u64 = 3;

/// The deadlines of a partition's release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandoffPlan {
    /// From the end of the backlog: deferred replies are no longer awaited.
    pub replies: Duration,
    /// From the release: a move for balance is declined if the state is not stored yet, before the
    /// partition would be killed.
    pub balance: Duration,
    /// From the first write: a state that must move is dropped if it is not stored yet.
    pub store: Duration,
    /// The interval at which the release timeout is restarted until then, while the lease is valid.
    pub prolong: Duration,
}

impl HandoffPlan {
    /// Derives the plan from a ring's release timeout.
    pub fn new(timeout: Duration) -> Self {
        let percent = |percent| Duration::from_micros(timeout.as_micros() / 100 * percent);
        Self {
            replies: percent(50),
            balance: percent(90),
            store: timeout.times(STORE_TIMEOUTS),
            prolong: percent(25).max(Duration::from_millis(1)),
        }
    }
}

/// What a node knows about a partition that has failed to start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FailedStart {
    /// Number of consecutive failures since this node acquired the partition.
    pub attempts: u32,
    /// The ring's restart limit.
    pub max_restarts: u32,
    /// If it was started with a handed-off state, the time since that first failed on this node.
    pub unreadable_for: Option<Duration>,
    /// Number of the ring's partitions whose states this node has failed to restore.
    pub unreadable: usize,
    /// Number of different states that it has restored. Equal ones count once, because even a
    /// release that misreads all data may restore the empty state.
    pub restored: usize,
}

/// What follows a failed start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartVerdict {
    /// Start it again.
    Retry,
    /// [Hand it on](super::reconciler::Reconciler::hand_on), or else retry.
    HandOn,
    /// Start it once without its state, and drop the state if that succeeds.
    DropState,
}

impl FailedStart {
    /// A state is dropped only if the fault is evidently its own. Otherwise it waits for a rollback.
    pub fn verdict(self) -> StartVerdict {
        let is_overdue = self.unreadable_for >= Some(UNREADABLE_GRACE);
        if is_overdue && self.restored > self.unreadable.saturating_mul(2) {
            StartVerdict::DropState
        } else if self.attempts > self.max_restarts {
            StartVerdict::HandOn
        } else {
            StartVerdict::Retry
        }
    }
}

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
    fn only_one_bad_state_among_good_ones_is_dropped() {
        let verdict = |seconds: Option<u64>, unreadable, restored| {
            let start = FailedStart {
                attempts: 4,
                max_restarts: 3,
                unreadable_for: seconds.map(Duration::from_secs),
                unreadable,
                restored,
            };
            start.verdict()
        };
        assert_eq!(verdict(Some(30), 1, 3), StartVerdict::DropState);
        for kept in [
            verdict(Some(29), 1, 63),
            verdict(Some(3600), 1, 1),
            verdict(Some(3600), 30, 34),
            verdict(None, 1, 63),
        ] {
            assert_eq!(kept, StartVerdict::HandOn);
        }
        assert_eq!(FailedStart::default().verdict(), StartVerdict::Retry);
    }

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
