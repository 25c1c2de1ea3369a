//! A participant's part in the handover of casts. [`tiebeam_core::placement::casts`] decides.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tiebeam_core::placement::casts::{
    self, Exchange, Exit, Fetch, Leftover, POLL_INTERVAL, Stopping,
};
use tiebeam_core::{Duration, Instant};

use super::check::Cause;
use super::clients::Request;
use super::manager::{Message, Phase};
use super::plan::Mutant;
use super::world::{Event, NodeId, World};

/// The number of casts in a full reply.
const BATCH: usize = 200;

/// The requests of one slot that have not started. Only a serving partition has calls here.
#[derive(Default)]
pub(super) struct Queue {
    pub requests: VecDeque<Request>,
    /// How many of the first ones were fetched from a previous owner.
    fetched: usize,
}

impl Queue {
    pub(super) fn pop(&mut self) -> Option<Request> {
        self.fetched = self.fetched.saturating_sub(1);
        self.requests.pop_front()
    }
}

/// A new owner's wait for the casts of its peers.
struct Fetching {
    began: Instant,
    peers: BTreeMap<NodeId, (Exchange, Instant)>,
}

#[derive(Default)]
pub(super) struct Casts {
    pub queues: BTreeMap<usize, Queue>,
    /// The slots whose release has not begun, because of the rules for casts.
    pub delayed: BTreeSet<usize>,
    fetches: BTreeMap<usize, Fetching>,
    /// The slots that this node has claimed, until another owner has fetched their casts. Each has
    /// the time since which that owner is known.
    claimed: BTreeMap<usize, Option<Instant>>,
    /// The slots that were lost with the lease, until they are granted again.
    pub lost: BTreeSet<usize>,
    last_arrival: Option<Instant>,
    is_polling: bool,
}

impl Casts {
    pub(super) fn claiming(&mut self, slot: usize) {
        self.claimed.insert(slot, None);
    }

    pub(super) fn is_fetching(&self, slot: usize) -> bool {
        self.fetches.contains_key(&slot)
    }

    /// Whether it neither has nor fetches any casts.
    pub(super) fn is_empty(&self) -> bool {
        self.fetches.is_empty() && self.slots().next().is_none()
    }

    /// The slots that have requests.
    fn slots(&self) -> impl Iterator<Item = usize> {
        let queues = self.queues.iter();
        queues.filter_map(|(slot, queue)| (!queue.requests.is_empty()).then_some(*slot))
    }

    pub(super) fn into_casts(self) -> impl Iterator<Item = Request> {
        let requests = self.queues.into_values().flat_map(|queue| queue.requests);
        requests.filter(|request| !request.is_call)
    }
}

impl World {
    fn remote_owner(&self, node: NodeId, slot: usize) -> Option<NodeId> {
        let tables = &self.nodes[node].tables;
        tables.holders[slot].filter(|owner| *owner != node && !tables.dead.contains(owner))
    }

    /// Whether the node must handle all casts itself.
    pub(super) fn is_last_owner(&self, node: NodeId) -> bool {
        let host = &self.nodes[node];
        host.draining_since.is_some()
            && !host.tables.has_successor(node)
            && !matches!(self.mutant, Some(Mutant::LastOwnerAcceptsCasts))
    }

    /// Whether the rules for casts let a partition's release begin.
    pub(super) fn may_release(&self, node: NodeId, slot: usize) -> bool {
        let host = &self.nodes[node];
        let age = |at: Option<Instant>| at.map_or(Duration::MAX, |at| self.now.since(at));
        let have_ceased =
            casts::have_ceased(age(host.casts.last_arrival), age(host.draining_since));
        !self.is_last_owner(node) || (have_ceased && !host.casts.is_fetching(slot))
    }

    pub(super) fn accept(&mut self, node: NodeId, cast: Request) {
        let slot = cast.slot;
        let owner = self.remote_owner(node, slot);
        let host = &mut self.nodes[node];
        host.casts.last_arrival = Some(self.now);
        if !host.casts.claimed.contains_key(&slot)
            && !host.casts.lost.contains(&slot)
            && let Some(owner) = owner
        {
            self.counters.count("late cast forwarded");
            return self.send_message(node, owner, Message::Request(cast));
        }
        host.casts.claimed.entry(slot).or_default();
        host.casts
            .queues
            .entry(slot)
            .or_default()
            .requests
            .push_back(cast);
        match host.partitions.contains_key(&slot) {
            true => self.run_partition(node, slot),
            false => self.schedule_poll(node),
        }
    }

