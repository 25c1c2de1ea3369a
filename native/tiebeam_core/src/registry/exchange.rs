//! Replication of items from their owner to its peers. Under load, operations leave in batches: see
//! `pacer`. A comparison of 100,000 names costs 24 KB with 10 changes, and 170 bytes with none.
//!
//! ```text
//!   owner                                   peer
//!     │ ── Operations(from, head) ───────────► │   new operations, one message per turn
//!     │ ◄──────────────────────────── Ack(seq) │   delayed acknowledgement
//!     │ ── Operations(head, head, none) ─────► │   if unacknowledged: announce the head again
//!     │ ◄──────────────── Ack(seq, wants_more) │   operations are missing
//!     │ ── Operations(seq, ..) ──────────────► │   replay from the log, a window at a time
//!     │ ── Truncated(head) ──────────────────► │   or, if new or too far behind: compare tables
//!     │ ◄─────────────────────────── Compare() │   digests of ranges, a window at a time
//!     │ ── Compared(at) ─────────────────────► │   per range: same, split, or its items
//! ```
//!
//! The peer drives requests and retries, which provides flow control. The owner only tracks what it
//! sent. Items carry their sequence number, so the protocol tolerates loss, duplication, and
//! reordering across connections.

mod owner;
mod reader;

use alloc::vec::Vec;

use super::change::{Change, Departure, Gone};
use super::entry::InstanceId;
use super::key::What;
use super::message::Message;
use super::replica::{Slot, Visibility};
use super::rivals::Rivals;
use super::{ANNOUNCE_DELAY, RETRY_DELAY, Registry, Timer};
use crate::identity::NodeName;
use crate::ready::Ready;
use crate::time::Duration;

/// Another node with a registry.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) creation: u32,
    pub(crate) up: bool,
    /// The replica of that node's items.
    pub(crate) slot: Option<Slot>,
    /// Whether a liveness query timed out, and no message has arrived since.
    pub(crate) silent: bool,
    /// A registry instance that exceeded a limit. Its further updates are rejected.
    refused: Option<InstanceId>,
    /// Last local operation that the peer acknowledged.
    acknowledged: u64,
    /// Last local operation sent to the peer.
    sent: u64,
    /// Whether the peer will request the next window after processing the current one.
    pulls: bool,
    announce_delay: Duration,
    retry_delay: Duration,
}

impl Registry {
    pub(crate) fn peer_up(&mut self, node: &NodeName, creation: u32, ready: &mut Ready) {
        match self.peers.get(node) {
            Some(peer) if peer.up && peer.creation == creation => return,
            Some(peer) if peer.creation != creation => {
                self.peer_down(node, Departure::Restarted, ready);
            }
            Some(_) | None => {}
        }
        let slot = self.peers.get(node).and_then(|peer| peer.slot);
        let peer = Peer {
            creation,
            up: true,
            slot,
            silent: false,
            refused: None,
            acknowledged: 0,
            sent: self.flushed,
            pulls: false,
            announce_delay: ANNOUNCE_DELAY,
            retry_delay: RETRY_DELAY,
        };
        self.peers.insert(node.clone(), peer);
        self.timers.cancel(&Timer::Forget(node.clone()));
        self.announce(node, ready);
        self.timers
            .set(Timer::Announce(node.clone()), self.now + ANNOUNCE_DELAY);
        if self.resume(node) {
            self.pump(node, ready);
        } else {
            self.request_missing(node, ready);
        }
    }

