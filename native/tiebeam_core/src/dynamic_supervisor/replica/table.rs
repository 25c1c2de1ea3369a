//! The entries of a replica, with their digests and the eviction of tombstones.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use super::absences::Absences;
use super::{Digests, Effect, Entry, MAX_CHILDREN};
use crate::dynamic_supervisor::partition::{Batch, ChildId, Spec};
use crate::hash::siphash;
use crate::time::{Duration, Instant};

/// Maximum number of tombstones, apart from those that an [absent peer](super::absences) needs.
pub(super) const MAX_TOMBSTONES: usize = 100_000;

/// Maximum number of retained tombstones that one check reviews.
const REVIEW_BATCH: usize = 10_000;

/// Number of a partition's most recent tombstones that a repair includes. They cover the children
/// that end during a handshake or a short netsplit.
pub(super) const LATEST_TOMBSTONES: usize = 16;

/// A partition and an id.
pub(super) type Key = (u32, ChildId);

#[derive(Debug)]
struct Row {
    entry: Entry,
    /// The value of `Table::changes` when the entry was stored.
    change: u64,
    /// The same, for the first entry with this id.
    first_change: u64,
    /// The generation that the local owner means by this id.
    known_generation: Option<u64>,
    /// When the entry arrived, unless the local owner wrote it.
    merged: Option<Instant>,
    /// The specification of a child that has ended elsewhere, while a copy may run here.
    last_spec: Option<Box<Spec>>,
}

#[derive(Debug, Default)]
struct Shard {
    rows: BTreeMap<ChildId, Row>,
    /// A hash of each state. A state's batch key is this hash, followed by the child's id.
    states: BTreeMap<ChildId, [u8; 8]>,
    tombstones: usize,
    children_digest: u64,
    full_digest: u64,
}

