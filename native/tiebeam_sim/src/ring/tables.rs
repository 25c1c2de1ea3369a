//! What each node knows about the others. Every change reaches it with a delay.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::placement::Participant;
use tiebeam_core::placement::reconciler;

use super::manager::Message;
use super::world::{Event, GATEWAY, NodeId, World};

#[derive(Debug, Clone)]
pub(super) enum Change {
    Holder(usize, Option<NodeId>),
    Participant(NodeId, Option<Participant>),
    Dead(NodeId),
    Leader(bool),
}

#[derive(Debug, Clone)]
pub(super) struct Tables {
    pub holders: Vec<Option<NodeId>>,
    pub participants: BTreeMap<NodeId, Participant>,
    pub dead: BTreeSet<NodeId>,
    pub has_leader: bool,
}

impl Tables {
    pub(super) fn new(slots: usize) -> Self {
        Self {
            holders: vec![None; slots],
            participants: BTreeMap::new(),
            dead: BTreeSet::new(),
            has_leader: true,
        }
    }

    /// Whether a participant other than `me` takes slots.
    pub(super) fn has_successor(&self, me: NodeId) -> bool {
        let mut participants = self.participants.iter();
        participants.any(|(node, it)| *node != me && !it.draining && !it.cordoned)
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Holder(slot, holder) => self.holders[slot] = holder,
            Change::Participant(node, Some(it)) => drop(self.participants.insert(node, it)),
            Change::Participant(node, None) => drop(self.participants.remove(&node)),
            Change::Dead(node) => {
                self.participants.remove(&node);
                self.dead.insert(node);
            }
            Change::Leader(has_leader) => self.has_leader = has_leader,
        }
    }
}

impl World {
    /// The tables with which a new node starts.
    pub(super) fn current_tables(&self) -> Tables {
        let nodes = self.nodes.iter().enumerate();
        let participants = nodes.filter_map(|(id, node)| Some((id, node.published.clone()?)));
        Tables {
            holders: (0..self.plan.slots)
                .map(|slot| self.store.holder(slot))
                .collect(),
            participants: participants.collect(),
            dead: self.gateway.dead.clone(),
            has_leader: self.store.has_quorum(),
        }
    }

    pub(super) fn broadcast(&mut self, from: NodeId, change: &Change) {
        for to in (0..self.nodes.len()).chain([GATEWAY]) {
            if to == from {
                self.nodes[to].tables.apply(change.clone());
            } else if to == GATEWAY || self.nodes[to].is_up() {
                self.send(from, to, Event::Table(to, change.clone()));
            }
        }
    }

    pub(super) fn on_change(&mut self, node: NodeId, change: Change) {
        if node == GATEWAY {
            return self.gateway.apply(change);
        }
        self.nodes[node].tables.apply(change);
        self.on_message(node, Message::Reconciler(reconciler::Event::Changed));
    }
}
