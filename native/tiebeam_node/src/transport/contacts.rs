//! Tracks the peers that this node keeps connected, and whether discovery is incomplete.

use std::collections::BTreeMap;

use tokio::sync::watch;

/// Maximum number of peers that are tracked, as in the membership table.
const MAX_PEERS: usize = 4096;

/// The reachability of other nodes that may be running.
#[derive(Debug, Clone, Default)]
pub(crate) struct Contacts {
    /// The number of live [`DiscoveryPending`] guards.
    searches: usize,
    peers: BTreeMap<String, Outcome>,
}

/// The result of the latest attempt to reach a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The attempt is in progress, or its failure does not show whether the peer is running.
    Unknown,
    NotRunning,
    Connected,
}

impl Contacts {
    pub(crate) fn is_searching(&self) -> bool {
        self.searches > 0
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = (&str, Outcome)> {
        self.peers.iter().map(|(peer, last)| (&peer[..], *last))
    }

    pub(super) fn dialling(&mut self, peer: &str) {
        if self.peers.get(peer) != Some(&Outcome::NotRunning) {
            self.record(peer, Outcome::Unknown);
        }
    }

    pub(super) fn record(&mut self, peer: &str, outcome: Outcome) {
        // Peers that still matter are recorded again on their next attempt.
        if self.peers.len() >= MAX_PEERS && !self.peers.contains_key(peer) {
            self.peers.clear();
        }
        self.peers.insert(peer.to_owned(), outcome);
    }
}

/// A guard held while discovery has no result, meaning that there may be unknown nodes.
#[must_use]
pub(crate) struct DiscoveryPending(watch::Sender<Contacts>);

impl DiscoveryPending {
    pub(super) fn new(contacts: &watch::Sender<Contacts>) -> Self {
        contacts.send_modify(|contacts| contacts.searches += 1);
        Self(contacts.clone())
    }
}

impl Drop for DiscoveryPending {
    fn drop(&mut self) {
        self.0.send_modify(|contacts| contacts.searches -= 1);
    }
}
