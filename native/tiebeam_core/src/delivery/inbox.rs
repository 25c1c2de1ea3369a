//! Receiver-side deduplication.

use alloc::collections::{BTreeMap, BTreeSet};

use super::MAX_KEPT;

/// Maximum number of tracked senders. Beyond it, the least recently active one is evicted.
pub const MAX_SENDERS: usize = 4096;

/// Maximum number of tracked messages across all senders: sixteen full outboxes.
pub const MAX_HANDLED: usize = 1_048_576;

/// Deduplicates messages for a node's receivers. `S` identifies a sender instance, and must change
/// when the sender restarts.
#[derive(Debug)]
pub struct Inbox<S> {
    senders: BTreeMap<S, Sender>,
    /// The senders, least recently active first.
    silent: BTreeMap<u64, S>,
    turn: u64,
    /// Number of tracked messages.
    handled: usize,
}

#[derive(Debug, Default)]
struct Sender {
    /// Low-water mark: older copies are never resent.
    oldest: u64,
    handled: BTreeSet<u64>,
    turn: u64,
}

impl<S> Default for Inbox<S> {
    fn default() -> Self {
        Self {
            senders: BTreeMap::new(),
            silent: BTreeMap::new(),
            turn: 0,
            handled: 0,
        }
    }
}

impl<S: Clone + Ord> Inbox<S> {
    /// Returns whether a copy should be handled. If not, it is a duplicate and should only be
    /// acknowledged. `oldest` is the value sent with the copy.
    pub fn is_new(&mut self, sender: S, copy: u64, oldest: u64) -> bool {
        self.turn += 1;
        let known = self.senders.entry(sender.clone()).or_default();
        self.silent.remove(&known.turn);
        self.silent.insert(self.turn, sender);
        known.turn = self.turn;
        // A sender cannot retain older copies, whatever it reports.
        let oldest = oldest.max(copy.saturating_sub(MAX_KEPT));
        if oldest > known.oldest {
            known.oldest = oldest;
            let newer = known.handled.split_off(&oldest);
            self.handled -= known.handled.len();
            known.handled = newer;
        }
        let new = copy >= known.oldest && !known.handled.contains(&copy);
        self.shrink();
        new
    }

    /// Records that a copy was handled.
    pub fn handled(&mut self, sender: &S, copy: u64) {
        if let Some(known) = self.senders.get_mut(sender)
            && copy >= known.oldest
            && known.handled.insert(copy)
        {
            self.handled += 1;
            self.shrink();
        }
    }

    /// Returns the number of tracked messages across all senders.
    pub fn remembered(&self) -> usize {
        self.handled
    }

    /// Evicts senders until within the limits, keeping at least one.
    fn shrink(&mut self) {
        while self.senders.len() > MAX_SENDERS
            || (self.handled > MAX_HANDLED && self.senders.len() > 1)
        {
            let Some((_, sender)) = self.silent.pop_first() else {
                return;
            };
            if let Some(forgotten) = self.senders.remove(&sender) {
                self.handled -= forgotten.handled.len();
            }
        }
    }
}
