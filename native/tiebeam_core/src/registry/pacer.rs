//! Limits the rate of an owner's messages, because one message costs the owner and each peer as
//! much as several operations.
//!
//! A token bucket, in the form of the generic cell rate algorithm. A short burst is sent without
//! delay, and a sustained one in batches. A pause refills the bucket, because the callers may be
//! waiting for the very batch that is held back.

use crate::time::{Duration, Instant};

/// The interval between batches.
const INTERVAL: Duration = Duration::from_millis(1);

/// The interval after a batch of at least [`BUSY_OPERATIONS`]. More are then queued, and fewer
/// messages serve the callers better.
const BUSY_INTERVAL: Duration = Duration::from_millis(5);
const BUSY_OPERATIONS: u64 = 32;

/// How far the batches may run ahead of their intervals.
const BURST: Duration = Duration::from_millis(32);

/// The time without an operation that ends a burst.
const PAUSE: Duration = Duration::from_micros(500);

#[derive(Debug)]
pub(super) struct Pacer {
    /// When the latest operation was logged.
    changed_at: Instant,
    /// When the intervals of all batches so far have passed.
    rested_at: Instant,
}

impl Pacer {
    pub(super) fn new() -> Self {
        Self {
            changed_at: Instant::ZERO,
            rested_at: Instant::ZERO,
        }
    }

    /// Records that an operation was logged.
    pub(super) fn changed(&mut self, now: Instant) {
        self.changed_at = now;
    }

    /// The earliest time for the next batch, from `now` on.
    pub(super) fn due_at(&self, now: Instant) -> Instant {
        let delay = self.rested_at.since(now + BURST);
        now + delay.min((self.changed_at + INTERVAL).since(now))
    }

    /// Records that a batch was sent.
    pub(super) fn sent(&mut self, now: Instant, operations: u64) {
        if now.since(self.changed_at) >= PAUSE {
            self.rested_at = now;
        }
        let is_busy = operations >= BUSY_OPERATIONS;
        self.rested_at = self.rested_at.max(now) + if is_busy { BUSY_INTERVAL } else { INTERVAL };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_millis(1_000);

    /// Returns the number of batches in a second of operations, which wait for nothing.
    fn batches_of_stream(micros_apart: u64) -> u64 {
        let (mut pacer, mut batches, mut pending) = (Pacer::new(), 0, 0);
        for number in 0..SECOND.as_micros() / micros_apart {
            let now = Instant::from_micros(number * micros_apart);
            pacer.changed(now);
            pending += 1;
            assert!(pacer.due_at(now) <= now + INTERVAL);
            if pacer.due_at(now) == now {
                pacer.sent(now, core::mem::take(&mut pending));
                batches += 1;
            }
        }
        batches
    }

    #[test]
    fn only_a_sustained_stream_is_batched() {
        assert_eq!(batches_of_stream(1_000), 1_000);
        assert!((1_000..=1_033).contains(&batches_of_stream(100)));
        assert!((200..=240).contains(&batches_of_stream(10)));
    }

    #[test]
    fn callers_that_await_each_batch_are_not_held_to_its_interval() {
        let round_trip = Duration::from_micros(100);
        for (callers, interval) in [(1, INTERVAL), (16, INTERVAL), (1_000, BUSY_INTERVAL)] {
            let (mut pacer, mut now, mut waited) = (Pacer::new(), Instant::ZERO, 0);
            for _ in 0..1_000 {
                pacer.changed(now);
                let due_at = pacer.due_at(now);
                waited += due_at.since(now).as_micros();
                pacer.sent(due_at, callers);
                now = due_at + round_trip;
            }
            let mean = waited / 1_000;
            assert!(mean < interval.as_micros() / 20, "{callers}: {mean} µs");
        }
    }
}
