//! The children that stay on this node when their partition moves for balance.
//!
//! A child stays if it has no handoff, or if [its drain is undone](Effect::TryDrain). The partition
//! moves all the same, so that new children spread, and keeps these children reserved. The owner
//! [forwards](Effect::Forward) their requests. Each stays until it exits, and then restarts on the
//! owner, or until a release that is not for balance.

use alloc::vec::Vec;

use super::super::{ChildId, Effect, Notice, Partition, Release, Timer};
use super::{Child, Job, Mutation, Process, Record, ReleaseTimer};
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
        let reason = self.release.as_ref().map(|release| release.reason);
        reason == Some(Release::Balance) && self.would_stay(child)
    }

    pub(super) fn has_staying(&self) -> bool {
        self.children.values().any(|child| self.stays(child))
    }

    /// Whether the partition has moved, and only runs the children that stay.
    pub fn is_settled(&self) -> bool {
        self.is_detached() && self.children.values().all(|child| self.stays(child))
    }

    /// Whether a move for balance needs a next owner that forwards requests, and there may be none.
    pub(super) fn must_decline(&self) -> bool {
        let is_needed = |child: &Child| {
            let is_temporary = child.is_immovable() && !self.has_mutation(Mutation::MovesTemporary);
            is_temporary || self.would_stay(child)
        };
        (self.has_old_peers || self.peers.is_empty()) && self.children.values().any(is_needed)
    }

    pub(super) fn decline(&mut self, duration: Duration) {
        self.effects.push(Effect::Decline);
        self.set_timer(Timer::Movable, duration);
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
        let child = self.children.get_mut(id);
        let Some(child) = child.filter(|child| child.process == Process::Draining) else {
            return;
        };
        (child.process, child.backlog) = (Process::Running, None);
        if let Some(release) = &mut self.release {
            (child.is_kept, release.may_detach) = (true, true);
        }
        self.on_child_left(id);
        self.advance(id);
    }

    /// Whether a forwarded request for this child is carried out here.
    pub(in super::super) fn serves_staying(&self, id: &ChildId) -> bool {
        let is_served = |child: &Child| {
            (child.record, child.process) == (Record::Stored, Process::Running) && self.stays(child)
        };
        self.is_detached() && !self.is_suspended && self.children.get(id).is_some_and(is_served)
    }

    /// Whether a releasing partition still loads the changes of other replicas.
    pub(in super::super) fn follows_store(&self) -> bool {
        self.settings.eventual && self.has_staying()
    }

    pub(super) fn review_staying(&mut self) {
        self.effects.push(Effect::ReadPeers);
        self.set_release_timer(ReleaseTimer::Review, REVIEW_INTERVAL);
        // A change may have arrived before a child was kept.
        if self.settings.eventual && self.stale.as_ref().is_none_or(|ids| !ids.is_empty()) {
            self.store.push_once(Job::Load);
        }
    }

    /// The release has run out of time, but an exit would kill the children that stay.
    pub(super) fn kill_slow_stops(&mut self) {
        let stopping = self.children.iter();
        let stopping = stopping.filter(|(_, child)| matches!(child.process, Process::Stopping(_)));
        for id in stopping.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.notify(&id, Notice::ShutdownCutShort);
            self.kill(&id);
        }
        if !self.is_settled() {
            self.set_release_timer(ReleaseTimer::Exit, self.plan().store);
        }
    }
}
