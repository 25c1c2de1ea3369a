//! Backoff for a node that cannot run its slots' work.
//!
//! The node releases such a slot and publishes itself as cordoned, so that other nodes take it
//! over. After the backoff, it regains its share.

use alloc::vec::Vec;

use super::{Action, Reason, Reconciler, Snapshot};
use crate::identity::NodeName;
use crate::time::{Duration, Instant};

const FIRST: Duration = Duration::from_secs(10);

/// Maximum backoff. Each attempt interrupts the work of the slots that the node gets.
const MAX: Duration = Duration::from_secs(300);

/// Why a node accepts no new slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CordonReason {
    /// An operator has cordoned it.
    Operator,
    /// It cannot hold claims: it is catching up, its disk has stalled or failed, or it is not in
    /// the Raft group.
    Unable,
    /// It is in a backoff, because a slot's work failed on it.
    Failing,
}

impl CordonReason {
    /// The atom in a participant's metadata.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Operator => "operator",
            Self::Unable => "unable",
            Self::Failing => "failing",
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Backoff {
    until: Instant,
    /// Number of backoffs directly before this one.
    streak: u32,
}

impl Reconciler {
    /// Releases a slot whose work fails on this node, and takes no new slots for a while: ten
    /// seconds at first, and twice as long each time that this repeats.
    ///
    /// Does nothing if no other node would take the slot.
    pub fn relocate(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        if self.stopped || !self.slots.contains_key(&slot) || !self.has_successor() {
            return;
        }
        if !self.backs_off(now) {
            let recent = self.backoff.filter(|last| now.since(last.until) < MAX);
            let streak = recent.map_or(0, |last| last.streak.saturating_add(1));
            let until = now + FIRST.doubled(streak, MAX);
            self.backoff = Some(Backoff { until, streak });
        }
        self.queue.clear();
        self.participant.cordoned = true;
        self.cordon_reason.get_or_insert(CordonReason::Failing);
        self.publish(now, actions);
        self.release(now, slot, Some(Reason::Rebalance), actions);
        self.advance(now, actions);
    }

    /// Hands off all slots of a node whose disk has stalled. Its session need not expire, because
    /// every write renews it. An eventual singleton stops for a strong one, and waits for a settled
    /// view again, so that it does not start whenever that one moves.
    pub(super) fn release_if_unable(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let is_unable = self
            .snapshot
            .as_ref()
            .is_some_and(|snapshot| snapshot.led && !snapshot.able);
        let yields = is_unable && self.settings.is_eventual();
        self.settled &= !yields;
        if yields || (is_unable && self.has_successor()) {
            let held = self.slots.iter().filter(|(_, held)| !held.is_released());
            for slot in held.map(|(slot, _)| *slot).collect::<Vec<_>>() {
                self.release(now, slot, Some(Reason::Rebalance), actions);
            }
        }
    }

    pub(super) fn backs_off(&self, now: Instant) -> bool {
        self.backoff.is_some_and(|backoff| now < backoff.until)
    }

    /// Ends the backoff if free slots would otherwise have no owner.
    pub(super) fn review_backoff(&mut self, now: Instant) {
        if self.backs_off(now)
            && !self.has_successor()
            && let Some(backoff) = &mut self.backoff
        {
            backoff.until = now;
        }
    }

    /// Whether another node takes new slots.
    pub(super) fn has_successor(&self) -> bool {
        let snapshot = self.snapshot.as_ref();
        snapshot.is_some_and(|snapshot| self.open_peers(snapshot).next().is_some())
    }

    /// The other nodes that are eligible and not cordoned.
    pub(super) fn open_peers<'a>(
        &'a self,
        snapshot: &'a Snapshot,
    ) -> impl Iterator<Item = &'a NodeName> {
        let open = self.settings.view(snapshot).open();
        open.filter(|node| **node != self.settings.me)
    }
}
