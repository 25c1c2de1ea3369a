//! Gossip dissemination. The least-transmitted updates are sent first (SWIM, section 4.1).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::broadcast::Broadcasts;
use super::{Membership, Timer, scale};
use crate::identity::NodeName;
use crate::membership::message::{Body, MAX_DATAGRAM_BYTES, Message, Size, Update, encode};
use crate::membership::mutation::Mutation;
use crate::ready::Ready;
use crate::time::{Duration, Instant};

/// Maximum number of entries to try fitting into a packet. Entries are similar in size, so trying
/// more would not help.
const MAX_TRIED: usize = 64;

/// How long a dead member still receives gossip while it is connected, so that it can refute its
/// death (memberlist: `GossipToTheDeadTime`).
const GOSSIP_TO_DEAD_PERIOD: Duration = Duration::from_secs(30);

/// A gossip queue with one value per key, each transmitted a bounded number of times.
#[derive(Debug)]
pub(super) struct Queue<K, V> {
    entries: BTreeMap<K, Entry<V>>,
    /// Keys ordered by transmit count, then newest first.
    order: BTreeSet<(u32, u64, K)>,
    serial: u64,
}

#[derive(Debug)]
struct Entry<V> {
    value: V,
    transmits: u32,
    serial: u64,
}

impl<K: Ord + Clone, V: Size + Clone> Queue<K, V> {
    pub(super) const fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            order: BTreeSet::new(),
            serial: u64::MAX,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn contains(&self, key: &K) -> bool {
        self.entries.contains_key(key)
    }

    /// Replaces the value of `key` and resets its transmit count.
    pub(super) fn put(&mut self, key: K, value: V) {
        self.remove(&key);
        self.serial -= 1;
        let serial = self.serial;
        self.order.insert((0, serial, key.clone()));
        let entry = Entry {
            value,
            transmits: 0,
            serial,
        };
        self.entries.insert(key, entry);
    }

    pub(super) fn remove(&mut self, key: &K) {
        if let Some(entry) = self.entries.remove(key) {
            self.order
                .remove(&(entry.transmits, entry.serial, key.clone()));
        }
    }

    /// Drops the values whose keys are not `is_relevant`.
    pub(super) fn retain(&mut self, is_relevant: impl Fn(&K) -> bool) {
        self.order.retain(|(_, _, key)| is_relevant(key));
        self.entries.retain(|key, _| is_relevant(key));
    }

    /// Takes the values that fit into `budget` bytes and whose keys are `is_relevant`; each value
    /// is taken at most `limit` times.
    pub(super) fn take(
        &mut self,
        budget: &mut usize,
        limit: u32,
        is_relevant: impl Fn(&K) -> bool,
    ) -> Vec<V> {
        let mut selected = Vec::new();
        let mut sent = Vec::new();
        let useful = self.order.iter().filter(|(_, _, name)| is_relevant(name));
        for key in useful.take(MAX_TRIED) {
            let (_, _, name) = key;
            let Some(entry) = self.entries.get(name) else {
                continue;
            };
            let size = entry.value.size();
            if size <= *budget {
                *budget -= size;
                selected.push(entry.value.clone());
                sent.push(key.clone());
            }
        }
        for key in sent {
            self.order.remove(&key);
            let (_, serial, name) = key;
            if let Some(entry) = self.entries.get_mut(&name) {
                entry.transmits += 1;
                if entry.transmits < limit {
                    self.order.insert((entry.transmits, serial, name));
                } else {
                    self.entries.remove(&name);
                }
            }
        }
        selected
    }

    #[cfg(any(test, debug_assertions))]
    pub(super) fn check(&self) {
        assert_eq!(
            self.entries.len(),
            self.order.len(),
            "an entry is queued twice"
        );
    }
}

/// Pending updates and broadcasts.
#[derive(Debug)]
pub(super) struct Gossip {
    pub(super) updates: Queue<NodeName, Update>,
    pub(super) broadcasts: Broadcasts,
    /// Whether broadcasts had priority over updates in the last packet. Alternates.
    turn: bool,
}

impl Gossip {
    /// `first` is the number of this node's first broadcast.
    pub(super) const fn new(first: u64) -> Self {
        Self {
            updates: Queue::new(),
            broadcasts: Broadcasts::new(first),
            turn: false,
        }
    }

    fn is_empty(&self) -> bool {
        self.updates.is_empty() && self.broadcasts.is_empty()
    }