impl Shard {
    fn toggle_digests(&mut self, entry: &Entry) {
        let digest = entry.digest();
        self.full_digest ^= digest;
        if entry.spec.is_some() {
            self.children_digest ^= digest;
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Table {
    shards: BTreeMap<u32, Shard>,
    /// By `Row::change`, so oldest first.
    tombstones: BTreeMap<u64, Key>,
    /// The older tombstones that an absent peer needs, in the same order.
    retained: BTreeMap<u64, Key>,
    /// Where the review of `retained` continues, after an absence has ended.
    review_from: Option<u64>,
    pub(super) absences: Absences,
    changes: u64,
    children: usize,
}

impl Table {
    pub(super) fn child_count(&self) -> usize {
        self.children
    }

    /// The position of the latest change.
    pub(super) fn position(&self) -> u64 {
        self.changes
    }

    /// The position at which an entry was stored.
    pub(super) fn position_of(&self, (partition, id): &Key) -> Option<u64> {
        Some(self.row(*partition, id)?.change)
    }

    fn row(&self, partition: u32, id: &[u8]) -> Option<&Row> {
        self.shards.get(&partition)?.rows.get(id)
    }

    fn row_mut(&mut self, partition: u32, id: &[u8]) -> Option<&mut Row> {
        self.shards.get_mut(&partition)?.rows.get_mut(id)
    }

    pub(super) fn get(&self, partition: u32, id: &[u8]) -> Option<&Entry> {
        Some(&self.row(partition, id)?.entry)
    }

    pub(super) fn entries(&self, partition: u32) -> impl Iterator<Item = &Entry> {
        let shard = self.shards.get(&partition).into_iter();
        shard.flat_map(|shard| shard.rows.values().map(|row| &row.entry))
    }

    /// Whether a partition may have had more tombstones than a repair includes.
    pub(super) fn has_history(&self, partition: u32) -> bool {
        let shard = self.shards.get(&partition);
        shard.is_some_and(|shard| shard.tombstones >= LATEST_TOMBSTONES)
    }

    pub(super) fn latest_tombstones(&self, partition: u32) -> Vec<Key> {
        let shard = self.shards.get(&partition).into_iter();
        let rows = shard.flat_map(|shard| shard.rows.values());
        let mut tombstones: Vec<_> = rows.filter(|row| row.entry.spec.is_none()).collect();
        tombstones.sort_unstable_by_key(|row| row.change);
        let latest = &tombstones[tombstones.len().saturating_sub(LATEST_TOMBSTONES)..];
        let key = |row: &&Row| (partition, row.entry.id.clone());
        latest.iter().map(key).collect()
    }

    /// Returns a partition's latest tombstones, followed by its children.
    pub(super) fn repair_keys(&self, partition: u32) -> Vec<Key> {
        let children = self.entries(partition).filter(|entry| entry.spec.is_some());
        let mut keys = self.latest_tombstones(partition);
        keys.extend(children.map(|entry| (partition, entry.id.clone())));
        keys
    }

    /// Returns the tombstones from a position on, oldest first, each with its position.
    pub(super) fn tombstones_from(&self, position: u64) -> impl Iterator<Item = (&u64, &Key)> {
        self.tombstones.range(position..)
    }

    /// Makes a tombstone the last to be evicted.
    pub(super) fn renew_tombstone(&mut self, partition: u32, id: &[u8]) {
        let shard = self.shards.get_mut(&partition);
        if let Some(row) = shard.and_then(|shard| shard.rows.get_mut(id))
            && let Some(key) = self.tombstones.remove(&row.change)
        {
            self.changes += 1;
            row.change = self.changes;
            self.tombstones.insert(row.change, key);
        }
    }

    /// Replaces an entry by one that differs only in what it records of earlier lives.
    pub(super) fn amend(&mut self, partition: u32, entry: Entry, effects: &mut Vec<Effect>) {
        if let Some(row) = self.row_mut(partition, &entry.id) {
            effects.push(Effect::Stored(partition, entry.clone()));
            row.entry = entry;
        }
    }

    /// Records that the local owner knows a child's current generation.
    pub(super) fn mark_known(&mut self, partition: u32, id: &[u8]) {
        if let Some(row) = self.row_mut(partition, id) {
            row.known_generation = Some(row.entry.version.generation);
        }
    }

    /// Records that the local owner still has a copy of an earlier generation.
    pub(super) fn mark_outdated(&mut self, partition: u32, id: &[u8], generation: u64) {
        if let Some(row) = self.row_mut(partition, id) {
            row.known_generation = Some(generation);
        }
    }

    /// Whether the local owner's copy, which has this origin, belongs to an earlier life.
    pub(super) fn is_outdated(&self, partition: u32, id: &[u8], origin: Option<u64>) -> bool {
        self.row(partition, id).is_some_and(|row| {
            let follows = |generation| row.entry.follows(generation, origin);
            row.known_generation.is_some_and(follows)
        })
    }

    /// Stores a peer's entry.
    pub(super) fn put_remote(&mut self, partition: u32, entry: Entry, effects: &mut Vec<Effect>) {
        let id = entry.id.clone();
        let row = self.row(partition, &id);
        let may_run_here = row.is_some_and(|row| row.known_generation.is_some());
        let spec = self.spec(partition, &id);
        let spec = spec
            .filter(|_| may_run_here && entry.is_revocable())
            .cloned();
        self.put(partition, entry, effects);
        if let Some(row) = self.row_mut(partition, &id) {
            row.last_spec = spec.map(Box::new);
        }
    }

    /// Returns a child's specification, even if a copy on another node has ended.
    pub(super) fn spec(&self, partition: u32, id: &[u8]) -> Option<&Spec> {
        let row = self.row(partition, id)?;
        row.entry.spec.as_ref().or(row.last_spec.as_deref())
    }

    pub(super) fn mark_merged(&mut self, partition: u32, id: &[u8], now: Instant) {
        if let Some(row) = self.row_mut(partition, id) {
            row.merged = Some(now);
        }
    }

    /// Returns a child's entry and the time of its arrival, unless the local owner wrote it.
    pub(super) fn merged(&self, partition: u32, id: &[u8]) -> Option<(&Entry, Instant)> {
        let row = self.row(partition, id)?;
        Some((&row.entry, row.merged?))
    }

    /// Returns the child that the local owner means by an id, unless it was deleted or replaced.
    pub(super) fn known_child(&self, partition: u32, id: &[u8]) -> Option<&Entry> {
        self.known(partition, id)
            .filter(|entry| entry.spec.is_some())
    }

    /// Like `known_child`, but includes tombstones.
    pub(super) fn known(&self, partition: u32, id: &[u8]) -> Option<&Entry> {
        let row = self.row(partition, id)?;
        let is_replaced = |generation| row.entry.is_successor_of(generation);
        (!row.known_generation.is_some_and(is_replaced)).then_some(&row.entry)
    }

    pub(super) fn put(&mut self, partition: u32, entry: Entry, effects: &mut Vec<Effect>) {
        effects.push(Effect::Stored(partition, entry.clone()));
        let id = entry.id.clone();
        let previous = self.remove(partition, &id);
        let known_generation = previous.as_ref().and_then(|row| row.known_generation);
        self.changes += 1;
        let first_change = previous.map_or(self.changes, |row| row.first_change);
        if entry.spec.is_some() {
            self.children += 1;
        } else {
            self.tombstones
                .insert(self.changes, (partition, id.clone()));
        }
        let shard = self.shards.entry(partition).or_default();
        shard.toggle_digests(&entry);
        shard.tombstones += usize::from(entry.spec.is_none());
        if let Some(state) = &entry.state {
            let hash = siphash(&state.bytes) ^ state.age.map_or(0, Duration::as_micros);
            shard.states.insert(id.clone(), hash.to_be_bytes());
        }
        shard.rows.insert(
            id,
            Row {
                entry,
                change: self.changes,
                first_change,
                known_generation,
                merged: None,
                last_spec: None,
            },
        );
        if self.tombstones.len() > MAX_TOMBSTONES
            && let Some((change, key)) = self.tombstones.pop_first()
        {
            if self.is_needed(&key) {
                self.retained.insert(change, key);
            } else {
                self.evict(key, effects);
            }
        }
        if self.retained.len() > MAX_CHILDREN
            && let Some((_, key)) = self.retained.pop_first()
        {
            self.evict(key, effects);
        }
    }

    fn is_needed(&self, (partition, id): &Key) -> bool {
        let row = self.row(*partition, id);
        row.is_some_and(|row| self.absences.may_have(row.first_change, row.change))
    }

    fn evict(&mut self, (partition, id): Key, effects: &mut Vec<Effect>) {
        self.remove(partition, &id);
        effects.push(Effect::Evicted(partition, id));
    }

    /// Evicts a batch of the retained tombstones whose peers have returned, or are given up.
    pub(super) fn review_retained(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.absences.prune(now) {
            self.review_from = Some(0);
        }
        let Some(from) = self.review_from else {
            return;
        };
        let mut rows = self.retained.range(from..);
        let batch = rows.by_ref().take(REVIEW_BATCH).map(|(_, key)| key);
        let unneeded: Vec<_> = batch.filter(|key| !self.is_needed(key)).cloned().collect();
        self.review_from = rows.next().map(|(change, _)| *change);
        for key in unneeded {
            self.evict(key, effects);
        }
    }

    fn remove(&mut self, partition: u32, id: &[u8]) -> Option<Row> {
        let shard = self.shards.get_mut(&partition)?;
        let row = shard.rows.remove(id)?;
        shard.toggle_digests(&row.entry);
        shard.tombstones -= usize::from(row.entry.spec.is_none());
        shard.states.remove(id);
        self.tombstones.remove(&row.change);
        self.retained.remove(&row.change);
        self.children -= usize::from(row.entry.spec.is_some());
        Some(row)
    }

    /// Returns one batch for each state.
    pub(super) fn batches(&self, partition: u32) -> Vec<Batch> {
        let batch = |(id, hash): (&ChildId, &[u8; 8])| {
            let state = self.get(partition, id)?.state.clone()?;
            Some(Batch::new(
                [&hash[..], id].concat(),
                vec![(id.clone(), state)],
            ))
        };
        let shard = self.shards.get(&partition).into_iter();
        shard
            .flat_map(|shard| &shard.states)
            .filter_map(batch)
            .collect()
    }

    /// Returns the entry that still holds the state of a batch.
    pub(super) fn by_batch_key(&self, partition: u32, key: &[u8]) -> Option<&Entry> {
        let (hash, id) = key.split_first_chunk()?;
        let current = self.shards.get(&partition)?.states.get(id)?;
        self.get(partition, id).filter(|_| current == hash)
    }

    pub(super) fn digests(&self, with_tombstones: bool) -> Digests {
        let digests = self
            .shards
            .iter()
            .map(|(&partition, shard)| match with_tombstones {
                true => (partition, shard.full_digest),
                false => (partition, shard.children_digest),
            });
        Digests::new(
            with_tombstones,
            digests.filter(|(_, digest)| *digest != 0).collect(),
        )
    }

    /// Returns the partitions in which this replica may have something that a peer lacks.
    pub(super) fn differences(&self, theirs: &Digests) -> Vec<u32> {
        let ours = self.digests(theirs.with_tombstones).partitions;
        let is_different =
            |partition: &u32| ours.get(partition) != theirs.partitions.get(partition);
        self.shards.keys().copied().filter(is_different).collect()
    }
}
