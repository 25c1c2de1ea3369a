//! A partition's graceful release, and its exit.
//!
//! Each child is drained, its state is stored, and it is stopped. If that takes longer than
//! [`DETACH_DELAY`], the partition *reserves* the remaining children and gives up its claim. The
//! next owner starts all others, and each reserved child as soon as it is off the list. A busy
//! child therefore delays only itself, even if it calls a neighbour, and the store never has to
//! hold all states at once.
//!
//! Children move in batches. Each costs three writes: its states, the shorter list, and the next
//! owner's deletion of the states.
//!
//! | file | rules |
//! |---|---|
//! | `window`, `turn` | how many children drain at a time, in a partition and on a node |
//! | `stay` | the children that do not move for balance |
//! | `large` | the states that exceed a batch |
//! | `full_store` | the states that do not fit |

mod full_store;
mod large;
mod stay;
mod turn;
mod window;

use alloc::format;
use alloc::vec::Vec;

use super::casts::Casts;
use super::child::{Child, Process, Record};
use super::mutation::Mutation;
use super::queue::{Job, RETRY_DELAY};
use super::{Batch, ChildId, DropCause, Effect, Notice, Partition, Release, Reply, Timer};
use crate::dynamic_supervisor::ReleasePlan;
use crate::dynamic_supervisor::parts::PART_BYTES;
use crate::time::{Duration, Instant};
use large::LargeStates;
use stay::REVIEW_INTERVAL;
use turn::Turn;
use window::Window;

/// How long a release may take before it uses a reservation, which costs additional writes.
const DETACH_DELAY: Duration = Duration::from_millis(100);

