//! Forced bootstrap: after permanent quorum loss, one node creates a new Raft group from its own
//! state.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::succession::successor;
use super::{Bootstrapped, Origin, origin};
use crate::call_id::CallId;
use crate::raft::engine::configuration::Configuration;
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::{Entry, Payload, RaftTerm};
use crate::raft::group::api::config::BootstrapRecord;
use crate::raft::group::bootstrap::tokens;
use crate::raft::group::protocol::message::LastEntry;
use crate::raft::group::state::Departure;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;

/// What a forced group needs of a log, besides the replica.
#[derive(Debug)]
pub(crate) struct LogEnd {
    pub(crate) last_entry: LastEntry,
    /// The member's term.
    term: RaftTerm,
    unapplied: Vec<Entry>,
}

impl Member {
    pub(crate) fn log_end(&self) -> LogEnd {
        LogEnd {
            last_entry: self.last_entry(),
            term: self.engine.status().term,
            unapplied: self.engine.undelivered().cloned().collect(),
        }
    }

    pub(crate) fn force(&self, cx: &mut Context, call: CallId) -> Option<Departure> {
        let group = successor(self.group(), cx.random.bits());
        self.log_end().force(cx, call, group)
    }
}

impl LogEnd {
    /// Bootstraps the Raft group `group`, whose log starts with a snapshot of this node's state.
    pub(crate) fn force(&self, cx: &mut Context, call: CallId, group: u64) -> Option<Departure> {
        // The lost quorum may have committed the unapplied entries. Callers see their changes when
        // the new Raft group starts.
        let mut machine = cx.copy.machine.clone();
        for entry in &self.unapplied {
            if let Payload::Command(command) = &entry.payload {
                machine.apply(entry.index, command, &mut Vec::new());
            }
        }
        // No other node has a log of the new group, so the ID from the data directory is unused.
        cx.member = cx.original_member;
        let configuration = Configuration::new([cx.member], []).ok()?;
        let record = BootstrapRecord {
            group,
            configuration: configuration.on_nodes([(cx.member, cx.node.clone())]),
            agreed: true,
        };
        let index = tokens::lowest_next(cx, Some(self.last_entry.index.max(machine.applied())));
        // A leader's token is its term, and the lost quorum may have held elections.
        let term = index.max(self.term + 1);
        let entered = Bootstrapped {
            restored: origin::from_snapshot(&record, index, term, &machine),
            record,
            origin: Origin::Forced(call),
        };
        Some(Departure::Forced(Box::new(entered)))
    }
}
