//! Admission of bulk writes, which must neither starve other commands nor fill the store.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::jobs::JobId;
use crate::raft::fsm::Store;
use crate::raft::group::Timer;
use crate::raft::group::api::position::LogIndex;
use crate::raft::group::state::context::Context;
use crate::time::{Duration, Instant};

/// Maximum size of the bulk writes in flight, in bytes. A heartbeat waits behind no more than this.
const MAX_IN_FLIGHT_BYTES: usize = 512 * 1024;

/// A bulk write that has not been admitted yet.
#[derive(Debug)]
pub(super) struct BulkWrite {
    pub(super) prefix: Vec<u8>,
    pub(super) bytes: usize,
    /// The size of the later parts of the same value.
    pub(super) following: usize,
    pub(super) fills: bool,
    pub(super) timeout: Duration,
}

/// The bulk writes of this node. Each is a job, so the limits on jobs apply.
#[derive(Debug, Default)]
pub(super) struct BulkQueue {
    queued: BTreeMap<JobId, BulkWrite>,
    /// By `following`, then in order of arrival, because job IDs increase.
    order: BTreeSet<(usize, JobId)>,
    admitted: BTreeMap<JobId, usize>,
    admitted_bytes: usize,
    /// Since when the store has had no capacity for the first write.
    full_since: Option<Instant>,
    /// The applied index at which that was last checked.
    checked: Option<LogIndex>,
}

impl BulkQueue {
    pub(super) fn push(&mut self, id: JobId, write: BulkWrite) {
        let position = (write.following, id);
        if self.order.first().is_some_and(|first| position < *first) {
            self.checked = None;
        }
        self.order.insert(position);
        self.queued.insert(id, write);
    }

    pub(super) fn remove(&mut self, id: JobId) {
        self.dequeue(id);
        self.admitted_bytes -= self.admitted.remove(&id).unwrap_or(0);
        self.checked = None;
        if self.order.first().is_none_or(|first| first.0 > 0) {
            self.full_since = None;
        }
    }

    fn dequeue(&mut self, id: JobId) -> Option<BulkWrite> {
        let write = self.queued.remove(&id)?;
        self.order.remove(&(write.following, id));
        Some(write)
    }

    /// Dequeues the first write, if it may be sent now, and restarts its timeout.
    pub(super) fn admit(&mut self, cx: &mut Context) -> Option<JobId> {
        let &(_, id) = self.order.first()?;
        let first = self.queued.get(&id)?;
        let bytes = self.admitted_bytes + first.bytes;
        if bytes > MAX_IN_FLIGHT_BYTES || self.checked == Some(cx.copy.applied) {
            return None;
        }
        if !first.fits(cx.copy.machine.store(), self.admitted_bytes) {
            if first.following == 0 {
                self.full_since.get_or_insert(cx.now);
            }
            self.checked = Some(cx.copy.applied);
            return None;
        }
        let write = self.dequeue(id)?;
        cx.timers.set(Timer::Job(id), cx.now + write.timeout);
        self.admitted.insert(id, write.bytes);
        (self.admitted_bytes, self.full_since) = (bytes, None);
        Some(id)
    }

    /// When a queued write fails for lack of capacity, at the earliest. A write that only waits
    /// for its turn does not fail, unless parts follow it: their writer may have something more
    /// urgent. `None` if it is not queued.
    pub(super) fn deadline(&self, cx: &Context, id: JobId) -> Option<Instant> {
        let write = self.queued.get(&id)?;
        if write.following > 0 {
            return Some(cx.now);
        }
        let store = cx.copy.machine.store();
        let since = self.full_since.filter(|_| !write.fits(store, 0));
        Some(since.unwrap_or(cx.now) + write.timeout.max(cx.timing.heartbeat))
    }
}

impl BulkWrite {
    /// Whether the keys under the prefix stay within their share of the capacity that other keys
    /// leave: 7/8, or half for a value in parts, unless the write may fill the store.
    fn fits(&self, store: &Store, in_flight: usize) -> bool {
        let eighths = match self.following {
            _ if self.fills => 8,
            0 => 7,
            _ => 4,
        };
        let bytes = in_flight + self.bytes + self.following.min(store.capacity());
        // This implies the exact condition, and needs no scan.
        if store.bytes() + bytes <= store.capacity() / 8 * eighths {
            return true;
        }
        let used = store.bytes_under(&self.prefix);
        used + bytes <= (store.capacity() + used - store.bytes()) / 8 * eighths
    }
}
