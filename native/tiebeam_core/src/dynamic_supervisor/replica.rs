//! One node's replica of the children of a supervisor without voters, as a pure state machine.
//!
//! It is the store of the local [partitions](super::partition). The replicas form a
//! last-writer-wins map of [`Entry`]s, so messages may be lost, repeated or reordered.
//!
//! - A write is applied locally, and sent to each peer until that peer acknowledges it.
//! - Its reply waits for one peer, so that it survives this node. A handoff waits until all peers
//!   have the whole partition, because any may be the next owner. Neither waits for a peer that has
//!   stopped responding.
//! - Replicas compare digests when they connect, periodically, and before a graceful stop, and send
//!   each other the children of the partitions that differ. A new replica downloads the children
//!   from one peer, and then the tombstones, which nothing waits for.
//! - A load reserves the children that may be running on a member that is not a peer yet, or has
//!   gone silent.
//! - A termination ends all copies of a child. A copy's own exit ends only the younger ones. Both
//!   still hold after the id has been started again.
//! - A partition neither denies nor starts an unknown child while a peer may be about to send it.
//!
//! | file | rules |
//! |---|---|
//! | `requests` | the local partitions' reads and writes |
//! | `entry`, `exits`, `merge` | which of two entries wins, and what it keeps of the other |
//! | `table`, `absences` | how long a tombstone stays |
//! | `sync`, `signal` | the comparisons between two replicas |
//! | `peer`, `backlog` | what one peer is sent, and in which order |
//! | `download` | which peer a replica asks first |
//! | `catch_up`, `late_peers`, `disputes` | what waits for a peer |

mod absences;
mod catch_up;
mod disputes;
mod download;
mod entry;
mod exits;
mod interface;
mod late_peers;
mod merge;
mod mutation;
mod peer;
mod requests;
mod signal;
mod sync;
mod table;
#[cfg(test)]
mod tests;
mod unsent_entries;

pub use entry::{Entry, Version};
pub use interface::{Digests, Effect, Event, Message};
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use mutation::Mutation;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::partition::StoreRequest;
use crate::identity::NodeName;
use crate::random::Random;
use crate::time::{Duration, Instant};
use catch_up::CatchUp;
use disputes::Disputes;
use late_peers::LatePeers;
use peer::{HANDOFF_PROBES, Peer};
use requests::PendingWrite;
use table::Table;

/// Maximum number of children. Every node stores all of them, and each uses a registry name.
pub const MAX_CHILDREN: usize = 1_000_000;

/// Anti-entropy interval. Each round repairs, from one peer, what a failed writer left unsent.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum duration of the sync before a stop, even if peers keep responding.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    Stopping { until: Instant },
    Stopped,
}

/// A replica. See the [module](self).
#[derive(Debug)]
pub struct Replica {
    me: NodeName,
    random: Random,
    table: Table,
    peers: BTreeMap<NodeName, Peer>,
    late_peers: LatePeers,
    disputes: Disputes,
    catch_up: CatchUp,
    children_download: download::Children,
    history_download: download::Tombstones,
    /// By partition. Each owner has at most one request in flight.
    writes: BTreeMap<u32, Vec<PendingWrite>>,
    started: Instant,
    next_check: Instant,
    phase: Phase,
    mutation: Option<mutation::Mutation>,
}

impl Replica {
    /// Creates an empty replica. The seed must differ from that of its predecessor.
    pub fn new(me: NodeName, now: Instant, seed: u64) -> Self {
        Self {
            me,
            random: Random::from_seed(seed),
            table: Table::default(),
            peers: BTreeMap::new(),
            late_peers: LatePeers::default(),
            disputes: Disputes::default(),
            catch_up: CatchUp::default(),
            children_download: download::Children::default(),
            history_download: download::Tombstones::default(),
            writes: BTreeMap::new(),
            started: now,
            next_check: now + CHECK_INTERVAL,
            phase: Phase::Running,
            mutation: None,
        }
    }

