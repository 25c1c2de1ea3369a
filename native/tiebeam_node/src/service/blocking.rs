//! Runs the calls of a method that is not `async`.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::block_in_place;

use super::readers;

/// Maximum typical duration of a method that runs on the scheduler: about what the two wakeups for
/// a thread of the blocking pool cost.
const MAX_INLINE_DURATION: Duration = Duration::from_micros(50);

/// Maximum duration that one call adds to the average, so that a method returns to the scheduler
/// about twenty calls after an outlier.
const OUTLIER: Duration = Duration::from_millis(5);

/// Number of iterators of one method that may block at a time, unless it has more threads. Each
/// holds a scheduler's thread, and those are limited.
const BLOCKED_ITERATORS: usize = 64;

/// The threads of one method. A call runs on the thread that has read it, if it can start at once.
/// Calls on a scheduler go to Tokio's blocking pool, unless the recent ones were quick. If such a
/// call blocks after all, its scheduler is replaced as for any process.
pub(super) struct Threads {
    free: Arc<Semaphore>,
    pub(super) iterators: Arc<Semaphore>,
    average: Average,
}

impl Threads {
    pub(super) fn new(count: usize) -> Arc<Self> {
        Arc::new(Self {
            free: Arc::new(Semaphore::new(count)),
            iterators: Arc::new(Semaphore::new(count.max(BLOCKED_ITERATORS))),
            average: Average::default(),
        })
    }

    /// Returns a permit to run a call on this thread at once, if that is allowed.
    pub(super) fn try_inline(&self) -> Option<SemaphorePermit<'_>> {
        let thread = self.free.try_acquire().ok()?;
        (self.average.is_quick() || readers::step_down()).then_some(thread)
    }

    /// Runs a call for which [`Threads::try_inline`] has returned a permit.
    pub(super) fn run_inline<T>(&self, call: impl FnOnce() -> T) -> T {
        block_in_place(|| self.average.time(call))
    }

    /// Runs a call once a thread is free. Returns `None` if the call was not started.
    pub(super) async fn run<T: Send + 'static>(
        self: Arc<Self>,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let thread = Arc::clone(&self.free).acquire_owned().await.ok()?;
        if self.average.is_quick() {
            return Some(self.run_inline(call));
        }
        let timed = move || {
            let _thread = thread;
            self.average.time(call)
        };
        match tokio::task::spawn_blocking(timed).await {
            Ok(result) => Some(result),
            Err(error) => resume_unwind(error.try_into_panic().ok()?),
        }
    }

    /// Refuses the calls that wait for a thread.
    pub(super) fn close(&self) {
        self.free.close();
    }
}

/// Exponential moving average of durations, in nanoseconds.
pub(super) struct Average(AtomicU32);

impl Default for Average {
    fn default() -> Self {
        Self(AtomicU32::new(2 * MAX_INLINE_DURATION.as_nanos() as u32))
    }
}

impl Average {
    pub(super) fn is_quick(&self) -> bool {
        Duration::from_nanos(self.0.load(Ordering::Relaxed).into()) <= MAX_INLINE_DURATION
    }

    pub(super) fn time<T>(&self, work: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = work();
        self.record(start.elapsed());
        result
    }

    /// Concurrent calls may lose an update, which only delays the switch.
    fn record(&self, duration: Duration) {
        let sample = duration.min(OUTLIER).as_nanos() as u32;
        let average = (7 * self.0.load(Ordering::Relaxed) + sample) / 8;
        self.0.store(average, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use tokio::runtime::Handle;

    use super::*;
    use crate::node::runtime::Runtime;

    /// Runs a call that blocks on a future. Returns whether it stayed on its scheduler.
    async fn runs_inline(runtime: &Runtime, threads: &Arc<Threads>) -> bool {
        let call =
            || Handle::current().block_on(async { thread::current().name().map(String::from) });
        let name = runtime.work(Arc::clone(threads).run(call)).await;
        name.flatten().unwrap().starts_with("tiebeam-")
    }

    #[tokio::test]
    async fn only_fast_methods_run_on_scheduler() {
        let (runtime, threads) = (Runtime::start().unwrap(), Threads::new(1));
        assert!(!runs_inline(&runtime, &threads).await);
        (0..30).for_each(|_| threads.average.record(Duration::ZERO));
        assert!(runs_inline(&runtime, &threads).await);
        threads.average.record(Duration::from_secs(3600));
        assert!(!runs_inline(&runtime, &threads).await);
    }
}
