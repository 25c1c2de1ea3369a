//! User broadcasts. Each is delivered once, gossiped like an update, and retained for members that
//! missed it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Membership;
use super::gossip::Queue;
use super::member::MAX_BROADCAST_BYTES;
use super::peer::Peer;
use crate::command::Answer;
use crate::identity::NodeName;
use crate::membership::message::{Broadcast, BroadcastId};
use crate::notice::Notice;
use crate::ready::Ready;
use crate::time::{Duration, Instant};

/// Maximum number of local broadcasts in flight.
pub(super) const MAX_BROADCASTS: usize = 64;

/// Maximum number of retained broadcasts from all nodes: 140 KB at full size. Beyond it, those
/// closest to expiry are dropped.
const MAX_RETAINED: usize = 256;

/// A broadcast's TTL, from when it was sent. Members that missed it, or join within this time,
/// still receive it.
const TTL: Duration = Duration::from_secs(60);

/// Deduplication window: twice the TTL, to allow for clock differences.
const DEDUP_WINDOW: Duration = Duration::from_secs(120);

/// Maximum size of the deduplication set. Beyond 4096 broadcasts in two minutes, one may be
/// delivered twice.
const MAX_REMEMBERED: usize = 4096;

#[derive(Debug)]
pub(super) struct Broadcasts {
    /// Sequence number of the next local broadcast.
    next: u64,
    queue: Queue<BroadcastId, Broadcast>,
    retained: BTreeMap<BroadcastId, (Instant, Arc<[u8]>)>,
    expiries: BTreeSet<(Instant, BroadcastId)>,
    seen: BTreeMap<BroadcastId, Instant>,
    forget: BTreeSet<(Instant, BroadcastId)>,
}

