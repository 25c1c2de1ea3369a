//! The children that stay on this node when their partition moves for balance.
//!
//! A child stays if it has no handoff, or if [its drain](Effect::Drain) is declined. The partition
//! moves all the same, so that new children spread, and keeps these children reserved. The owner
//! [forwards](Effect::Forward) their requests. Each stays until it exits, and then restarts on the
//! owner, or until a release that is not optional. Those with a handoff try again, with backoff.
//!
//! In a drain too, the children stay while the store has no room for their states.

use alloc::vec::Vec;

use super::super::{ChildId, Effect, Notice, Partition, Timer};
use super::{Child, Job, Mutation, Process, Record, ReleaseTimer};
use crate::placement::retry_delay;
use crate::time::Duration;

/// How often a partition checks whether it can move after all, or its children may still stay.
pub(super) const REVIEW_INTERVAL: Duration = Duration::from_secs(5);

impl Partition {
    /// Whether a move for balance must not stop this child's process.
    fn would_stay(&self, child: &Child) -> bool {
        let is_stateless = match child.is_single_use() {
            true => child.is_stateless && !self.has_mutation(Mutation::MovesTemporary),
            false => child.is_stateless && !self.settings.moves_stateless,
        };
        let is_running = matches!(child.process, Process::Starting | Process::Running);
        is_running && (is_stateless || child.is_kept)
    }

    pub(in super::super) fn stays(&self, child: &Child) -> bool {
        let release = self.release.as_ref();
        release.is_some_and(|it| it.is_optional || child.is_kept) && self.would_stay(child)
    }

    pub(super) fn has_staying(&self) -> bool {
        self.children.values().any(|child| self.stays(child))
    }

    /// Whether the partition has moved, and only runs the children that stay.
    pub fn is_settled(&self) -> bool {
        let is_optional = self.release.as_ref().is_some_and(|it| it.is_optional);
        is_optional && self.is_detached() && self.children.values().all(|child| self.stays(child))
    }

    /// Whether a move for balance needs a next owner that forwards requests, and there may be none.
    pub(super) fn must_decline(&self) -> bool {
        let is_needed = |child: &Child| {
            let is_temporary = child.is_immovable() && !self.has_mutation(Mutation::MovesTemporary);
            is_temporary || self.would_stay(child)
        };
        self.peers.is_empty() && self.children.values().any(is_needed)
    }

    pub(super) fn decline(&mut self) {
        self.effects.push(Effect::Decline);
        self.set_timer(Timer::Movable, REVIEW_INTERVAL);
    }

    /// Undoes a release that has not detached. No write may be in flight.
    pub(super) fn cancel_release(&mut self) {
        (self.release, self.is_loaded) = (None, false);
        self.decline();
        self.reload(None);
        self.children.values_mut().for_each(|it| it.is_kept = false);
        for id in self.children.keys().cloned().collect::<Vec<_>>() {
            self.admit(&id);
        }
        self.advance_all();
    }

    /// Lets a held child serve again, unless the store has its state.
    pub(in super::super) fn admit(&mut self, id: &ChildId) {
        if let Some(child) = self.children.get_mut(id)
            && (child.record, child.process) == (Record::Stored, Process::Drained)
            && child.is_unsaved
            && !self.is_suspended
        {
            child.process = Process::Resuming;
            self.effects.push(Effect::Admit(id.clone()));
        }
    }

    pub(in super::super) fn check_movable(&mut self) {
        if self.must_decline() {
            self.effects.push(Effect::ReadPeers);
            self.set_timer(Timer::Movable, REVIEW_INTERVAL);
        } else {
            self.effects.push(Effect::Movable);
        }
    }

    pub(in super::super) fn on_kept(&mut self, id: &ChildId) {
        let Some(child) = self.children.get_mut(id) else {
            return;
        };
        match child.process {
            Process::Draining => {}
            Process::Resuming => {
                (child.state, child.is_unsaved, child.has_handoff) = (None, false, true);
            }
            _ => return,
        }
        child.process = Process::Running;
        // Otherwise the drain has become more urgent since, and is repeated.
        if self.release.as_ref().is_some_and(|it| it.is_optional) {
            self.keep(id);
        }
        self.on_child_left(id);
        self.advance(id);
    }

    /// Lets a child stay until the next attempt. No write of its state may be in flight, or the
    /// store could end up with the outdated state of a running child.
    pub(super) fn keep(&mut self, id: &ChildId) {
        let (Some(release), Some(child)) = (&mut self.release, self.children.get_mut(id)) else {
            return;
        };
        child.is_kept = true;
        let delay = retry_delay(release.retries, release.is_optional);
        release.retry_at.get_or_insert(self.now + delay);
        let (process, is_stored) = (child.process, child.record == Record::Stored);
        if child.is_unsaved && is_stored && matches!(process, Process::Drained | Process::Idle) {
            self.on_child_left(id);
            self.notify(id, Notice::MovePostponed);
            match process {
                Process::Idle => self.start(id),
                _ => self.admit(id),
            }
        }
    }

    /// Whether a forwarded request for this child is carried out here, because its move may take
    /// any time.
    pub(in super::super) fn serves_reserved(&self, id: &ChildId) -> bool {
        let (Some(release), Some(child)) = (&self.release, self.children.get(id)) else {
            return false;
        };
        let may_stay = match child.process {
            Process::Running => self.stays(child),
            Process::Draining => !release.is_optional && release.window.is_slow(id),
            _ => false,
        };
        may_stay
            && !release.is_stop()
            && child.record == Record::Stored
            && self.is_detached()
            && !self.is_suspended
    }

    /// Whether a releasing partition still loads the changes of other replicas.
    pub(in super::super) fn follows_store(&self) -> bool {
        self.settings.eventual && self.has_staying()
    }

    pub(super) fn review_staying(&mut self) {
        let Some(release) = &mut self.release else {
            return;
        };
        let may_settle = release.is_optional && release.reservation.is_some();
        if release.retry_at.take_if(|at| self.now >= *at).is_some() {
            release.retries = release.retries.saturating_add(1);
            self.children.values_mut().for_each(|it| it.is_kept = false);
            self.set_release_timer(ReleaseTimer::AbortStarts, self.patience().divided(5));
            self.advance_all();
        }
        if !may_settle {
            return;
        }
        self.effects.push(Effect::ReadPeers);
        // A change may have arrived before a child was kept.
        if self.settings.eventual && self.stale.as_ref().is_none_or(|ids| !ids.is_empty()) {
            self.store.push_once(Job::Load);
        }
    }
}