    /// Piggybacks as many updates and broadcasts as fit on a message to `to`. Each is transmitted
    /// at most `limit` times.
    fn fill(&mut self, now: Instant, to: &NodeName, limit: u32, message: &mut Message) {
        let mut budget = MAX_DATAGRAM_BYTES - message.size();
        // Alternate priority, so that neither kind starves the other.
        self.turn = !self.turn;
        if self.turn {
            message.broadcasts = self.broadcasts.take(now, &mut budget, limit, to);
        }
        let updates = self.updates.take(&mut budget, limit, |name| name != to);
        message.updates.extend(updates);
        if !self.turn {
            message.broadcasts = self.broadcasts.take(now, &mut budget, limit, to);
        }
    }

    #[cfg(any(test, debug_assertions))]
    pub(super) fn check(&self) {
        self.updates.check();
        self.broadcasts.check();
    }
}

impl Membership {
    /// Queues an update for gossip.
    pub(super) fn spread(&mut self, now: Instant, update: Update) {
        self.gossip.updates.put(update.node.clone(), update);
        self.expedite_gossip(now);
    }

    pub(super) fn expedite_gossip(&mut self, now: Instant) {
        let at = now + self.random.jitter(self.timing.gossip_interval);
        self.timers.set_if_earlier(Timer::Gossip, at);
    }

    /// The current retransmit limit per update.
    fn retransmits(&self) -> u32 {
        let multiplier = self.timing.retransmit_multiplier;
        let scaled = match self.health.lossy() && !self.has_mutation(Mutation::NoRetransmitGrowth) {
            true => multiplier * 2,
            false => multiplier,
        };
        scale::retransmits(scaled, self.peers.count())
    }

    /// Sends a round of gossip.
    pub(super) fn gossip(&mut self, now: Instant, ready: &mut Ready) {
        if self.gossip.is_empty() {
            return;
        }
        let fanout = self.timing.gossip_fanout as usize;
        // Pick at least two, to detect the case of a single peer.
        let mut targets = self.pick(fanout.max(2), |peer| {
            peer.link.is_some()
                && peer
                    .member
                    .as_ref()
                    .is_some_and(|member| match member.status {
                        super::Status::Alive | super::Status::Suspect => true,
                        super::Status::Dead => now.since(peer.changed) < GOSSIP_TO_DEAD_PERIOD,
                        super::Status::Left => false,
                    })
        });
        // Without targets, gossip stops. The next member to connect catches up by push-pull sync.
        let isolated = targets.is_empty();
        if let [only] = &targets[..] {
            // Drop what the only peer already knows, but keep any accusation against it: each round
            // is another chance to refute that.
            self.gossip.broadcasts.drop_known(only);
            if self.buddy(only).is_none() {
                self.gossip.updates.remove(only);
            }
        }
        targets.truncate(fanout);
        for target in targets {
            if self.gossip.is_empty() {
                break;
            }
            self.send(now, &target, Body::Gossip, ready);
        }
        if !isolated && !self.gossip.is_empty() {
            self.timers
                .set(Timer::Gossip, now + self.timing.gossip_interval);
        }
    }

    /// Sends a message, piggybacking any accusation against the receiver, and as many other updates
    /// and broadcasts as fit.
    pub(super) fn send(&mut self, now: Instant, to: &NodeName, body: Body, ready: &mut Ready) {
        let updates = self.buddy(to).into_iter().collect();
        self.send_with(now, to, body, updates, ready);
    }

    pub(super) fn send_with(
        &mut self,
        now: Instant,
        to: &NodeName,
        body: Body,
        updates: Vec<Update>,
        ready: &mut Ready,
    ) {
        let small = match body {
            Body::Ping { .. }
            | Body::Ack { .. }
            | Body::PingReq { .. }
            | Body::Nack { .. }
            | Body::Gossip => true,
            Body::Hello(_)
            | Body::Welcome(_)
            | Body::Refused { .. }
            | Body::Leave
            | Body::Digest { .. }
            | Body::Table { .. } => false,
        };
        let mut message = self.me.message(body);
        message.updates = updates;
        if small && message.size() > MAX_DATAGRAM_BYTES {
            // Maximum-length names and metadata leave no room for the update. It fits in the reply
            // to the next message.
            message.updates.clear();
        }
        if small && self.peers.get(to).is_some_and(|peer| peer.link.is_some()) {
            let limit = self.retransmits();
            self.gossip.fill(now, to, limit, &mut message);
        }
        self.transmit(to, &message, ready);
    }

    pub(super) fn transmit(&mut self, to: &NodeName, message: &Message, ready: &mut Ready) {
        let bytes = encode(message);
        self.metrics.sent += 1;
        self.metrics.sent_bytes += bytes.len() as u64;
        ready.messages.push((to.clone(), bytes));
    }
}
