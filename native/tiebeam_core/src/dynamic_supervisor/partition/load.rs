//! Adopts what the store has: at first, when a previous owner lets go of children, and after an
//! import or a merge.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use super::child::{Child, Process, Record};
use super::mutation::Mutation;
use super::queue::Job;
use super::{Batch, ChildId, DropCause, Notice, Partition, Reply, Spec, Timer};
use crate::dynamic_supervisor::replaces;
use crate::time::Duration;

/// How often the reservation is read while children are reserved. A read takes time in proportion
/// to their number, so the interval grows with it.
const POLL_INTERVAL_PER_CHILD: Duration = Duration::from_millis(2);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Children may stay with a previous owner for good. The interval therefore grows by its initial
/// length after each of this many reads without a change, up to a multiple of that length.
const POLLS_PER_STEP: u64 = 20;
const MAX_POLL_STEPS: u64 = 20;

/// Without voters, a child may appear because another node also owns the partition. Its start is
/// delayed, so that the other node's claim, name or state can arrive.
const MERGE_DELAY: Duration = Duration::from_secs(1);

impl Partition {
    /// Schedules a load of these children, or of all.
    pub(super) fn reload(&mut self, mut ids: Option<Vec<ChildId>>) {
        if self.is_detached() {
            // With voters, nobody else changes the reserved children.
            let is_affected =
                |id: &ChildId| self.settings.eventual && self.children.contains_key(id);
            let ids = ids.get_or_insert_with(|| self.children.keys().cloned().collect());
            ids.retain(is_affected);
            if ids.is_empty() {
                return;
            }
        }
        match (&mut self.stale, ids) {
            (Some(stale), Some(ids)) => {
                for id in ids {
                    match self.children.get_mut(&id) {
                        // A load may be queued ahead of the deletion, which would then hit a
                        // successor that the load has found.
                        Some(child) if child.record == Record::Deleting => {
                            child.needs_reload = true
                        }
                        _ => drop(stale.insert(id)),
                    }
                }
            }
            _ => self.stale = None,
        }
        self.store.push_once(Job::Load);
    }

    /// Whether the store may have a change to this child that has not been loaded.
    pub(super) fn is_stale(&self, id: &ChildId) -> bool {
        let is_listed = self.stale.as_ref().is_none_or(|ids| ids.contains(id));
        (is_listed || self.store.is_loading(id)) && (self.settings.eventual || !self.is_detached())
    }

    pub(super) fn on_loaded(
        &mut self,
        requested: Option<Vec<ChildId>>,
        mut reserved: Vec<ChildId>,
        children: Vec<(ChildId, Spec)>,
        batches: Vec<Batch>,
    ) {
        let unconfirmed = self.check_generations(&children);
        if self.release.is_some() {
            return self.merge_staying(requested, children, &unconfirmed);
        }
        if self.has_mutation(Mutation::IgnoresReservation) {
            reserved.clear();
        }
        let reserved: BTreeSet<_> = reserved.into_iter().collect();
        let mut specs: BTreeMap<_, _> = children.into_iter().collect();
        self.states.replace(batches);
        let ids: BTreeSet<_> = match requested {
            Some(ids) => ids.into_iter().collect(),
            None => {
                let stored = specs.keys().chain(self.states.ids()).chain(&reserved);
                let known = self.children.keys().chain(&self.reserved);
                stored.chain(known).cloned().collect()
            }
        };
        let is_merge = core::mem::replace(&mut self.is_loaded, true) && self.settings.eventual;
        for id in ids {
            let spec = specs.remove(&id);
            let is_known = self.reserved.remove(&id) || self.children.contains_key(&id);
            if is_merge && !is_known && spec.is_some() {
                self.set_timer(Timer::Backoff(id.clone()), MERGE_DELAY);
            }
            let child = self.children.get(&id);
            let is_idle = child.is_none_or(|child| child.process == Process::Idle);
            if unconfirmed.contains(&id) || (is_idle && reserved.contains(&id)) {
                self.reserved.insert(id);
                continue;
            }
            self.merge_spec(&id, spec);
            self.merge_state(&id);
            self.advance(&id);
        }
        self.poll_reservation();
    }

    /// Without voters, a child that stays may have been terminated on the other side of a netsplit.
    fn merge_staying(
        &mut self,
        requested: Option<Vec<ChildId>>,
        loaded: Vec<(ChildId, Spec)>,
        unconfirmed: &BTreeSet<ChildId>,
    ) {
        let mut specs: BTreeMap<_, _> = loaded.into_iter().collect();
        for id in requested.unwrap_or_else(|| self.children.keys().cloned().collect()) {
            let stays = self.children.get(&id).is_some_and(|it| self.stays(it));
            if stays && self.settings.eventual && !unconfirmed.contains(&id) {
                self.reserved.remove(&id);
                self.merge_spec(&id, specs.remove(&id));
            }
        }
    }

