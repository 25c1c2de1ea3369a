//! Tracks the peers that this node keeps connected, and whether discovery is incomplete.

use std::collections::BTreeMap;
use std::time::Instant;

use tokio::sync::watch;

/// Maximum number of peers that are tracked, as in the membership table.
const MAX_PEERS: usize = 4096;

/// The reachability of other nodes that may be running.
#[derive(Debug, Clone, Default)]
pub(crate) struct Contacts {
    /// The number of live [`DiscoveryPending`] guards.
    searches: usize,
    /// The number of running discoveries that have a source of nodes.
    sources: usize,
    peers: BTreeMap<String, Outcome>,
    /// The latest result of each polled discovery. A [`Listing`] owns one.
    listings: BTreeMap<u64, Listed>,
}

#[derive(Debug, Clone)]
struct Listed {
    nodes: Vec<String>,
    is_static: bool,
}

/// The result of the latest attempt to reach a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Dialling,
    /// The attempt failed at this time, although the peer may be running.
    Unreachable(Instant),
    NotRunning,
    Connected,
}

impl Contacts {
    pub(crate) fn is_searching(&self) -> bool {
        self.searches > 0
    }

    pub(crate) fn has_discovery(&self) -> bool {
        self.sources > 0
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = (&str, Outcome)> {
        self.peers.iter().map(|(peer, last)| (&peer[..], *last))
    }

    /// The nodes that the polled discoveries list now. `None` if none has a result.
    pub(crate) fn listed(&self) -> Option<Vec<&str>> {
        let names = self.listings.values().flat_map(|listed| &listed.nodes);
        (!self.listings.is_empty()).then(|| names.map(String::as_str).collect())
    }

    /// The nodes among them that a static list names.
    pub(crate) fn static_nodes(&self) -> impl Iterator<Item = &str> {
        let lists = self.listings.values().filter(|listed| listed.is_static);
        lists.flat_map(|listed| &listed.nodes).map(String::as_str)
    }

    /// A failure counts until the next attempt has ended.
    pub(super) fn dialling(&mut self, peer: &str) {
        if matches!(self.peers.get(peer), None | Some(Outcome::Connected)) {
            self.record(peer, Outcome::Dialling);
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

/// A running discovery, and its latest result if it is polled. Both are withdrawn on drop.
#[must_use]
pub(crate) struct Listing {
    contacts: watch::Sender<Contacts>,
    key: u64,
    has_source: bool,
}

impl Listing {
    pub(super) fn new(contacts: &watch::Sender<Contacts>, has_source: bool) -> Self {
        contacts.send_modify(|contacts| contacts.sources += usize::from(has_source));
        Self {
            contacts: contacts.clone(),
            key: rand::random(),
            has_source,
        }
    }

    pub(crate) fn set(&self, mut nodes: Vec<String>, is_static: bool) {
        nodes.truncate(MAX_PEERS);
        let listed = Listed { nodes, is_static };
        self.contacts
            .send_modify(|contacts| drop(contacts.listings.insert(self.key, listed)));
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.contacts.send_modify(|contacts| {
            contacts.sources -= usize::from(self.has_source);
            contacts.listings.remove(&self.key);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_dial_counts_during_the_next_attempt() {
        let (mut contacts, failure) = (Contacts::default(), Outcome::Unreachable(Instant::now()));
        contacts.record("a@h", failure);
        contacts.dialling("a@h");
        assert!(contacts.peers().eq([("a@h", failure)]));
    }
}
