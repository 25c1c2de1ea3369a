//! Delays the bootstrap of nodes without disks beyond the time to boot, while listed nodes that are
//! down may have disks with the data.
//!
//! A cluster without any disk must restart by itself, so these nodes cannot await every listed
//! node, as [those with disks](super::bootstrap) do.
//!
//! A first start and a crash loop look alike: discovery lists nodes that do not run. In a first
//! start most of them come up, so a few that stay down get only their time to boot. If too many are
//! down, the outage is *widespread*, and a node with a voter range awaits them without a timeout:
//!
//! | hosts up, with this node's | hosts down | outcome |
//! |---|---|---|
//! | 1 or 2 | 1 | bootstraps |
//! | 1 | 2 | waits: most are down |
//! | 2 | 2 | waits: half of this application's are down |
//! | 3 | 2 | bootstraps |
//! | 3 | 3 | waits: half of this application's are down |
//! | 1, and 2 of another application | 2 | waits: half of this application's are down |
//! | 1 | 2 of another application | waits: most are down |
//! | 2 | 2 of another application | bootstraps |
//!
//! Outside a widespread outage, a listed node that is down is still awaited if:
//!
//! - an outage was widespread at some point after the node's time to boot had run out. Otherwise a
//!   scale-up, or a rollout that replaces the crashing nodes one by one, would outnumber the nodes
//!   with the data. If one of these nodes starts without data, it was a slow first start after all;
//!   or
//! - a peer [is waiting](awaits_data) for that reason.
//!
//! A VM that has Tiebeam's code, but has not started Tiebeam, counts as down.
//!
//! The wait ends when discovery drops the node. A static list never does, so its nodes are exempt.
//! `down_node_timeout` and `bootstrap_timeout` limit it.
//! The wait keeps traffic from this node for a minute at most: see [`checks`](super::checks).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::bootstrap::{Missing, insert};
use super::listing::Listing;
use crate::discovery::Basename;
use crate::identity::NodeName;
use crate::raft::group::{Announced, Group, Hold};

/// What a node that looks for its Raft group knows about the listed nodes that are down.
#[derive(Debug, Default)]
pub(super) struct Outage {
    down: BTreeSet<NodeName>,
    /// Whether those are too many for a first start.
    is_widespread: bool,
    /// The nodes that were down beyond their time to boot in a widespread outage. They are presumed
    /// to hold the data even when it is no longer widespread.
    presumed_holders: BTreeSet<NodeName>,
    /// The peers that may be waiting for the nodes that are down.
    waiting_peers: BTreeSet<NodeName>,
    /// The nodes that were awaited beyond their time to boot. A bootstrap may lose their data.
    pub(super) overdue: BTreeSet<NodeName>,
}

impl Outage {
    /// Determines which listed nodes are down now.
    pub(super) fn review(
        &mut self,
        listing: &Listing,
        me: &NodeName,
        group: &Group,
        not_running: &BTreeSet<NodeName>,
        hosts_in_use: &BTreeSet<&str>,
    ) {
        let listed: Vec<&NodeName> = (listing.awaited(me))
            .filter(|node| listing.may_drop(node))
            .collect();
        self.down = (listed.iter().copied())
            .filter(|node| not_running.contains(*node) && !hosts_in_use.contains(node.host()))
            .cloned()
            .collect();

        let is_own = |node: &&NodeName| Basename::Own(me.alive()).matches(node.alive());
        let down = count_hosts(self.down.iter());
        let own_down = count_hosts(self.down.iter().filter(is_own));
        let own = count_hosts(listed.iter().copied().filter(is_own));
        let are_most_down = 2 * down > count_hosts(listed.iter().copied());
        let is_half_of_own_down = own_down >= 2 && 2 * own_down >= own;
        self.is_widespread = are_most_down || is_half_of_own_down;

        if self
            .presumed_holders
            .iter()
            .any(|node| group.is_empty_peer(node))
        {
            self.presumed_holders.clear();
        }
        let is_waiting = |node: &&NodeName| !self.down.is_empty() && awaits_data(group, node);
        self.waiting_peers = listed.into_iter().filter(is_waiting).cloned().collect();
    }

    /// Stops counting the nodes that are down, because each of them is awaited.
    pub(super) fn end(&mut self) {
        *self = Self {
            overdue: core::mem::take(&mut self.overdue),
            ..Self::default()
        };
    }

    /// Stops waiting with the peers, if the wait for every node that is down has timed out. A peer
    /// may have a longer timeout, or none.
    pub(super) fn stop_following_peers(&mut self, has_timed_out: impl Fn(&NodeName) -> bool) {
        if self.down.iter().all(has_timed_out) {
            self.waiting_peers.clear();
        }
    }

    pub(super) fn is_down(&self, node: &NodeName) -> bool {
        self.down.contains(node)
    }

    /// Returns the hold that a listed node causes without a timeout, if it does. `is_overdue` says
    /// whether its time to boot has run out.
    pub(super) fn hold(
        &mut self,
        node: &NodeName,
        missing: Missing,
        is_overdue: bool,
    ) -> Option<Hold> {
        if missing != Missing::Boot {
            let is_waiting = missing == Missing::Contacts && self.waiting_peers.contains(node);
            return is_waiting.then_some(Hold::Local);
        }
        let is_down = self.down.contains(node);
        let follows_peer = is_down && !self.waiting_peers.is_empty();
        let has_own_reason =
            is_down && (self.is_widespread || self.presumed_holders.contains(node));
        if !has_own_reason && !follows_peer {
            return None;
        }
        if is_overdue || follows_peer {
            insert(&mut self.overdue, node.clone());
            if is_down && self.is_widespread {
                insert(&mut self.presumed_holders, node.clone());
            }
        }
        // Two nodes that announced only each other's reason would wait forever.
        Some(match has_own_reason || !is_overdue {
            true => Hold::All,
            false => Hold::Local,
        })
    }
}

/// Whether a peer shows that it waits only for nodes that are down: it accepts traffic while it
/// waits, or is in a Raft group whose log it cannot pass on.
pub(super) fn awaits_data(group: &Group, node: &NodeName) -> bool {
    group.announced(node) == Announced::Waiting
        && (group.serves_without_data(node) || !group.is_outside(node))
}

fn count_hosts<'a>(nodes: impl Iterator<Item = &'a NodeName>) -> usize {
    nodes.map(NodeName::host).collect::<BTreeSet<_>>().len()
}
