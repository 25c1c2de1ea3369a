//! The peer table: connection state and member ID of each other node.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::message::{Activity, Announce, Details, LEAVING};
use crate::identity::NodeName;
use crate::raft::engine::entry::MemberId;
use crate::raft::group::api::config::BootstrapRecord;
use crate::raft::group::api::phase::Phase;
use crate::time::{Duration, Instant};

/// Maximum number of tracked nodes, which exceeds the size of any cluster of this kind.
pub(crate) const MAX_NODES: usize = 1024;

/// Another node.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    /// Whether the node is connected, as far as this node knows.
    pub(crate) up: bool,
    /// The node's latest announcement, possibly from an earlier connection.
    pub(crate) announcement: Option<Announce>,
    /// Whether the node has announced itself since it connected.
    pub(crate) has_announced: bool,
    /// Whether it has sent only outdated announcements on its latest connection. See
    /// [`too_old`](crate::raft::group::announcement::too_old).
    pub(crate) is_too_old: bool,
    /// Whether it was asked for a current announcement, and has sent none since.
    pub(crate) is_polled: bool,
    /// Whether the node was reported as belonging to another Raft group.
    pub(crate) foreign: bool,
    /// When the node disconnected. `None` if it is connected or never was.
    pub(crate) disconnected_at: Option<Instant>,
    /// When a dial last failed although the node may be running.
    pub(crate) dial_failed_at: Option<Instant>,
    /// The phase that the node has announced on this connection, and when it first did.
    pub(crate) phase: Option<(Phase, Instant)>,
    /// Whether the node has announced on this connection that it accepts no traffic yet.
    pub(crate) awaited_traffic: bool,
    /// Whether it has announced on this connection that an earlier member had this node's name.
    pub(crate) knew_name: bool,
    /// When the node last announced that it is saving.
    pub(crate) saving_at: Option<Instant>,
    /// When the node announced that it is leaving.
    pub(crate) leaving_since: Option<Instant>,
    /// When the node was asked to confirm its member ID, if it has been silent since.
    pub(crate) challenged_at: Option<Instant>,
    /// Why a message from the node was last ignored.
    ignored: Option<String>,
}

impl Peer {
    /// The bootstrap record that the node agreed to or promised.
    pub(crate) fn record(&self) -> Option<&BootstrapRecord> {
        self.announcement.as_ref()?.record.as_ref()
    }

    /// The Raft group that the node is in.
    pub(crate) fn group(&self) -> Option<u64> {
        let record = self.record().filter(|record| record.agreed)?;
        Some(record.group)
    }

    /// `None` if the node has never announced itself.
    pub(crate) fn details(&self) -> Option<&Details> {
        Some(&self.announcement.as_ref()?.details)
    }

    pub(crate) fn activity(&self) -> Option<Activity> {
        self.details().map(|details| details.activity)
    }

    /// Whether the node was on the branch of its Raft group that has lost a fork.
    pub(crate) fn has_lost_fork(&self) -> bool {
        (self.details()).is_some_and(|details| {
            details.activity == Activity::Yielded && details.branch.is_some()
        })
    }

    /// Whether the node can pass its Raft group on: it has the log, and has not yielded.
    pub(crate) fn carries_group(&self) -> bool {
        let carries = |details: &Details| details.has_log && details.activity != Activity::Yielded;
        self.group().is_some() && self.details().is_some_and(carries)
    }

    /// Whether the node can pass on this particular group.
    pub(crate) fn carries(&self, group: Option<u64>) -> bool {
        self.group() == group && self.carries_group()
    }
}

/// All other nodes, and the node of each member that announced itself.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    nodes: BTreeMap<NodeName, Peer>,
    members: BTreeMap<MemberId, NodeName>,
    /// Members whose last name now belongs to another member, and that have not reappeared.
    displaced: BTreeSet<MemberId>,
    /// Number of connected nodes in another Raft group.
    foreign: usize,
    /// The nodes that discovery or the seeds name. `None` if there is neither.
    pub(crate) listed: Option<BTreeSet<NodeName>>,
    /// Whether a polled discovery is among its sources.
    pub(crate) is_discovered: bool,
}

