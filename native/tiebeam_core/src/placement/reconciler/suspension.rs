//! Suspension of slots whose lease is unconfirmed (Chubby's jeopardy state).

use alloc::vec::Vec;

use super::slot::{Slot, SlotState};
use super::{Action, Reconciler};
use crate::time::{Duration, Instant};

/// A timer that fires this late indicates that the node stalled.
const STALL: Duration = Duration::from_millis(100);

impl Reconciler {
    /// Reports that the lease on a retained claim ran out, and the driver suspended its runner.
    ///
    /// Until [`resume`](Self::resume), this node does not rebalance, and the slot's runner is not
    /// started. It does not time out either, until the last deadline of a stop. If the claim is lost, the
    /// runner gets [`Limits::release`](super::Limits::release) to exit, since nothing runs.
    pub fn suspend(&mut self, now: Instant, slot: usize, token: u64, actions: &mut Vec<Action>) {
        if self.stopped {
            return;
        }
        if let Some(request) = self.pending_claims.get_mut(&slot) {
            (request.token, request.is_suspended) = (token, true);
        }
        if let Some(held) = self.slots.get_mut(&slot)
            && held.claim == Some(token)
            && held.state != SlotState::Returning
        {
            held.is_suspended = true;
            let (part, until) = (held.state, held.until);
            self.enter(slot, part, until);
        }
        self.advance(now, actions);
    }

    /// Reports that a suspended claim is confirmed under `token`, which may be new. The runner's
    /// startup timeout begins again.
    pub fn resume(&mut self, now: Instant, slot: usize, token: u64, actions: &mut Vec<Action>) {
        if self.stopped {
            return;
        }
        if let Some(request) = self.pending_claims.get_mut(&slot) {
            (request.token, request.is_suspended) = (token, false);
        }
        // A release in flight keeps its token, by which its reply is recognized.
        if let Some(held) = self.slots.get_mut(&slot)
            && held.claim.is_some()
            && held.state != SlotState::Returning
        {
            held.claim = Some(token);
            if core::mem::take(&mut held.is_suspended) {
                self.restart_timer(now, slot);
            }
            // Members may still be hidden after the same fault, so the view must settle again.
            self.since = now;
            self.replan(now);
        }
        self.advance(now, actions);
    }

    pub(super) fn has_suspended(&self) -> bool {
        self.slots.values().any(|held| held.is_suspended)
    }

    fn restart_timer(&mut self, now: Instant, slot: usize) {
        if let Some(held) = self.slots.get(&slot)
            && let Some(until) = held.until
        {
            let until = self.timeout(held).map_or(until, |timeout| now + timeout);
            self.enter(slot, held.state, Some(until));
        }
    }

    /// Extends a runner's startup timeout that expired while this node stalled, at most once.
    /// Returns whether it did.
    pub(super) fn extend_after_stall(&mut self, now: Instant, slot: usize) -> bool {
        let timeout = self.slots.get(&slot).and_then(|held| self.timeout(held));
        let (Some(held), Some(timeout)) = (self.slots.get_mut(&slot), timeout) else {
            return false;
        };
        let is_late = held.until.is_some_and(|until| now.since(until) > STALL);
        if !is_late || held.is_extended || held.claim.is_none() {
            return false;
        }
        held.is_extended = true;
        let (part, stall) = (held.state, now.since(self.last_step));
        let until = now + stall.min(timeout);
        self.enter(slot, part, Some(until));
        true
    }

    /// The startup timeout, if the slot's runner is starting.
    fn timeout(&self, held: &Slot) -> Option<Duration> {
        let start = self.settings.limits.start;
        start.filter(|_| held.state == SlotState::Starting)
    }
}