    // ---- the next owner

    pub(super) fn begin_fetch(&mut self, node: NodeId, slot: usize) {
        let host = &mut self.nodes[node];
        host.casts.lost.remove(&slot);
        host.casts.claiming(slot);
        let peers = host
            .tables
            .participants
            .keys()
            .filter(|peer| **peer != node);
        let fetching = Fetching {
            began: self.now,
            peers: peers
                .map(|peer| (*peer, (Exchange::More, self.now)))
                .collect(),
        };
        host.casts.fetches.insert(slot, fetching);
        self.advance_fetch(node, slot);
    }

    pub(super) fn on_casts(
        &mut self,
        node: NodeId,
        slot: usize,
        peer: NodeId,
        batch: Vec<Request>,
        has_more: bool,
    ) {
        let casts = &mut self.nodes[node].casts;
        let Some(fetching) = casts.fetches.get_mut(&slot) else {
            return batch.into_iter().for_each(|cast| self.accept(node, cast));
        };
        let exchange = match (has_more, batch.is_empty()) {
            (true, _) => Exchange::More,
            (false, false) => Exchange::Last,
            (false, true) => Exchange::Empty,
        };
        fetching.peers.insert(peer, (exchange, self.now));
        for cast in batch {
            let queue = casts.queues.entry(slot).or_default();
            queue.requests.insert(queue.fetched, cast);
            queue.fetched += 1;
            casts.claimed.entry(slot).or_default();
            casts.last_arrival = Some(self.now);
            self.counters.count("cast fetched");
        }
        self.advance_fetch(node, slot);
    }

    fn advance_fetch(&mut self, node: NodeId, slot: usize) {
        let now = self.now;
        let Some(mut fetching) = self.nodes[node].casts.fetches.remove(&slot) else {
            return;
        };
        let total = now.since(fetching.began);
        fetching.peers.retain(|&peer, (exchange, at)| {
            let is_responsive = self.nodes[node].tables.participants.contains_key(&peer);
            let next = casts::fetch(*exchange, now.since(*at), total, is_responsive);
            if next == Fetch::Ask {
                (*exchange, *at) = (Exchange::Asked, now);
                self.send_message(node, peer, Message::Fetch { slot, owner: node });
            }
            next != Fetch::Done
        });
        if fetching.peers.is_empty() {
            self.run_partition(node, slot);
        } else {
            self.nodes[node].casts.fetches.insert(slot, fetching);
            self.schedule_poll(node);
        }
    }

    // ---- the previous owner

    /// Drops the casts of a slot that has another owner, if this node has lost it.
    fn drop_if_lost(&mut self, node: NodeId, slot: usize) {
        let casts = &mut self.nodes[node].casts;
        if casts.lost.contains(&slot) {
            for cast in casts.queues.remove(&slot).unwrap_or_default().requests {
                self.counters.count("cast dropped after a lost lease");
                self.report_lost_cast(node, cast, Cause::LeaseLost);
            }
        }
    }

    pub(super) fn give_casts(&mut self, node: NodeId, slot: usize, owner: NodeId) {
        self.drop_if_lost(node, slot);
        let host = &mut self.nodes[node];
        let mut batch = Vec::new();
        let mut has_more = false;
        if !host.partitions.contains_key(&slot) {
            if let Some(queue) = host.casts.queues.get_mut(&slot) {
                batch.extend(std::iter::from_fn(|| queue.pop()).take(BATCH));
                has_more = !queue.requests.is_empty();
            }
            match batch.is_empty() {
                true => host.casts.claimed.remove(&slot),
                false => host.casts.claimed.insert(slot, None),
            };
        }
        if !batch.is_empty() {
            if let Phase::HandingOver { progress, .. } = &mut host.phase {
                progress.record(self.now);
            }
            self.record_progress(node);
        }
        let peer = node;
        self.send_message(
            node,
            owner,
            Message::Casts {
                slot,
                peer,
                batch,
                has_more,
            },
        );
    }