impl Peers {
    /// Inserts a node if it is absent. A full table evicts the node that has been down longest,
    /// skipping those for which `is_protected` holds. Returns false if none can be evicted.
    pub(crate) fn ensure(
        &mut self,
        node: &NodeName,
        is_protected: impl Fn(&NodeName) -> bool,
    ) -> bool {
        if self.nodes.contains_key(node) {
            return true;
        }
        if self.nodes.len() >= MAX_NODES {
            let nodes = self.nodes.iter();
            let evictable = nodes.filter(|(node, peer)| !peer.up && !is_protected(node));
            let Some((oldest, _)) = evictable.min_by_key(|(_, peer)| peer.disconnected_at) else {
                return false;
            };
            let oldest = oldest.clone();
            self.nodes.remove(&oldest);
            self.members.retain(|_, node| *node != oldest);
        }
        self.nodes.insert(node.clone(), Peer::default());
        true
    }

    pub(crate) fn get(&self, node: &NodeName) -> Option<&Peer> {
        self.nodes.get(node)
    }

    pub(crate) fn get_mut(&mut self, node: &NodeName) -> Option<&mut Peer> {
        self.nodes.get_mut(node)
    }

    pub(crate) fn is_up(&self, node: &NodeName) -> bool {
        self.nodes.get(node).is_some_and(|peer| peer.up)
    }

    /// Stores a node's announcement. It replaces the node's previous member, and the member's
    /// previous node.
    pub(crate) fn announced(&mut self, node: &NodeName, announce: Announce, now: Instant) {
        let member = announce.member;
        let Some(peer) = self.nodes.get_mut(node) else {
            return;
        };
        (peer.has_announced, peer.is_too_old) = (true, false);
        peer.is_polled = false;
        peer.awaited_traffic |= announce.details.awaits_traffic;
        peer.knew_name |= announce.details.knows_name;
        if announce.details.is_saving {
            peer.saving_at = Some(now);
        }
        let phase = announce.details.phase;
        let is_same_member = (peer.announcement.as_ref()).is_some_and(|last| last.member == member);
        let known = peer
            .phase
            .filter(|(last, _)| *last == phase && is_same_member);
        peer.phase = known.or(Some((phase, now)));
        peer.leaving_since =
            (announce.expects == LEAVING).then(|| peer.leaving_since.unwrap_or(now));
        let before = peer.announcement.replace(announce);
        if let Some(before) = before.filter(|before| before.member != member) {
            self.members.remove(&before.member);
            self.displaced.insert(before.member);
        }
        self.displaced.remove(&member);
        if let Some(former) = self.members.insert(member, node.clone())
            && former != *node
            && let Some(peer) = self.nodes.get_mut(&former)
        {
            (peer.announcement, peer.has_announced) = (None, false);
            self.accepts(&former);
        }
    }

    /// Returns the displaced members for which `is_member` holds, and forgets the others.
    pub(crate) fn displaced(&mut self, is_member: impl Fn(MemberId) -> bool) -> BTreeSet<MemberId> {
        self.displaced.retain(|&member| is_member(member));
        self.displaced.clone()
    }

    /// The node, other than `node`, that has announced this member ID on its current connection.
    pub(crate) fn rival(&self, member: MemberId, node: &NodeName) -> Option<&NodeName> {
        self.node_of(member)
            .filter(|other| *other != node && self.get_announced(other).is_some())
    }

    /// The election timeouts that members have announced on their current connections.
    pub(crate) fn election_timeouts(&self) -> BTreeMap<MemberId, Duration> {
        let announced = self.announcements();
        announced
            .filter_map(|(_, peer)| {
                Some((peer.announcement.as_ref()?.member, peer.details()?.election))
            })
            .collect()
    }

    /// Returns a node that has announced itself on its current connection.
    pub(crate) fn get_announced(&self, node: &NodeName) -> Option<&Peer> {
        self.get(node).filter(|peer| peer.has_announced)
    }

    pub(crate) fn details(&self, node: &NodeName) -> Option<&Details> {
        self.nodes.get(node)?.details()
    }

    /// Records that a node is leaving, in case it does not announce that.
    pub(crate) fn mark_leaving(&mut self, node: &NodeName, now: Instant) {
        if let Some(peer) = self.nodes.get_mut(node)
            && let Some(announcement) = &mut peer.announcement
        {
            announcement.expects = LEAVING;
            peer.leaving_since.get_or_insert(now);
        }
    }

    /// The value of [`Announce::expects`] that a node sent last.
    pub(crate) fn expects(&self, node: &NodeName) -> Option<u8> {
        Some(self.nodes.get(node)?.announcement.as_ref()?.expects)
    }

