//! The states that exceed a batch.
//!
//! They are stored one at a time, and only while no smaller state waits. With voters each takes
//! several writes.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::super::stored_states::part_batch;
use super::super::{Batch, ChildId, DropCause, Partition, StoreRequest, Timer};
use super::{Job, Mutation, ReleaseTimer};
use crate::dynamic_supervisor::parts::{MAX_STATE_BYTES, Part};

#[derive(Debug, Default)]
pub(in super::super) struct LargeStates {
    queued: BTreeSet<ChildId>,
    write: Option<Write>,
    /// The keys of parts that must be deleted.
    abandoned: Vec<Vec<u8>>,
}

/// The state that is being stored, and the index of its next part.
#[derive(Debug)]
struct Write {
    id: ChildId,
    number: u64,
    index: usize,
}

impl Write {
    fn key(&self, index: usize) -> Vec<u8> {
        format!("{:016X}.{index}", self.number).into_bytes()
    }
}

impl LargeStates {
    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    pub(super) fn remove(&mut self, id: &ChildId) {
        self.queued.remove(id);
    }

    pub(in super::super) fn take_abandoned(&mut self) -> Vec<Batch> {
        let keys = self.abandoned.drain(..);
        keys.map(|key| Batch::new(key, Vec::new())).collect()
    }
}

impl Partition {
    /// Takes the next step for a child whose unsaved state has this size.
    pub(super) fn release_large(&mut self, id: &ChildId, bytes: usize) {
        let (Some(release), Some(child)) = (&mut self.release, self.children.get(id)) else {
            return;
        };
        if bytes <= MAX_STATE_BYTES {
            release.large.queued.insert(id.clone());
        } else if release.is_stop() || child.history.failed_starts > 0 {
            self.abandon_large(id);
            self.drop_state(id, DropCause::TooLarge);
        } else {
            self.keep(id);
        }
    }

    /// Queues the next write. No write of a handoff may be in flight.
    pub(super) fn continue_large(&mut self) {
        if let Some(release) = &self.release
            && !release.large.is_empty()
            && release.window.is_idle()
            && !release.needs_flush
            && !self.timers.is_set(&Timer::Release(ReleaseTimer::Save))
        {
            self.store.push_once(Job::SaveLarge);
        }
    }

    pub(in super::super) fn next_large_write(&mut self) -> Option<StoreRequest> {
        let large = &mut self.release.as_mut()?.large;
        let id = large.queued.first()?.clone();
        let write = large.write.get_or_insert_with(|| Write {
            id,
            number: self.random.bits(),
            index: 0,
        });
        let state = self.children.get(&write.id)?.state.as_ref()?;
        let key = write.key(write.index);
        if self.settings.eventual {
            let states = vec![(large.write.take()?.id, state.clone())];
            return Some(StoreRequest::Save(Batch::new(key, states)));
        }
        let part = Part::of(&write.id, write.number, &state.bytes, write.index)?;
        let batch = part_batch(key, &part);
        Some(StoreRequest::SavePart(batch, part.following()))
    }

    pub(in super::super) fn on_part_saved(&mut self, following: usize) {
        let is_last = following == 0 || self.has_mutation(Mutation::SkipsParts);
        self.record_handoff();
        let Some(release) = &mut self.release else {
            return;
        };
        release.is_store_full = false;
        let large = &mut release.large;
        if let Some(write) = large.write.take_if(|_| is_last) {
            self.on_states_saved(&[write.id]);
        } else if let Some(write) = &mut large.write {
            write.index += 1;
        }
    }

    /// Stops storing a child's state, and deletes its parts, including one in flight.
    pub(super) fn abandon_large(&mut self, id: &ChildId) {
        let Some(large) = self.release.as_mut().map(|release| &mut release.large) else {
            return;
        };
        large.remove(id);
        if let Some(write) = large.write.take_if(|write| write.id == *id) {
            let keys = (0..=write.index).map(|index| write.key(index));
            large.abandoned.extend(keys);
            self.store.push_once(Job::DeleteParts);
        }
    }
}
