//! Limits the rate of an owner's messages, because one message costs the owner and each peer as
//! much as several operations.
//!
//! A token bucket, in the form of the generic cell rate algorithm. A short burst is sent without
//! delay, and a sustained one in batches.

use crate::time::{Duration, Instant};

/// The interval between batches.
const INTERVAL: Duration = Duration::from_millis(1);

/// The interval after a batch of at least [`BUSY_OPERATIONS`]. More are then queued, and fewer
/// messages serve the callers better.
const BUSY_INTERVAL: Duration = Duration::from_millis(5);
const BUSY_OPERATIONS: u64 = 32;

/// How far the batches may run ahead of their intervals.
const BURST: Duration = Duration::from_millis(32);

#[derive(Debug)]
pub(super) struct Pacer {
    /// When the intervals of all batches so far have passed.
    rested_at: Instant,
}

impl Pacer {
    pub(super) fn new() -> Self {
        Self {
            rested_at: Instant::ZERO,
        }
    }

    /// The earliest time for the next batch, from `now` on.
    pub(super) fn due_at(&self, now: Instant) -> Instant {
        now + self.rested_at.since(now + BURST)
    }

    /// Records that a batch was sent.
    pub(super) fn sent(&mut self, now: Instant, operations: u64) {
        let is_busy = operations >= BUSY_OPERATIONS;
        self.rested_at = self.rested_at.max(now) + if is_busy { BUSY_INTERVAL } else { INTERVAL };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    /// Sends batches as early as possible, and returns the delay of each in milliseconds.
    fn delays(pacer: &mut Pacer, now: &mut Instant, operations: u64) -> Vec<u64> {
        let send = |_| {
            let before = core::mem::replace(now, pacer.due_at(*now));
            pacer.sent(*now, operations);
            now.since(before).as_micros() / 1_000
        };
        (0..40).map(send).collect()
    }

    #[test]
    fn only_a_sustained_burst_is_delayed() {
        let (mut pacer, mut now) = (Pacer::new(), Instant::ZERO);
        for _ in 0..2 {
            let small = delays(&mut pacer, &mut now, 1);
            assert_eq!(small, [&[0; 33][..], &[1; 7]].concat());
            let large = delays(&mut pacer, &mut now, BUSY_OPERATIONS);
            assert_eq!(large, [&[1][..], &[5; 39]].concat());
            now = now + BURST + BUSY_INTERVAL;
        }
    }
}