    fn forward(&mut self, node: NodeId, slot: usize, owner: NodeId) {
        self.drop_if_lost(node, slot);
        let casts = &mut self.nodes[node].casts;
        casts.claimed.remove(&slot);
        for cast in casts.queues.remove(&slot).unwrap_or_default().requests {
            self.counters.count("cast forwarded unasked");
            self.send_message(node, owner, Message::Request(cast));
        }
    }

    /// The slots that have casts, but no partition.
    fn held_slots(&self, node: NodeId) -> Vec<usize> {
        let host = &self.nodes[node];
        let slots = host.casts.slots();
        slots
            .filter(|slot| !host.partitions.contains_key(slot))
            .collect()
    }

    pub(super) fn schedule_poll(&mut self, node: NodeId) {
        if !std::mem::replace(&mut self.nodes[node].casts.is_polling, true) {
            self.after(POLL_INTERVAL, Event::Node(node, Message::Poll));
        }
    }

    pub(super) fn poll_casts(&mut self, node: NodeId) {
        let casts = &mut self.nodes[node].casts;
        casts.is_polling = false;
        casts.queues.retain(|_, queue| !queue.requests.is_empty());
        let delayed = std::mem::take(&mut casts.delayed);
        for slot in casts.fetches.keys().copied().collect::<Vec<_>>() {
            self.advance_fetch(node, slot);
        }
        for slot in delayed {
            self.run_partition(node, slot);
        }
        for slot in self.held_slots(node) {
            self.schedule_poll(node);
            let Some(owner) = self.remote_owner(node, slot) else {
                continue;
            };
            self.drop_if_lost(node, slot);
            let host = &mut self.nodes[node];
            let since = *host
                .casts
                .claimed
                .entry(slot)
                .or_default()
                .get_or_insert(self.now);
            let is_responsive = host.tables.participants.contains_key(&owner);
            if casts::must_forward(self.now.since(since), is_responsive) {
                self.forward(node, slot, owner);
            }
        }
        self.review_handover(node);
    }

    // ---- stopping

    fn review_handover(&mut self, node: NodeId) {
        let host = &self.nodes[node];
        let Phase::HandingOver {
            since,
            mut progress,
            has_lingered,
        } = host.phase
        else {
            return;
        };
        let mut ownerless = self.held_slots(node);
        ownerless.retain(|slot| self.remote_owner(node, *slot).is_none());
        let can_reclaim = host.tables.has_leader && host.casts.fetches.is_empty();
        let leftover = if can_reclaim && !ownerless.is_empty() {
            Leftover::Ownerless
        } else if !host.casts.is_empty() {
            Leftover::Owned
        } else if host.casts.last_arrival.is_some() && !host.casts.claimed.is_empty() {
            Leftover::Expected
        } else {
            Leftover::Nothing
        };
        let never_reclaims = matches!(
            self.mutant,
            Some(Mutant::NeverReclaims | Mutant::LastOwnerAcceptsCasts)
        );
        let stopping = Stopping {
            leftover,
            has_successor: host.tables.has_successor(node),
            has_reclaimed: never_reclaims || host.stop.is_some_and(|stop| stop.has_reclaimed),
            waited: self.now.since(since),
            is_overdue: self.now >= progress.deadline(),
        };
        match stopping.exit() {
            Exit::Wait => self.schedule_poll(node),
            Exit::Reclaim => self.reclaim(node, ownerless),
            Exit::Leave => {
                if stopping.is_overdue {
                    self.record_stall(node, progress.stalled(self.now));
                }
                self.end_handover(node, has_lingered);
            }
        }
    }

    fn reclaim(&mut self, node: NodeId, slots: Vec<usize>) {
        let host = &mut self.nodes[node];
        host.phase = Phase::Running;
        host.stop
            .iter_mut()
            .for_each(|stop| stop.has_reclaimed = true);
        for slot in slots {
            self.counters.count("slot reclaimed");
            self.reconcile(node, |reconciler, now, actions| {
                reconciler.reclaim(now, slot, actions)
            });
        }
    }

    pub(super) fn close_casts(&mut self, node: NodeId) {
        for slot in self.held_slots(node) {
            if let Some(owner) = self.remote_owner(node, slot) {
                self.forward(node, slot, owner);
            }
        }
        for cast in std::mem::take(&mut self.nodes[node].casts).into_casts() {
            self.report_lost_cast(node, cast, Cause::GaveUp);
        }
    }
}
