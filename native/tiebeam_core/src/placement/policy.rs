//! A task's placement constraints and rebalancing rules.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::MAX_SLOTS;
use super::participant::{Labels, Participant};
use crate::identity::NodeName;
use crate::time::Duration;

/// The key and the value of a label.
pub type Label = (Vec<u8>, Vec<u8>);

/// Where a task may run; by default, anywhere. Use the same policy on all nodes, or they may wait
/// for each other.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Policy {
    /// The allowed nodes, or `None` for all.
    pub on: Option<BTreeSet<NodeName>>,
    /// Required labels. For each key in this list, a node must match one of its values.
    pub label: Vec<Label>,
    /// Labels that exclude a node if any matches.
    pub avoid: Vec<Label>,
    /// Preferred labels. Where an even distribution leaves a choice, more matches win. Held slots
    /// move to preferred nodes only in a [manual rebalance](super::View::turn).
    pub prefer: Vec<Label>,
    /// The rules for moving slots.
    pub rebalance: Rebalance,
}

/// Rules for moving held slots. Free slots are always claimed immediately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rebalance {
    /// Maximum tolerated imbalance between nodes, in slots, comparing each node's surplus over its
    /// weighted share. A difference of one is balanced, so 0 means 1.
    pub threshold: usize,
    /// Maximum number of slots moving away from one node at a time.
    pub max_concurrent: usize,
    /// How long a node waits between two moves that only improve the balance.
    pub cooldown: Duration,
}

impl Default for Rebalance {
    /// Keeps shares even, without any delay.
    fn default() -> Self {
        Self {
            threshold: 1,
            max_concurrent: MAX_SLOTS,
            cooldown: Duration::ZERO,
        }
    }
}

impl Policy {
    /// Whether the task may run on a node with these labels.
    pub fn admits(&self, node: &NodeName, labels: &Labels) -> bool {
        let has_label = |(key, value): &Label| labels.get(key) == Some(value);
        let allowed = self
            .on
            .as_ref()
            .is_none_or(|allowed| allowed.contains(node));
        let labelled = self.label.iter().all(|(key, _)| {
            let mut same_key = self.label.iter().filter(|(other, _)| other == key);
            same_key.any(has_label)
        });
        allowed && labelled && !self.avoid.iter().any(has_label)
    }

    /// The number of preferred labels that a participant has.
    pub(super) fn preference(&self, participant: &Participant) -> usize {
        let has_label = |(key, value): &&Label| participant.labels.get(key) == Some(value);
        self.prefer.iter().filter(has_label).count()
    }
}
