//! The properties that a node publishes for each task in which it participates.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// Default node weight.
pub const DEFAULT_WEIGHT: u32 = 100;

/// Maximum weight; the minimum is 1. A thousandth is finer than one slot of a node.
pub const MAX_WEIGHT: u32 = 1000;

/// Maximum number of labels per node. A node's properties are the metadata of its group
/// memberships, limited to 4 KiB in total.
pub const MAX_LABELS: usize = 16;

/// Maximum size of a label's key or value, in bytes.
pub const MAX_LABEL_BYTES: usize = 64;

/// Maximum number of a task's slots pinned to one node, for the same reason as [`MAX_LABELS`]. Use
/// weights to steer more slots.
pub const MAX_PINS: usize = 256;

/// Labels by key, such as `zone`: `a`.
pub type Labels = BTreeMap<Vec<u8>, Vec<u8>>;

/// A node that participates in a task. By default, all nodes are equal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Participant {
    /// The node's share relative to the others: 1 to [`MAX_WEIGHT`].
    pub weight: u32,
    /// Labels for a [`Policy`](super::Policy) to match: at most [`MAX_LABELS`].
    pub labels: Labels,
    /// Whether the node accepts no new slots and is releasing its current ones.
    pub draining: bool,
    /// Whether the node accepts no new slots but keeps its current ones.
    pub cordoned: bool,
    /// Slots assigned to this node while it participates, regardless of its share: at most
    /// [`MAX_PINS`]. If two nodes pin a slot, its current holder keeps it.
    pub pinned: BTreeSet<usize>,
    /// Whether the node can start a slot with a handed-off state. One that cannot gets no slots
    /// while such a node is eligible.
    pub keeps_states: bool,
}

impl Default for Participant {
    fn default() -> Self {
        Self {
            weight: DEFAULT_WEIGHT,
            labels: Labels::new(),
            draining: false,
            cordoned: false,
            pinned: BTreeSet::new(),
            keeps_states: false,
        }
    }
}

impl Participant {
    /// Whether the two are equal, apart from their pins.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let flags = |it: &Self| (it.weight, it.draining, it.cordoned, it.keeps_states);
        flags(self) == flags(other) && self.labels == other.labels
    }

    /// Whether the labels are within the limits. A driver rejects invalid local labels, and treats
    /// invalid remote ones as empty.
    pub fn are_labels(labels: &Labels) -> bool {
        let fits = |bytes: &Vec<u8>| bytes.len() <= MAX_LABEL_BYTES;
        labels.len() <= MAX_LABELS && labels.iter().all(|(key, value)| fits(key) && fits(value))
    }
}
