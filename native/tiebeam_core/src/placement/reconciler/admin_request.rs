//! Admin requests.

use alloc::vec::Vec;

use super::{Action, Reason, Reconciler, Sharing};
use crate::placement::{Labels, MAX_PINS, Participant};
use crate::time::Instant;

/// Maximum number of callers waiting for a drain or step-down.
const MAX_CALLERS: usize = 1024;

/// An admin request that any node may send to a participant. Most change its published properties.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdminRequest {
    /// Rebalance immediately, ignoring the threshold and the cooldown.
    Rebalance,
    /// Stop or resume accepting new slots. Resuming also undoes a drain, once that has completed.
    Cordon(bool),
    /// Release all slots and accept no new ones. Replies on completion.
    Drain,
    /// Pin a slot to this node.
    Pin(usize),
    /// Remove a slot's pin.
    Unpin(usize),
    /// Set this node's relative weight.
    Weight(u32),
    /// Replace the labels.
    Labels(Labels),
    /// Release a [standby](super::Sharing::Standby) singleton's slot, if it is held under this
    /// token. Replies on completion.
    StepDown(u64),
}

/// Why an admin request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// There is no slot with this number.
    NoSuchSlot,
    /// The node is draining.
    Draining,
    /// The node is cordoned, or lacks the handoff that another one has.
    Cordoned,
    /// The node has reached its limit of pinned slots.
    TooManyPins,
    /// The policy does not allow the slot on this node.
    NotEligible,
    /// The node does not hold the slot.
    Passive,
    /// Too many callers are already waiting.
    Busy,
    /// An uncordon has ended a drain that waited for a node with a handoff.
    Cancelled,
}

impl Refusal {
    /// The wire name of the reason, shared by both languages.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoSuchSlot => "no_such_slot",
            Self::Draining => "draining",
            Self::Cordoned => "cordoned",
            Self::TooManyPins => "too_many_pins",
            Self::NotEligible => "not_eligible",
            Self::Passive => "passive",
            Self::Busy => "busy",
            Self::Cancelled => "cancelled",
        }
    }
}

impl AdminRequest {
    /// Records an accepted request in a participant's properties.
    pub fn change(self, participant: &mut Participant) {
        match self {
            Self::Pin(slot) => drop(participant.pinned.insert(slot)),
            Self::Unpin(slot) => drop(participant.pinned.remove(&slot)),
            Self::Weight(weight) => participant.weight = weight,
            Self::Labels(labels) => participant.labels = labels,
            Self::Drain => participant.draining = true,
            Self::Cordon(cordoned) => participant.cordoned = cordoned,
            Self::Rebalance | Self::StepDown(_) => {}
        }
    }
}

impl Reconciler {
    pub(super) fn on_admin_request(
        &mut self,
        now: Instant,
        request: AdminRequest,
        call: u64,
        actions: &mut Vec<Action>,
    ) {
        self.unpin_declined();
        let result = match request {
            AdminRequest::Drain | AdminRequest::StepDown(_)
                if self.callers.len() >= MAX_CALLERS =>
            {
                Err(Refusal::Busy)
            }
            AdminRequest::Drain => {
                self.callers.push(call);
                return self.begin_drain(now, actions);
            }
            AdminRequest::StepDown(token) if self.holds(0, token) => {
                self.callers.push(call);
                return self.release(now, 0, Some(Reason::StepDown), actions);
            }
            AdminRequest::StepDown(_) => Err(Refusal::Passive),
            AdminRequest::Rebalance => {
                self.moves.manual = true;
                self.planned = false;
                self.next_poll = now;
                Ok(())
            }
            request => self.refusal(&request).map_or(Ok(()), Err).map(|()| {
                if request == AdminRequest::Cordon(false) {
                    self.cancel_held_drain(now, actions);
                }
                if let AdminRequest::Cordon(cordoned) = request {
                    self.cordoned = cordoned;
                    self.is_cordon_inherited &= cordoned;
                    self.undoes_drain |= !cordoned && self.participant.draining;
                    self.undo_drain(now);
                }
                request.change(&mut self.participant);
                self.pin_declined();
                self.update_cordon(now);
                // Publish before replying, because the caller may read the properties immediately.
                self.publish(now, actions);
            }),
        };
        actions.push(Action::Answer { call, result });
    }

    /// Accepts slots again after an uncordon. The drain's callers first get their empty node.
    pub(super) fn undo_drain(&mut self, now: Instant) {
        if self.undoes_drain && self.callers.is_empty() && !self.is_exiting() {
            (self.undoes_drain, self.participant.draining) = (false, false);
            (self.planned, self.followed) = (false, false);
            // Peers need time to see this node again.
            (self.since, self.members_since) = (now, now);
        }
    }

    fn refusal(&self, request: &AdminRequest) -> Option<Refusal> {
        let AdminRequest::Pin(slot) = request else {
            return None;
        };
        let pinned = &self.participant.pinned;
        let view = self.snapshot.as_ref().map(|it| self.settings.view(it));
        let drops_states = view.is_some_and(|view| view.would_drop_states(&self.participant));
        match () {
            () if self.settings.sharing != Sharing::Spread || *slot >= self.settings.slots => {
                Some(Refusal::NoSuchSlot)
            }
            () if pinned.contains(slot) => None,
            () if self.participant.draining => Some(Refusal::Draining),
            () if self.participant.cordoned || drops_states => Some(Refusal::Cordoned),
            () if pinned.len() >= MAX_PINS.min(self.settings.most) => Some(Refusal::TooManyPins),
            () if !self.is_eligible() => Some(Refusal::NotEligible),
            () => None,
        }
    }

    /// Whether this node may hold slots. Assumed true before the first table read, because the
    /// caller must not block.
    fn is_eligible(&self) -> bool {
        self.snapshot.as_ref().is_none_or(|snapshot| {
            let view = self.settings.view(snapshot);
            view.eligible().any(|node| *node == self.settings.me)
        })
    }
}