/// How often an overdue release checks whether it still waits for a child or for the store.
const SHUTDOWN_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Releasing {
    reason: Release,
    /// When the release got its current reason.
    began: Instant,
    window: Window,
    pub(super) large: LargeStates,
    turn: Turn,
    /// Whether to reserve the remaining children, which all participants must respect.
    may_detach: bool,
    is_paced: bool,
    /// Whether a child has proved to be busy for long, and not only slow to drain under load.
    has_busy: bool,
    /// The number of children in the reservation, once it is held.
    reservation: Option<usize>,
    has_saved: bool,
    /// Without voters, whether the next owner may still lack acknowledged writes.
    needs_flush: bool,
    is_store_full: bool,
    /// Whether children have restarted here for lack of room, and no state was stored since.
    is_postponed: bool,
    /// Without voters, whether another node owns the partition too.
    is_lost: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReleaseTimer {
    AbortStarts,
    /// The partition has waited long enough for its turn.
    Turn,
    /// While set, delays the reservation.
    Reserve,
    /// While set, delays the next batch.
    Save,
    /// While set, delays the next part.
    SavePart,
    /// Checks whether the children that stay may continue to.
    Review,
    /// While set, a postponed release drains no child.
    Probe,
    Skip(ChildId),
    Busy(ChildId),
    /// The handoff makes no progress, so the remaining children must stop while there is time.
    Unpace,
    Exit,
}

impl Partition {
    pub(super) fn on_release(&mut self, reason: Release) {
        if reason == Release::Shutdown && self.awaits_room() {
            self.end_postponement();
        }
        if self.release.is_some() {
            return self.escalate_release(reason);
        }
        if reason == Release::Balance && self.must_decline() {
            return self.decline(REVIEW_INTERVAL);
        }
        let may_detach = !self.peers.is_empty() && !self.has_mutation(Mutation::NeverDetaches);
        self.release = Some(Releasing {
            reason,
            began: self.now,
            window: Window::default(),
            large: LargeStates::new(self.now),
            turn: Turn::None,
            may_detach,
            is_paced: may_detach,
            has_busy: false,
            reservation: None,
            has_saved: false,
            needs_flush: self.settings.eventual,
            is_store_full: false,
            is_postponed: false,
            is_lost: false,
        });
        self.timers.cancel(&Timer::Movable);
        self.set_release_timer(ReleaseTimer::Reserve, DETACH_DELAY);
        self.restart_release_timers();
        self.request_turn();
        self.refuse_waiting();
        self.advance_all();
    }

    fn escalate_release(&mut self, reason: Release) {
        let had_staying = self.has_staying();
        let is_new = |it: &&mut Releasing| it.reason != reason && it.reason != Release::Shutdown;
        let release = self.release.as_mut().filter(is_new);
        let Some(release) = release.filter(|_| reason != Release::Balance) else {
            return;
        };
        (release.reason, release.began) = (reason, self.now);
        if had_staying {
            release.is_paced = release.may_detach;
            self.restart_release_timers();
            self.advance_all();
        }
        let deadline = self.now + self.plan().store;
        let timer = Timer::Release(ReleaseTimer::Exit);
        self.timers.set_if_earlier(timer, deadline);
    }

    /// With voters, another node may be about to start the children. Without, it already runs
    /// copies, and the states compete by age.
    pub(super) fn on_lost(&mut self) {
        if !self.settings.eventual {
            return self.exit(DropCause::Lost);
        }
        self.on_release(Release::Move);
        if let Some(release) = &mut self.release {
            release.is_lost = true;
        }
        // Whatever a duplicate does meanwhile would be lost.
        self.on_turn();
    }

    pub(super) fn has_lost(&self) -> bool {
        self.release.as_ref().is_some_and(|release| release.is_lost)
    }

    pub(super) fn is_detached(&self) -> bool {
        let release = self.release.as_ref();
        release.is_some_and(|release| release.reservation.is_some())
    }

    pub(super) fn is_immovable(&self) -> bool {
        self.children.values().any(Child::is_immovable)
            && !self.has_mutation(Mutation::MovesTemporary)
    }

    // ---- children

    /// Takes the next step for a stored child.
    pub(super) fn release_child(&mut self, id: &ChildId) {
        let stays = self.children.get(id).is_some_and(|it| self.stays(it));
        let (Some(release), Some(child)) = (&mut self.release, self.children.get(id)) else {
            return;
        };
        match child.process {
            Process::Running if !stays => return release.window.enqueue(id, child.has_handoff),
            Process::Starting | Process::Running | Process::Draining => return,
            _ => release.window.finish_drain(id),
        }
        let unsaved = child.state.as_ref().filter(|_| child.is_unsaved);
        match unsaved.map(|state| state.bytes.len()) {
            Some(bytes) if bytes > PART_BYTES => self.release_large(id, bytes),
            Some(bytes) => release.window.add_state(id, bytes),
            None => {}
        }
        let Some(child) = self.children.get(id) else {
            return;
        };
        match child.process {
            // Without voters, only its name keeps the next owner from starting it without a state.
            Process::Drained if !(self.settings.eventual && child.is_unsaved) => self.stop(id),
            Process::Idle if child.casts == Casts::Waiting && self.is_suspended => {}
            Process::Idle if child.casts == Casts::Waiting => self.start(id),
            Process::Idle if !child.is_unsaved && !child.needs_update => self.forget(id),
            _ => {}
        }
    }

    pub(super) fn on_child_left(&mut self, id: &ChildId) {
        self.abandon_large(id);
        if let Some(release) = &mut self.release {
            release.window.remove(id);
            for timer in [ReleaseTimer::Skip, ReleaseTimer::Busy] {
                self.timers.cancel(&Timer::Release(timer(id.clone())));
            }
        }
    }

    /// Drains the next children, and queues the writes that are due. Starts come first: one may
    /// depend on a neighbour, and its state must be pruned before the next owner loads.
    pub(super) fn continue_release(&mut self) {
        if self.is_suspended || !self.starting.is_empty() {
            return;
        }
        while self.may_drain()
            && !self.awaits_turn()
            && let Some(release) = &mut self.release
            && let Some(id) = release.admit(self.now, self.settings.release_timeout)
        {
            match self.children.get_mut(&id) {
                Some(child) if child.process == Process::Running => {
                    child.process = Process::Draining;
                    let skip_delay = release.window.skip_delay();
                    self.drain(id, skip_delay);
                }
                _ => release.window.finish_drain(&id),
            }
        }
        self.end_turn_if_done();
        // A write in flight may already cover the changes.
        if !self.store.is_handing_off() {
            self.queue_release_writes();
            self.continue_large();
        }
    }

    fn queue_release_writes(&mut self) {
        let Some(release) = &self.release else {
            return;
        };
        let (window, count) = (&release.window, self.children.len());
        let is_due = |timer| !self.timers.is_set(&Timer::Release(timer));
        let may_reserve = release.may_detach && is_due(ReleaseTimer::Reserve);
        let needs_reserve = may_reserve && release.reservation != Some(count);
        let needs_save =
            (window.has_unsaved() || release.needs_flush) && is_due(ReleaseTimer::Save);
        // Until the partition detaches, no node accepts its requests.
        let is_urgent = may_reserve && release.reservation.is_none();
        let left = release.reservation.unwrap_or(0).saturating_sub(count);
        let is_list_complete = window.is_complete(left);
        let is_batch_complete = window.has_complete_batch() || release.is_store_full;
        // Each stored batch is followed by an update of the list.
        let awaits_batch = needs_save && !release.is_store_full;
        if needs_reserve && (is_urgent || !awaits_batch) {
            self.push_batched(Job::Reserve, is_urgent || is_list_complete);
        }
        if awaits_batch {
            self.timers.cancel(&Timer::Flush(Job::Reserve));
        }
        if needs_save {
            self.push_batched(Job::Save, is_urgent || is_batch_complete);
        }
    }

    fn drain(&mut self, id: ChildId, skip_delay: Duration) {
        let plan = self.plan();
        self.set_release_timer(ReleaseTimer::Skip(id.clone()), skip_delay);
        self.set_release_timer(ReleaseTimer::Busy(id.clone()), plan.states);
        let is_optional = self.release.as_ref().map(|it| it.reason) == Some(Release::Balance);
        self.effects
            .push(match is_optional && self.children[&id].has_handoff {
                true => Effect::TryDrain(id, plan.trial),
                false => Effect::Drain(id, plan.replies),
            });
        self.record_progress();
    }

    /// A child whose mailbox shrinks gets more time, within the limit of the whole release.
    pub(super) fn on_backlog(&mut self, id: &ChildId, messages: usize) {
        let plan = self.plan();
        let child = self.children.get_mut(id);
        let child = child.filter(|child| child.process == Process::Draining);
        let (Some(release), Some(child)) = (&mut self.release, child) else {
            return;
        };
        let previous = child.backlog.replace(messages);
        let busy = Timer::Release(ReleaseTimer::Busy(id.clone()));
        let until = (self.now + plan.states).min(release.began + plan.backlogs);
        if previous.is_some_and(|previous| messages < previous)
            && self.timers.at(&busy).is_some_and(|at| at < until)
        {
            release.has_busy |= self.now.since(release.began) >= plan.states;
            self.timers.set(busy, until);
            self.set_release_timer(ReleaseTimer::Exit, plan.store);
        }
    }

    // ---- states

    pub(super) fn next_batch(&mut self) -> Option<Batch> {
        let release = self.release.as_ref()?;
        let ids = release.window.batch().into_iter();
        let with_state = |id| Some((ChildId::clone(&id), self.children.get(&id)?.state.clone()?));
        let states: Vec<_> = ids.filter_map(with_state).collect();
        let key = format!("{:016X}", self.random.bits()).into_bytes();
        (!states.is_empty() || release.needs_flush).then(|| Batch::new(key, states))
    }

    pub(super) fn on_saved(&mut self, batch: &Batch) {
        let ids: Vec<_> = batch.states.iter().map(|(id, _)| id.clone()).collect();
        self.on_states_saved(&ids);
    }

    fn on_states_saved(&mut self, ids: &[ChildId]) {
        let Some(release) = &mut self.release else {
            return;
        };
        (release.has_saved, release.is_store_full) = (true, false);
        release.needs_flush = false;
        release.window.grow_batches();
        // Large states have a limit of their own.
        let mut is_progress = true;
        for id in ids {
            release.window.remove(id);
            is_progress &= !release.large.remove(id) || release.large.is_empty();
        }
        if release.is_postponed {
            self.end_postponement();
        }
        for id in ids {
            if let Some(child) = self.children.get_mut(id) {
                child.is_unsaved = false;
            }
            self.advance(id);
        }
        // These children have already waited for their batch.
        if self.is_detached() {
            self.store.push_once(Job::Reserve);
        }
        if is_progress {
            self.record_progress();
        }
    }

    // ---- the reservation

    pub(super) fn next_reservation(&self) -> Option<Vec<ChildId>> {
        let release = self.release.as_ref()?;
        let is_due = !self.timers.is_set(&Timer::Release(ReleaseTimer::Reserve));
        // A reservation commits the release, so the store must first show that it has room.
        let may_cancel =
            release.is_cancellable() && !release.has_saved && release.window.has_unsaved();
        let count = self.children.len();
        let is_needed = is_due && !may_cancel && count > 0 && release.reservation != Some(count);
        (is_needed && !release.needs_flush).then(|| self.children.keys().cloned().collect())
    }

    pub(super) fn on_reserved(&mut self, count: usize) {
        if let Some(release) = &mut self.release
            && release.reservation.replace(count).is_none()
        {
            if release.reason == Release::Balance {
                self.set_release_timer(ReleaseTimer::Review, REVIEW_INTERVAL);
            }
            self.effects.push(Effect::Detach);
            self.record_progress();
        }
    }

    pub(super) fn on_reserve_rejected(&mut self) {
        if !self.is_detached() && self.has_staying() {
            return self.cancel_release();
        }
        self.set_release_timer(ReleaseTimer::Reserve, RETRY_DELAY);
    }

    // ---- time

    fn plan(&self) -> ReleasePlan {
        ReleasePlan::new(self.settings.release_timeout)
    }

    fn set_release_timer(&mut self, timer: ReleaseTimer, delay: Duration) {
        self.set_timer(Timer::Release(timer), delay);
    }

    /// Until the partition has detached, the slot reconciler enforces a fixed timeout.
    fn record_progress(&mut self) {
        if self.is_detached() {
            self.extend_deadline();
        }
    }

    fn extend_deadline(&mut self) {
        self.set_release_timer(ReleaseTimer::Unpace, self.plan().replies);
        self.set_release_timer(ReleaseTimer::Exit, self.plan().store);
    }

    /// Gives a release its full time, also after a suspension or a stall.
    pub(super) fn restart_release_timers(&mut self) {
        if self.release.is_none() {
            return;
        }
        let plan = self.plan();
        self.extend_deadline();
        self.set_release_timer(ReleaseTimer::AbortStarts, plan.starts);
        for (id, child) in &self.children {
            if child.process == Process::Draining {
                let timer = Timer::Release(ReleaseTimer::Busy(id.clone()));
                self.timers.set(timer, self.now + plan.states);
            }
        }
    }

    /// Whether a child is within its own shutdown timeout. Its host kills it afterwards.
    fn awaits_shutdown(&self) -> bool {
        let is_awaited = |child: &Child| match child.process {
            Process::Stopping(deadline) => self.now < deadline + SHUTDOWN_INTERVAL,
            _ => false,
        };
        !self.is_suspended && self.children.values().any(is_awaited)
    }

    pub(super) fn on_release_timer(&mut self, timer: ReleaseTimer) {
        let awaits_room = self.awaits_room();
        if timer == ReleaseTimer::Exit {
            if awaits_room || self.awaits_shutdown() || self.awaits_large() {
                return self.set_release_timer(timer, SHUTDOWN_INTERVAL);
            }
            if self.has_staying() && !self.is_suspended {
                return self.kill_slow_stops();
            }
        }
        let Some(release) = &mut self.release else {
            return;
        };
        match timer {
            ReleaseTimer::Turn => self.on_turn(),
            ReleaseTimer::Review if release.reason == Release::Balance => self.review_staying(),
            ReleaseTimer::Unpace | ReleaseTimer::Exit if release.turn == Turn::Awaited => {}
            ReleaseTimer::Skip(id) => release.window.skip(&id),
            ReleaseTimer::Exit if !self.is_suspended || release.reason == Release::Shutdown => {
                match release.is_store_full {
                    true => self.exit(DropCause::StoreFull),
                    false => self.exit(DropCause::NotStored),
                }
            }
            _ if self.is_suspended => {}
            ReleaseTimer::Probe => self.restart_release_timers(),
            ReleaseTimer::Unpace if awaits_room => {}
            ReleaseTimer::Unpace => {
                release.is_paced = false;
                // Even the last node detaches now, because a slow shutdown may outlast the slot
                // reconciler's timeout.
                release.may_detach |= self.peers.is_empty();
            }
            ReleaseTimer::AbortStarts => {
                for id in self.starting.clone() {
                    self.stop(&id);
                }
            }
            ReleaseTimer::Busy(id) => {
                release.has_busy = true;
                let child = self.children.get(&id);
                if let Some(child) = child.filter(|child| child.process == Process::Draining) {
                    let (has_handoff, backlog) = (child.has_handoff, child.backlog);
                    if has_handoff {
                        self.notify(&id, Notice::StateDropped(DropCause::Busy));
                    }
                    if let Some(messages) = backlog.filter(|messages| *messages > 0) {
                        self.notify(&id, Notice::MessagesDropped(messages));
                    }
                    self.stop(&id);
                }
            }
            ReleaseTimer::Reserve
            | ReleaseTimer::Save
            | ReleaseTimer::SavePart
            | ReleaseTimer::Review
            | ReleaseTimer::Exit => {}
        }
    }

    // ---- exit

    pub(super) fn exit_if_released(&mut self) {
        let Some(release) = &self.release else {
            return;
        };
        // A shutdown waits for a quorum only if that saves something.
        let has_nothing_to_save = self.is_suspended
            && release.reason == Release::Shutdown
            && !self.children.values().any(Child::has_volatile_state);
        if (self.children.is_empty() || has_nothing_to_save) && !self.store.has_writes() {
            self.exit(DropCause::NotStored);
        }
    }

    fn exit(&mut self, cause: DropCause) {
        self.refuse_waiting();
        for (id, child) in core::mem::take(&mut self.children) {
            if child.has_volatile_state() {
                self.notify(&id, Notice::StateDropped(cause));
            }
            if child.casts != Casts::None {
                self.notify(&id, Notice::CastsDropped);
            }
            if matches!(child.process, Process::Stopping(_)) {
                self.notify(&id, Notice::ShutdownCutShort);
            }
            match (child.caller, child.record) {
                _ if self.has_mutation(Mutation::ExitsWithoutReplies) => {}
                (Some((request, _)), Record::New) => self.reply(request, &id, Reply::NotOwner),
                (Some((request, reply)), Record::Deleted) => {
                    self.effects.push(Effect::Kill(id.clone()));
                    self.reply(request, &id, reply);
                }
                (Some((request, _)), _) => self.reply(request, &id, Reply::Unknown),
                (None, Record::Deleting) => self.notify(&id, Notice::NotDeleted),
                (None, _) => {}
            }
        }
        self.timers.clear();
        self.has_exited = true;
        self.effects.push(Effect::Exit);
    }
}

impl Releasing {
    /// Returns the next child to drain. Each busy one delays the next, so a release that must end
    /// stops pacing them after its timeout.
    fn admit(&mut self, now: Instant, timeout: Duration) -> Option<ChildId> {
        let is_overdue = self.reason != Release::Balance
            && !self.is_postponed
            && self.has_busy
            && now.since(self.began) >= timeout;
        self.window.admit(self.is_paced && !is_overdue)
    }

    fn is_cancellable(&self) -> bool {
        self.reason == Release::Balance && self.reservation.is_none()
    }
}
