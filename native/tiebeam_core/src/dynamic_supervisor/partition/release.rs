//! A partition's graceful release, and its exit.
//!
//! Each child is drained, held until its state is stored, and stopped. If that takes longer than
//! [`DETACH_DELAY`], the partition *reserves* the remaining children and gives up its claim. The
//! next owner starts all others, and each reserved child as soon as it is off the list. A busy
//! child therefore delays only itself, even if it calls a neighbour, and the store never has to
//! hold all states at once.
//!
//! The host steps each child's [`Release`](crate::placement::release::Release) until its state is
//! taken, under the partition's [`Mode`].
//!
//! Children move in batches. Each costs three writes: its states, the shorter list, and the next
//! owner's deletion of the states.
//!
//! | file | rules |
//! |---|---|
//! | `deadline` | when a stop gives up |
//! | `window`, `turn` | how many children drain at a time, in a partition and on a node |
//! | `stay` | the children that do not move for balance, or whose states do not fit |
//! | `large` | the states that exceed a batch |

mod deadline;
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
use super::{Batch, ChildId, DropCause, Effect, Notice, Partition, Reply, Timer};
use crate::dynamic_supervisor::parts::PART_BYTES;
use crate::placement::release::{MAX_HOLD, Mode, SAMPLE_INTERVAL};
use crate::shutdown::{Progress, Step, StopPlan};
use crate::time::{Duration, Instant};
use large::LargeStates;
use stay::REVIEW_INTERVAL;
use turn::Turn;
use window::Window;

/// How long a release may take before it uses a reservation, which costs additional writes.
const DETACH_DELAY: Duration = Duration::from_millis(100);

/// How long a release waits for something that delays other children, such as room in the store,
/// before it goes on in another way. See [`Partition::patience`].
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Releasing {
    is_optional: bool,
    /// Watches a stop.
    progress: Option<Progress>,
    /// When the release began, or became a stop.
    began: Instant,
    /// When a child was last drained, or a batch stored.
    handed_off: Instant,
    /// When the children that have failed to move try again.
    retry_at: Option<Instant>,
    /// The number of those attempts since a state was last stored.
    retries: u32,
    window: Window,
    pub(super) large: LargeStates,
    turn: Turn,
    is_paced: bool,
    /// The number of children in the reservation, once it is held.
    reservation: Option<usize>,
    has_saved: bool,
    /// Without voters, whether the next owner may still lack acknowledged writes.
    needs_flush: bool,
    is_store_full: bool,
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
    /// While set, delays the next batch or part.
    Save,
    /// Checks a stop's progress, or else the children that stay.
    Review,
    Skip(ChildId),
    /// Cuts a child's shutdown short.
    Kill(ChildId),
}

impl Partition {
    pub(super) fn on_release(&mut self, mode: Mode) {
        if self.release.is_none() {
            if mode == Mode::Optional && self.must_decline() {
                return self.decline();
            }
            return self.begin_release(mode);
        }
        if !self.escalate(mode) {
            return;
        }
        let mode = self.drain_mode();
        for (id, child) in &mut self.children {
            child.is_kept = false;
            if child.process == Process::Draining {
                self.effects.push(Effect::Drain(id.clone(), mode));
            }
        }
        self.limit_turn();
        self.restart_release_timers();
        self.advance_all();
    }

    fn begin_release(&mut self, mode: Mode) {
        let has_peers = !self.peers.is_empty();
        self.release = Some(Releasing {
            is_optional: true,
            progress: None,
            began: self.now,
            handed_off: self.now,
            retry_at: None,
            retries: 0,
            window: Window::default(),
            large: LargeStates::default(),
            turn: Turn::None,
            is_paced: has_peers && !self.has_mutation(Mutation::NeverDetaches),
            reservation: None,
            has_saved: false,
            needs_flush: self.settings.eventual,
            is_store_full: false,
            is_lost: false,
        });
        self.escalate(mode);
        self.timers.cancel(&Timer::Movable);
        // Even the last node detaches in the end, because another may join.
        let delay = if has_peers { DETACH_DELAY } else { PATIENCE };
        self.set_release_timer(ReleaseTimer::Reserve, delay);
        self.restart_release_timers();
        self.request_turn();
        self.refuse_waiting();
        self.advance_all();
    }

