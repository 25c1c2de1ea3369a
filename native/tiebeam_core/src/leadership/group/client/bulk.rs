//! Admission of bulk writes, which must neither starve other commands nor fill the store.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::jobs::JobId;
use crate::leadership::group::position::LogIndex;
use crate::leadership::group::{Context, Timer};
use crate::leadership::machine::Store;
use crate::time::{Duration, Instant};

/// Maximum size of the bulk writes in flight, in bytes. A heartbeat waits behind no more than this.
const MAX_IN_FLIGHT_BYTES: usize = 512 * 1024;

/// A bulk write that has not been admitted yet.
#[derive(Debug)]
pub(super) struct BulkWrite {
    pub(super) prefix: Vec<u8>,
    pub(super) bytes: usize,
    pub(super) timeout: Duration,
}

/// The bulk writes of this node. Each is a job, so the limits on jobs apply.
#[derive(Debug, Default)]
pub(super) struct BulkQueue {
    /// In order of arrival, because job IDs increase.
    queued: BTreeMap<JobId, BulkWrite>,
    admitted: BTreeMap<JobId, usize>,
    admitted_bytes: usize,
    /// Since when the store has had no capacity for the first write.
    full_since: Option<Instant>,
    /// The applied index at which that was last checked.
    checked: Option<LogIndex>,
}

impl BulkQueue {
    pub(super) fn push(&mut self, id: JobId, write: BulkWrite) {
        self.queued.insert(id, write);
    }

    pub(super) fn remove(&mut self, id: JobId) {
        self.queued.remove(&id);
        self.admitted_bytes -= self.admitted.remove(&id).unwrap_or(0);
        self.checked = None;
        if self.queued.is_empty() {
            self.full_since = None;
        }
    }

    /// Dequeues the first write, if it may be sent now, and restarts its timeout.
    pub(super) fn admit(&mut self, cx: &mut Context) -> Option<JobId> {
        let first = self.queued.first_entry()?;
        let bytes = self.admitted_bytes + first.get().bytes;
        if bytes > MAX_IN_FLIGHT_BYTES || self.checked == Some(cx.copy.applied) {
            return None;
        }
        if !fits(cx.copy.machine.store(), &first.get().prefix, bytes) {
            self.full_since.get_or_insert(cx.now);
            self.checked = Some(cx.copy.applied);
            return None;
        }
        let (id, write) = first.remove_entry();
        cx.timers.set(Timer::Job(id), cx.now + write.timeout);
        self.admitted.insert(id, write.bytes);
        (self.admitted_bytes, self.full_since) = (bytes, None);
        Some(id)
    }

    /// When a queued write fails for lack of capacity, at the earliest. A write that only waits
    /// for its turn does not fail. `None` if it is not queued.
    pub(super) fn deadline(&self, cx: &Context, id: JobId) -> Option<Instant> {
        let write = self.queued.get(&id)?;
        let since = self
            .full_since
            .filter(|_| !fits(cx.copy.machine.store(), &write.prefix, write.bytes));
        Some(since.unwrap_or(cx.now) + write.timeout.max(cx.timing.heartbeat))
    }
}

/// Whether `bytes` more under `prefix` stay within 7/8 of the capacity that other keys leave.
fn fits(store: &Store, prefix: &[u8], bytes: usize) -> bool {
    // This implies the exact condition, and needs no scan.
    if store.bytes() + bytes <= store.capacity() / 8 * 7 {
        return true;
    }
    let used = store.bytes_under(prefix);
    used + bytes <= (store.capacity() + used - store.bytes()) / 8 * 7
}
