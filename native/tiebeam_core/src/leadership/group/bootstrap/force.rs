//! Forced bootstrap: after permanent quorum loss, one node creates a new Raft group from its own
//! state.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::succession::successor;
use super::{Bootstrapped, Origin, origin};
use crate::call_id::CallId;
use crate::leadership::group::command::Answer;
use crate::leadership::group::config::Founding;
use crate::leadership::group::life_cycle::Departure;
use crate::leadership::group::member::Member;
use crate::leadership::group::{Context, tokens};
use crate::leadership::raft::configuration::Configuration;
use crate::leadership::raft::consensus::Consensus;
use crate::leadership::raft::entry::Payload;

const NO_LOG: &str = "this node has no copy of the Raft log, but another node has; force the new \
    group there, in Elixir with the option `node:`";

impl Member {
    /// Bootstraps a new Raft group whose log starts with a snapshot of this node's state.
    pub(crate) fn force(&self, cx: &mut Context, call: CallId) -> Option<Departure> {
        // The others would follow an empty group, and discard the last copies of the data.
        let has_copy = (cx.peers.announcements()).any(|(_, peer)| peer.carries(Some(self.group())));
        if has_copy && !self.holds_log(cx) {
            cx.reply(call, Answer::Refused(NO_LOG));
            return None;
        }
        // The lost quorum may have committed the unapplied entries. Callers see their changes when
        // the new Raft group starts.
        let mut machine = cx.copy.machine.clone();
        for entry in self.engine.undelivered() {
            if let Payload::Command(command) = &entry.payload {
                machine.apply(entry.index, command, &mut Vec::new());
            }
        }
        let status = self.engine.status();
        // No other node has a log of the new group, so the ID from the data directory is unused.
        cx.member = cx.original_member;
        let configuration = Configuration::new([cx.member], []).ok()?;
        let record = Founding {
            group: successor(self.group(), cx.random.bits()),
            configuration: configuration.on_nodes([(cx.member, cx.node.clone())]),
            agreed: true,
        };
        let index = tokens::lowest_next(cx, Some(status.last.max(machine.applied())));
        // A leader's token is its term, and the lost quorum may have held elections.
        let term = index.max(status.term + 1);
        let entered = Bootstrapped {
            restored: origin::from_snapshot(&record, index, term, &machine),
            record,
            origin: Origin::Forced(call),
        };
        Some(Departure::Forced(Box::new(entered)))
    }
}