    /// Whether a node announced that it is about to leave the Raft group.
    pub(crate) fn is_leaving(&self, node: &NodeName) -> bool {
        self.expects(node) == Some(LEAVING)
    }

    /// Whether no other node has ever connected.
    pub(crate) fn never_connected(&self) -> bool {
        self.nodes
            .values()
            .all(|peer| !peer.up && peer.disconnected_at.is_none())
    }

    /// The latest [`Peer::dial_failed_at`].
    pub(crate) fn last_dial_failure(&self) -> Option<Instant> {
        self.nodes
            .values()
            .filter_map(|peer| peer.dial_failed_at)
            .max()
    }

    /// The member ID that a node announced.
    pub(crate) fn member_of(&self, node: &NodeName) -> Option<MemberId> {
        let announcement = self.nodes.get(node)?.announcement.as_ref()?;
        Some(announcement.member)
    }

    /// The node of a member that announced itself.
    pub(crate) fn node_of(&self, member: MemberId) -> Option<&NodeName> {
        self.members.get(&member)
    }

    /// Marks a node as belonging to another Raft group. Returns whether it was unmarked before.
    pub(crate) fn refuses(&mut self, node: &NodeName) -> bool {
        let peer = self.nodes.get_mut(node);
        let is_new = peer.is_some_and(|peer| !core::mem::replace(&mut peer.foreign, true));
        self.foreign += usize::from(is_new);
        is_new
    }

    /// Marks a node as belonging to the same Raft group.
    pub(crate) fn accepts(&mut self, node: &NodeName) {
        if let Some(peer) = self.nodes.get_mut(node) {
            self.foreign -= usize::from(core::mem::replace(&mut peer.foreign, false));
        }
    }

    /// Clears all foreign marks, because this node has switched Raft groups.
    pub(crate) fn accept_all(&mut self) {
        self.nodes
            .values_mut()
            .for_each(|peer| peer.foreign = false);
        self.foreign = 0;
    }

    /// Records why a node's message was ignored. Returns whether the reason differs from the last
    /// one on this connection.
    pub(crate) fn ignores(&mut self, node: &NodeName, reason: &str) -> bool {
        self.nodes.get_mut(node).is_some_and(|peer| {
            let is_new = peer.ignored.as_deref() != Some(reason);
            if is_new {
                peer.ignored = Some(reason.into());
            }
            is_new
        })
    }

    /// Marks a node as down since `now`. Returns whether it was up.
    pub(crate) fn mark_down(&mut self, node: &NodeName, now: Instant) -> bool {
        let Some(peer) = self.nodes.get_mut(node).filter(|peer| peer.up) else {
            return false;
        };
        (peer.up, peer.has_announced, peer.disconnected_at) = (false, false, Some(now));
        (peer.ignored, peer.phase) = (None, None);
        (peer.awaited_traffic, peer.knew_name) = (false, false);
        self.foreign -= usize::from(core::mem::replace(&mut peer.foreign, false));
        true
    }

    /// Whether any connected node is in another Raft group.
    pub(crate) fn any_foreign(&self) -> bool {
        self.foreign > 0
    }

    /// The connected nodes in another Raft group.
    pub(crate) fn foreign(&self) -> Vec<NodeName> {
        let foreign = self.nodes.iter().filter(|(_, peer)| peer.foreign);
        foreign.map(|(node, _)| node.clone()).collect()
    }

    /// The connected nodes.
    pub(crate) fn present(&self) -> impl Iterator<Item = (&NodeName, &Peer)> {
        self.nodes.iter().filter(|(_, peer)| peer.up)
    }

    /// The disconnected nodes that last announced a Raft group's log and did not leave, or that
    /// were too old to say.
    pub(crate) fn lost_log_holders(&self) -> impl Iterator<Item = &NodeName> {
        let lost = self.nodes.iter().filter(|(_, peer)| !peer.up);
        lost.filter(|(node, peer)| {
            peer.is_too_old || peer.carries_group() && !self.is_leaving(node)
        })
        .map(|(node, _)| node)
    }

    /// The nodes that have announced themselves on their current connections.
    pub(crate) fn announcements(&self) -> impl Iterator<Item = (&NodeName, &Peer)> {
        self.present().filter(|(_, peer)| peer.has_announced)
    }
}
