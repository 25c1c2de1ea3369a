//! Predicts whether a method's next call is quick enough for a thread that other calls need.

#[cfg(target_os = "linux")]
mod usage;

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Maximum average duration of a quick method: about what the wakeups for another thread cost.
const MAX_AVERAGE: Duration = Duration::from_micros(50);

/// The duration from which a single call noticeably delays others.
const SLOW_CALL: Duration = Duration::from_millis(1);

/// Maximum of [`Timing::penalty`].
const MAX_PENALTY: u128 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Speed {
    Quick,
    /// Quick on average, but a recent call was slow.
    MostlyQuick,
    Slow,
}

/// The durations of a method's recent calls. Concurrent calls may lose an update of the average,
/// which only delays the switch.
pub(crate) struct Timing {
    /// Exponential moving average, in nanoseconds.
    average: AtomicU32,
    /// Number of calls for which a slow call is remembered: one for each of its microseconds. The
    /// average would forget a cache miss long before the next one.
    penalty: AtomicU32,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            average: AtomicU32::new(2 * MAX_AVERAGE.as_nanos() as u32),
            penalty: AtomicU32::new(0),
        }
    }
}

impl Timing {
    pub(crate) fn speed(&self) -> Speed {
        if Duration::from_nanos(self.average.load(Relaxed).into()) > MAX_AVERAGE {
            Speed::Slow
        } else if self.penalty.load(Relaxed) > 0 {
            Speed::MostlyQuick
        } else {
            Speed::Quick
        }
    }

    pub(crate) fn time<T>(&self, work: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = work();
        self.record(start.elapsed());
        result
    }

    /// Like [`Timing::time`], but on Linux a preempted call does not count as slow. That costs two
    /// system calls, and pays on a scheduler, where a slow call sends the next ones to the pool.
    pub(crate) fn time_without_preemption<T>(&self, work: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        #[cfg(target_os = "linux")]
        let usage = usage::Usage::at(start);
        let result = work();
        let duration = start.elapsed();
        #[cfg(target_os = "linux")]
        let duration = match duration >= SLOW_CALL {
            true => usage.cpu_time_unless_blocked().unwrap_or(duration),
            false => duration,
        };
        self.record(duration);
        result
    }

    pub(crate) fn record(&self, duration: Duration) {
        let sample = duration.min(SLOW_CALL).as_nanos() as u32;
        let average = (7 * self.average.load(Relaxed) + sample) / 8;
        self.average.store(average, Relaxed);
        if duration >= SLOW_CALL {
            let penalty = duration.as_micros().min(MAX_PENALTY);
            self.penalty.fetch_max(penalty as u32, Relaxed);
        } else if let penalty @ 1.. = self.penalty.load(Relaxed) {
            let _ = self
                .penalty
                .compare_exchange(penalty, penalty - 1, Relaxed, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of instant calls after which the method is quick.
    fn recover(timing: &Timing) -> usize {
        let call = || (timing.speed() != Speed::Quick).then(|| timing.record(Duration::ZERO));
        std::iter::from_fn(call).count()
    }

    #[test]
    fn slow_call_is_remembered_by_its_duration() {
        let timing = Timing::default();
        assert_eq!(recover(&timing), 6);
        for (micros, calls) in [(40, 0), (900, 9), (8_000, 8_000), (u64::MAX, 20_000)] {
            timing.record(Duration::from_micros(micros));
            assert_eq!(recover(&timing), calls);
        }
    }

    #[test]
    fn rare_slow_call_leaves_method_mostly_quick() {
        let timing = Timing::default();
        timing.record(Duration::from_secs(1));
        assert_eq!(timing.speed(), Speed::Slow);
        (0..12).for_each(|_| timing.record(Duration::ZERO));
        assert_eq!(timing.speed(), Speed::MostlyQuick);
    }

    #[test]
    fn blocking_call_is_slow() {
        let timing = Timing::default();
        let call = || std::thread::sleep(Duration::from_millis(8));
        timing.time(call);
        assert!(recover(&timing) >= 8_000);
        timing.time_without_preemption(call);
        assert!(recover(&timing) >= 8_000);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn computing_call_is_slow() {
        let timing = Timing::default();
        timing.time_without_preemption(|| {
            let (start, limit) = (Instant::now(), 2 * SLOW_CALL);
            let usage = usage::Usage::at(start);
            while usage.cpu_time_unless_blocked().unwrap_or(start.elapsed()) < limit {}
        });
        assert!(recover(&timing) >= 2_000);
    }
}
