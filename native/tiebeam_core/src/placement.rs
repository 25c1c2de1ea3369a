//! Work placement: maps keys to partitions, and slots to nodes.
//!
//! All functions are pure and give the same result on every node and in both languages, so nodes
//! with the same view make the same decisions. The hash is SipHash-2-4 with a zero key, over an
//! encoding that the callers agree on.
//!
//! A *task* has numbered slots: a ring's partitions, a pool's replicas, or a singleton's only slot.
//! Claims, granted elsewhere, ensure that at most one node holds a slot. [`View::turn`] computes
//! which slots a node should release and claim. The nodes converge on a weighted distribution, and
//! none releases more slots than necessary.
//!
//! # How a driver uses it
//!
//! On each node, for each task in which it participates:
//!
//! 1. Read each node's published [`Participant`], and the holder of each slot. Count locally held
//!    slots even if the table does not show them yet.
//! 2. Call [`View::turn`] once this view has settled, a leader is available to grant claims, and
//!    the previous turn has completed. Keep [`RebalancePlan::moves`] for the next turn.
//! 3. Gracefully release the slots in [`RebalancePlan::release`], and claim those in
//!    [`RebalancePlan::acquire`]. If a claim is refused, read the view again.
//! 4. Run the next turn when the participants or holders change, or at [`RebalancePlan::again`] at
//!    the latest.
//!
//! An admin request (cordon, weight, labels, pin) changes a node's published properties, and
//! therefore every node's view. A manual rebalance is a turn with `manual` set. A draining node
//! publishes that state, and releases everything without a turn.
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

pub mod casts;
pub mod crash_loop;
mod linger;
mod participant;
mod partition_counts;
mod policy;
mod presence;
pub mod reconciler;
pub mod release;
pub mod ring;
mod route;
mod share;
mod shared_settings;
mod turn;

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

pub use linger::{Linger, LingerWakeup};
pub use participant::{
    DEFAULT_WEIGHT, Labels, MAX_LABEL_BYTES, MAX_LABELS, MAX_PINS, MAX_WEIGHT, Participant,
};
pub use partition_counts::PartitionCounts;
pub use policy::{Label, Policy, Rebalance};
pub use presence::{Presence, Side};
pub use route::route;
pub use shared_settings::{SharedSetting, SharedSettings};
pub use turn::{Moves, RebalancePlan, View};

use alloc::vec::Vec;

use crate::hash::siphash;
use crate::identity::NodeName;
use crate::time::Duration;

/// Maximum number of slots per task. Each is a claim, and every node scans all of them when a node
/// joins or leaves.
pub const MAX_SLOTS: usize = 4096;

const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);

/// The delay before a move is tried again, after this many earlier retries. Each attempt holds the
/// work's requests, which is worth less for balance than for a drain.
pub(crate) fn retry_delay(retries: u32, is_optional: bool) -> Duration {
    let max = match is_optional {
        true => MAX_RETRY_DELAY,
        false => Duration::from_secs(16),
    };
    Duration::from_secs(4).doubled(retries, max)
}

/// The partition of a key, from 0 to `partitions - 1`; 0 if there are none.
pub fn partition(key: &[u8], partitions: u32) -> u32 {
    // The high half of the product spreads keys evenly without a division.
    ((u128::from(siphash(key)) * u128::from(partitions)) >> 64) as u32
}

/// The rendezvous hashing score of `node` for `key` (Thaler and Ravishankar, 1998). The highest
/// score wins. When a node joins or leaves, only its own keys move.
pub fn score(key: &[u8], node: &NodeName) -> u64 {
    let name = node.as_str().as_bytes();
    let mut bytes = Vec::with_capacity(name.len() + 1 + key.len());
    bytes.extend_from_slice(name);
    // Node names contain no zero byte, so the encoding is unambiguous.
    bytes.push(0);
    bytes.extend_from_slice(key);
    siphash(&bytes)
}

/// Sorts the nodes by their score for `key`, highest first.
pub fn rank(key: &[u8], nodes: impl IntoIterator<Item = NodeName>) -> Vec<NodeName> {
    let scored = nodes.into_iter().map(|node| (score(key, &node), node));
    let mut scored: Vec<(u64, NodeName)> = scored.collect();
    scored.sort_by(|a, b| b.cmp(a));
    scored.into_iter().map(|(_, node)| node).collect()
}

/// A task with slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Task<'a> {
    /// The task's name, encoded identically on all nodes.
    pub name: &'a [u8],
    /// Maximum number of slots per node.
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
