//! The owner's side of replication: sends operations from the log, and serves range comparisons.

use alloc::vec::Vec;

use super::Peer;
use crate::identity::NodeName;
use crate::ready::Ready;
use crate::registry::entry::{Item, Life};
use crate::registry::key::Key;
use crate::registry::log;
use crate::registry::message::{
    CHUNK_BYTES, Message, Part, Range, begin_operations, encode, put_operation, size_of,
};
use crate::registry::replica::{WINDOW, split};
use crate::registry::{PATIENCE, REMIND_AFTER, Registry, Timer};

/// Maximum number of unacknowledged operations per peer. A slower peer requests the rest when it is
/// ready.
const MAX_UNACKNOWLEDGED: u64 = 16_384;

/// Maximum number of items for a range to be sent whole. Larger ranges are split, unless the peer's
/// copy of the range is empty.
const LEAF: usize = 32;

/// Maximum number of items scanned per reply.
const MAX_COUNTED: usize = 16_384;

impl Registry {
    /// Sends the new operations to all peers that were sent the earlier ones.
    pub(crate) fn flush(&mut self, ready: &mut Ready) {
        self.unflushed_bytes = 0;
        let head = self.log.head();
        while self.flushed < head {
            let from = self.flushed;
            let listens = |peer: &Peer| {
                peer.up
                    && peer.sent == from
                    && from - peer.acknowledged.min(from) < MAX_UNACKNOWLEDGED
            };
            let (bytes, upto) = match self.peers.values().any(listens) {
                true => self.chunk(from, false),
                false => (Vec::new(), head),
            };
            self.flushed = upto;
            let behind = |(_, peer): &(_, &mut Peer)| peer.up && peer.sent < upto;
            for (node, peer) in self.peers.iter_mut().filter(behind) {
                // Lagging peers get a head announcement later, and then request the gap.
                if listens(peer) {
                    ready.messages.push((node.clone(), bytes.clone()));
                    peer.sent = upto;
                }
                let again = self.now + peer.remind_after;
                self.timers.hasten(Timer::Remind(node.clone()), again);
            }
        }
    }

    /// Encodes as many operations after `from` as fit in one message, and returns it with the last
    /// sequence number. If the log was truncated past `from`, the message only announces the head.
    /// `last` signals that the peer must request further operations.
    pub(super) fn chunk(&self, from: u64, last: bool) -> (Vec<u8>, u64) {
        let head = self.log.head();
        let Some(operations) = self.log.after(from) else {
            return (begin_operations(self.life, head, head, false), head);
        };
        let mut room = CHUNK_BYTES;
        let mut upto = from;
        let mut bytes = begin_operations(self.life, from, head, false);
        let more = bytes.len() - 1;
        for operation in operations {
            let size = log::size(operation);
            if size > room && upto > from {
                break;
            }
            room = room.saturating_sub(size);
            put_operation(&mut bytes, operation);
            upto += 1;
        }
        bytes[more] = u8::from(last && upto < head);
        (bytes, upto)
    }

    /// Announces the last flushed operation. The peer would mistake later ones for lost.
    pub(super) fn announce(&self, node: &NodeName, ready: &mut Ready) {
        let head = self.flushed;
        ready
            .messages
            .push((node.clone(), begin_operations(self.life, head, head, false)));
    }

