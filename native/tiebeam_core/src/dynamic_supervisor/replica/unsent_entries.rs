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

/// The whole history, or only its end.
#[derive(Debug, Default)]
pub(super) struct History {
    is_whole: bool,
    /// The position of the next slice among the table's tombstones, or `None` after the last.
    cursor: Option<u64>,
    /// The partitions of which only the latest tombstones are to be sent.
    latest: BTreeSet<u32>,
    keys: VecDeque<Key>,
}

impl History {
    pub(super) fn whole() -> Self {
        Self {
            is_whole: true,
            cursor: Some(0),
            ..Self::default()
        }
    }

    pub(super) fn is_whole(&self) -> bool {
        self.is_whole
    }

    pub(super) fn add_latest(&mut self, partitions: BTreeSet<u32>) {
        if self.cursor.is_none() {
            self.latest.extend(partitions);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.cursor.is_none() && self.latest.is_empty() && self.keys.is_empty()
    }

    pub(super) fn next_keys(&mut self, table: &Table) -> Option<&mut VecDeque<Key>> {
        while self.keys.is_empty() {
            self.keys = match self.cursor {
                Some(cursor) => self.next_slice(cursor, table),
                None => table.latest_tombstones(self.latest.pop_first()?).into(),
            };
        }
        Some(&mut self.keys)
    }

    fn next_slice(&mut self, cursor: u64, table: &Table) -> VecDeque<Key> {
        let mut slice: Vec<_> = table.tombstones_from(cursor).take(HISTORY_SLICE).collect();
        self.cursor = slice.get(HISTORY_SLICE - 1).map(|(change, _)| **change + 1);
        slice.sort_by_key(|(_, key)| key.0);
        slice.into_iter().map(|(_, key)| key.clone()).collect()
    }
}
