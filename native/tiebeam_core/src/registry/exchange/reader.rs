//! The peer's side of replication: applies an owner's operations, and requests missing ones.

use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::ready::Ready;
use crate::registry::change::{Departure, Gone};
use crate::registry::entry::{Item, Life};
use crate::registry::items::MAX_ENTRIES;
use crate::registry::key::{Key, What};
use crate::registry::message::{MAX_NUMBER, MAX_RANGES, Message, Operation, Part, Range, encode};
use crate::registry::replica::{Comparison, MAX_TODO, Replica, Slot, WINDOW, split};
use crate::registry::{ACKNOWLEDGE_AFTER, ASK_AFTER, PATIENCE, Registry, Timer};

/// Number of unacknowledged operations that triggers an immediate acknowledgement.
const ACKNOWLEDGE_EVERY: usize = 4096;

impl Registry {
    /// Returns the replica of a peer's registry instance, creating it if needed. `None` if that
    /// instance is stale or rejected.
    pub(super) fn replica_of(
        &mut self,
        node: &NodeName,
        life: Life,
        ready: &mut Ready,
    ) -> Option<Slot> {
        let peer = self.peers.get(node)?;
        if life.creation != peer.creation || peer.refused == Some(life) {
            return None;
        }
        if let Some(slot) = peer.slot {
            let held = self.replicas.get(&slot)?.life;
            if held.epoch == life.epoch {
                return Some(slot);
            }
            if held.epoch > life.epoch {
                return None;
            }
            self.retire(slot, Departure::Restarted, ready);
        }
        self.last_slot += 1;
        let slot = Slot(self.last_slot);
        self.replicas.insert(slot, Replica::new(node.clone(), life));
        self.peers.get_mut(node)?.slot = Some(slot);
        Some(slot)
    }

    pub(super) fn heard_operations(
        &mut self,
        slot: Slot,
        from: u64,
        head: u64,
        more: bool,
        operations: Vec<Operation>,
        ready: &mut Ready,
    ) {
        let Some(replica) = self.replicas.get_mut(&slot) else {
            return;
        };
        replica.head = replica.head.max(head);
        let node = replica.node.clone();
        if replica
            .comparison
            .as_ref()
            .is_some_and(|comparison| !comparison.based)
        {
            return;
        }
        let missed = from > replica.seq;
        if missed {
            // An empty message only announces the head. The last request may have been lost, so
            // retry immediately.
            if operations.is_empty() || !self.timers.is_set(&Timer::Ask(node.clone())) {
                self.want(&node, ready);
            }
            return;
        }
        let known = usize::try_from(replica.seq - from).unwrap_or(usize::MAX);
        let mut news = 0;
        for operation in operations.into_iter().skip(known) {
            news += 1;
            let Some(replica) = self.replicas.get_mut(&slot) else {
                return;
            };
            replica.seq += 1;
            let seq = replica.seq;
            match operation {
                Operation::Put(key, item) => self.put(slot, key, item, ready),
                Operation::Drop(key, gone) => self.drop(slot, &key, seq, gone, ready),
            }
        }
        self.settle_deferred(slot, ready);
        let Some(replica) = self.replicas.get_mut(&slot) else {
            return;
        };
        replica.unacknowledged += news;
        let (behind, compares) = (replica.seq < replica.head, replica.comparison.is_some());
        let many = replica.unacknowledged >= ACKNOWLEDGE_EVERY;
        if news > 0 {
            self.progress(&node);
        }
        if !behind && !compares {
            self.timers.cancel(&Timer::Ask(node.clone()));
            self.rise_if_back(slot);
        } else if behind && more && news > 0 {
            return self.want(&node, ready);
        } else if behind && !self.timers.is_set(&Timer::Ask(node.clone())) {
            // The rest is in flight or lost.
            self.timers
                .set(Timer::Ask(node.clone()), self.now + ASK_AFTER);
        }
        if many {
            self.acknowledge(&node, ready);
        } else if news > 0 || !behind {
            self.timers
                .hasten(Timer::Acknowledge(node), self.now + ACKNOWLEDGE_AFTER);
        }
    }

    pub(super) fn put(&mut self, slot: Slot, key: Key, item: Item, ready: &mut Ready) {
        // A peer can push the clock only to half of its range. The other half remains for this
        // node.
        self.clock = self.clock.max(item.stamp.min(MAX_NUMBER / 2));
        let Some(replica) = self.replicas.get_mut(&slot) else {
            return;
        };
        if replica.items.len() >= MAX_ENTRIES && replica.items.seq(&key).is_none() {
            return self.refuse(slot, ready);
        }
        let Some(old) = replica.items.put(&key, &item) else {
            return;
        };
        if !replica.shows(&key) {
            return;
        }
        self.show_item(slot, &key, &item, old.as_ref(), ready);
    }

