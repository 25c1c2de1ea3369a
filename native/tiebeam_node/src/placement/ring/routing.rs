//! Finds a key's owner by the partition count of the owners, which a caller's may differ from.

use std::collections::HashMap;

use tiebeam_core::placement::{MAX_SLOTS, partition};
use tiebeam_wire::{Map, Pid};

use super::{PARTITIONS, Ring};
use crate::placement::task::SlotHolder;
use crate::term::name::Name;
use crate::util::log::warn;
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::{Mutex, RwLock};

/// Maximum number of cached counts. Most are those of exited processes by then, so all are dropped.
const MAX_CACHED: usize = 16_384;

/// The partition counts of the participants that this node has routed to. None can be stale,
/// because a participant keeps its count for as long as its process lives.
#[derive(Default)]
pub(super) struct Counts {
    by_participant: RwLock<HashMap<Pid, u32, foldhash::fast::RandomState>>,
    warnings: Mutex<LogThrottle>,
}

impl Ring {
    /// Returns a key's partition and its last known owner.
    pub(super) fn route(&self, key: &Name) -> (u32, Option<SlotHolder>) {
        let expected = self.partition_for(key);
        let owner = self.owner(expected);
        let count = match &owner {
            Some(owner) => self.count_of(&owner.pid),
            // With fewer partitions, the expected one may not exist.
            None => self.owner(0).and_then(|first| self.count_of(&first.pid)),
        };
        match count {
            Some(count) if count != self.task.slots => {
                self.warn_of_count(count);
                let actual = partition(key.bytes(), count);
                (actual, self.owner(actual))
            }
            _ => (expected, owner),
        }
    }

    fn count_of(&self, participant: &Pid) -> Option<u32> {
        let cached = self.counts.by_participant.read().get(participant).copied();
        cached.or_else(|| {
            let mut participants = self.task.participant_metadata();
            let (pid, meta) = participants.find(|(pid, _)| pid == participant)?;
            let count = published_count(&meta)?;
            let mut cache = self.counts.by_participant.write();
            if cache.len() >= MAX_CACHED {
                cache.clear();
            }
            cache.insert(pid, count);
            Some(count)
        })
    }

    fn warn_of_count(&self, count: u32) {
        let (name, own) = (&self.task.name, self.task.slots);
        if self.counts.warnings.lock().is_due(&name.to_string()) {
            warn!(
                "the ring {name} has {count} partitions on its owners, but {own} here; routing by \
                 their count; use the same `partitions` on all nodes"
            );
        }
    }
}

fn published_count(meta: &Map) -> Option<u32> {
    let count = u32::try_from(meta.get_atom(PARTITIONS)?.as_integer()?).ok()?;
    (1..=MAX_SLOTS as u32).contains(&count).then_some(count)
}
