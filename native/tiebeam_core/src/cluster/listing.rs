//! What discovery lists, which says who belongs to the cluster.
//!
//! Platforms reuse addresses, and with them node names. Another cluster with the same cookie may
//! get the name of a dead member, so a node stops dialling that once it is unlisted. The Raft group
//! also never yields to nodes that are unlisted.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Cluster;
use super::bootstrap::insert;
use crate::discovery::is_other_family;
use crate::identity::NodeName;
use crate::membership::MAX_PEERS;
use crate::time::Instant;

/// A driver's report about the nodes that it can find. See [`Cluster::contact`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Contact {
    /// Whether discovery has yet to return a result, so unknown nodes may exist.
    Searching(bool),
    /// Discovery found this node at some time.
    Found(NodeName),
    /// All nodes that the polled discoveries list now, including this one, and any Erlang node at a
    /// listed address that may belong to the cluster. Replaces the previous list.
    Listed(Vec<NodeName>),
    /// The listed nodes that may stay listed when they are gone, as in a static list. Replaces the
    /// previous ones.
    Static(Vec<NodeName>),
    /// No polled discovery has a result. Withdraws the previous list.
    Unlisted,
    /// The node does not run: its host refuses the connection, its name is not registered with
    /// epmd, or its host name does not exist. A timeout proves nothing and must not be reported.
    NotRunning(NodeName),
    /// The connected node is a VM without Tiebeam's code, so it is not about to start Tiebeam.
    WithoutTiebeam(NodeName),
    /// A dial failed, although the node may be running. Withdraws [`Contact::NotRunning`].
    /// A driver that repeats this report passes the time of the dial.
    Unreachable(NodeName),
}

/// The state of the polled discoveries.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// See [`Contact::Searching`].
    pub(super) is_searching: bool,
    /// At most [`MAX_PEERS`] nodes of the latest [`Contact::Listed`].
    pub(super) latest: Option<BTreeSet<NodeName>>,
    /// The latest that was not empty. An empty one more likely indicates a fault than the loss of
    /// all nodes.
    trusted: Option<BTreeSet<NodeName>>,
    /// At most [`MAX_PEERS`] nodes of the latest [`Contact::Static`].
    fixed: BTreeSet<NodeName>,
    /// The disconnected members whose processes are known to have exited.
    pub(super) exited: BTreeSet<NodeName>,
}

impl Listing {
    pub(super) fn contains(&self, node: &NodeName) -> bool {
        self.latest
            .as_ref()
            .is_some_and(|nodes| nodes.contains(node))
    }

    /// The listed nodes that `me` may wait for, including itself.
    pub(super) fn awaited<'a>(&'a self, me: &'a NodeName) -> impl Iterator<Item = &'a NodeName> {
        let listed = self.latest.iter().flatten();
        listed.filter(|node| !is_other_family(me.host(), node.host()))
    }

    /// Whether `node` is listed, and discovery will drop it once it is gone.
    pub(super) fn may_drop(&self, node: &NodeName) -> bool {
        self.contains(node) && !self.fixed.contains(node)
    }

    /// Whether discovery shows that `node` is no longer part of the cluster.
    pub(super) fn has_dropped(&self, node: &NodeName) -> bool {
        (self.trusted.as_ref()).is_some_and(|nodes| !nodes.contains(node))
    }

    fn replace(&mut self, nodes: Option<BTreeSet<NodeName>>) {
        if !nodes.as_ref().is_some_and(BTreeSet::is_empty) {
            self.trusted.clone_from(&nodes);
        }
        self.latest = nodes;
    }
}

impl Cluster {
    /// Reports what the driver knows about other nodes, so that this one neither bootstraps a Raft
    /// group beside a running one, nor mistakes another cluster's nodes for its own. Call
    /// [`Cluster::ready`] afterwards.
    ///
    /// The first call enables the former protection and must precede the first event: pass
    /// [`Contact::Searching`], and report existing connections before the first
    /// [`Event::Woke`](crate::Event::Woke). From then on the driver must report each change of the
    /// search and of the list. While the cluster [wants contacts](Cluster::wants_contacts) or
    /// [accepts no traffic](crate::View::accepts_traffic), it must also report each failed dial of
    /// a seed or a discovered node, or an absent one prolongs the wait.
    pub fn contact(&mut self, now: Instant, contact: Contact) {
        self.enable_bootstrap_hold();
        match contact {
            Contact::Searching(is_searching) => self.listing.is_searching = is_searching,
            Contact::Listed(nodes) => {
                self.listing
                    .replace(Some(nodes.into_iter().take(MAX_PEERS).collect()));
            }
            Contact::Static(nodes) => {
                self.listing.fixed = nodes.into_iter().take(MAX_PEERS).collect()
            }
            Contact::Unlisted => self.listing.replace(None),
            // The failed attempt may be older than a connection.
            Contact::NotRunning(node) | Contact::Unreachable(node)
                if self.membership.is_connected(&node) =>
            {
                return self.review_contacts(now, None);
            }
            Contact::NotRunning(ref node) => {
                insert(&mut self.checks.not_running, node.clone());
                if let Some(group) = &mut self.group {
                    group.set_dial_failure(node, None);
                }
                return self.review_contacts(now, Some(contact));
            }
            Contact::Unreachable(ref node) => {
                self.checks.not_running.remove(node);
                if let Some(group) = &mut self.group {
                    group.set_dial_failure(node, Some(now));
                }
                return self.review_contacts(now, Some(contact));
            }
            Contact::Found(_) | Contact::WithoutTiebeam(_) => {
                return self.review_contacts(now, Some(contact));
            }
        }
        self.review_contacts(now, None);
        let Some(group) = &mut self.group else {
            return;
        };
        let listing = &self.listing;
        let is_polled = listing.is_searching || listing.latest.is_some();
        let nodes = listing
            .trusted
            .iter()
            .flatten()
            .chain(self.membership.seeds());
        // The seeds exclude this node, so a list of only this node is no list.
        let has_list = is_polled || self.membership.seeds().next().is_some();
        group.set_listed(has_list.then(|| nodes.cloned().collect()), is_polled);
    }

    /// Remembers that a member's process has exited, in case this node later looks for a group.
    pub(super) fn record_exit(&mut self, node: &NodeName, creation: u32) {
        let member = self.membership.peer_member(node);
        if member.is_some_and(|member| member.creation == creation)
            && !self.membership.is_connected(node)
        {
            self.listing.exited.insert(node.clone());
        }
    }

    /// Whether this node may dial `node`, if it is not connected.
    pub(super) fn may_dial(&self, node: &NodeName) -> bool {
        !self.listing.has_dropped(node)
            || self.membership.is_expected(node)
            // A node that has left keeps no peers, but still hands over to them.
            || self.has_left()
            || (self.group.as_ref()).is_some_and(|group| group.always_dials(node))
    }
}