    /// Adopts a mode if it is more urgent, and returns whether it was.
    fn escalate(&mut self, mut mode: Mode) -> bool {
        if mode == Mode::Drain && self.has_mutation(Mutation::DrainHasDeadline) {
            mode = Mode::Stop(StopPlan::default());
        }
        let Some(release) = self.release.as_mut().filter(|it| !it.is_stop()) else {
            return false;
        };
        match mode {
            Mode::Stop(plan) => {
                let timeout = self.settings.release_timeout;
                release.progress = Some(plan.watch(self.now, Step::State, timeout));
                release.began = self.now;
            }
            Mode::Drain if release.is_optional => {}
            Mode::Drain | Mode::Optional => return false,
        }
        (release.is_optional, release.retry_at, release.retries) = (false, None, 0);
        true
    }

    /// With voters, another node may be about to start the children. Without, it already runs
    /// copies, so these must stop, and the states compete by age.
    pub(super) fn on_lost(&mut self) {
        if !self.settings.eventual {
            return self.exit(DropCause::Lost);
        }
        self.on_release(Mode::Stop(StopPlan::default()));
        if let Some(release) = &mut self.release {
            release.is_lost = true;
        }
        // Whatever a duplicate does meanwhile would be lost.
        self.on_turn();
    }

    pub(super) fn has_lost(&self) -> bool {
        self.release.as_ref().is_some_and(|release| release.is_lost)
    }