impl Broadcasts {
    /// `first` is the initial sequence number. A restarted core within one creation must not reuse
    /// numbers.
    pub(super) const fn new(first: u64) -> Self {
        Self {
            next: first,
            queue: Queue::new(),
            retained: BTreeMap::new(),
            expiries: BTreeSet::new(),
            seen: BTreeMap::new(),
            forget: BTreeSet::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Number of local broadcasts still being gossiped.
    fn in_flight(&self, me: &NodeName) -> usize {
        let first = BroadcastId {
            origin: me.clone(),
            creation: 0,
            number: 0,
        };
        let own = self
            .retained
            .range(first..)
            .take_while(|(id, _)| id.origin == *me);
        own.filter(|(id, _)| self.queue.contains(id)).count()
    }

    /// Accepts a new broadcast. Returns `false` if it is a duplicate or has expired.
    fn accept(&mut self, now: Instant, broadcast: &Broadcast) -> bool {
        let remaining = Duration::from_millis(u64::from(broadcast.remaining)).min(TTL);
        if self.seen.contains_key(&broadcast.id) || remaining == Duration::ZERO {
            return false;
        }
        self.sweep(now);
        let id = broadcast.id.clone();
        self.remember(now, id.clone());
        self.keep(now + remaining, id.clone(), broadcast.bytes.clone());
        self.queue.put(id, broadcast.clone());
        true
    }

    fn remember(&mut self, now: Instant, id: BroadcastId) {
        if self.seen.len() >= MAX_REMEMBERED
            && let Some((_, oldest)) = self.forget.pop_first()
        {
            self.seen.remove(&oldest);
        }
        let until = now + DEDUP_WINDOW;
        self.seen.insert(id.clone(), until);
        self.forget.insert((until, id));
    }

    fn keep(&mut self, until: Instant, id: BroadcastId, bytes: Arc<[u8]>) {
        if self.retained.len() >= MAX_RETAINED
            && let Some((_, first)) = self.expiries.pop_first()
        {
            self.retained.remove(&first);
            self.queue.remove(&first);
        }
        self.retained.insert(id.clone(), (until, bytes));
        self.expiries.insert((until, id));
    }

    /// Drops expired broadcasts and deduplication entries.
    pub(super) fn sweep(&mut self, now: Instant) {
        while self
            .expiries
            .first()
            .is_some_and(|&(until, _)| until <= now)
        {
            if let Some((_, id)) = self.expiries.pop_first() {
                self.retained.remove(&id);
                self.queue.remove(&id);
            }
        }
        while self.forget.first().is_some_and(|&(until, _)| until <= now) {
            if let Some((_, id)) = self.forget.pop_first() {
                self.seen.remove(&id);
            }
        }
    }

    /// Selects broadcasts to piggyback on a message to `to`.
    pub(super) fn take(
        &mut self,
        now: Instant,
        budget: &mut usize,
        limit: u32,
        to: &NodeName,
    ) -> Vec<Broadcast> {
        let selected = self.queue.take(budget, limit, |id| id.origin != *to);
        let aged = selected
            .into_iter()
            .filter_map(|broadcast| self.aged(now, broadcast.id));
        aged.collect()
    }

    /// Stops gossiping a node's broadcasts, when there is no other recipient.
    pub(super) fn drop_known(&mut self, origin: &NodeName) {
        self.queue.retain(|id| id.origin != *origin);
    }

    /// Copies a broadcast with its remaining TTL.
    fn aged(&self, now: Instant, id: BroadcastId) -> Option<Broadcast> {
        let (until, bytes) = self.retained.get(&id)?;
        let remaining = u32::try_from(until.since(now).as_micros() / 1000).unwrap_or(u32::MAX);
        (remaining > 0).then(|| Broadcast {
            id,
            remaining,
            bytes: bytes.clone(),
        })
    }

    /// All retained broadcasts, for a push-pull sync.
    pub(super) fn all(&self, now: Instant) -> Vec<Broadcast> {
        let ids = self.retained.keys().cloned();
        ids.filter_map(|id| self.aged(now, id)).collect()
    }

    /// Digest of the retained broadcasts.
    pub(super) fn digest(&self) -> u32 {
        self.retained.keys().fold(0, |digest, id| {
            let mut hash = super::sync::Hash::new();
            hash.bytes(id.origin.as_str().as_bytes());
            hash.number(u64::from(id.creation));
            hash.number(id.number);
            digest ^ hash.folded()
        })
    }

    #[cfg(any(test, debug_assertions))]
    pub(super) fn check(&self) {
        self.queue.check();
        assert!(self.retained.len() <= MAX_RETAINED && self.retained.len() == self.expiries.len());
        assert!(self.seen.len() <= MAX_REMEMBERED && self.seen.len() == self.forget.len());
    }
}

impl Membership {
    /// Sends a local caller's broadcast to all members.
    pub(crate) fn broadcast(&mut self, now: Instant, bytes: Vec<u8>) -> Answer {
        if bytes.len() > MAX_BROADCAST_BYTES {
            return Answer::TooLong {
                bytes: bytes.len(),
                limit: MAX_BROADCAST_BYTES,
            };
        }
        self.gossip.broadcasts.sweep(now);
        // If no other member runs Tiebeam, nothing is in flight. A node that joins gets the
        // retained broadcasts by push-pull sync.
        let runs_core = |peer: &Peer| peer.live_member().is_some() && !peer.is_plain();
        let isolated = !self.peers.iter().any(|(_, peer)| runs_core(peer));
        if isolated {
            self.gossip.broadcasts.drop_known(&self.me.member.node);
        }
        if self.gossip.broadcasts.in_flight(&self.me.member.node) >= MAX_BROADCASTS {
            return Answer::Busy {
                limit: MAX_BROADCASTS,
            };
        }
        let id = BroadcastId {
            origin: self.me.member.node.clone(),
            creation: self.me.member.creation,
            number: self.gossip.broadcasts.next,
        };
        self.gossip.broadcasts.next = self.gossip.broadcasts.next.wrapping_add(1);
        self.gossip.broadcasts.accept(
            now,
            &Broadcast {
                id,
                remaining: (TTL.as_micros() / 1000) as u32,
                bytes: Arc::from(bytes),
            },
        );
        self.expedite_gossip(now);
        Answer::Done
    }

    /// Delivers a piggybacked broadcast and queues it for gossip.
    pub(super) fn handle_broadcast(
        &mut self,
        now: Instant,
        broadcast: Broadcast,
        ready: &mut Ready,
    ) {
        let own = broadcast.id.origin == self.me.member.node;
        if own || !self.gossip.broadcasts.accept(now, &broadcast) {
            return;
        }
        self.expedite_gossip(now);
        ready.notices.push(Notice::Broadcast {
            from: broadcast.id.origin,
            bytes: broadcast.bytes.to_vec(),
        });
    }
}
