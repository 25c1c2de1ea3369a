//! Forced bootstrap: after permanent quorum loss, one node creates a new Raft group from its own
//! state.

use alloc::vec::Vec;

use super::agreement::Stage;
use super::succession::successor;
use super::{Bootstrap, origin};
use crate::call_id::CallId;
use crate::leadership::group::Context;
use crate::leadership::group::command::Answer;
use crate::leadership::group::config::Founding;
use crate::leadership::machine::MAX_TOKEN;
use crate::leadership::raft::configuration::Configuration;
use crate::leadership::raft::consensus::Consensus;
use crate::leadership::raft::entry::Payload;

/// Minimum gap between this node's last entry and the start of the new log, whatever the clock
/// says. The lost quorum cannot have appended this many entries, so no token is issued twice.
const FORCED_GAP: u64 = 1 << 32;

/// Only a log that started from the clock has such indexes.
const MIN_TIMED_INDEX: u64 = 1 << 48;

/// Minimum gap in such a log, in case the clock was set back. Equals a second.
const TIMED_GAP: u64 = 1 << 20;

const NO_LOG: &str =
    "this node has no copy of the Raft log, but another node has; force the new group there";

impl Bootstrap {
    /// Bootstraps a new Raft group whose log starts with a snapshot of this node's state.
    pub(crate) fn force(&mut self, cx: &mut Context, call: CallId) {
        let Some(engine) = &cx.engine else {
            return cx.reply(call, Answer::NoLeader);
        };
        // The others would follow an empty group, and discard the last copies of the data.
        let has_copy = (cx.peers.announcements()).any(|(_, peer)| peer.carries(cx.group));
        if has_copy && !cx.holds_log() {
            return cx.reply(call, Answer::Refused(NO_LOG));
        }
        // The lost quorum may have committed the unapplied entries. Callers see their changes when
        // the new Raft group starts.
        let mut machine = cx.copy.machine.clone();
        for entry in engine.undelivered() {
            if let Payload::Command(command) = &entry.payload {
                machine.apply(entry.index, command, &mut Vec::new());
            }
        }
        let status = engine.status();
        // No other node has a log of the new group, so the ID from the data directory is unused.
        cx.member = cx.original_member;
        let Ok(configuration) = Configuration::new([cx.member], []) else {
            return;
        };
        let before = cx.group.unwrap_or_default();
        let record = Founding {
            group: successor(before, cx.random.bits()),
            configuration: configuration.on_nodes([(cx.member, cx.node.clone())]),
            agreed: true,
        };
        let last = status.last.max(machine.applied());
        // A later group starts from the clock too, so tokens that follow it must not run ahead.
        let gap = match last < MIN_TIMED_INDEX {
            true => FORCED_GAP,
            false => TIMED_GAP,
        };
        let earliest = (last + gap).max(cx.first_token());
        let index = cx.wall_clock().min(MAX_TOKEN).max(earliest);
        // A leader's token is its term, and the lost quorum may have held elections.
        let term = index.max(status.term + 1);
        self.initial = origin::from_snapshot(&record, index, term, &machine);
        (cx.engine, cx.group) = (None, None);
        (self.stage, self.forced) = (Stage::Agreed(record.clone()), Some(call));
        origin::save(cx, record, &self.initial);
    }

    /// Fails the pending call, because this node stops participating.
    pub(crate) fn abandon_forced(&mut self, cx: &mut Context) {
        if let Some(call) = self.forced.take() {
            cx.reply(call, Answer::Unknown);
        }
    }
}
