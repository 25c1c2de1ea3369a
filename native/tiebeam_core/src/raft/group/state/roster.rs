//! This node's view of the Raft group's members and leader.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::context::Context;
use super::member::Member;
use crate::identity::NodeName;
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::MemberId;
use crate::raft::group::api::command::Standing;
use crate::raft::group::api::config::Voters;
use crate::raft::group::api::report::Report;
use crate::time::{Duration, Instant};

/// The connected nodes of a Raft group that are not leaving, with their member IDs.
pub(crate) type Present = BTreeMap<NodeName, MemberId>;

impl Context {
    /// How long a node has been down, counted from `since` at the earliest.
    pub(crate) fn downtime(&self, node: &NodeName, since: Instant) -> Duration {
        if *node == self.node || self.peers.is_up(node) {
            return Duration::ZERO;
        }
        let disconnected_at = self.peers.get(node).and_then(|peer| peer.disconnected_at);
        self.now
            .since(disconnected_at.unwrap_or_default().max(since))
    }

    /// Whether `node` is in the configured list of voters.
    pub(crate) fn is_named(&self, node: &NodeName) -> bool {
        self.named_voters().contains(node)
    }

    pub(crate) fn named_voters(&self) -> &[NodeName] {
        match &self.voters {
            Voters::Named(names) => names,
            Voters::Expect(_) => &[],
        }
    }

    /// Whether a node is configured not to vote.
    pub(crate) fn declines_vote(&self, node: &NodeName) -> bool {
        if *node == self.node {
            self.policy.declines_vote
        } else {
            self.peers
                .details(node)
                .is_some_and(|details| details.declines_vote)
        }
    }

    pub(crate) fn zone_of(&self, node: &NodeName) -> Option<&str> {
        if *node == self.node {
            self.policy.zone.as_deref()
        } else {
            self.peers.details(node)?.zone.as_deref()
        }
    }

    /// Whether a member is this node or connected to it.
    pub(crate) fn is_connected(&self, member: MemberId) -> bool {
        let node = self.peers.node_of(member);
        member == self.member || node.is_some_and(|node| self.peers.is_up(node))
    }
}

impl Member {
    /// The leader and its node, if both are known.
    pub(crate) fn leader(&self, cx: &Context) -> Option<(MemberId, NodeName)> {
        let leader = self.engine.status().leader?;
        Some((leader, self.node_of(cx, leader)?))
    }

    /// The leader's node, if it is reachable. May be this node.
    pub(crate) fn reachable_leader(&self, cx: &Context) -> Option<NodeName> {
        let (_, node) = self.leader(cx)?;
        (node == cx.node || cx.peers.is_up(&node)).then_some(node)
    }

    /// Whether this node leads, or has recently heard from a reachable leader. A learner never
    /// campaigns, so it would otherwise keep a leader that has stepped down for want of a quorum.
    pub(crate) fn hears_leader(&self, cx: &Context) -> bool {
        let contact = self.engine.last_leader_contact;
        let is_recent = |at| cx.now.since(at) < cx.timing.election.times(3);
        self.is_leader() || self.reachable_leader(cx).is_some() && contact.is_some_and(is_recent)
    }

    pub(crate) fn report_members(&mut self, cx: &mut Context) {
        let configuration = self.configuration();
        let nodes = |members: Vec<MemberId>| {
            let mut nodes: Vec<NodeName> = members
                .into_iter()
                .filter_map(|member| self.node_of(cx, member))
                .collect();
            nodes.sort_unstable();
            nodes.dedup();
            nodes
        };
        let voters = nodes(configuration.voters().collect());
        let learners = nodes(configuration.learners().collect());
        if configuration.contains(cx.member) {
            self.full = None;
        }
        cx.ready.reports.push(Report::Members { voters, learners });
    }

    /// The members, as this node sees them.
    pub(crate) fn member_statuses(&self, cx: &Context) -> Vec<Standing> {
        let configuration = self.configuration();
        let is_leader = self.is_leader();
        let status_of = |member: MemberId| {
            let me = member == cx.member;
            let progress = self.engine.progress(member);
            let recent = |last_contact: Option<Instant>| {
                last_contact
                    .is_some_and(|last_contact| cx.now.since(last_contact) < cx.timing.election)
            };
            Some(Standing {
                member,
                node: self.node_of(cx, member)?,
                voter: configuration.votes(member),
                heard: is_leader.then(|| me || progress.is_some_and(|known| recent(known.heard))),
                matched: if me {
                    Some(self.engine.status().last)
                } else {
                    progress.map(|known| known.matched)
                },
            })
        };
        configuration.members().filter_map(status_of).collect()
    }

    /// Whether this node has a copy of the log. That of an initial voter may still be empty.
    pub(crate) fn holds_log(&self, cx: &Context) -> bool {
        self.engine.status().last > 0 || self.configuration().votes(cx.member)
    }

    /// Whether this node leads a Raft group that is too full to admit `node` as a learner.
    pub(crate) fn is_full_for(&self, cx: &Context, node: &NodeName) -> bool {
        let (configuration, member) = (self.configuration(), cx.peers.member_of(node));
        self.is_leader()
            && configuration.members().count() >= cx.max_members
            && member.is_some_and(|member| !configuration.contains(member))
            && configuration.member_on(node).is_none()
    }

    /// Handles the leader's notice that the Raft group is full.
    pub(crate) fn on_full(&mut self, cx: &Context, limit: u64) {
        if !self.configuration().contains(cx.member) {
            self.full = self.full.or(usize::try_from(limit).ok());
        }
    }

    /// Whether a node announced that it is leaving.
    pub(crate) fn is_node_leaving(&self, cx: &Context, node: &NodeName) -> bool {
        if *node == cx.node {
            self.is_leaving()
        } else {
            cx.peers.is_leaving(node)
        }
    }

    /// How long ago a node began to leave, in this node's view.
    pub(crate) fn leaving_for(&self, cx: &Context, node: &NodeName) -> Duration {
        let since = match *node == cx.node {
            true => self.leave.as_ref().map(|leave| leave.since),
            false => cx.peers.get(node).and_then(|peer| peer.leaving_since),
        };
        since.map_or(Duration::ZERO, |since| cx.now.since(since))
    }

    /// The last known names of the voters that are not connected.
    pub(crate) fn absent_voters(&self, cx: &Context) -> Vec<NodeName> {
        let voters = self.configuration().voters();
        let absent = voters.filter(|&voter| !cx.is_connected(voter));
        absent.filter_map(|voter| self.node_of(cx, voter)).collect()
    }

    /// Whether enough voters are connected to elect a leader.
    pub(crate) fn sees_quorum(&self, cx: &Context) -> bool {
        let is_connected = |member| cx.is_connected(member);
        self.configuration()
            .majority(cx.mutations, &self.engine.lost, is_connected)
    }

    pub(crate) fn present(&self, cx: &Context) -> Present {
        let present = cx.peers.present().filter_map(|(node, peer)| {
            let in_group = peer.group() == Some(self.group()) && !peer.foreign;
            let is_staying = in_group && !cx.peers.is_leaving(node);
            is_staying.then_some((node.clone(), peer.announcement.as_ref()?.member))
        });
        let own = (!self.is_leaving()).then(|| (cx.node.clone(), cx.member));
        present.chain(own).collect()
    }
}
