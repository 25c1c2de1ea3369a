//! Finds a key's owner by the partition count of the owners, which a caller's may differ from.

use tiebeam_core::placement::partition;
use tiebeam_wire::Term;

use super::{PARTITIONS, Ring};
use crate::placement::task::SlotHolder;
use crate::term::name::Name;
use crate::util::log::warn;
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;

/// Limits a node's warnings about another count, by ring.
#[derive(Default)]
struct CountWarnings(Mutex<LogThrottle>);

impl Ring {
    /// Returns a key's partition and its last known owner.
    pub(super) fn route(&self, key: &Name) -> (u32, Option<SlotHolder>) {
        let count = self.routing_count().unwrap_or(self.task.slots);
        let partition = partition(key.bytes(), count);
        let owner = self.owner(partition);
        if count != self.task.slots && owner.is_some() {
            self.warn_of_count(count);
        }
        (partition, owner)
    }

    fn routing_count(&self) -> Option<u32> {
        let cluster = &self.task.cluster;
        let counts = cluster.partition_counts(&self.group, published_count)?;
        Some(counts.routing_count(|partition| Some(self.owner(partition)?.pid)))
    }

    fn warn_of_count(&self, count: u32) {
        let name = &self.task.name;
        let own = self.task.slots;
        let warnings = self.task.node().extension::<CountWarnings>();
        if warnings.0.lock().is_due(&name.to_string()) {
            warn!(
                "the ring {name} has {count} partitions on its owners, but {own} here; routing by \
                 their count; use the same `partitions` on all nodes"
            );
        }
    }
}

fn published_count(meta: &Term) -> Option<u32> {
    u32::try_from(meta.as_map()?.get_atom(PARTITIONS)?.as_integer()?).ok()
}
