//! Slots whose runners decline to move for balance.
//!
//! The node publishes such a slot as pinned. All nodes then compute the same shares and see a
//! settled task. Beyond [`MAX_PINS`], a declined slot still stays, but counts as unsettled.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::slot::SlotState;
use super::{Action, Reconciler};
use crate::placement::{MAX_PINS, MAX_RETRY_DELAY, retry_delay};
use crate::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Declined {
    /// The slots that are not released for balance.
    pub slots: BTreeSet<usize>,
    /// The subset that is offered again at `retry_at`. Each attempt changes every node's view, so
    /// they share one.
    movable: BTreeSet<usize>,
    pub retry_at: Option<Instant>,
    /// The time of the last retry, and the number of recent ones.
    last_retry: Option<(Instant, u32)>,
    /// The published pins that no operator asked for.
    pins: Vec<usize>,
}

impl Declined {
    pub(super) fn remove(&mut self, slot: usize) {
        self.slots.remove(&slot);
        self.movable.remove(&slot);
    }

    fn recent_retries(&self, now: Instant) -> u32 {
        let is_recent = |(at, _): &(Instant, u32)| now.since(*at) < MAX_RETRY_DELAY.times(2);
        self.last_retry.filter(is_recent).map_or(0, |last| last.1)
    }
}

impl Reconciler {
    /// Whether the slot is being released only for balance, so that its runner may
    /// [`decline`](Self::decline).
    pub fn is_optional(&self, slot: usize) -> bool {
        let held = self.slots.get(&slot);
        held.is_some_and(|held| held.state == SlotState::Stopping && held.required.is_none())
    }

    /// Reports that a runner declined an optional release and keeps running. Other slots move
    /// instead, until it is [`movable`](Self::movable).
    ///
    /// If the release is no longer optional, [`Action::Release`] is emitted again.
    pub fn decline(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        let Some(held) = self.slots.get(&slot) else {
            return;
        };
        // A runner that lost its claim, or was killed, exits regardless.
        if self.stopped
            || held.state != SlotState::Stopping
            || held.claim.is_none()
            || held.until.is_none()
        {
            return;
        }
        let required = held.required;
        self.window.remove(now, slot);
        self.enter(slot, SlotState::Running, None);
        if required.is_some() {
            self.release(now, slot, required, actions);
        } else {
            self.declined.slots.insert(slot);
            self.moves.under_way.remove(&slot);
            self.replan(now);
        }
        self.advance(now, actions);
    }

    /// Reports that a runner that declined a release would now accept one.
    pub fn movable(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        if self.stopped || !self.declined.slots.contains(&slot) {
            return;
        }
        let backoff = retry_delay(self.declined.recent_retries(now), true);
        let delay = backoff.max(self.settings.settle.times(2));
        self.declined.movable.insert(slot);
        self.declined.retry_at.get_or_insert(now + delay);
        self.advance(now, actions);
    }

    /// Offers the movable slots again, if that is due.
    pub(super) fn retry_declined(&mut self, now: Instant) {
        let declined = &mut self.declined;
        if declined.retry_at.take_if(|at| now >= *at).is_some() {
            declined.last_retry = Some((now, declined.recent_retries(now).saturating_add(1)));
            let movable = core::mem::take(&mut declined.movable);
            declined.slots.retain(|slot| !movable.contains(slot));
            self.replan(now);
        }
    }

    /// Leaves only the operator's pins in this node's properties.
    pub(super) fn unpin_declined(&mut self) {
        for slot in self.declined.pins.drain(..) {
            self.participant.pinned.remove(&slot);
        }
    }

    /// Updates the pins of declined slots in this node's properties.
    pub(super) fn pin_declined(&mut self) {
        self.unpin_declined();
        for &slot in &self.declined.slots {
            if self.participant.pinned.len() >= MAX_PINS.min(self.settings.most) {
                break;
            }
            if self.may_pin(slot) && self.participant.pinned.insert(slot) {
                self.declined.pins.push(slot);
            }
        }
    }

    /// A pin must neither take a slot back from its next holder, nor override an operator's move.
    fn may_pin(&self, slot: usize) -> bool {
        let held = self.slots.get(&slot);
        let mut participants = self
            .snapshot
            .iter()
            .flat_map(|snapshot| &snapshot.participants);
        held.is_some_and(|held| !held.is_suspended && !held.is_released())
            && !participants
                .any(|(node, at)| *node != self.settings.me && at.pinned.contains(&slot))
    }
}
