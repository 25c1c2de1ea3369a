//! Decides when the reader or the writer of a connection lets small messages gather, instead of moving each as it comes.
//!
//! A BEAM writes every message with a system call of its own. A reader that keeps up sleeps between any two of them,
//! and each time the peer pays for waking it: the faster the reader, the slower the stream, and both processors
//! are busy with wake-ups. A writer that keeps up with a process of this node does the same to that process. Network
//! drivers have this trouble with interrupts, and the same cure: while packets come one after the other, they look only
//! now and then.
//!
//! Whoever waits for an answer must not pay for this. So a pause comes only after 20 ms in which bytes went in one
//! direction alone; every byte in the other direction starts these 20 ms anew. A sender that fills a window and then
//! waits for an acknowledgement loses at most a tenth of its time.

use std::time::Duration;

use tokio::time::Instant;

/// The length of a pause: the shortest that Tokio's timer can do, which makes it 1 to 2 ms.
pub(super) const PAUSE: Duration = Duration::from_millis(1);

/// How long a stream must have lasted before the first pause. A silence of this length ends it.
const STREAM: Duration = Duration::from_millis(20);

/// The number of small transfers in a row before a pause.
const RUN: u32 = 8;

/// The longest time that [`RUN`] transfers may take. At a slower pace their wake-ups cost little.
const RUN_TIME: Duration = Duration::from_micros(250);

/// The size below which a transfer is small. A larger one, of about fifty small messages, has gathered without a pause.
const SMALL: usize = 4 << 10;

/// The last transfers of a connection in one direction, which are reads or writes, as far as the pauses depend on them.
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

    /// Whether a pause follows a transfer of this many bytes. `opposite` is the number of bytes that went in the other
    /// direction since the connection came up.
    pub(super) fn pauses(&mut self, now: Instant, bytes: usize, opposite: u64) -> bool {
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
        now - self.run_since <= RUN_TIME && now - self.stream_since >= STREAM
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MICROSECOND: Duration = Duration::from_micros(1);

    /// Makes reads of this size at this pace for this long, writes nothing, and counts the reads that a pause
    /// follows.
    fn pauses(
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
            pauses += usize::from(pacing.pauses(*now, read, 0));
        }
        pauses
    }

    #[test]
    fn a_stream_of_small_messages_is_paused_after_20_ms_and_as_long_as_it_lasts() {
        let mut now = Instant::now();
        let mut pacing = Pacing::new(now);
        let pace = 5 * MICROSECOND;
        assert_eq!(pauses(&mut pacing, &mut now, pace, 71, STREAM - pace), 0);
        let reads = 10 * RUN;
        assert_eq!(pauses(&mut pacing, &mut now, pace, 71, reads * pace), 10);
        // Messages that gathered during a pause come in one large read; small reads follow.
        now += PAUSE;
        assert!(!pacing.pauses(now, 10 * SMALL, 0));
        assert_eq!(pauses(&mut pacing, &mut now, pace, 71, RUN * pace), 1);
    }

    #[test]
    fn neither_a_slow_stream_nor_large_reads_are_paused() {
        let second = Duration::from_secs(1);
        for (pace, read) in [(2 * RUN_TIME / RUN, 71), (5 * MICROSECOND, SMALL)] {
            let mut now = Instant::now();
            let mut pacing = Pacing::new(now);
            assert_eq!(pauses(&mut pacing, &mut now, pace, read, second), 0);
        }
    }

    #[test]
    fn a_stream_begins_anew_after_a_silence() {
        for last in [71, SMALL] {
            let mut now = Instant::now();
            let mut pacing = Pacing::new(now);
            let pace = 5 * MICROSECOND;
            assert!(pauses(&mut pacing, &mut now, pace, 71, 2 * STREAM) > 0);
            assert!(!pacing.pauses(now, last, 0));
            now += Duration::from_secs(1);
            assert_eq!(pauses(&mut pacing, &mut now, pace, 71, STREAM), 0);
        }
    }

    #[test]
    fn a_conversation_is_never_paused() {
        let mut now = Instant::now();
        let mut pacing = Pacing::new(now);
        for read in 0..100_000 {
            now += 5 * MICROSECOND;
            // The node writes to the peer every 5 ms.
            assert!(!pacing.pauses(now, 71, read / 1000));
        }
    }
}
