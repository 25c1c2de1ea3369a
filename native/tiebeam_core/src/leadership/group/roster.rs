//! This node's view of the Raft group's members and leader.

use alloc::vec::Vec;

use super::Group;
use super::command::Standing;
use super::report::{Led, Report};
use crate::identity::NodeName;
use crate::leadership::consensus::{Consensus, Role};
use crate::leadership::entry::MemberId;
use crate::time::Instant;

impl Group {
    /// The leader and its node, if both are known.
    pub(super) fn leader(&self) -> Option<(MemberId, NodeName)> {
        let leader = self.engine.as_ref()?.status().leader?;
        Some((leader, self.node_of(leader)?))
    }

    /// The node of a member.
    pub(super) fn node_of(&self, member: MemberId) -> Option<NodeName> {
        if member == self.member {
            return Some(self.node.clone());
        }
        let configured = || self.engine.as_ref()?.configuration().node(member);
        self.peers.node_of(member).or_else(configured).cloned()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.engine
            .as_ref()
            .is_some_and(|engine| engine.status().role == Role::Leader)
    }

    /// The leader's node, if it is reachable. May be this node.
    pub(super) fn reachable_leader(&self) -> Option<NodeName> {
        let (_, node) = self.leader()?;
        (node == self.node || self.peers.is_up(&node)).then_some(node)
    }

    /// The leader of the latest term. `None` until this node is in a Raft group.
    pub(super) fn led(&self) -> Option<Led> {
        Some(Led {
            term: self.engine.as_ref()?.status().term,
            leader: self.leader().map(|(_, node)| node),
        })
    }

    /// Reports the members.
    pub(super) fn tell_members(&mut self) {
        let Some(engine) = &self.engine else {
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
        if configuration.contains(self.member) {
            self.full = None;
        }
        self.ready
            .reports
            .push(Report::Members { voters, learners });
    }

    /// The members, as this node sees them.
    pub(super) fn standings(&self) -> Vec<Standing> {
        let Some(engine) = &self.engine else {
            return Vec::new();
        };
        let configuration = engine.configuration();
        let leads = self.is_leader();
        let standing = |member: MemberId| {
            let me = member == self.member;
            let progress = engine.progress(member);
            let recent = |heard: Option<Instant>| {
                heard.is_some_and(|heard| self.now.since(heard) < self.timing.election)
            };
            Some(Standing {
                member,
                node: self.node_of(member)?,
                voter: configuration.votes(member),
                heard: leads.then(|| me || progress.is_some_and(|known| recent(known.heard))),
                matched: if me {
                    Some(engine.status().last)
                } else {
                    progress.map(|known| known.matched)
                },
            })
        };
        configuration.members().filter_map(standing).collect()
    }
}
