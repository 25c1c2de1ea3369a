//! Keeps a drain from giving states to a node that has no handoff.
//!
//! Such a node claims free slots once no eligible node keeps states. So the last node that does
//! stays eligible, and serves on. Only its stop gives the slots up, so that a release can remove its
//! handoff.
//!
//! Two nodes that drain at once must not each rely on the other. A node therefore first publishes
//! that it drains, and releases its slots only if a settled view still has a successor.

use alloc::vec::Vec;

use super::{Action, Reason, Reconciler, Refusal, Warning};
use crate::time::Instant;

impl Reconciler {
    pub(super) fn begin_drain(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let has_left = self.participant.draining && !self.is_drain_held;
        if has_left || !self.has_peer(false) {
            return self.leave(now, Reason::Drain, actions);
        }
        self.is_drain_held = true;
        self.hold_drain(now, actions);
    }

    /// Continues a held drain after a new view. It stays held if the node without a handoff is
    /// missing there, because that may only be restarting.
    pub(super) fn review_drain(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if !self.is_drain_held {
            return;
        }
        if self.has_peer(true) != self.participant.draining {
            self.hold_drain(now, actions);
        } else if self.participant.draining && self.is_quiet(now) {
            self.leave(now, Reason::Drain, actions);
        }
    }

    pub(super) fn cancel_held_drain(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if core::mem::take(&mut self.is_drain_held) {
            self.participant.draining = false;
            self.replan(now);
            let result = Err(Refusal::Cancelled);
            let callers = self.callers.drain(..);
            actions.extend(callers.map(|call| Action::Answer { call, result }));
        }
    }

    fn hold_drain(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.participant.draining = self.has_peer(true);
        if !self.participant.draining {
            actions.push(Action::Warn(Warning::NoHandoff));
        }
        self.queue.clear();
        self.since = now;
        self.replan(now);
        self.publish(now, actions);
    }

    /// Whether this node keeps states, and another eligible node does, or does not.
    fn has_peer(&self, keeps_states: bool) -> bool {
        let snapshot = self.snapshot.as_ref();
        let view = snapshot.map(|snapshot| self.settings.view(snapshot));
        view.filter(|_| self.participant.keeps_states)
            .is_some_and(|view| {
                let mut peers = view.eligible().filter(|node| **node != self.settings.me);
                peers.any(|node| view.participants[node].keeps_states == keeps_states)
            })
    }
}
