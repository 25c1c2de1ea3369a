//! Tracks the peers that may return with children which have ended here.
//!
//! Only a tombstone keeps such a child from running again, so it must outlast any number of later
//! deletions. The children that start during an absence are unknown to the peer, so a busy replica
//! keeps at most one more tombstone per earlier child.
//!
//! Positions count the changes of the local [`Table`](super::table::Table).

use alloc::collections::BTreeMap;

use crate::identity::NodeName;
use crate::time::{Duration, Instant};

/// How long a peer may stay away. Most never return, because a deploy has replaced them.
pub(super) const MAX_ABSENCE: Duration = Duration::from_secs(7 * 24 * 3600);

/// How long the tombstones stay after a peer has sent its children. Covers many periodic checks.
pub(super) const RETURN_GRACE: Duration = Duration::from_secs(60);

/// Maximum number of absent peers. Beyond it, the one that left first is forgotten.
const MAX_ABSENCES: usize = 1024;

#[derive(Debug)]
struct Absence {
    /// The position up to which the peer has all changes.
    received: u64,
    /// The position after which it has none.
    left: u64,
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Absences(BTreeMap<NodeName, Absence>);

impl Absences {
    /// Records that a peer may have missed any change after `received`.
    pub(super) fn begin(&mut self, now: Instant, node: &NodeName, received: u64, left: u64) {
        let earlier = self.0.get(node).map(|earlier| earlier.received);
        let absence = Absence {
            received: earlier.map_or(received, |earlier| earlier.min(received)),
            left,
            until: now + MAX_ABSENCE,
        };
        self.0.insert(node.clone(), absence);
        if self.0.len() > MAX_ABSENCES {
            let first = self.0.iter().min_by_key(|(_, absence)| absence.until);
            if let Some(node) = first.map(|(node, _)| node.clone()) {
                self.0.remove(&node);
            }
        }
    }

    /// A peer has sent its children, and is told which of them have ended.
    pub(super) fn on_return(&mut self, now: Instant, node: &NodeName) {
        if let Some(absence) = self.0.get_mut(node) {
            absence.until = absence.until.min(now + RETURN_GRACE);
        }
    }

    /// Returns whether any absence has ended.
    pub(super) fn prune(&mut self, now: Instant) -> bool {
        let count = self.0.len();
        self.0.retain(|_, absence| now < absence.until);
        self.0.len() < count
    }

    /// Whether an absent peer may have a child that was stored between these positions.
    pub(super) fn may_have(&self, started: u64, ended: u64) -> bool {
        let mut absences = self.0.values();
        absences.any(|absence| started <= absence.left && ended > absence.received)
    }
}