    /// After a load, the store applies this partition's writes to the generations that it returned.
    /// A copy of an earlier one may belong to a life that has ended, so the store must confirm it
    /// before any other write, even during a release. Returns those copies.
    fn check_generations(&mut self, loaded: &[(ChildId, Spec)]) -> BTreeSet<ChildId> {
        let mut unconfirmed = BTreeSet::new();
        for (id, stored) in loaded {
            if let Some(child) = self.children.get_mut(id)
                && matches!(child.record, Record::Stored | Record::Deleting)
                && child.spec.generation < stored.generation
            {
                self.store.push_first(Job::Confirm(id.clone()));
                child.later_generation = Some(stored.generation);
                unconfirmed.insert(id.clone());
            }
        }
        unconfirmed
    }

    /// The store has decided whether this node's copy of a child continues.
    pub(super) fn on_restored(&mut self, id: &ChildId, continues: bool) {
        if !continues {
            // The id's later life is a new child here, whose name or state must get time to arrive.
            self.reserved.remove(id);
            self.mark_deleted(id, Record::Stored);
        } else if let Some(child) = self.children.get_mut(id)
            && let Some(generation) = child.later_generation.take()
        {
            child.spec.generation = generation;
        }
        self.reload(Some(vec![id.clone()]));
    }

    /// A start checks whether the child runs elsewhere. A temporary child would be abandoned
    /// instead of started, so it needs another load for that.
    pub(super) fn on_backoff(&mut self, id: &ChildId) {
        let is_stranded = |child: &Child| {
            child.is_single_use()
                && (child.record, child.process) == (Record::Stored, Process::Idle)
        };
        if self.settings.eventual && self.children.get(id).is_some_and(is_stranded) {
            self.reserved.insert(id.clone());
            self.reload(Some(vec![id.clone()]));
        }
        self.advance(id);
    }

    fn merge_spec(&mut self, id: &ChildId, stored: Option<Spec>) {
        let Some(child) = self.children.get_mut(id) else {
            let child = stored.map(|spec| (id.clone(), Child::new(spec, Record::Stored)));
            return self.children.extend(child);
        };
        match stored {
            _ if child.record != Record::Stored => child.needs_reload = true,
            Some(spec) => {
                let failed_on = core::mem::take(&mut child.spec.failed_on);
                child.spec = Spec { failed_on, ..spec };
            }
            None if self.settings.eventual => self.store.push_once(Job::Restore(id.clone())),
            None => self.mark_deleted(id, Record::Stored),
        }
    }

    /// Handles a stored state. Without voters, it may come from a second copy.
    fn merge_state(&mut self, id: &ChildId) {
        let Some(offered) = self.states.latest(id) else {
            // Any parts are those of an unfinished write.
            return self.discard_stored_states(id);
        };
        let Some(child) = self.children.get_mut(id) else {
            if !self.is_stale(id) {
                self.discard_stored_states(id);
            }
            return;
        };
        if child.record != Record::Stored || child.state.as_ref() == Some(offered) {
            return;
        }
        let current = child.age(self.now);
        if current.is_none_or(|age| replaces(offered.age, age)) {
            (child.state, child.is_unsaved) = (Some(offered.clone()), false);
            self.timers.cancel(&Timer::Backoff(id.clone()));
            self.stop(id);
        } else {
            self.discard_stored_states(id);
        }
        if current.is_some() {
            self.notify(id, Notice::StateDropped(DropCause::Conflict));
        }
    }

    pub(super) fn on_reservation_read(&mut self, reserved: Vec<ChildId>) {
        let reserved = reserved.into_iter().collect();
        let released: Vec<_> = self.reserved.difference(&reserved).cloned().collect();
        if released.is_empty() {
            self.idle_polls += 1;
            self.poll_reservation();
            self.forward_again();
        } else {
            self.idle_polls = 0;
            self.reload(Some(released));
        }
    }

    pub(super) fn on_runs_elsewhere(&mut self, id: &ChildId) {
        let Some(child) = self.children.get_mut(id) else {
            return;
        };
        child.process = Process::Idle;
        if child.record == Record::New {
            child.revert_start();
            if let Some((request, _)) = child.caller.take() {
                self.reply(request, id, Reply::NotOwner);
            }
        }
        self.starting.remove(id);
        self.reserved.insert(id.clone());
        self.poll_reservation();
        self.advance(id);
    }

    /// Reads the reservation soon, because a caller misses one of its children.
    pub(super) fn expect_release(&mut self) {
        self.idle_polls = 0;
        self.poll_reservation();
    }

    fn poll_reservation(&mut self) {
        if !self.reserved.is_empty() {
            let interval = POLL_INTERVAL_PER_CHILD.times(self.reserved.len() as u64);
            let interval = interval.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
            let steps = (self.idle_polls / POLLS_PER_STEP).clamp(1, MAX_POLL_STEPS);
            let at = self.now + interval.times(steps);
            self.timers.set_if_earlier(Timer::ReadReservation, at);
        }
    }
}
