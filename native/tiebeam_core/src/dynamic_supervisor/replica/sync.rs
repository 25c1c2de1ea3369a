//! Finds and repairs the differences between two replicas.
//!
//! | comparison | when | what follows |
//! |---|---|---|
//! | handshake | a peer is up | a repair in both directions, each ended by `ChildrenSent` |
//! | request | a stop, or the loss of a member | a repair in both directions |
//! | poll | this replica is [catching up](super::catch_up) | nothing: it only observes |
//! | check | periodically | a repair of what differs twice in a row, unlike a write in flight |
//!
//! A handshake compares digests with tombstones, and then without. The first are conclusive only for
//! partitions with few tombstones, because replicas evict them at different times. Of the others,
//! the latest tombstones are sent after the handshake. A peer that knew few of them asks for all.
//!
//! A repair leaves out older tombstones. Where a peer needs one of them, its own repair contains
//! the ended child, and is [answered](super::merge) with the tombstone.
//!
//! # A join
//!
//! A new replica N meets an established replica A. N also repairs A in the same way, with nothing
//! to send. The receiver acknowledges each `Merge` and each signal.
//!
//! | step | message | what the receiver does |
//! |--:|---|---|
//! | 1 | N to A: `SyncRequest` with tombstones | replies, and queues the partitions that N lacks |
//! | 2 | A to N: `Merge`, repeatedly | stores the children |
//! | 3 | A to N: `SyncRequest` without tombstones | replies with its digests of the live children |
//! | 4 | N to A: `SyncReply` | queues what still differs, and sends it as in step 2 |
//! | 5 | A to N: `ChildrenSent` | has caught up with A, and shows its digests to the other peers |
//! | 6 | N to A: `SendHistory`, if A is its [source](super::download) | queues all its tombstones |
//! | 7 | A to N: `Merge`, repeatedly, then `HistorySent` | stores the tombstones |

use alloc::vec::Vec;

use super::peer::Clearance;
use super::signal::Signal;
use super::{Digests, Effect, Entry, Message, Phase, Replica};
use crate::identity::NodeName;
use crate::time::Instant;

