//! Purges: the removal of a departed owner's rows from the driver's table.
//!
//! To the registry, the rows are gone as soon as their replica is hidden. The driver needs their
//! keys to delete them without a scan, and listing a million keys would outlast a lease. A large
//! replica is therefore listed one batch per wake-up, while it may change, return or be retired.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::Registry;
use super::change::{Change, Departure};
use super::items::Items;
use super::key::{Key, What};
use super::replica::Slot;
use crate::identity::NodeName;
use crate::ready::Ready;

/// Maximum number of keys in a [`Change::Purged`], in multiples of `Limits::work_per_step`. It is
/// smaller than a batch, because a netsplit can purge many nodes in one step.
const IMMEDIATE_FACTOR: usize = 2;

/// Number of keys listed per wake-up, in multiples of `Limits::work_per_step`. By default, a driver
/// deletes that many rows in a few milliseconds.
const BATCH_FACTOR: usize = 8;

/// Keys for a [`Change::Purged`] that had none. The driver deletes those of the rows that belong to
/// `node`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgeBatch {
    /// The purged owner.
    pub node: NodeName,
    /// Excludes the rows that the node has added since its return.
    pub keys: Vec<Key>,
    /// Whether this batch completes a purge.
    pub is_last: bool,
}

/// The unfinished purges.
#[derive(Debug, Default)]
pub(super) struct Purges {
    /// They take turns, so that a large one does not delay the others.
    queue: VecDeque<Purge>,
    /// Batches that the driver has not taken yet.
    batches: Vec<PurgeBatch>,
}

#[derive(Debug)]
struct Purge {
    slot: Slot,
    node: NodeName,
    /// The last key listed.
    up_to: Option<Key>,
}

impl Purges {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Lists the key of an item that was removed from its replica before a purge reached it.
    pub(super) fn item_removed(&mut self, slot: Slot, key: &Key) {
        let is_unlisted = |purge: &&Purge| purge.slot == slot && purge.up_to.as_ref() < Some(key);
        let Some(Purge { node, .. }) = self.queue.iter().find(is_unlisted) else {
            return;
        };
        match self.batches.last_mut() {
            Some(batch) if batch.node == *node => batch.keys.push(key.clone()),
            _ => self.batches.push(PurgeBatch {
                node: node.clone(),
                keys: Vec::from([key.clone()]),
                is_last: false,
            }),
        }
    }
}

impl Registry {
    /// Moves the next keys of large purges to `ready`. Call it last, because the keys of rows that
    /// have returned since are left out.
    pub(crate) fn drain_purges(&mut self, ready: &mut Ready) {
        let mut batches = core::mem::take(&mut self.purges.batches);
        for batch in &mut batches {
            if let Some(slot) = self.peers.get(&batch.node).and_then(|peer| peer.slot) {
                batch.keys.retain(|key| !self.has_row_of(slot, key));
            }
        }
        ready.purge_batches.append(&mut batches);
    }

    /// Whether a purge has further batches.
    pub(crate) fn is_purging(&self) -> bool {
        !self.purges.is_empty()
    }

    fn has_row_of(&self, slot: Slot, key: &Key) -> bool {
        let replica = self.replicas.get(&slot);
        replica.is_some_and(|replica| replica.is_visible(key) && replica.items.seq(key).is_some())
            && (key.what() == What::Member || self.row(key).is_some_and(|row| row.0 == slot))
    }

    pub(super) fn purge_batch_size(&self) -> usize {
        self.limits.work_per_step.saturating_mul(BATCH_FACTOR)
    }

    /// Reports that a replica's rows are gone, with their keys if there are few.
    pub(super) fn start_purge(&mut self, slot: Slot, departure: Departure, ready: &mut Ready) {
        let replica = self.replicas.get(&slot);
        let Some(replica) = replica.filter(|replica| replica.items.len() > 0) else {
            return;
        };
        let max_keys = self.limits.work_per_step.saturating_mul(IMMEDIATE_FACTOR);
        let keys = if replica.items.len() <= max_keys {
            replica.items.keys_after(None).collect()
        } else {
            self.purges.queue.push_back(Purge {
                slot,
                node: replica.node.clone(),
                up_to: None,
            });
            Vec::new()
        };
        ready.names.push(Change::Purged {
            node: replica.node.clone(),
            creation: replica.instance_id.creation,
            departure,
            keys,
        });
    }

    /// Lists one batch of the purge whose turn it is.
    pub(super) fn continue_purge(&mut self) {
        let Some(mut purge) = self.purges.queue.pop_front() else {
            return;
        };
        let size = self.purge_batch_size();
        let items = self.items_of(purge.slot).into_iter();
        let keys = items.flat_map(|items| items.keys_after(purge.up_to.as_ref()));
        let keys: Vec<_> = keys.take(size).collect();
        let is_last = keys.len() < size;
        purge.up_to = keys.last().cloned();
        self.purges.batches.push(PurgeBatch {
            node: purge.node.clone(),
            keys,
            is_last,
        });
        if !is_last {
            self.purges.queue.push_back(purge);
        }
    }

    /// The items of a current or retired replica.
    fn items_of(&self, slot: Slot) -> Option<&Items> {
        if let Some(replica) = self.replicas.get(&slot) {
            return Some(&replica.items);
        }
        let (_, items) = self.retired.iter().find(|(other, _)| *other == slot)?;
        Some(items)
    }
}
