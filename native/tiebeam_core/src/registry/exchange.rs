//! Replication of items from their owner to its peers.
//!
//! ```text
//!   owner                                   peer
//!     │ ── Operations(from, head) ───────────► │   new operations, one message per turn
//!     │ ◄─────────────────────────── Have(seq) │   delayed acknowledgement
//!     │ ── Operations(head, head, none) ─────► │   if unacknowledged: announce the head again
//!     │ ◄───────────────────── Have(seq, want) │   operations are missing
//!     │ ── Operations(seq, ..) ──────────────► │   replay from the log, a window at a time
//!     │ ── Behind(head) ─────────────────────► │   or, if the log was truncated: compare tables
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
use super::entry::Life;
use super::key::What;
use super::message::Message;
use super::replica::{Shown, Slot};
use super::{ASK_AFTER, REMIND_AFTER, Registry, Timer};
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
    /// A registry instance that exceeded a limit. Its further updates are rejected.
    refused: Option<Life>,
    /// Last local operation that the peer acknowledged.
    acknowledged: u64,
    /// Last local operation sent to the peer.
    sent: u64,
    /// Whether the peer will request the next window after processing the current one.
    pulls: bool,
    remind_after: Duration,
    ask_after: Duration,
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
            refused: None,
            acknowledged: 0,
            sent: self.flushed,
            pulls: false,
            remind_after: REMIND_AFTER,
            ask_after: ASK_AFTER,
        };
        self.peers.insert(node.clone(), peer);
        self.timers.cancel(&Timer::Forget(node.clone()));
        self.announce(node, ready);
        self.timers
            .set(Timer::Remind(node.clone()), self.now + REMIND_AFTER);
        if self.resume(node) {
            self.pump(node, ready);
        } else {
            self.want(node, ready);
        }
    }

    pub(crate) fn peer_connected(&mut self, node: &NodeName, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.up) else {
            return;
        };
        (peer.remind_after, peer.ask_after) = (REMIND_AFTER, ASK_AFTER);
        self.announce(node, ready);
        if self.resume(node) {
            self.pump(node, ready);
        } else {
            self.want(node, ready);
        }
    }

    pub(crate) fn peer_down(&mut self, node: &NodeName, departure: Departure, ready: &mut Ready) {
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        peer.up = false;
        let slot = peer.slot;
        for timer in [Timer::Acknowledge, Timer::Remind, Timer::Ask] {
            self.timers.cancel(&timer(node.clone()));
        }
        if departure == Departure::Down {
            self.timers.set(
                Timer::Forget(node.clone()),
                self.now + self.limits.keep_down,
            );
            if let Some(slot) = slot {
                self.sink(slot, departure, ready);
            }
        } else {
            if let Some(slot) = slot {
                self.retire(slot, departure, ready);
            }
            self.peers.remove(node);
            self.timers.cancel(&Timer::Forget(node.clone()));
        }
        let asked: Vec<u64> = self
            .questions
            .iter()
            .filter(|(_, question)| question.node == *node)
            .map(|(&id, _)| id)
            .collect();
        for id in asked {
            self.answer_question(id, ready);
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
    fn hand_on(&self, slot: Slot, ready: &mut Ready) {
        let Some(replica) = self.replicas.get(&slot) else {
            return;
        };
        let shown = replica.items.memberships().map(|(key, _)| key);
        let shown = shown.filter(|key| replica.shows(key));
        let kept = shown.filter_map(|key| self.other_membership(slot, &key));
        ready.names.extend(kept.map(Change::Rejoined));
    }

    /// Hides a replica from the table, but keeps it.
    fn sink(&mut self, slot: Slot, departure: Departure, ready: &mut Ready) {
        self.hand_on(slot, ready);
        let Some(replica) = self.replicas.get_mut(&slot) else {
            return;
        };
        replica.comparison = None;
        replica.unacknowledged = 0;
        if replica.counts() {
            if replica.items.len() > 0 {
                ready.names.push(Change::Purged {
                    node: replica.node.clone(),
                    creation: replica.life.creation,
                    departure,
                    keys: replica.items.keys().collect(),
                });
            }
            replica.shown = Shown::Sinking { upto: None };
            self.moving.insert(slot);
            // Resolve conflicts with local names immediately, and the rest over the next steps.
            for key in self.contested.clone() {
                self.settle(&key, Gone::Missed, ready);
            }
            self.settle_deferred(slot, ready);
        }
    }

    /// Removes a replica permanently.
    pub(super) fn retire(&mut self, slot: Slot, departure: Departure, ready: &mut Ready) {
        self.sink(slot, departure, ready);
        self.moving.remove(&slot);
        if let Some(replica) = self.replicas.remove(&slot) {
            if let Some(peer) = self.peers.get_mut(&replica.node)
                && peer.slot == Some(slot)
            {
                peer.slot = None;
            }
            if replica.items.len() > 0 {
                self.remains.push((slot, replica.items));
            }
        }
    }

    /// Unhides a replica once its owner is back and it has caught up.
    pub(crate) fn rise_if_back(&mut self, slot: Slot) {
        if let Some(replica) = self.replicas.get_mut(&slot)
            && replica.shown == Shown::No
            && replica.caught_up()
            && let Some(peer) = self.peers.get(&replica.node)
            && peer.up
            && !self.timers.is_set(&Timer::Ask(replica.node.clone()))
        {
            replica.shown = Shown::Rising { upto: None };
            self.moving.insert(slot);
        }
    }

    pub(crate) fn life_of(&self, node: &NodeName) -> Option<Life> {
        let slot = self.peers.get(node).filter(|peer| peer.up)?.slot?;
        Some(self.replicas.get(&slot)?.life)
    }

    pub(crate) fn hear(&mut self, from: &NodeName, message: Message, ready: &mut Ready) {
        if !self.peers.get(from).is_some_and(|peer| peer.up) {
            return;
        }
        match message {
            Message::Operations {
                life,
                from: number,
                head,
                more,
                operations,
            } => {
                if let Some(slot) = self.replica_of(from, life, ready) {
                    self.heard_operations(slot, number, head, more, operations, ready);
                }
            }
            Message::Behind { life, head } => {
                if let Some(slot) = self.replica_of(from, life, ready) {
                    self.heard_behind(slot, head, ready);
                }
            }
            Message::Have {
                of,
                seq,
                digest,
                want,
            } => self.heard_have(from, of, seq, digest, want, ready),
            Message::Compare { of, ask, ranges } => self.compare(from, of, ask, &ranges, ready),
            Message::Compared {
                life,
                ask,
                at,
                parts,
            } => {
                if self.life_of(from) == Some(life)
                    && let Some(slot) = self.peers.get(from).and_then(|peer| peer.slot)
                {
                    self.compared(slot, ask, at, parts, ready);
                }
            }
            Message::Question {
                of,
                ask,
                key,
                stamp,
            } => {
                if of == self.life && key.what() == What::Name {
                    self.questioned(from, ask, key, stamp, ready);
                }
            }
            Message::Reply { ask, held } => self.replied(from, ask, held, ready),
        }
    }
}
