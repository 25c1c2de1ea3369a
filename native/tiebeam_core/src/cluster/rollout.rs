//! Which peers the rollout of this node could stop. A node that cannot get ready refuses traffic
//! only to protect those.
//!
//! BEAM nodes and Rust nodes are separate applications, with separate rollouts. A node of unknown
//! kind counts as one of this node's own.

use super::Cluster;
use crate::discovery::Basename;
use crate::identity::NodeName;
use crate::membership::{Kind, Member};
use crate::raft::group::Group;

impl Cluster {
    /// Whether `node` may belong to this node's application.
    pub(super) fn shares_rollout(&self, node: &NodeName) -> bool {
        let me = self.membership.me();
        let is_same_kind = |member: &Member| (member.kind == Kind::Rust) == (me.kind == Kind::Rust);
        if let Some(member) = self.membership.any_member(node) {
            return is_same_kind(member);
        }
        let is_named_like = |other: &NodeName| Basename::Own(other.alive()).matches(node.alive());
        // Discovery guesses a name for each address, also for those of the other application.
        let is_guess_for = |other: &NodeName| {
            other.host() == node.host()
                && self.membership.is_connected(other)
                && self.checks.not_running.contains(node)
        };
        let mut others = self.membership.members().filter(|it| !is_same_kind(it));
        !others.any(|other| {
            is_guess_for(&other.node) || is_named_like(&other.node) && !is_named_like(&me.node)
        })
    }

    /// The other nodes that discovery or the settings name.
    pub(super) fn listed_peers<'a>(
        &'a self,
        group: &'a Group,
    ) -> impl Iterator<Item = &'a NodeName> {
        let me = &self.membership.me().node;
        let discovered = self.listing.awaited(me);
        let all = (discovered.chain(self.membership.seeds())).chain(group.named_voters());
        all.filter(move |node| *node != me)
    }

    /// Whether this node knows who its peers are, and is connected to all of its application's that
    /// run.
    pub(super) fn has_reached_all(&self, group: &Group) -> bool {
        let knows_peers = match &self.listing.latest {
            _ if self.listing.is_searching => false,
            Some(_) => (self.listing.awaited(&self.membership.me().node).next()).is_some(),
            // Another library may be failing to connect the nodes.
            None => !group.is_isolated() || self.listed_peers(group).next().is_some(),
        };
        let is_missed = |node| {
            !self.membership.is_connected(node)
                && !self.checks.not_running.contains(node)
                && self.shares_rollout(node)
        };
        knows_peers && !self.listed_peers(group).any(is_missed)
    }
}
