//! The resource usage of the current thread, which distinguishes a slow call from a preempted one.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long a sample is reused, so that a batch of quick calls shares its system calls. An older
/// sample can only make a call look slower.
const MAX_AGE: Duration = Duration::from_micros(30);

thread_local! {
    static LAST: Cell<Option<(Instant, Usage)>> = const { Cell::new(None) };
}

#[derive(Clone, Copy)]
pub(super) struct Usage {
    cpu_time: Duration,
    voluntary_switches: libc::c_long,
}

impl Usage {
    pub(super) fn at(now: Instant) -> Self {
        let recent = LAST.get().filter(|(time, _)| now - *time < MAX_AGE);
        let (time, usage) = recent.unwrap_or_else(|| (now, Self::read()));
        LAST.set(Some((time, usage)));
        usage
    }

    /// Returns the thread's CPU time since this sample, or `None` if it may have blocked.
    pub(super) fn cpu_time_unless_blocked(self) -> Option<Duration> {
        let now = Self::read();
        // A sandbox may not count the switches.
        (now.voluntary_switches > 0 && now.voluntary_switches == self.voluntary_switches)
            .then(|| now.cpu_time.saturating_sub(self.cpu_time))
    }

    /// The times of `getrusage` can lag by a scheduler tick, hence the clock.
    #[allow(unsafe_code, reason = "the standard library lacks these calls")]
    fn read() -> Self {
        // SAFETY: both structs consist of integers, and each call writes only to its own. After an
        // error, they remain zero.
        let (usage, time) = unsafe {
            let (mut usage, mut time): (libc::rusage, libc::timespec) = std::mem::zeroed();
            libc::getrusage(libc::RUSAGE_THREAD, &mut usage);
            libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time);
            (usage, time)
        };
        Self {
            cpu_time: Duration::new(time.tv_sec as u64, time.tv_nsec as u32),
            voluntary_switches: usage.ru_nvcsw,
        }
    }
}
