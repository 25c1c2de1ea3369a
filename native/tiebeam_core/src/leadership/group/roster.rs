//! This node's view of the Raft group's members and leader.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Context;
use super::command::Standing;
use super::config::Voters;
use super::peers::Peer;
use super::report::{Led, Report};
use crate::identity::NodeName;
use crate::leadership::raft::consensus::{Consensus, Role};
use crate::leadership::raft::entry::MemberId;
use crate::time::{Duration, Instant};

impl Context {
    /// The leader and its node, if both are known.
    pub(super) fn leader(&self) -> Option<(MemberId, NodeName)> {
        let leader = self.state.engine()?.status().leader?;
        Some((leader, self.node_of(leader)?))
    }

    pub(super) fn is_leader(&self) -> bool {
        self.state
            .engine()
            .is_some_and(|engine| engine.status().role == Role::Leader)
    }

    /// The leader's node, if it is reachable. May be this node.
    pub(super) fn reachable_leader(&self) -> Option<NodeName> {
        let (_, node) = self.leader()?;
        (node == self.node || self.peers.is_up(&node)).then_some(node)
    }

    /// Whether this node leads, or has recently heard from a reachable leader. A learner never
    /// campaigns, so it would otherwise keep a leader that has stepped down for want of a quorum.
    pub(super) fn hears_leader(&self) -> bool {
        let contact = (self.state.engine()).and_then(|engine| engine.last_leader_contact);
        let is_recent = |at| self.now.since(at) < self.timing.election.times(3);
        self.is_leader() || self.reachable_leader().is_some() && contact.is_some_and(is_recent)
    }

    /// The leader of the latest term. `None` until this node is in a Raft group.
    pub(super) fn leadership(&self) -> Option<Led> {
        Some(Led {
            term: self.state.engine()?.status().term,
            leader: self.leader().map(|(_, node)| node),
        })
    }

    pub(super) fn report_members(&mut self) {
        let Some(engine) = self.state.engine() else {
            return;
        };
        let configuration = engine.configuration();
        let nodes = |members: Vec<MemberId>| {
            let mut nodes: Vec<NodeName> = members
                .into_iter()
                .filter_map(|member| self.node_of(member))
                .collect();
            nodes.sort_unstable();
            nodes.dedup();
            nodes
        };
        let voters = nodes(configuration.voters().collect());
        let learners = nodes(configuration.learners().collect());
        if configuration.contains(self.member)
            && let Some(member) = self.state.member_mut()
        {
            member.full = None;
        }
        self.ready
            .reports
            .push(Report::Members { voters, learners });
    }

    /// The members, as this node sees them.
    pub(super) fn member_statuses(&self) -> Vec<Standing> {
        let Some(engine) = self.state.engine() else {
            return Vec::new();
        };
        let configuration = engine.configuration();
        let is_leader = self.is_leader();
        let status_of = |member: MemberId| {
            let me = member == self.member;
            let progress = engine.progress(member);
            let recent = |last_contact: Option<Instant>| {
                last_contact
                    .is_some_and(|last_contact| self.now.since(last_contact) < self.timing.election)
            };
            Some(Standing {
                member,
                node: self.node_of(member)?,
                voter: configuration.votes(member),
                heard: is_leader.then(|| me || progress.is_some_and(|known| recent(known.heard))),
                matched: if me {
                    Some(engine.status().last)
                } else {
                    progress.map(|known| known.matched)
                },
            })
        };
        configuration.members().filter_map(status_of).collect()
    }

    /// How long a node has been down, in this node's view.
    pub(super) fn downtime(&self, node: &NodeName) -> Duration {
        if *node == self.node || self.peers.is_up(node) {
            return Duration::ZERO;
        }
        let disconnected_at = self.peers.get(node).and_then(|peer| peer.disconnected_at);
        self.now
            .since(disconnected_at.unwrap_or_default().max(self.leader_since()))
    }

    /// See [`Member::leader_since`](super::state::Member::leader_since).
    pub(super) fn leader_since(&self) -> Instant {
        let member = self.state.member();
        member.map_or(Instant::ZERO, |member| member.leader_since)
    }

    /// Whether this node is a voter or a learner.
    pub(super) fn is_member(&self) -> bool {
        self.is_configured(self.member)
    }

    /// Whether `member` is a voter or a learner.
    pub(super) fn is_configured(&self, member: MemberId) -> bool {
        let engine = self.state.engine();
        engine.is_some_and(|engine| engine.configuration().contains(member))
    }

