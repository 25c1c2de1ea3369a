//! Warns when a ring runs very many casts at once.
//!
//! Their number has no limit, because casts that wait are lost when their partition moves.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::term::name::Name;
use crate::util::deferred_log;
use crate::util::log::warn;
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;

/// More casts than this can exhaust a process's usual limit of open files, or a connection pool.
const WARNING_THRESHOLD: usize = 1024;

/// The number of a participant's casts whose handlers are running, in all its partitions.
pub(super) struct RunningCasts {
    ring: Name,
    count: AtomicUsize,
    warnings: Mutex<LogThrottle>,
}

impl RunningCasts {
    pub(super) fn new(ring: Name) -> Self {
        Self {
            ring,
            count: AtomicUsize::new(0),
            warnings: Mutex::default(),
        }
    }

    /// Counts a cast until the result is dropped.
    pub(super) fn enter(&self) -> RunningCast<'_> {
        let crosses_threshold = self.count.fetch_add(1, Relaxed) == WARNING_THRESHOLD;
        if crosses_threshold && self.warnings.lock().is_due("running") {
            deferred_log::sync_scope(|| {
                warn!(
                    "the ring {} runs more than {WARNING_THRESHOLD} casts at once; if they share a \
                     limited resource, such as a connection pool, acquire a semaphore in \
                     handle_cast, or set Ring::order_by_partition",
                    self.ring
                );
            });
        }
        RunningCast(self)
    }
}

pub(super) struct RunningCast<'a>(&'a RunningCasts);

impl Drop for RunningCast<'_> {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Relaxed);
    }
}
