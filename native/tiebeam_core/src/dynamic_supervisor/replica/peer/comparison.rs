//! What a peer is sent in response to its digests. See [`sync`](super::super::sync).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Peer;
use crate::dynamic_supervisor::replica::signal::Signal;
use crate::dynamic_supervisor::replica::table::Table;
use crate::dynamic_supervisor::replica::unsent_entries::History;
use crate::dynamic_supervisor::replica::{Digests, Message};

/// A comparison of digests that awaits the peer's reply.
#[derive(Debug)]
pub(super) struct Comparison {
    with_tombstones: bool,
    /// Whether the reply only informs this replica, and starts no repair.
    is_poll: bool,
    /// The request's position among the sequence numbers, once it is sent.
    pub(super) sent: Option<u64>,
}

impl Comparison {
    pub(super) fn send(&mut self, sequence: u64, table: &Table) -> Message {
        self.sent = Some(sequence);
        Message::SyncRequest(table.digests(self.with_tombstones))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handshake {
    /// None is under way.
    Idle,
    /// The digests with tombstones have arrived, but not those without.
    Comparing,
    /// `ChildrenSent` follows the repair.
    Repairing,
}

impl Peer {
    pub(in super::super) fn request_digests(&mut self, with_tombstones: bool) {
        let pending = self.comparison.take();
        self.comparison = Some(Comparison {
            with_tombstones: with_tombstones || pending.is_some_and(|c| c.with_tombstones),
            is_poll: false,
            sent: None,
        });
    }

    /// Compares once more, even the partitions that a repair has just sent.
    pub(in super::super) fn resync(&mut self) {
        self.repair.forget_sent();
        self.request_digests(false);
    }

    pub(in super::super) fn poll(&mut self) {
        self.comparison.get_or_insert(Comparison {
            with_tombstones: false,
            is_poll: true,
            sent: None,
        });
    }

    pub(in super::super) fn on_sync_reply(&mut self, table: &Table, theirs: &Digests) {
        let is_answered = |pending: &mut Comparison| {
            pending.sent.is_some() && pending.with_tombstones == theirs.with_tombstones
        };
        if self
            .comparison
            .take_if(is_answered)
            .is_some_and(|comparison| !comparison.is_poll)
        {
            self.on_digests(table, theirs);
        }
    }

    pub(in super::super) fn on_digests(&mut self, table: &Table, theirs: &Digests) {
        match theirs.with_tombstones {
            true => self.start_handshake(table, theirs),
            false => self.repair_children(table, theirs),
        }
    }

    /// Repairs the partitions for which digests with tombstones are conclusive, and requests
    /// digests without tombstones for the rest.
    fn start_handshake(&mut self, table: &Table, theirs: &Digests) {
        let mut differences = table.differences(theirs);
        let is_missing = |partition: &u32| !theirs.partitions.contains_key(partition);
        let is_outdated = |at: &&u32| table.has_history(**at) && !is_missing(at);
        self.differing_tombstones
            .extend(differences.iter().filter(is_outdated));
        differences.retain(|at| is_missing(at) || !table.has_history(*at));
        self.handshake = Handshake::Comparing;
        // This also replaces a pending request with tombstones, whose answer is known now.
        self.comparison = None;
        self.request_digests(false);
        self.repair.add(differences);
    }

    /// Repairs the partitions whose live children differ.
    fn repair_children(&mut self, table: &Table, theirs: &Digests) {
        let differences = table.differences(theirs);
        self.expedited = None;
        for partition in &differences {
            self.differing_tombstones.remove(partition);
        }
        if self.handshake == Handshake::Comparing {
            self.handshake = Handshake::Repairing;
        }
        self.repair.add(differences);
    }

    pub(in super::super) fn on_check(&mut self, differences: Vec<u32>) {
        let differences = BTreeSet::from_iter(differences);
        match self.unconfirmed.take() {
            Some(earlier) => self.repair.add(earlier.intersection(&differences).copied()),
            None if differences.is_empty() => {}
            None => {
                self.unconfirmed = Some(differences);
                self.signal(Signal::RepeatCheck);
            }
        }
    }

    pub(in super::super) fn send_history(&mut self) {
        if !self.history.as_ref().is_some_and(History::is_whole) {
            self.history = Some(History::whole());
        }
    }

    /// Children that started and ended in a peer's absence leave only tombstones. The latest of
    /// them show the peer whether to ask for the history.
    pub(super) fn send_latest_tombstones(&mut self) {
        let partitions = core::mem::take(&mut self.differing_tombstones);
        if !partitions.is_empty() {
            self.history.get_or_insert_default().add_latest(partitions);
        }
    }
}
