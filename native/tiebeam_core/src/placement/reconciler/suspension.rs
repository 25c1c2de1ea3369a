//! Suspension of slots whose lease is unconfirmed (Chubby's jeopardy state).

use alloc::vec::Vec;

use super::slot::{Slot, SlotState};
use super::{Action, RELEASE_TIMEOUT, Reason, Reconciler};
use crate::time::{Duration, Instant};

/// A timer that fires this late indicates that the node stalled.
const STALL: Duration = Duration::from_millis(100);

impl Reconciler {
    /// Reports that the lease on a retained claim ran out, and the driver suspended its runner.
    ///
    /// Until [`resume`](Self::resume), this node does not rebalance, and the slot's runner is not
    /// started. It does not time out either, except during shutdown. If the claim is lost, the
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
    /// start or release timeout begins again.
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
            if core::mem::take(&mut held.is_suspended) && self.stop.is_none() {
                self.restart_timer(now, slot);
            }
            // Members may still be hidden after the same fault, so the view must settle again.
            self.since = now;
            self.replan(now);
        }
        self.advance(now, actions);
    }

    /// Reports that a released runner is making progress with its backlog, and restarts its release
    /// timeout. The driver ends such reports as its [plan](crate::placement::casts::BacklogPlan)
    /// says. The timeout after a lost claim is never restarted.
    pub fn prolong(&mut self, now: Instant, slot: usize) {
        if let Some(held) = self.slots.get(&slot)
            && held.state == SlotState::Stopping
            && held.required != Some(Reason::Lost)
            && held.until.is_some()
        {
            let until = now + self.settings.limits.release;
            self.stop = self.stop.map(|stop| stop.max(until + RELEASE_TIMEOUT));
            self.enter(slot, SlotState::Stopping, Some(until));
        }
    }

    pub(super) fn has_suspended(&self) -> bool {
        self.slots.values().any(|held| held.is_suspended)
    }

    /// Starts the timers of suspended slots, because shutdown cannot wait for a quorum.
    pub(super) fn restart_suspended_timers(&mut self, now: Instant) {
        let suspended = self.slots.iter().filter(|(_, held)| held.is_suspended);
        for slot in suspended.map(|(slot, _)| *slot).collect::<Vec<_>>() {
            self.restart_timer(now, slot);
        }
    }

    fn restart_timer(&mut self, now: Instant, slot: usize) {
        if let Some(held) = self.slots.get(&slot)
            && let Some(until) = held.until
        {
            let until = self.timeout(held).map_or(until, |timeout| now + timeout);
            self.enter(slot, held.state, Some(until));
        }
    }

    /// Extends a runner's timeout that expired while this node stalled, at most once per phase.
    /// Returns whether it did. The timeout after a lost claim is never extended.
    pub(super) fn extend_after_stall(&mut self, now: Instant, slot: usize) -> bool {
        let timeout = self.slots.get(&slot).and_then(|held| self.timeout(held));
        let (Some(held), Some(timeout)) = (self.slots.get_mut(&slot), timeout) else {
            return false;
        };
        let is_late = held.until.is_some_and(|until| now.since(until) > STALL);
        // Only handoff states are worth delaying a shutdown.
        let is_urgent = held.claim.is_none() || (self.stop.is_some() && !self.is_supervising);
        if !is_late || held.is_extended || is_urgent {
            return false;
        }
        held.is_extended = true;
        let (part, stall) = (held.state, now.since(self.last_step));
        let until = now + stall.min(timeout);
        self.stop = self.stop.map(|stop| stop.max(until + RELEASE_TIMEOUT));
        self.enter(slot, part, Some(until));
        true
    }

    /// The runner's timeout in the slot's current phase.
    fn timeout(&self, held: &Slot) -> Option<Duration> {
        match held.state {
            SlotState::Starting => self.settings.limits.start,
            SlotState::Stopping => Some(self.settings.limits.release),
            SlotState::Running | SlotState::Backoff | SlotState::Returning => None,
        }
    }
}
