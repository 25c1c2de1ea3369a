//! A partition's copy of the handoff states in its store.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::{Batch, ChildId, State};

type BatchKey = Vec<u8>;

#[derive(Debug, Default)]
pub(super) struct StoredStates {
    /// Each child's states, oldest first.
    live: BTreeMap<ChildId, Vec<(BatchKey, State)>>,
    /// The states that have yet to be removed from the store.
    obsolete: BTreeMap<BatchKey, BTreeSet<ChildId>>,
}

impl StoredStates {
    pub(super) fn replace(&mut self, batches: Vec<Batch>) {
        self.live.clear();
        for Batch { key, states } in batches {
            let obsolete = self.obsolete.get(&key);
            for (id, state) in states {
                if !obsolete.is_some_and(|ids| ids.contains(&id)) {
                    self.live.entry(id).or_default().push((key.clone(), state));
                }
            }
        }
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &ChildId> {
        self.live.keys()
    }

    pub(super) fn latest(&self, id: &ChildId) -> Option<&State> {
        self.live.get(id)?.last().map(|(_, state)| state)
    }

    /// Marks a child's states as obsolete. Returns whether it had any.
    pub(super) fn discard(&mut self, id: &ChildId) -> bool {
        let Some(states) = self.live.remove(id) else {
            return false;
        };
        for (key, _) in states {
            self.obsolete.entry(key).or_default().insert(id.clone());
        }
        true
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
