//! Slot reconciler settings.

use alloc::vec::Vec;

use super::Snapshot;
use super::mutation::Mutation;
use crate::identity::NodeName;
use crate::placement::{Participant, Policy, Task, View};
use crate::time::Duration;

/// The settings of a [`Reconciler`](super::Reconciler).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// This node.
    pub me: NodeName,
    /// The task's name, encoded identically on all nodes.
    pub name: Vec<u8>,
    /// The number of slots, at most [`MAX_SLOTS`](crate::placement::MAX_SLOTS).
    pub slots: usize,
    /// Maximum number of slots per node.
    pub most: usize,
    /// How the nodes share the slots.
    pub sharing: Sharing,
    /// Placement constraints and rebalancing rules.
    pub policy: Policy,
    /// This node's initial properties.
    pub participant: Participant,
    /// How many nodes follow each slot.
    pub followers: usize,
    /// How long the view must be stable before slots move. With [`Sharing::Eventual`], this applies
    /// only to the initial view, and later takeovers are immediate.
    pub settle: Duration,
    /// Runner timeouts.
    pub limits: Limits,
    /// Restart intensity: maximum number of runner failures, and the period. Beyond it, the
    /// participant [gives up](super::Action::GiveUp).
    pub restarts: (u32, Duration),
    /// Whether a participant that gives up stays, because it has no supervisor. It then
    /// [relocates](super::Reconciler::relocate) the failing slot, or else keeps restarting it.
    pub outlasts_failures: bool,
    /// Whether the participant exits once drained. A supervisor would only restart it.
    pub ends_drained: bool,
    /// The rule disabled by a mutation test.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub mutation: Option<Mutation>,
}

/// How nodes share a task's slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    /// The slots are spread over the nodes: a ring, or the replicas of a pool.
    Spread,
    /// Each node has one slot of its own, which needs no claim: a pool with a worker on each node.
    Local,
    /// A singleton: all nodes queue in the Raft group for the claim on one slot.
    Standby {
        /// How long a node waits after releasing the slot before claiming it again.
        cooldown: Duration,
    },
    /// A singleton without voters. Each node derives the next holder from its tables, and the claim
    /// is a registry name. It may run on several nodes that cannot see each other.
    Eventual {
        /// How long a node waits after releasing the slot before claiming it again.
        cooldown: Duration,
    },
}

/// Timeouts after which a runner is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Startup timeout, or `None` for no limit.
    pub start: Option<Duration>,
    /// Shutdown timeout after losing a claim while suspended.
    pub release: Duration,
    /// Shutdown timeout after losing the claim. Must be under an eighth of the session TTL: this
    /// node learns of the loss a quarter of a TTL before another can acquire the claim, and half of
    /// that is reserved for clock drift.
    pub lost: Duration,
}

impl Settings {
    /// The settings of a task whose slots are spread evenly over all nodes.
    pub fn new(me: NodeName, name: Vec<u8>, slots: usize) -> Self {
        Self {
            me,
            name,
            slots,
            most: slots,
            sharing: Sharing::Spread,
            policy: Policy::default(),
            participant: Participant::default(),
            followers: 0,
            settle: Duration::from_millis(500),
            limits: Limits {
                start: None,
                release: Duration::from_secs(5),
                lost: Duration::from_millis(50),
            },
            restarts: (3, Duration::from_secs(5)),
            outlasts_failures: false,
            ends_drained: false,
            #[cfg(feature = "mutants")]
            mutation: None,
        }
    }

    pub(super) fn view<'a>(&'a self, snapshot: &'a Snapshot) -> View<'a> {
        View {
            task: Task {
                name: &self.name,
                most: self.most,
            },
            policy: &self.policy,
            holders: &snapshot.holders,
            participants: &snapshot.participants,
        }
    }

    /// Whether the Raft group queues claims for the slot, so that nodes need not see each other.
    pub(super) fn has_claim_queue(&self) -> bool {
        matches!(self.sharing, Sharing::Standby { .. })
    }

    pub(super) fn is_eventual(&self) -> bool {
        matches!(self.sharing, Sharing::Eventual { .. })
    }

    /// A singleton's delay between releasing and claiming again. `None` for rings and pools.
    pub(super) fn cooldown(&self) -> Option<Duration> {
        match self.sharing {
            Sharing::Standby { cooldown } | Sharing::Eventual { cooldown } => Some(cooldown),
            Sharing::Spread | Sharing::Local => None,
        }
    }

    pub(super) fn has_mutation(&self, mutation: Mutation) -> bool {
        #[cfg(feature = "mutants")]
        return self.mutation == Some(mutation);
        #[cfg(not(feature = "mutants"))]
        {
            let _ = mutation;
            false
        }
    }
}