    fn is_stopping(&self) -> bool {
        self.release.as_ref().is_some_and(Releasing::is_stop)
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
            Process::Starting | Process::Running | Process::Draining | Process::Resuming => return,
            _ => release.window.finish_drain(id),
        }
        let unsaved = child
            .state
            .as_ref()
            .filter(|_| child.is_unsaved && child.casts != Casts::Waiting);
        match unsaved.map(|state| state.bytes.len()) {
            Some(bytes) if bytes > PART_BYTES => self.release_large(id, bytes),
            Some(bytes) => release.window.add_state(id, bytes),
            None => {}
        }
        let Some(child) = self.children.get(id) else {
            return;
        };
        // In a stop it will not serve again, and its cleanup code must run before the lease can end.
        // Without voters, only its name keeps the next owner from starting it without a state.
        let is_held = child.is_unsaved && (self.settings.eventual || !self.is_stopping());
        match child.process {
            Process::Drained if !is_held => self.stop(id),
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
            self.timers
                .cancel(&Timer::Release(ReleaseTimer::Skip(id.clone())));
        }
    }

    /// Drains the next children, and queues the writes that are due. Starts come first: one may
    /// depend on a neighbour, and its state must be pruned before the next owner loads.
    pub(super) fn continue_release(&mut self) {
        if self.release.is_none() || self.is_suspended || self.abortable_starts().next().is_some() {
            return;
        }
        while !self.awaits_turn()
            && let Some(release) = &mut self.release
            && let Some(id) = release.admit()
        {
            match self.children.get_mut(&id) {
                Some(child) if child.process == Process::Running && !child.is_kept => {
                    child.process = Process::Draining;
                    let skip_delay = release.window.skip_delay();
                    self.set_release_timer(ReleaseTimer::Skip(id.clone()), skip_delay);
                    self.effects.push(Effect::Drain(id, self.drain_mode()));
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

    /// The starts that lose nothing if they are aborted. Any other is for acknowledged casts.
    fn abortable_starts(&self) -> impl Iterator<Item = &ChildId> {
        let has_casts = |child: &Child| child.casts != Casts::None;
        (self.starting.iter()).filter(move |id| !self.children.get(*id).is_some_and(has_casts))
    }

    fn queue_release_writes(&mut self) {
        let Some(release) = &self.release else {
            return;
        };
        let (window, count) = (&release.window, self.children.len());
        let is_due = |timer| !self.timers.is_set(&Timer::Release(timer));
        let may_reserve =
            is_due(ReleaseTimer::Reserve) && !self.has_mutation(Mutation::NeverDetaches);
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

    pub(super) fn on_batch_rejected(&mut self, batch: &Batch) {
        match &mut self.release {
            // Balance is not worth a state.
            Some(release) if release.is_cancellable() => return self.cancel_release(),
            Some(release) => release.window.shrink_batches(batch.states.len()),
            None => {}
        }
        self.on_store_full();
    }

    /// The store is often full only until the next owners have consumed earlier batches. If it stays
    /// full, the children stay too, except in a stop.
    pub(super) fn on_store_full(&mut self) {
        let may_stay = !self.settings.eventual && !self.is_suspended;
        let patience = self.patience().min(MAX_HOLD);
        let Some(release) = &mut self.release else {
            return;
        };
        release.is_store_full = true;
        let is_stuck = release.retries > 0 || self.now.since(release.handed_off) >= patience;
        if is_stuck && may_stay && !release.is_stop() {
            for id in self.children.keys().cloned().collect::<Vec<_>>() {
                self.keep(&id);
            }
        }
        self.set_release_timer(ReleaseTimer::Save, RETRY_DELAY);
    }

    pub(super) fn is_store_full(&self) -> bool {
        self.release.as_ref().is_some_and(|it| it.is_store_full)
    }

    fn on_states_saved(&mut self, ids: &[ChildId]) {
        let Some(release) = &mut self.release else {
            return;
        };
        (release.has_saved, release.is_store_full) = (true, false);
        (release.needs_flush, release.retries) = (false, 0);
        release.window.grow_batches();
        for id in ids {
            release.window.remove(id);
            release.large.remove(id);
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
        self.record_handoff();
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
            self.effects.push(Effect::Detach);
        }
    }

    pub(super) fn on_reserve_rejected(&mut self) {
        if self.release.as_ref().is_some_and(Releasing::is_cancellable) && self.has_staying() {
            return self.cancel_release();
        }
        self.set_release_timer(ReleaseTimer::Reserve, RETRY_DELAY);
    }

    // ---- time

    fn set_release_timer(&mut self, timer: ReleaseTimer, delay: Duration) {
        self.set_timer(Timer::Release(timer), delay);
    }

    /// [`PATIENCE`], or half of the time that the release may make no progress.
    fn patience(&self) -> Duration {
        let progress = self.release.as_ref().and_then(|release| release.progress);
        let timeout = progress.map(|progress| progress.stall_timeout());
        let timeout = timeout.or(self.settings.release_timeout);
        timeout.map_or(PATIENCE, |timeout| PATIENCE.min(timeout.divided(2)))
    }

    /// Gives a release its full time, also after a suspension or a stall.
    pub(super) fn restart_release_timers(&mut self) {
        if self.release.is_some() {
            self.record_handoff();
            self.set_release_timer(ReleaseTimer::AbortStarts, self.patience().divided(5));
            self.schedule_review();
        }
    }

    fn schedule_review(&mut self) {
        match self.release.as_ref().map(Releasing::is_stop) {
            Some(true) => self.set_release_timer(ReleaseTimer::Review, SAMPLE_INTERVAL),
            Some(false) => self.set_release_timer(ReleaseTimer::Review, REVIEW_INTERVAL),
            None => {}
        }
    }

    pub(super) fn on_release_timer(&mut self, timer: ReleaseTimer) {
        let Some(release) = &mut self.release else {
            return;
        };
        match timer {
            ReleaseTimer::Turn => self.on_turn(),
            ReleaseTimer::Review if release.is_stop() => {
                self.schedule_review();
                self.review_stop();
            }
            ReleaseTimer::Review => {
                self.schedule_review();
                self.review_staying();
            }
            ReleaseTimer::Skip(id) => release.window.skip(&id),
            _ if self.is_suspended => {}
            ReleaseTimer::AbortStarts => {
                for id in self.abortable_starts().cloned().collect::<Vec<_>>() {
                    self.stop(&id);
                }
            }
            ReleaseTimer::Kill(id) => self.cut_shutdown(&id),
            ReleaseTimer::Reserve | ReleaseTimer::Save => {}
        }
    }

    // ---- exit

    pub(super) fn exit_if_released(&mut self) {
        let Some(release) = &self.release else {
            return;
        };
        // A stop waits for a quorum only if that saves something.
        let has_nothing_to_save = self.is_suspended
            && release.is_stop()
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
    /// stops pacing them once there are many.
    fn admit(&mut self) -> Option<ChildId> {
        let is_overdue = !self.is_optional && self.window.has_many_slow();
        self.window.admit(self.is_paced && !is_overdue)
    }

    fn is_stop(&self) -> bool {
        self.progress.is_some()
    }

    fn is_cancellable(&self) -> bool {
        self.is_optional && self.reservation.is_none()
    }
}