    /// Announces the head again to a peer that has not acknowledged everything.
    pub(crate) fn remind(&mut self, node: &NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.up) else {
            return;
        };
        if peer.acknowledged >= self.flushed {
            return;
        }
        peer.remind_after = peer.remind_after.doubled(1, PATIENCE);
        let again = self.now + peer.remind_after;
        self.announce(node, ready);
        self.timers.set(Timer::Remind(node.clone()), again);
    }

    pub(super) fn heard_have(
        &mut self,
        node: &NodeName,
        of: Option<Life>,
        seq: u64,
        digest: u64,
        want: bool,
        ready: &mut Ready,
    ) {
        let known = of == Some(self.life);
        let seq = if known { seq } else { 0 };
        let head = self.log.head();
        if known && let Some(peer) = self.peers.get_mut(node) {
            if seq > peer.acknowledged {
                peer.remind_after = REMIND_AFTER;
            }
            peer.acknowledged = peer.acknowledged.max(seq).min(head);
        }
        let differs = known && seq == head && digest != self.items.digest();
        if differs {
            self.send_behind(node, ready);
        } else if want {
            self.serve(node, seq, ready);
        } else if known
            && let Some(peer) = self.peers.get(node)
            && peer.sent < self.flushed
            && (!peer.pulls || seq >= peer.sent)
        {
            // The peer was throttled, or it already had the last window and so requests no other.
            self.serve(node, peer.sent.max(seq), ready);
        }
    }

    pub(super) fn send_behind(&mut self, node: &NodeName, ready: &mut Ready) {
        self.flush(ready);
        let head = self.log.head();
        if let Some(peer) = self.peers.get_mut(node) {
            // The peer compares everything up to the head, and gets later operations as they
            // happen.
            peer.sent = head;
            peer.pulls = false;
            peer.acknowledged = head;
        }
        ready.messages.push((
            node.clone(),
            encode(&Message::Behind {
                life: self.life,
                head,
            }),
        ));
    }

    /// Sends a window of operations after `seq`.
    pub(super) fn serve(&mut self, node: &NodeName, seq: u64, ready: &mut Ready) {
        self.flush(ready);
        if self.log.after(seq).is_none() {
            return self.send_behind(node, ready);
        }
        let head = self.log.head();
        let mut upto = seq;
        for left in (0..WINDOW).rev() {
            let (bytes, next) = self.chunk(upto, left == 0);
            upto = next;
            ready.messages.push((node.clone(), bytes));
            if upto == head {
                break;
            }
        }
        if let Some(peer) = self.peers.get_mut(node) {
            peer.sent = upto;
            peer.pulls = upto < head;
            self.timers
                .hasten(Timer::Remind(node.clone()), self.now + peer.remind_after);
        }
    }

    /// Replies to a comparison, covering as many ranges as fit in one message.
    pub(super) fn compare(
        &mut self,
        node: &NodeName,
        of: Life,
        ask: u64,
        ranges: &[Range],
        ready: &mut Ready,
    ) {
        if of != self.life {
            return self.announce(node, ready);
        }
        let (mut room, mut budget) = (CHUNK_BYTES, MAX_COUNTED);
        let mut parts = Vec::new();
        for range in ranges {
            if budget == 0 || (room == 0 && !parts.is_empty()) {
                break;
            }
            if !range.empty {
                let (digest, counted) = self.items.digest_of(range.span);
                budget = budget.saturating_sub(counted.max(1));
                if digest == range.digest {
                    parts.push(Part::Same);
                    continue;
                }
                let many = self.items.exceeds(range.span, LEAF);
                if many && split(range.span).is_some() {
                    parts.push(Part::Split);
                    continue;
                }
            }
            let (part, size) = self.fill(range.span, room, parts.is_empty());
            let Some(part) = part else {
                break;
            };
            room = room.saturating_sub(size);
            parts.push(part);
        }
        ready.messages.push((
            node.clone(),
            encode(&Message::Compared {
                life: self.life,
                ask,
                at: self.log.head(),
                parts,
            }),
        ));
    }

    /// Packs the items of a range that fit into `room`. Returns them with their approximate size,
    /// or nothing if not even the first one fits and `must` is not set. Items with the same hash
    /// are never separated.
    pub(super) fn fill(&self, span: (u64, u64), room: usize, must: bool) -> (Option<Part>, usize) {
        let mut items: Vec<(Key, Item)> = Vec::new();
        let (mut size, mut upto) = (16, span.1);
        for (key, item) in self.items.range(span) {
            let next = size_of(&key, &item);
            let last = items.last().map(|(last, _)| last.hash());
            if size + next > room && last != Some(key.hash()) {
                match last {
                    Some(last) => upto = last,
                    None if must => {
                        size += next;
                        items.push((key, item));
                        continue;
                    }
                    None => return (None, 0),
                }
                break;
            }
            size += next;
            items.push((key, item));
        }
        (Some(Part::Fill { upto, items }), size)
    }
}