    /// Handles an event, and appends the effects, which the host performs in order.
    pub fn handle(&mut self, now: Instant, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Timer => self.on_timer(now, effects),
            Event::Request {
                id,
                partition,
                request,
                wall_clock,
            } => {
                if request == StoreRequest::Load(None) {
                    self.on_full_load(now, partition, effects);
                }
                let (reply, written) = self.apply(now, partition, &request, wall_clock, effects);
                let write = PendingWrite::new(id, &request, reply, written);
                self.writes.entry(partition).or_default().push(write);
                self.complete_writes(partition, effects);
            }
            Event::Members(members) => {
                if self.late_peers.on_members(now, members) {
                    self.peers.values_mut().for_each(Peer::resync);
                }
            }
            Event::PeerUp(node) => {
                self.late_peers.on_peer_up(now, &node);
                self.disputes.on_peer_up(now, &node);
                self.catch_up.on_peer_up(now, node.clone());
                self.reset_peer(now, node);
            }
            Event::PeerSilent(node, timeout) => {
                self.late_peers.on_peer_silent(now, &node, timeout);
                self.remove_peer(now, &node, effects);
            }
            Event::PeerDown(node) => {
                self.late_peers.on_peer_down(&node);
                self.remove_peer(now, &node, effects);
            }
            Event::Message(from, message) => self.on_message(now, from, message, effects),
            Event::PeerExpected(node) => self.catch_up.on_peer_expected(now, node),
            Event::FirstSync {
                replicas,
                all_answered,
            } => self.check_first_sync(now, &replicas, all_answered, effects),
            Event::KeepInPlace => self.catch_up.keeps_in_place = true,
            Event::Recover(partition, entries) => {
                self.children_download.on_local_entry();
                self.merge(now, None, partition, entries, effects);
            }
            Event::Stop => self.begin_stop(now),
        }
        if self.catch_up.deadline().is_some_and(|due| due <= now) {
            self.review_catch_up(now, effects);
        }
        self.flush(now, effects);
        self.finish_stop(now, effects);
    }

    /// When [`Event::Timer`] is due.
    pub fn deadline(&self) -> Instant {
        let own = match self.phase {
            Phase::Stopping { until } => until.min(self.next_check),
            Phase::Running | Phase::Stopped => self.next_check,
        };
        let probes = self.peers.values().filter_map(Peer::deadline);
        probes
            .chain(self.catch_up.deadline())
            .fold(own, Instant::min)
    }

    /// Whether entries are queued, so that an acknowledgement may cause many to be sent.
    pub fn has_backlog(&self) -> bool {
        self.peers.values().any(Peer::has_backlog)
    }

    /// A partition's entries, including tombstones.
    pub fn entries(&self, partition: u32) -> impl Iterator<Item = &Entry> {
        self.table.entries(partition)
    }

    fn on_timer(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for peer in self.peers.values_mut() {
            peer.probe(now, effects);
        }
        if now >= self.next_check {
            self.next_check = now + CHECK_INTERVAL;
            self.late_peers.prune(now);
            self.disputes.prune(now);
            self.table.review_retained(now, effects);
            let index = self.random.below(self.peers.len().max(1) as u64) as usize;
            if let Some(node) = self.peers.keys().nth(index) {
                self.send_check(node, effects);
            }
        }
        let overflowed = self.peers.iter().filter(|(_, peer)| peer.has_overflowed());
        for node in overflowed.map(|(node, _)| node.clone()).collect::<Vec<_>>() {
            self.reset_peer(now, node);
        }
        self.complete_all_writes(effects);
    }

    fn remove_peer(&mut self, now: Instant, node: &NodeName, effects: &mut Vec<Effect>) {
        self.catch_up.forget(now, node);
        self.begin_absence(now, node);
        self.peers.remove(node);
        self.replace_history_source(now, node);
        self.complete_all_writes(effects);
    }

    fn begin_absence(&mut self, now: Instant, node: &NodeName) {
        if let Some(peer) = self.peers.get(node) {
            let (received, left) = (peer.received(&self.table), self.table.position());
            self.table.absences.begin(now, node, received, left);
        }
    }

    /// Forgets what a peer was sent. A comparison of digests finds what it lacks.
    fn reset_peer(&mut self, now: Instant, node: NodeName) {
        self.begin_absence(now, &node);
        // Random sequence numbers keep a late acknowledgement from matching a new message.
        let mut peer = Peer::new(node.clone(), self.random.bits() >> 8);
        peer.on_heard(&self.table);
        if !self.has_mutation(mutation::Mutation::NoSync) {
            peer.begin_handshake();
        }
        for (&partition, writes) in &self.writes {
            for id in writes.iter().flat_map(PendingWrite::ids) {
                peer.enqueue(partition, id);
            }
        }
        self.peers.insert(node.clone(), peer);
        self.request_history(now, &node);
    }

    fn begin_stop(&mut self, now: Instant) {
        if self.phase != Phase::Running {
            return;
        }
        let skips = self.has_mutation(mutation::Mutation::NoSync);
        let until = if skips { now } else { now + STOP_TIMEOUT };
        self.phase = Phase::Stopping { until };
        self.children_download.finish();
        let is_isolated = self.peers.values().all(|peer| peer.has_missed(1));
        for peer in self.peers.values_mut() {
            // This replica may be the only one that has the writes of a third.
            peer.resync();
            if is_isolated {
                peer.assume_responsive();
            }
        }
    }

    fn finish_stop(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Phase::Stopping { until } = self.phase else {
            return;
        };
        let lagging = || self.peers.iter().filter(|(_, peer)| !peer.is_synced());
        if now >= until || lagging().all(|(_, peer)| peer.has_missed(HANDOFF_PROBES)) {
            let incomplete = lagging().filter(|(_, peer)| !peer.has_children());
            let nodes = incomplete.map(|(node, _)| node.clone()).collect();
            effects.push(Effect::Stopped(nodes));
            self.phase = Phase::Stopped;
        }
    }
}
