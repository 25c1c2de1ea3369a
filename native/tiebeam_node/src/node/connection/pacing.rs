//! Decides when a connection's reader or writer pauses to batch small messages.
//!
//! The BEAM makes one system call per message. A reader that keeps up sleeps between messages, and
//! the peer pays for each wakeup: the faster the reader, the lower the throughput, with both CPUs
//! busy on wakeups. A writer that keeps up with a local process has the same effect on that
//! process. The remedy resembles interrupt coalescing in network drivers: under a steady stream,
//! poll only periodically.
//!
//! Request-reply traffic must not pay this latency. Pauses therefore start only after 20 ms of
//! one-way traffic, and any data in the other direction resets that timer. A sender that fills a
//! window and then waits for an acknowledgement loses at most 10% of its time.

use std::time::Duration;

use tokio::time::Instant;

/// Pause duration. This is Tokio's timer resolution, so a pause lasts 1 to 2 ms.
pub(super) const PAUSE: Duration = Duration::from_millis(1);

/// Minimum duration of a stream before the first pause. An idle period this long resets it.
const STREAM: Duration = Duration::from_millis(20);

/// Number of consecutive small transfers that trigger a pause.
const RUN: u32 = 8;

/// Maximum duration of [`RUN`] transfers that trigger a pause. At lower rates, wakeups cost little.
const MAX_RUN_DURATION: Duration = Duration::from_micros(250);

/// Size below which a transfer is small. A larger one (about 50 small messages) is already batched.
const SMALL: usize = 4 << 10;

/// Pacing state for one direction of a connection: its recent reads or writes.
#[derive(Debug)]
pub(super) struct Pacing {
    stream_since: Instant,
    run_since: Instant,
    last: Instant,
    run: u32,
    opposite: u64,
}

impl Pacing {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            stream_since: now,
            run_since: now,
            last: now,
            run: 0,
            opposite: 0,
        }
    }

    /// Whether to pause after a transfer of `bytes`. `opposite` is the connection's total byte
    /// count in the other direction.
    pub(super) fn should_pause(&mut self, now: Instant, bytes: usize, opposite: u64) -> bool {
        if opposite != self.opposite || now - self.last >= STREAM {
            *self = Self {
                opposite,
                ..Self::new(now)
            };
            return false;
        }
        self.last = now;
        if bytes >= SMALL {
            self.run = 0;
            return false;
        }
        if self.run == 0 {
            self.run_since = now;
        }
        self.run += 1;
        if self.run < RUN {
            return false;
        }
        self.run = 0;
        now - self.run_since <= MAX_RUN_DURATION && now - self.stream_since >= STREAM
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MICROSECOND: Duration = Duration::from_micros(1);

    /// Simulates one-way reads of `read` bytes every `pace` for `time`, and counts the pauses.
    fn count_pauses(
        pacing: &mut Pacing,
        now: &mut Instant,
        pace: Duration,
        read: usize,
        time: Duration,
    ) -> usize {
        let end = *now + time;
        let mut pauses = 0;
        while *now < end {
            *now += pace;
            pauses += usize::from(pacing.should_pause(*now, read, 0));
        }
        pauses
    }

    #[test]
    fn sustained_small_messages_are_paced() {
        let mut now = Instant::now();
        let mut pacing = Pacing::new(now);
        let pace = 5 * MICROSECOND;
        assert_eq!(
            count_pauses(&mut pacing, &mut now, pace, 71, STREAM - pace),
            0
        );
        let reads = 10 * RUN;
        assert_eq!(
            count_pauses(&mut pacing, &mut now, pace, 71, reads * pace),
            10
        );
        // Messages that accumulated during a pause arrive in one large read; small reads follow.
        now += PAUSE;
        assert!(!pacing.should_pause(now, 10 * SMALL, 0));
        assert_eq!(count_pauses(&mut pacing, &mut now, pace, 71, RUN * pace), 1);
    }

    #[test]
    fn slow_streams_and_large_reads_are_unpaced() {
        let second = Duration::from_secs(1);
        for (pace, read) in [(2 * MAX_RUN_DURATION / RUN, 71), (5 * MICROSECOND, SMALL)] {
            let mut now = Instant::now();
            let mut pacing = Pacing::new(now);
            assert_eq!(count_pauses(&mut pacing, &mut now, pace, read, second), 0);
        }
    }

    #[test]
    fn idle_period_resets_pacing() {
        for last in [71, SMALL] {
            let mut now = Instant::now();
            let mut pacing = Pacing::new(now);
            let pace = 5 * MICROSECOND;
            assert!(count_pauses(&mut pacing, &mut now, pace, 71, 2 * STREAM) > 0);
            assert!(!pacing.should_pause(now, last, 0));
            now += Duration::from_secs(1);
            assert_eq!(count_pauses(&mut pacing, &mut now, pace, 71, STREAM), 0);
        }
    }

    #[test]
    fn request_reply_traffic_is_unpaced() {
        let mut now = Instant::now();
        let mut pacing = Pacing::new(now);
        for read in 0..100_000 {
            now += 5 * MICROSECOND;
            // The node writes to the peer every 5 ms.
            assert!(!pacing.should_pause(now, 71, read / 1000));
        }
    }
}