impl Replica {
    pub(super) fn on_message(
        &mut self,
        now: Instant,
        from: NodeName,
        message: Message,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.on_heard(&self.table);
        }
        match message {
            Message::Merge(sequence, partition, entries) => {
                match Signal::from_partition(partition).filter(|_| entries.is_empty()) {
                    Some(signal) => self.on_signal(now, &from, signal, effects),
                    None => self.on_entries(now, &from, partition, entries, effects),
                }
                effects.push(Effect::Send(from, Message::Ack(sequence)));
            }
            Message::Ack(sequence) => {
                let peer = self.peers.get_mut(&from);
                if let Some(partition) = peer.and_then(|peer| peer.on_ack(sequence)) {
                    self.complete_writes(partition, effects);
                }
            }
            Message::SyncRequest(theirs) => self.on_sync_request(now, from, &theirs, effects),
            Message::SyncReply(theirs) => {
                // Otherwise `PeerUp` will start a handshake.
                if let Some(peer) = self.peers.get_mut(&from) {
                    peer.on_sync_reply(&self.table, &theirs);
                    self.compare(now, &from, &theirs);
                }
            }
            Message::Check(theirs) => {
                if let Some(peer) = self.peers.get_mut(&from)
                    && self.children_download.admits(&from)
                {
                    peer.on_check(self.table.differences(&theirs));
                }
            }
        }
    }

    fn on_entries(
        &mut self,
        now: Instant,
        from: &NodeName,
        partition: u32,
        entries: Vec<Entry>,
        effects: &mut Vec<Effect>,
    ) {
        // Most writes travel alone, and are no sign that a repair is making progress.
        if entries.len() > 1 {
            self.children_download.on_batch(now, from);
            self.catch_up.on_batch(now, from);
        }
        let is_unknown_tombstone =
            |entry: &&Entry| entry.spec.is_none() && self.table.get(partition, &entry.id).is_none();
        let unknown = entries.iter().filter(is_unknown_tombstone).count();
        self.history_download.on_unknown(now, from, unknown);
        self.merge(now, Some(from), partition, entries, effects);
    }

    fn on_sync_request(
        &mut self,
        now: Instant,
        from: NodeName,
        theirs: &Digests,
        effects: &mut Vec<Effect>,
    ) {
        // The sender has just found this replica, which may not have noticed the absence.
        if theirs.with_tombstones {
            self.catch_up.on_handshake(now, from.clone());
        }
        self.compare(now, &from, theirs);
        self.children_download
            .review(now, self.catch_up.ahead(&self.peers));
        // The sender repeats its request after each probe.
        if !self.may_compare(&from) {
            return;
        }
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.on_digests(&self.table, theirs);
        }
        let ours = self.table.digests(theirs.with_tombstones);
        effects.push(Effect::Send(from, Message::SyncReply(ours)));
    }

    fn on_signal(
        &mut self,
        now: Instant,
        from: &NodeName,
        signal: Signal,
        effects: &mut Vec<Effect>,
    ) {
        match signal {
            Signal::ChildrenSent => {
                if self.peers.contains_key(from) {
                    self.table.absences.on_return(now, from);
                }
                self.catch_up.on_caught_up(now, from);
                self.fill_gap(now, from);
            }
            Signal::HistorySent if self.history_download.source(now) == Some(from) => {
                self.history_download.set_source(now, None);
            }
            Signal::HistorySent => self.fill_gap(now, from),
            Signal::RepeatCheck if self.peers.contains_key(from) => self.send_check(from, effects),
            Signal::RepeatCheck => {}
            Signal::SendHistory => {
                if let Some(peer) = self.peers.get_mut(from) {
                    peer.send_history();
                }
            }
        }
    }

    pub(super) fn send_check(&self, node: &NodeName, effects: &mut Vec<Effect>) {
        if self.may_compare(node) {
            let check = Message::Check(self.table.digests(false));
            effects.push(Effect::Send(node.clone(), check));
        }
    }

    fn may_compare(&self, node: &NodeName) -> bool {
        self.children_download.admits(node) || !self.catch_up.is_behind(node)
    }

    /// Asks a peer for its history if its latest tombstones were unknown here. A source that repeats
    /// the handshake has forgotten the request, and is asked again.
    fn fill_gap(&mut self, now: Instant, from: &NodeName) {
        if self.history_download.is_candidate(from) {
            self.history_download.set_source(now, Some(from.clone()));
        }
        self.request_history(now, from);
    }

    /// Asks a peer for its history, if it is the source.
    pub(super) fn request_history(&mut self, now: Instant, node: &NodeName) {
        if self.history_download.source(now) == Some(node)
            && let Some(peer) = self.peers.get_mut(node)
        {
            peer.signal(Signal::SendHistory);
        }
    }

    /// Continues with another peer if the one that was removed was sending its history.
    pub(super) fn replace_history_source(&mut self, now: Instant, removed: &NodeName) {
        if self.history_download.source(now) != Some(removed) {
            return;
        }
        let next = self.peers.iter().min_by_key(|(_, peer)| peer.is_joining());
        let next = next.map(|(node, _)| node.clone());
        self.history_download.set_source(now, next.clone());
        if let Some(node) = next {
            self.request_history(now, &node);
        }
    }

    /// Sends each peer as much as it may receive now.
    pub(super) fn flush(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let children = &mut self.children_download;
        children.review(now, self.catch_up.ahead(&self.peers));
        let source = self.history_download.source(now);
        for (node, peer) in &mut self.peers {
            // A replica does not pass on a history that it has only begun to receive.
            let has_history = !children.is_active() && source.is_none_or(|source| source == node);
            let clearance = Clearance {
                digests: children.admits(node) || !self.catch_up.is_behind(node),
                history: has_history || self.phase != Phase::Running,
            };
            peer.flush(now, &self.table, clearance, effects);
        }
    }
}
