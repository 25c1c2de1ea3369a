//! Events that a driver feeds to the slot reconciler.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::admin_request::AdminRequest;
use crate::identity::NodeName;
use crate::placement::Participant;

/// An event for a [`Reconciler`](super::Reconciler).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// [`Reconciler::deadline`](super::Reconciler::deadline) was reached.
    Woke,
    /// The tables of participants, claims or the leader have changed.
    Changed,
    /// The reply to [`Action::ReadView`](super::Action::ReadView). Omitted if the driver has no
    /// tables.
    Snapshot(Snapshot),
    /// The reply to [`Action::Publish`](super::Action::Publish): whether it succeeded. The driver
    /// also sends `false` if it fails to publish other state for this node.
    Published(bool),
    /// The Raft group granted a requested claim.
    Granted {
        /// The slot.
        slot: usize,
        /// The claim's fencing token, which increases with each grant.
        token: u64,
    },
    /// A claim request failed. If it is granted late, the driver releases it.
    Refused {
        /// The slot.
        slot: usize,
        /// The reason.
        why: Refused,
    },
    /// The reply to [`Action::ReleaseClaim`](super::Action::ReleaseClaim).
    ClaimReleased {
        /// The slot.
        slot: usize,
        /// The claim's fencing token.
        token: u64,
        /// Whether the release was confirmed. If not, the outcome is unknown.
        done: bool,
    },
    /// A local claim was lost, and another node may acquire it shortly.
    Lost {
        /// The slot.
        slot: usize,
        /// The claim's fencing token.
        token: u64,
    },
    /// The local cluster server exited, so lost claims are no longer reported. No replies to
    /// earlier requests follow this event.
    ServerGone,
    /// The runner of a slot is ready.
    Started(usize),
    /// A slot's runner exited for any reason, and all of its work has stopped.
    Exited(usize),
    /// The process that is notified of followed slots exited.
    FollowerExited,
    /// An admin request from an operator or the application.
    AdminRequest {
        /// The request.
        request: AdminRequest,
        /// The call ID, for [`Action::Answer`](super::Action::Answer).
        call: u64,
    },
}

/// A snapshot of a task in the local tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The participants and their published properties.
    pub participants: BTreeMap<NodeName, Participant>,
    /// The holder of each slot.
    pub holders: Vec<Option<NodeName>>,
    /// Whether there is a leader to grant claims.
    pub led: bool,
    /// Whether this node can hold claims: it is in the Raft group or about to join, and is not
    /// [lagging](crate::View::is_lagging). An eventual singleton cannot while a strong one has its
    /// name.
    pub able: bool,
    /// Whether all participants agree on the settings that must match.
    pub alike: bool,
}

impl Snapshot {
    /// Removes the participants among `suspects` that hold no slot. The others would keep slots
    /// free for a node that cannot claim them, and that has no session whose expiry would remove
    /// it. Pass the suspect members, and those that the leader
    /// [does not reach](crate::View::unreached).
    #[must_use]
    pub fn without_idle_suspects(mut self, suspects: &[NodeName]) -> Self {
        for suspect in suspects {
            if !self.holders.iter().flatten().any(|node| node == suspect) {
                self.participants.remove(suspect);
            }
        }
        self
    }
}

/// Why a claim was not granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refused {
    /// Another node holds it.
    Held,
    /// The Raft group timed out, or was at capacity.
    Unanswered,
    /// The Raft group rejected the request.
    Denied,
}
