//! Paces the release of a ring's partitions.
//!
//! A released partition holds its requests until its state is stored. If thousands did so at once,
//! each would wait for all the others. So a partition serves until it is its turn, and the window
//! adapts to how long the releases take.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::mutation::Mutation;
use super::slot::SlotState;
use super::{Action, Reconciler};
use crate::placement::release::{MAX_FINISH, MAX_HOLD};
use crate::shutdown::{Progress, Step};
use crate::time::{Duration, Instant};

/// The initial size. Only moves for balance, which are in no hurry, use a smaller one.
const INITIAL_SIZE: usize = 16;

/// Maximum size to which a stop that is short of time widens it. That helps if each write is slow.
/// If the store is at its limit, more would only leave more states incomplete.
const HURRIED_SIZE: usize = 128;

/// A partition that is still busy with its requests after this long lets the next one go ahead.
const SKIP_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Window {
    size: usize,
    /// The slots that still serve, and await their turn.
    pub waiting: BTreeSet<usize>,
    active: BTreeMap<usize, Turn>,
    schedule: Option<Schedule>,
}

/// The times of a stop.
#[derive(Debug, Clone, Copy)]
struct Schedule {
    began: Instant,
    slots: usize,
    /// When the last turn should have begun.
    last_turn: Instant,
    /// When no state is stored any more.
    end: Instant,
}

#[derive(Debug)]
struct Turn {
    began: Instant,
    /// When the slot stops counting towards the window.
    until: Instant,
    is_saving: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            size: INITIAL_SIZE,
            waiting: BTreeSet::new(),
            active: BTreeMap::new(),
            schedule: None,
        }
    }
}

impl Window {
    pub(super) fn deadline(&self) -> Option<Instant> {
        let turns = self.active.values().map(|turn| turn.until);
        let deadlines = turns.chain(self.schedule.map(|it| it.end));
        deadlines.filter(|_| !self.waiting.is_empty()).min()
    }

    /// Schedules the turns of a stop that begins now.
    pub(super) fn stop(&mut self, now: Instant, progress: &Progress, slots: usize) {
        self.schedule = Some(Schedule {
            began: now,
            slots,
            last_turn: progress.limit_of(now, Step::Backlog),
            end: progress.limit_of(now, Step::State),
        });
    }

    /// Ends a slot's turn or its wait.
    pub(super) fn remove(&mut self, now: Instant, slot: usize) {
        self.waiting.remove(&slot);
        let Some(turn) = self.active.remove(&slot) else {
            return;
        };
        if now.since(turn.began) > MAX_FINISH.divided(2) {
            self.size = self.size.saturating_sub(1).max(1);
        } else if !self.waiting.is_empty() {
            self.size += 1;
        }
    }

    fn is_behind(&self, now: Instant) -> bool {
        self.schedule.is_some_and(|stop| {
            let until_last = |at| u128::from(stop.last_turn.since(at).as_micros());
            let waiting = self.waiting.len() as u128;
            let is_late = waiting * until_last(stop.began) > stop.slots as u128 * until_last(now);
            now >= stop.end || (is_late && self.active.len() < HURRIED_SIZE)
        })
    }
}

impl Reconciler {
    /// Reports that a released runner takes its state, or has stored a part of it. Until it has
    /// finished, it counts towards the slots that are released at a time.
    pub fn saving(&mut self, now: Instant, slot: usize) {
        if let Some(turn) = self.window.active.get_mut(&slot) {
            (turn.until, turn.is_saving) = (now + MAX_HOLD, true);
        }
    }

    /// Whether the slots await their turns. A supervisor's partitions pace their children instead.
    pub(super) fn is_paced(&self) -> bool {
        self.settings.most > 1
            && !self.is_supervising
            && !self.settings.has_mutation(Mutation::ReleasesAllAtOnce)
            && !self.settings.has_mutation(Mutation::KillsSlowRelease)
    }

    /// Releases the next slots.
    pub(super) fn release_next(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.window.waiting.is_empty() {
            return;
        }
        let window = &mut self.window;
        for (slot, turn) in window.active.extract_if(.., |_, turn| now >= turn.until) {
            // Busy slots do not compete for the store, so those that must move wait side by side.
            let held = self.slots.get(&slot);
            let is_required = held.is_some_and(|held| held.required.is_some());
            window.size += usize::from(is_required && !turn.is_saving);
        }
        while let Some(&slot) = self.window.waiting.first() {
            let held = &self.slots[&slot];
            let size = match held.required {
                Some(_) => self.window.size.max(INITIAL_SIZE),
                None => self.window.size,
            };
            let is_due = held.is_suspended || self.window.is_behind(now);
            if self.window.active.len() >= size && !is_due {
                break;
            }
            self.window.waiting.remove(&slot);
            if held.state != SlotState::Running || (held.is_suspended && held.required.is_none()) {
                continue;
            }
            let turn = Turn {
                began: now,
                until: now + SKIP_DELAY,
                is_saving: false,
            };
            self.window.active.insert(slot, turn);
            self.release_runner(now, slot, actions);
        }
    }

    /// Forgets the moves for balance that have not begun, because their reason may be gone.
    pub(super) fn cancel_optional_releases(&mut self) {
        let is_optional = |slot: &usize| self.slots[slot].required.is_none();
        for slot in self.window.waiting.extract_if(.., is_optional) {
            self.moves.under_way.remove(&slot);
        }
    }
}
