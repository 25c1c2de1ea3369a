//! The stored entries that one peer has yet to be sent.
//!
//! A *repair* sends the children and the latest tombstones of the partitions that differ. The
//! *history* is all tombstones, oldest first, so that the peer evicts them in the same order.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::table::{Key, Table};

/// Number of tombstones that are grouped by partition at a time, because a message holds only one
/// partition's.
const HISTORY_SLICE: usize = 8_192;

#[derive(Debug, Default)]
pub(super) struct Repair {
    queued: BTreeSet<u32>,
    /// The partitions that this repair has sent or queued. Digests that the peer computes before it
    /// has received them would otherwise repeat them.
    covered: BTreeSet<u32>,
    /// The rest of the current partition.
    keys: VecDeque<Key>,
}

impl Repair {
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.keys.is_empty()
    }

    pub(super) fn has_covered_any(&self) -> bool {
        !self.covered.is_empty()
    }

    pub(super) fn add(&mut self, partitions: impl IntoIterator<Item = u32>) {
        for partition in partitions {
            if self.covered.insert(partition) {
                self.queued.insert(partition);
            }
        }
    }

    /// Allows the partitions that were sent to be added again.
    pub(super) fn forget_sent(&mut self) {
        self.covered.clone_from(&self.queued);
    }

    /// Returns whether some of the partition was still to be sent.
    pub(super) fn remove(&mut self, partition: u32) -> bool {
        let is_current = self.keys.front().is_some_and(|key| key.0 == partition);
        if is_current {
            self.keys.clear();
        }
        self.queued.remove(&partition) || is_current
    }

    pub(super) fn next_keys(&mut self, table: &Table) -> Option<&mut VecDeque<Key>> {
        while self.keys.is_empty() {
            self.keys = table.repair_keys(self.queued.pop_first()?).into();
        }
        Some(&mut self.keys)
    }
}

#[derive(Debug)]
pub(super) struct History {
    /// The position of the next slice among the table's tombstones, or `None` after the last.
    cursor: Option<u64>,
    keys: VecDeque<Key>,
}

impl History {
    pub(super) fn new() -> Self {
        Self {
            cursor: Some(0),
            keys: VecDeque::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.cursor.is_none() && self.keys.is_empty()
    }

    pub(super) fn next_keys(&mut self, table: &Table) -> Option<&mut VecDeque<Key>> {
        if self.keys.is_empty() {
            let tombstones = table.tombstones_from(self.cursor?);
            let mut slice: Vec<_> = tombstones.take(HISTORY_SLICE).collect();
            self.cursor = slice.get(HISTORY_SLICE - 1).map(|(change, _)| **change + 1);
            slice.sort_by_key(|(_, key)| key.0);
            self.keys = slice.into_iter().map(|(_, key)| key.clone()).collect();
        }
        (!self.keys.is_empty()).then_some(&mut self.keys)
    }
}
