//! The limits within which accepted casts outlast a move or a stop.
//!
//! A released runner works through its backlog, within a [`BacklogPlan`]. What a partition has not
//! started by then, and what arrives later, stays with its participant. The next owner fetches those
//! casts before it handles any other request:
//!
//! | cast between participants | meaning |
//! |---|---|
//! | `{ring_fetch, Slot, Pid}` | `Pid` has acquired the slot, and asks each peer for its casts |
//! | `{ring_casts, Slot, Pid, [{Key, Request}], More}` | the oldest casts of `Pid`, in order |
//!
//! The owner asks a peer until its reply is empty: immediately if it has `More`, and otherwise after
//! [`QUIET_PERIOD`]. From then on, the peer forwards each late cast.

use crate::time::Duration;

/// How often a participant checks the timeouts below, while any of them is running.
pub const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How long a new owner waits for further casts from senders that have not seen the move yet.
pub const QUIET_PERIOD: Duration = Duration::from_millis(50);

/// How long a new owner waits for a peer's reply, and for late casts to cease. It is well within a
/// caller's default timeout. The peer waits as long to be asked, and then forwards its casts.
pub const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a stopping participant waits for the next owners to fetch its casts.
pub const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The same while it has none, but some may still arrive.
pub const IDLE_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// A reply is complete once its casts have this size, so that it never fills a connection's queue.
pub const BATCH_BYTES: usize = 64 * 1024;

/// The number of release timeouts for which a backlog may delay a stop. With the defaults, a whole
/// stop then takes less than half of the grace period that the manual asks for.
const BACKLOG_TIMEOUTS: u64 = 6;

/// How long a released runner handles its backlog, measured from the release. A runner that makes no
/// progress for one release timeout is stopped sooner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BacklogPlan {
    /// The interval between checks for progress.
    pub poll: Duration,
    /// A partition starts no further cast, if another node can take over.
    pub pass_on: Duration,
    /// A partition starts no further cast in any case, and a worker is stopped.
    pub limit: Duration,
    /// A worker that has left its pool waits for late casts until none has arrived for this long.
    pub quiet: Duration,
    /// It stops waiting for them.
    pub late: Duration,
}

impl BacklogPlan {
    /// Derives the plan from a task's release timeout.
    pub fn new(timeout: Duration) -> Self {
        let part = |divisor: u64| Duration::from_micros(timeout.as_micros() / divisor);
        let late = part(5).min(Duration::from_secs(1));
        Self {
            poll: part(8).clamp(Duration::from_millis(1), Duration::from_secs(1)),
            pass_on: timeout,
            limit: timeout.times(BACKLOG_TIMEOUTS),
            quiet: Duration::from_micros(late.as_micros() / 5),
            late,
        }
    }
}
