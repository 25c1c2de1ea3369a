//! The core's clock. It advances during system suspend, as the peers' clocks do, so a lease does
//! not outlast the time that they granted. The usual monotonic clock and Tokio's timers stop during
//! suspend.

use std::time::Duration;

use tiebeam_core::Instant;

/// A clock that measures time since its creation. Copies share the origin.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    origin: boot_time::Instant,
    /// Simulated suspend time, in microseconds.
    #[cfg(test)]
    suspended: &'static std::sync::atomic::AtomicU64,
}

impl Clock {
    pub(super) fn start() -> Self {
        Self {
            origin: boot_time::Instant::now(),
            #[cfg(test)]
            suspended: Box::leak(Box::default()),
        }
    }

    pub(super) fn now(self) -> Instant {
        let micros = self.origin.elapsed().as_micros() as u64;
        #[cfg(test)]
        let micros = micros + self.suspended.load(std::sync::atomic::Ordering::Relaxed);
        Instant::from_micros(micros)
    }

    /// Simulates a system suspend that lasted `time`.
    #[cfg(test)]
    pub(super) fn suspend(self, time: Duration) {
        let micros = time.as_micros() as u64;
        self.suspended
            .fetch_add(micros, std::sync::atomic::Ordering::Relaxed);
    }

    /// Sleeps until `at`. After a system suspend, it still sleeps for the time that remained
    /// beforehand.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn sleep_until(self, at: Instant) {
        let remaining = at.since(self.now()).as_micros();
        if remaining == 0 {
            // Even an expired timer takes up to a millisecond, and the core may request a thousand
            // consecutive wake-ups.
            tokio::task::yield_now().await;
        } else {
            tokio::time::sleep(Duration::from_micros(remaining)).await;
        }
    }
}
