//! Placement of work: keys on partitions, and slots on nodes.
//!
//! All functions depend only on their arguments and give the same result on all nodes and in both languages, so nodes
//! with the same view decide the same. Hashes are SipHash-2-4 with the key zero, over bytes that the callers agree on.
//!
//! A *task* has numbered slots: the partitions of a ring, the replicas of a pool, the one place of a singleton. At most
//! one node holds a slot; claims decide elsewhere which one. [`View::turn`] tells a node which slots to release and
//! which to ask for. All nodes together then come to a spread by weight, and no node gives up more slots than it must.
//!
//! # How a driver uses it
//!
//! On each node, for each task in which it takes part:
//!
//! 1. Read the participants ([`Participant`], from what each node publishes about itself) and the holder of each slot.
//!    A node counts a slot that it already holds as its own, even if its table does not show it yet.
//! 2. Ask [`View::turn`] once these have not changed for a while, a leader is there to grant claims, and nothing of an
//!    earlier turn is under way. Keep its [`Turn::moves`] for the next turn.
//! 3. Release the slots in [`Turn::release`] in an orderly way, and ask for those in [`Turn::acquire`]. If a claim is
//!    not granted, look again.
//! 4. Take the next turn when the participants or holders have changed, and at [`Turn::again`] at the latest.
//!
//! An operator's request (a cordon, a weight, labels, a pin) changes what a node publishes about itself, and so what
//! all nodes see. An order to rebalance is a turn `by_hand`. A draining node publishes that it drains, and releases
//! everything without asking for a turn.
//!
//! ```
//! use std::collections::BTreeMap;
//! use tiebeam_core::placement::{Moves, Participant, Policy, Task, View};
//! use tiebeam_core::{Instant, NodeName};
//!
//! let (a, b) = (NodeName::parse("a@h")?, NodeName::parse("b@h")?);
//! let twice = Participant { weight: 200, ..Participant::default() };
//! let participants = BTreeMap::from([(a.clone(), twice), (b.clone(), Participant::default())]);
//! let view = View {
//!     task: Task { name: b"ring", most: 6 },
//!     policy: &Policy::default(),
//!     holders: &[const { None }; 6],
//!     participants: &participants,
//! };
//! let turn = |me| view.turn(me, Instant::ZERO, &Moves::default(), false);
//! assert_eq!((turn(&a).acquire.len(), turn(&b).acquire.len()), (4, 2));
//! # Ok::<(), tiebeam_core::NodeNameError>(())
//! ```

pub mod keeper;
mod participant;
mod policy;
mod share;
pub mod supervision;
mod turn;

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

pub use participant::{
    DEFAULT_WEIGHT, Labels, MAX_LABEL_BYTES, MAX_LABELS, MAX_PINS, MAX_WEIGHT, Participant,
};
pub use policy::{Label, Policy, Rebalance};
pub use turn::{Moves, Turn, View};

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::hash::siphash;
use crate::identity::NodeName;
use crate::time::Instant;

/// The most slots of a task: each is a claim, and each node looks at all of them when a node comes or goes.
pub const MAX_SLOTS: usize = 4096;

/// The partition of a key, from 0 to `partitions - 1`; 0 if there are none.
pub fn partition(key: &[u8], partitions: u32) -> u32 {
    // The high half of the product spreads keys evenly without a division.
    ((u128::from(siphash(key)) * u128::from(partitions)) >> 64) as u32
}

/// The score of `node` for `key`. The node with the greatest score gets the key ("rendezvous hashing"; Thaler and
/// Ravishankar, 1998). When a node comes or goes, only the keys that it gets or had move.
pub fn score(key: &[u8], node: &NodeName) -> u64 {
    let name = node.as_str().as_bytes();
    let mut bytes = Vec::with_capacity(name.len() + 1 + key.len());
    bytes.extend_from_slice(name);
    // No node name has a zero byte, so two different pairs never give the same bytes.
    bytes.push(0);
    bytes.extend_from_slice(key);
    siphash(&bytes)
}

/// Sorts the nodes by their score for `key`, the greatest first.
pub fn rank(key: &[u8], nodes: impl IntoIterator<Item = NodeName>) -> Vec<NodeName> {
    let scored = nodes.into_iter().map(|node| (score(key, &node), node));
    let mut scored: Vec<(u64, NodeName)> = scored.collect();
    scored.sort_by(|a, b| b.cmp(a));
    scored.into_iter().map(|(_, node)| node).collect()
}

/// A task with slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Task<'a> {
    /// The task's name, in bytes that all nodes agree on.
    pub name: &'a [u8],
    /// The most slots that one node takes.
    pub most: usize,
}

impl Task<'_> {
    fn score(&self, slot: usize, node: &NodeName) -> u64 {
        let mut key = Vec::with_capacity(self.name.len() + 4);
        key.extend_from_slice(&(slot as u32).to_be_bytes());
        key.extend_from_slice(self.name);
        score(&key, node)
    }
}

/// The slots that a node should release and ask for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// The slots to release, because other nodes have too few.
    pub release: Vec<usize>,
    /// The free slots to ask for.
    pub acquire: Vec<usize>,
}

/// Plans the slots of `me`: a [`View::turn`] in which all nodes are alike. `holders` has the holder of each slot, and
/// `nodes` are those that can take slots. A node that is not among them releases everything. Slots held by a node that
/// is not among `nodes` are left alone until they are free.
///
/// Each node gets its even share, or as many as [`Task::most`] allows. Where shares differ by one, the nodes that
/// already have more keep more. If all nodes follow their plans, they are soon done, and only the slots that must move
/// do.
#[deprecated(note = "`View::turn` also knows the nodes' weights, labels and pins")]
pub fn plan(
    task: Task<'_>,
    holders: &[Option<NodeName>],
    nodes: &BTreeSet<NodeName>,
    me: &NodeName,
) -> Plan {
    let alike = |node: &NodeName| (node.clone(), Participant::default());
    let participants: BTreeMap<NodeName, Participant> = nodes.iter().map(alike).collect();
    let view = View {
        task,
        policy: &Policy::default(),
        holders,
        participants: &participants,
    };
    let turn = view.turn(me, Instant::ZERO, &Moves::default(), false);
    Plan {
        release: turn.release,
        acquire: turn.acquire,
    }
}