    /// Whether this node has a copy of the log. That of an initial voter may still be empty.
    pub(super) fn holds_log(&self) -> bool {
        let engine = self.state.engine();
        engine.is_some_and(|engine| {
            engine.status().last > 0 || engine.configuration().votes(self.member)
        })
    }

    /// Whether this node leads a Raft group that is too full to admit `node` as a learner.
    pub(super) fn is_full_for(&self, node: &NodeName) -> bool {
        let (Some(engine), Some(member)) = (self.state.engine(), self.peers.member_of(node)) else {
            return false;
        };
        let configuration = engine.configuration();
        self.is_leader()
            && configuration.members().count() >= self.max_members
            && !configuration.contains(member)
            && configuration.member_on(node).is_none()
    }

    /// Handles the leader's notice that the Raft group is full.
    pub(super) fn on_full(&mut self, group: u64, limit: u64) {
        if self.state.group() == Some(group)
            && !self.is_member()
            && let Some(member) = self.state.member_mut()
        {
            member.full = member.full.or(usize::try_from(limit).ok());
        }
    }

    /// Whether `node` is in the configured list of voters.
    pub(super) fn is_named(&self, node: &NodeName) -> bool {
        matches!(&self.voters, Voters::Named(names) if names.contains(node))
    }

    /// Whether a node announced that it is leaving.
    pub(super) fn is_leaving(&self, node: &NodeName) -> bool {
        if *node == self.node {
            self.state.is_leaving()
        } else {
            self.peers.is_leaving(node)
        }
    }

    /// How long ago a node began to leave, in this node's view.
    pub(super) fn leaving_for(&self, node: &NodeName) -> Duration {
        let since = match *node == self.node {
            true => (self.state.member()).and_then(|member| Some(member.leave.as_ref()?.since)),
            false => self.peers.get(node).and_then(|peer| peer.leaving_since),
        };
        since.map_or(Duration::ZERO, |since| self.now.since(since))
    }

    /// Whether a node is configured not to vote.
    pub(super) fn declines_vote(&self, node: &NodeName) -> bool {
        if *node == self.node {
            self.policy.declines_vote
        } else {
            self.peers
                .details(node)
                .is_some_and(|details| details.declines_vote)
        }
    }

    pub(super) fn zone_of(&self, node: &NodeName) -> Option<&str> {
        if *node == self.node {
            self.policy.zone.as_deref()
        } else {
            self.peers.details(node)?.zone.as_deref()
        }
    }

    /// The last known names of the voters that are not connected.
    pub(super) fn absent_voters(&self) -> Vec<NodeName> {
        let voters = self
            .state
            .engine()
            .into_iter()
            .flat_map(|engine| engine.configuration().voters());
        let absent = voters.filter(|&voter| !self.is_connected(voter));
        absent.filter_map(|voter| self.node_of(voter)).collect()
    }

    /// Whether enough voters are connected to elect a leader.
    pub(super) fn sees_quorum(&self) -> bool {
        self.state.engine().is_some_and(|engine| {
            let is_connected = |member| self.is_connected(member);
            engine
                .configuration()
                .majority(self.mutations, &engine.lost, is_connected)
        })
    }

    /// Whether a member is this node or connected to it.
    pub(super) fn is_connected(&self, member: MemberId) -> bool {
        let node = self.peers.node_of(member);
        member == self.member || node.is_some_and(|node| self.peers.is_up(node))
    }

    /// Whether another member has caught up enough to vote immediately.
    pub(super) fn has_log(&self, member: MemberId) -> bool {
        let engine = self.state.engine();
        engine.is_some_and(|engine| engine.has_log(member))
    }

    /// Whether a node would apply the log as the others do. An older version cannot once the
    /// revisions have been advanced.
    pub(super) fn can_replicate(&self, peer: &Peer) -> bool {
        !peer.is_old() || self.copy.revision() == self.copy.applied
    }

    /// The connected nodes of this Raft group that are not leaving, with their member IDs.
    pub(super) fn present(&self) -> BTreeMap<NodeName, MemberId> {
        let group = self.state.group();
        let present = self.peers.present().filter_map(|(node, peer)| {
            let in_group = group.is_some() && peer.group() == group && !peer.foreign;
            let is_staying = in_group && !self.peers.is_leaving(node) && self.can_replicate(peer);
            is_staying.then_some((node.clone(), peer.announcement.as_ref()?.member))
        });
        let own = (!self.state.is_leaving()).then(|| (self.node.clone(), self.member));
        present.chain(own).collect()
    }
}
