//! Finds the Raft group of a node that is outside any: a stored, a discovered or a new one.

mod agreement;
mod candidates;
mod force;
mod forced_start;
mod hold;
mod origin;
mod succession;
pub(super) mod tokens;

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use super::api::config::{BootstrapRecord, Stored};
use super::state::State;
use super::state::context::Context;
use crate::call_id::CallId;
use crate::identity::NodeName;
use crate::raft::engine::entry::MemberId;
use crate::raft::engine::restored::Restored;
use crate::time::Instant;
use forced_start::ForcedStart;

pub(crate) use agreement::{
    advance, agree, check, missing, on_existing_group, on_prepare, on_promise,
    on_promised_elsewhere, on_withdraw, persist_entry, proposal, saved,
};
pub(crate) use force::LogEnd;
pub(crate) use forced_start::force_start;
pub(crate) use hold::{
    Announced, Evidence, Hold, Patience, announced, hold_until_review, patience,
};
pub(crate) use succession::{revival, revives, succeeds};

/// A node that is in no Raft group.
#[derive(Debug)]
pub(crate) struct Outside {
    pub(crate) stage: Stage,
    /// When this node started waiting for a Raft group.
    pub(crate) since: Instant,
    /// Whether this node's member ID may have been used in another Raft group.
    has_history: bool,
}

/// This node's progress towards a persisted bootstrap record. `agreement` has the diagram.
#[derive(Debug)]
pub(crate) enum Stage {
    /// No Raft group is known.
    Searching,
    /// This node promised not to take part in any other bootstrap.
    Promised {
        record: BootstrapRecord,
        /// Whether the promise is persisted.
        saved: bool,
        /// Members that have promised. Only the initiator counts them.
        promises: BTreeSet<MemberId>,
        /// Set if an operator has forced this node to propose the group.
        forced: Option<ForcedStart>,
    },
    /// The Raft group exists, and this node is persisting that fact.
    Agreed(Box<Bootstrapped>),
    /// This node has a stored Raft group, and has not started its engine yet.
    Resuming {
        stored: Box<Bootstrapped>,
        /// The name under which this node is the only voter, if it now has another.
        former_name: Option<NodeName>,
    },
}

/// A Raft group whose engine can start once this is on disk.
#[derive(Debug)]
pub(crate) struct Bootstrapped {
    pub(crate) record: BootstrapRecord,
    pub(crate) restored: Restored,
    pub(crate) origin: Origin,
}

/// How a node came by its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It bootstrapped or joined it.
    Agreed,
    /// This call forced it.
    Forced(CallId),
    /// It found it on its disk.
    Stored,
}

impl Outside {
    /// Continues from the persisted state. See [`Stage::Resuming`] for `former_name`.
    pub(crate) fn new(stored: Stored, former_name: Option<NodeName>) -> Self {
        let Stored {
            bootstrap,
            restored,
        } = stored;
        Self {
            has_history: bootstrap.is_some(),
            since: Instant::ZERO,
            stage: match bootstrap {
                None => Stage::Searching,
                Some(record) if record.agreed => Stage::Resuming {
                    stored: Box::new(Bootstrapped {
                        record,
                        restored,
                        origin: Origin::Stored,
                    }),
                    former_name,
                },
                Some(record) => Stage::Promised {
                    record,
                    saved: true,
                    promises: BTreeSet::new(),
                    forced: None,
                },
            },
        }
    }

    /// A node that leaves its Raft group. That group's data stays on disk until it enters another.
    pub(crate) fn after(now: Instant) -> Self {
        Self {
            stage: Stage::Searching,
            since: now,
            has_history: true,
        }
    }
}

impl Stage {
    /// The bootstrap record, once it is on disk. It must not be announced before.
    pub(crate) const fn persisted_record(&self) -> Option<&BootstrapRecord> {
        match self {
            Self::Searching | Self::Promised { saved: false, .. } | Self::Agreed(_) => None,
            Self::Promised { record, .. } => Some(record),
            Self::Resuming { stored, .. } => Some(&stored.record),
        }
    }

    /// Whether this node has entered a bootstrap that it cannot announce until it is on disk.
    pub(crate) const fn is_persisting(&self) -> bool {
        matches!(self, Self::Promised { saved: false, .. } | Self::Agreed(_))
    }
}

/// Returns the stored Raft group once nothing delays it. A sole voter needs nobody's consent, so
/// under a new name it first asks the other nodes: its directory may be a copy.
pub(crate) fn resume(cx: &Context, state: &mut State) -> Option<Bootstrapped> {
    if let State::Outside(Outside { stage, .. }) = state
        && matches!(stage, Stage::Resuming { .. })
        && stage.hold(cx) == Hold::None
        && let Stage::Resuming { stored, .. } = core::mem::replace(stage, Stage::Searching)
    {
        return Some(*stored);
    }
    None
}

/// Forgets this node's identity in the Raft group that it has left, and which peers were foreign.
pub(crate) fn start_over(cx: &mut Context) {
    cx.member = cx.original_member;
    cx.peers.accept_all();
}
