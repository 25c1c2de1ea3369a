//! A partition's copy of the handoff states in its store.
//!
//! Each [part](crate::dynamic_supervisor::parts) of a large state is a batch, in the guise of
//! the state of a child that does not exist.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use super::{Batch, ChildId, State};
use crate::dynamic_supervisor::parts::{Part, join};

type BatchKey = Vec<u8>;

/// The id under which parts are stored: a binary, in the external term format.
const PART_ID: &[u8] = b"\x83m\0\0\0\x0d$tiebeam_part";

/// What surrounds a part and its length, in the external term format: a list of one binary.
const PART_PREFIX: &[u8] = b"\x83l\0\0\0\x01m";
const PART_SUFFIX: &[u8] = b"j";

pub(super) fn part_batch(key: BatchKey, part: &Part<'_>) -> Batch {
    let bytes = part.encode();
    let length = (bytes.len() as u32).to_be_bytes();
    let term = [PART_PREFIX, &length, &bytes, PART_SUFFIX].concat();
    Batch::new(key, vec![(PART_ID.into(), State::new(term.into(), None))])
}

fn part_of(batch: &Batch) -> Option<Part<'_>> {
    let (_, state) = batch.states.first().filter(|(id, _)| **id == *PART_ID)?;
    let (_length, rest) = (state.bytes.strip_prefix(PART_PREFIX)?).split_first_chunk::<4>()?;
    Part::decode(rest.strip_suffix(PART_SUFFIX)?)
}

#[derive(Debug, Default)]
pub(super) struct StoredStates {
    /// Each child's states, oldest first.
    live: BTreeMap<ChildId, Vec<(BatchKey, State)>>,
    /// The batches with parts of each child's states, complete or not.
    parts: BTreeMap<ChildId, Vec<BatchKey>>,
    /// The states that have yet to be removed from the store.
    obsolete: BTreeMap<BatchKey, BTreeSet<ChildId>>,
}

impl StoredStates {
    pub(super) fn replace(&mut self, batches: Vec<Batch>) {
        self.live.clear();
        self.parts.clear();
        let mut writes: BTreeMap<_, Vec<Part<'_>>> = BTreeMap::new();
        for batch in &batches {
            let obsolete = self.obsolete.get(&batch.key);
            let Some(part) = part_of(batch) else {
                for (id, state) in &batch.states {
                    if !obsolete.is_some_and(|ids| ids.contains(id)) {
                        let states = self.live.entry(id.clone()).or_default();
                        states.push((batch.key.clone(), state.clone()));
                    }
                }
                continue;
            };
            if obsolete.is_some() {
                continue;
            }
            let keys = self.parts.entry(part.owner.into()).or_default();
            keys.push(batch.key.clone());
            let parts = writes.entry((part.owner, part.write)).or_default();
            parts.push(part);
            if let Some(bytes) = join(parts) {
                let states = self.live.entry(part.owner.into()).or_default();
                states.push((batch.key.clone(), State::new(bytes.into(), None)));
            }
        }
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &ChildId> {
        self.live.keys().chain(self.parts.keys())
    }

    pub(super) fn latest(&self, id: &ChildId) -> Option<&State> {
        self.live.get(id)?.last().map(|(_, state)| state)
    }

    /// Marks a child's states as obsolete. Returns whether it had any.
    pub(super) fn discard(&mut self, id: &ChildId) -> bool {
        let mut keys = self.parts.remove(id).unwrap_or_default();
        let states = self.live.remove(id).into_iter().flatten();
        keys.extend(states.map(|(key, _)| key));
        for key in &keys {
            let ids = self.obsolete.entry(key.clone()).or_default();
            ids.insert(id.clone());
        }
        !keys.is_empty()
    }

    pub(super) fn has_obsolete(&self) -> bool {
        !self.obsolete.is_empty()
    }

    /// Returns what remains of each batch with obsolete states.
    pub(super) fn take_pruned(&mut self) -> Vec<Batch> {
        let keys = core::mem::take(&mut self.obsolete).into_keys();
        let mut pruned: BTreeMap<_, _> = keys.map(|key| (key, Vec::new())).collect();
        for (id, states) in &self.live {
            for (key, state) in states {
                if let Some(batch) = pruned.get_mut(key) {
                    batch.push((id.clone(), state.clone()));
                }
            }
        }
        let batches = pruned.into_iter();
        batches.map(|(key, rest)| Batch::new(key, rest)).collect()
    }
}