    pub(crate) fn peer_connected(&mut self, node: &NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.up) else {
            return;
        };
        peer.silent = false;
        (peer.announce_delay, peer.retry_delay) = (ANNOUNCE_DELAY, RETRY_DELAY);
        self.announce(node, ready);
        if self.resume(node) {
            self.pump(node, ready);
        } else {
            self.request_missing(node, ready);
        }
    }

    pub(crate) fn peer_down(&mut self, node: &NodeName, departure: Departure, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.up = false;
        let slot = peer.slot;
        for timer in [Timer::Acknowledge, Timer::Announce, Timer::Retry] {
            self.timers.cancel(&timer(node.clone()));
        }
        if departure == Departure::Down {
            self.timers.set(
                Timer::Forget(node.clone()),
                self.now + self.limits.keep_down,
            );
            if let Some(slot) = slot {
                self.hide_replica(slot, departure, ready);
            }
        } else {
            if let Some(slot) = slot {
                self.retire(slot, departure, ready);
            }
            self.peers.remove(node);
            self.timers.cancel(&Timer::Forget(node.clone()));
        }
        let pending: Vec<u64> = self
            .queries
            .iter()
            .filter(|(_, query)| query.node == *node)
            .map(|(&id, _)| id)
            .collect();
        for id in pending {
            self.complete_query(id, ready);
        }
    }

    /// Drops the replica of a node that was down for too long.
    pub(crate) fn forget(&mut self, node: &NodeName) {
        if self.peers.get(node).is_some_and(|peer| !peer.up)
            && let Some(peer) = self.peers.remove(node)
            && let Some(slot) = peer.slot
        {
            self.retire(slot, Departure::Down, &mut Ready::default());
        }
    }

    /// Reassigns memberships that another owner also has, so that they are not purged with this
    /// replica.
    fn reassign_memberships(&mut self, slot: Slot, ready: &mut Ready) {
        let Some(replica) = self.replicas.get(&slot) else {
            return;
        };
        let mut shared = core::mem::take(&mut self.shared);
        shared.retain(|key| {
            if !replica.is_visible(key) || replica.items.seq(key).is_none() {
                return true;
            }
            let other = self.other_membership(slot, key);
            let remains = other.is_some();
            ready.names.extend(other.map(Change::Rejoined));
            remains
        });
        self.shared = shared;
    }

    /// Hides a replica from the table, but keeps it.
    fn hide_replica(&mut self, slot: Slot, departure: Departure, ready: &mut Ready) {
        self.reassign_memberships(slot, ready);
        self.purge_vacated(slot, ready);
        let Some(replica) = self.replicas.get_mut(&slot) else {
            return;
        };
        replica.comparison = None;
        replica.unacknowledged = 0;
        replica.rivals = Rivals::default();
        if replica.is_eligible() {
            replica.visibility = Visibility::Hiding { up_to: None };
            self.moving.insert(slot);
            self.start_purge(slot, departure, ready);
            // Resolve a batch of conflicts with local names immediately. The sweep resolves the
            // rest, including those that were deferred for this replica.
            let contested = self.contested.iter().take(self.purge_batch_size());
            for key in contested.cloned().collect::<Vec<_>>() {
                self.settle(&key, Gone::Missed, ready);
            }
            self.deferred.retain(|(other, _)| *other != slot);
        }
    }

    /// Removes a replica permanently.
    pub(super) fn retire(&mut self, slot: Slot, departure: Departure, ready: &mut Ready) {
        self.hide_replica(slot, departure, ready);
        self.moving.remove(&slot);
        if let Some(replica) = self.replicas.remove(&slot) {
            if let Some(peer) = self.peers.get_mut(&replica.node)
                && peer.slot == Some(slot)
            {
                peer.slot = None;
            }
            if replica.items.len() > 0 {
                self.retired.push((slot, replica.items));
            }
        }
    }

    /// Unhides a replica once its owner is back and it has caught up.
    pub(crate) fn unhide_if_synced(&mut self, slot: Slot) {
        if let Some(replica) = self.replicas.get_mut(&slot)
            && replica.visibility == Visibility::No
            && replica.caught_up()
            && let Some(peer) = self.peers.get(&replica.node)
            && peer.up
            && !self.timers.is_set(&Timer::Retry(replica.node.clone()))
        {
            replica.visibility = Visibility::Revealing { up_to: None };
            self.moving.insert(slot);
        }
    }

    /// Whether this node has all entries that a peer has announced.
    pub(crate) fn has_synced_with(&self, node: &NodeName) -> bool {
        let slot = self.peers.get(node).and_then(|peer| peer.slot);
        (slot.and_then(|slot| self.replicas.get(&slot))).is_some_and(|replica| replica.caught_up())
    }

    pub(crate) fn instance_of(&self, node: &NodeName) -> Option<InstanceId> {
        let slot = self.peers.get(node).filter(|peer| peer.up)?.slot?;
        Some(self.replicas.get(&slot)?.instance_id)
    }

    pub(crate) fn handle_message(&mut self, from: &NodeName, message: Message, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(from).filter(|peer| peer.up) else {
            return;
        };
        peer.silent = false;
        let slot = peer.slot;
        match message {
            Message::Operations {
                instance_id,
                from: number,
                head,
                has_more,
                operations,
            } => {
                if let Some(slot) = self.replica_of(from, instance_id, ready) {
                    self.handle_operations(slot, number, head, has_more, operations, ready);
                }
            }
            Message::Truncated { instance_id, head } => {
                if let Some(slot) = self.replica_of(from, instance_id, ready) {
                    self.handle_truncated(slot, head, ready);
                }
            }
            Message::Ack {
                instance_id,
                seq,
                digest,
                wants_more,
            } => self.handle_ack(from, instance_id, seq, digest, wants_more, ready),
            Message::Compare {
                instance_id,
                request_id,
                ranges,
            } => self.compare(from, instance_id, request_id, &ranges, ready),
            Message::Compared {
                instance_id,
                request_id,
                at,
                parts,
            } => {
                if self.instance_of(from) == Some(instance_id)
                    && let Some(slot) = slot
                {
                    self.compared(slot, request_id, at, parts, ready);
                }
            }
            Message::Query {
                instance_id,
                request_id,
                key,
                stamp,
            } => {
                if instance_id == self.instance_id && key.what() == What::Name {
                    self.handle_query(from, request_id, key, stamp, ready);
                }
            }
            Message::Reply { request_id, held } => {
                self.replied(from, request_id, held, ready);
                if let Some(slot) = slot {
                    self.rival_replied(slot, request_id, held, ready);
                }
            }
        }
    }
}
