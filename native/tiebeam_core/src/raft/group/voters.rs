//! Voter management: membership changes on the leader, and admin requests from any node.

mod admin_requests;
mod full_stop;
mod probation;
mod reconfiguration;
mod selection;
mod slots;
mod slow_stop;
mod unreached;

pub(crate) use full_stop::LINGER;
pub(crate) use slots::is_replying;

use super::state::context::Context;
use crate::time::Instant;
use admin_requests::AdminRequests;
use reconfiguration::Reconfiguration;

/// Keeps the Raft configuration in line with the connected nodes and the admin requests.
#[derive(Debug, Default)]
pub(crate) struct VoterManager {
    changes: Reconfiguration,
    admin_requests: AdminRequests,
    /// Whether this node should request the vote that it gave up on leaving or lost with its
    /// in-memory state.
    pub(crate) wants_vote: bool,
    /// When the voter count dropped below the expected number.
    vacant: Option<Instant>,
}

impl VoterManager {
    /// Whether a pending admin request promotes or demotes this node.
    pub(crate) fn is_changing_own_vote(&self, cx: &Context) -> bool {
        self.admin_requests.change_vote_of(&cx.node)
    }
}
