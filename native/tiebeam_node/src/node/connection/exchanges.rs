//! Detects the traffic for which [direct reads](super::direct) pay.
//!
//! An *exchange* is a read that wakes a process, after a write to the same peer. One-way streams
//! and the cluster's own messages therefore do not count.

use std::time::Duration;

use tokio::time::Instant;

/// Number of rapid exchanges before a lease. They amortize its dozen system calls.
const STREAK: u32 = 64;

/// Maximum time between rapid exchanges. At a lower rate, the timer of a lease would cost as many
/// wakeups as the lease saves.
const MAX_GAP: Duration = Duration::from_millis(1);

/// Maximum time per reply of quick handlers. The socket is not read meanwhile, so slower ones would
/// lose more parallelism than they save.
const MAX_REPLY_TIME: Duration = Duration::from_micros(100);

/// Number of consecutive slow exchanges that end a lease. A single one may have been preempted.
const MAX_SLOW: u32 = 3;

#[derive(Clone, Debug)]
pub(super) struct Exchanges {
    last: Instant,
    /// Total bytes written to the peer at the last exchange.
    written: u64,
    /// Number of consecutive rapid exchanges.
    rapid: u32,
    /// Number of consecutive exchanges with slow handlers.
    slow: u32,
    /// Whether the handlers of the last exchange are still to be timed.
    is_open: bool,
}

impl Exchanges {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            last: now,
            written: 0,
            rapid: 0,
            slow: 0,
            is_open: false,
        }
    }

    /// Records a read that woke a process. `written` is the total sent to the peer, in bytes.
    pub(super) fn record(&mut self, now: Instant, written: u64) {
        if written != self.written {
            self.rapid = match now - self.last <= MAX_GAP {
                true => self.rapid.saturating_add(1),
                false => 0,
            };
            (self.last, self.written, self.is_open) = (now, written, true);
        }
    }

    /// Whether to start a lease.
    pub(super) fn are_rapid(&self) -> bool {
        self.rapid >= STREAK
    }

    /// Requires a new streak before the next lease.
    pub(super) fn reset(&mut self) {
        self.rapid = 0;
    }

    /// Records that a scheduler is ready to read again, after this many replies. Returns whether to
    /// keep the lease.
    pub(super) fn handled(&mut self, now: Instant, replies: u32) -> bool {
        if std::mem::take(&mut self.is_open) {
            let is_quick = now - self.last <= MAX_REPLY_TIME * replies.max(1);
            self.slow = if is_quick { 0 } else { self.slow + 1 };
        }
        self.slow < MAX_SLOW
    }

    /// The time of the last exchange.
    pub(super) fn last(&self) -> Instant {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rapid_two_way_traffic_starts_lease() {
        for (gap, reply, expected) in [
            (MAX_GAP, 9, true),
            (2 * MAX_GAP, 9, false),
            (MAX_REPLY_TIME, 0, false),
        ] {
            let start = Instant::now();
            let mut exchanges = Exchanges::new(start);
            for read in 1..=STREAK {
                assert!(!exchanges.are_rapid());
                exchanges.record(start + read * gap, u64::from(read * reply));
            }
            assert_eq!(exchanges.are_rapid(), expected, "{gap:?}, {reply} bytes");
        }
    }

    #[test]
    fn only_consecutive_slow_handlers_end_lease() {
        let (mut now, mut written) = (Instant::now(), 0);
        let mut exchanges = Exchanges::new(now);
        let retained = [2, 2, 1, 2, 2, 2].map(|time| {
            written += 1;
            exchanges.record(now, written);
            now += time * 5 * MAX_REPLY_TIME;
            exchanges.handled(now, 5)
        });
        assert_eq!(retained, [true, true, true, true, true, false]);
    }
}