    /// Drops an item, unless it is newer than `seq`.
    pub(super) fn drop(&mut self, slot: Slot, key: &Key, seq: u64, gone: Gone, ready: &mut Ready) {
        let Some(replica) = self.replicas.get_mut(&slot) else {
            return;
        };
        if replica.items.seq(key).is_none_or(|stored| stored > seq) {
            return;
        }
        let shows = replica.shows(key);
        let Some(item) = replica.items.remove(key) else {
            return;
        };
        if shows {
            self.hide_item(slot, key, item, gone, ready);
        } else if key.what() == What::Name {
            self.disclaim(slot, key, ready);
        }
    }

    /// Drops a registration that its owner reported as released, before the operation arrives.
    pub(crate) fn strike(&mut self, node: &NodeName, key: &Key, stamp: u64, ready: &mut Ready) {
        if let Some(slot) = self.peers.get(node).and_then(|peer| peer.slot)
            && let Some(replica) = self.replicas.get(&slot)
            && let Some(item) = replica.items.get(key)
            && item.stamp == stamp
        {
            let seq = item.seq;
            self.drop(slot, key, seq, Gone::Missed, ready);
        }
    }

    /// Rejects all further updates from a registry instance that exceeded a limit.
    pub(super) fn refuse(&mut self, slot: Slot, ready: &mut Ready) {
        let Some(replica) = self.replicas.get(&slot) else {
            return;
        };
        let (node, life) = (replica.node.clone(), replica.life);
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.refused = Some(life);
        }
        self.timers.cancel(&Timer::Ask(node));
        self.retire(slot, Departure::Down, ready);
    }

    /// Resets the retry backoff after a reply.
    pub(super) fn progress(&mut self, node: &NodeName) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.ask_after = ASK_AFTER;
        }
        if self.timers.is_set(&Timer::Ask(node.clone())) {
            self.timers
                .set(Timer::Ask(node.clone()), self.now + ASK_AFTER);
        }
    }

    /// Requests the operations that the replica is missing.
    pub(super) fn want(&mut self, node: &NodeName, ready: &mut Ready) {
        self.send_have(node, true, ready);
        if let Some(peer) = self.peers.get(node) {
            self.timers
                .set(Timer::Ask(node.clone()), self.now + peer.ask_after);
        }
    }

    pub(crate) fn acknowledge(&mut self, node: &NodeName, ready: &mut Ready) {
        self.timers.cancel(&Timer::Acknowledge(node.clone()));
        self.send_have(node, false, ready);
    }

    pub(super) fn send_have(&mut self, node: &NodeName, want: bool, ready: &mut Ready) {
        let slot = self.peers.get(node).and_then(|peer| peer.slot);
        let have = match slot.and_then(|slot| self.replicas.get_mut(&slot)) {
            // An incomplete replica's sequence number is not valid yet.
            Some(replica) if !want && !replica.complete => return,
            Some(replica) => {
                replica.unacknowledged = 0;
                Message::Have {
                    of: Some(replica.life),
                    seq: replica.seq,
                    digest: replica.items.digest(),
                    want,
                }
            }
            None => Message::Have {
                of: None,
                seq: 0,
                digest: 0,
                want,
            },
        };
        ready.messages.push((node.clone(), encode(&have)));
    }

    /// Retries a request that timed out.
    pub(crate) fn ask_again(&mut self, node: &NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.up) else {
            return;
        };
        peer.ask_after = peer.ask_after.doubled(1, PATIENCE);
        if self.resume(node) {
            self.pump(node, ready);
        } else {
            self.want(node, ready);
        }
    }

    /// Resumes the comparison with an owner, or restarts an aborted one. Returns `false` if there
    /// is nothing to compare.
    pub(super) fn resume(&mut self, node: &NodeName) -> bool {
        let slot = self.peers.get(node).and_then(|peer| peer.slot);
        let Some(replica) = slot.and_then(|slot| self.replicas.get_mut(&slot)) else {
            return false;
        };
        match &mut replica.comparison {
            Some(comparison) => comparison.ask_again(),
            None if replica.complete => return false,
            comparison @ None => *comparison = Some(Comparison::new(replica.head, false)),
        }
        true
    }

    pub(super) fn heard_behind(&mut self, slot: Slot, head: u64, ready: &mut Ready) {
        let Some(replica) = self.replicas.get_mut(&slot) else {
            return;
        };
        replica.head = replica.head.max(head);
        let again = replica
            .comparison
            .as_ref()
            .is_some_and(|comparison| comparison.head >= head);
        if again {
            return;
        }
        let fresh = replica.items.len() == 0;
        replica.complete = false;
        replica.comparison = Some(Comparison::new(head, fresh));
        let node = replica.node.clone();
        self.progress(&node);
        self.pump(&node, ready);
    }

    /// Requests further ranges until the window is full.
    pub(super) fn pump(&mut self, node: &NodeName, ready: &mut Ready) {
        let Some(slot) = self.peers.get(node).and_then(|peer| peer.slot) else {
            return;
        };
        loop {
            let id = self.next_id();
            let Some(replica) = self.replicas.get_mut(&slot) else {
                return;
            };
            let Some(comparison) = &mut replica.comparison else {
                return;
            };
            if comparison.asked.len() >= WINDOW || comparison.todo.is_empty() {
                break;
            }
            let count = if comparison.fresh { 4 } else { MAX_RANGES };
            let rest = comparison.todo.len().saturating_sub(count);
            let mut spans = comparison.todo.split_off(rest);
            spans.reverse();
            let ranges = spans.iter().map(|&span| Range {
                span,
                digest: replica.items.digest_of(span).0,
                empty: !replica.items.exceeds(span, 0),
            });
            let compare = Message::Compare {
                of: replica.life,
                ask: id,
                ranges: ranges.collect(),
            };
            comparison.asked.insert(id, spans);
            ready.messages.push((node.clone(), encode(&compare)));
        }
        if let Some(peer) = self.peers.get(node) {
            self.timers
                .set(Timer::Ask(node.clone()), self.now + peer.ask_after);
        }
    }

    pub(super) fn compared(
        &mut self,
        slot: Slot,
        ask: u64,
        at: u64,
        parts: Vec<Part>,
        ready: &mut Ready,
    ) {
        let Some(replica) = self.replicas.get_mut(&slot) else {
            return;
        };
        let node = replica.node.clone();
        let Some(comparison) = &mut replica.comparison else {
            return;
        };
        let Some(ranges) = comparison.asked.remove(&ask) else {
            return;
        };
        if at < replica.seq {
            // Stale reply: it predates operations that were applied meanwhile.
            comparison.todo.extend(ranges.into_iter().rev());
            return self.pump(&node, ready);
        }
        if !comparison.based {
            comparison.based = true;
            replica.seq = at;
        }
        replica.head = replica.head.max(at);
        let answered = parts.len();
        let mut later: Vec<(u64, u64)> = Vec::new();
        if let Some(rest) = ranges.get(answered..) {
            later.extend(rest.iter().rev());
        }
        let mut fills = Vec::new();
        for (&range, part) in ranges.iter().zip(parts).rev() {
            match part {
                Part::Same => {}
                Part::Split => later.extend(split(range).into_iter().flatten()),
                // An `upto` outside the range is invalid. The full-table digest will reveal any
                // items that are missed by ignoring this part.
                Part::Fill { upto, .. } if !(range.0..=range.1).contains(&upto) => {}
                Part::Fill { upto, items } => {
                    if upto < range.1 {
                        later.push((upto + 1, range.1));
                    }
                    fills.push(((range.0, upto), items));
                }
            }
        }
        comparison.todo.extend(later);
        if comparison.todo.len() > MAX_TODO {
            // Only reached if the owner never fills a range. The comparison restarts later.
            replica.comparison = None;
            return;
        }
        for (span, items) in fills.into_iter().rev() {
            self.fill_range(slot, span, at, items, ready);
        }
        self.progress(&node);
        self.pump(&node, ready);
        let Some(replica) = self.replicas.get_mut(&slot) else {
            return;
        };
        if replica.comparison.as_ref().is_some_and(Comparison::is_done) {
            replica.comparison = None;
            replica.complete = true;
            if replica.seq >= replica.head {
                self.timers.cancel(&Timer::Ask(node.clone()));
                self.rise_if_back(slot);
            }
            self.timers
                .hasten(Timer::Acknowledge(node), self.now + ACKNOWLEDGE_AFTER);
            self.settle_deferred(slot, ready);
        }
    }

    /// Replaces the items of a range with the owner's items as of sequence number `at`.
    pub(super) fn fill_range(
        &mut self,
        slot: Slot,
        span: (u64, u64),
        at: u64,
        items: Vec<(Key, Item)>,
        ready: &mut Ready,
    ) {
        let Some(replica) = self.replicas.get(&slot) else {
            return;
        };
        if !items.is_sorted_by(|a, b| a.0 < b.0) {
            return;
        }
        let gone: Vec<Key> = replica
            .items
            .range(span)
            .filter(|(key, item)| {
                item.seq <= at && items.binary_search_by(|(other, _)| other.cmp(key)).is_err()
            })
            .map(|(key, _)| key)
            .collect();
        for key in gone {
            self.drop(slot, &key, at, Gone::Missed, ready);
        }
        for (key, item) in items {
            if (span.0..=span.1).contains(&key.hash()) && item.seq <= at {
                self.put(slot, key, item, ready);
            }
        }
    }
}
