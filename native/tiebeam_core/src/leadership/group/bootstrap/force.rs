//! Forced bootstrap: after permanent quorum loss, one node creates a new Raft group from its own
//! state.

use alloc::vec::Vec;

use super::Bootstrap;
use super::agreement::Stage;
use super::succession::successor;
use crate::call_id::CallId;
use crate::leadership::group::Context;
use crate::leadership::group::command::Answer;
use crate::leadership::group::config::Founding;
use crate::leadership::group::report::Disk;
use crate::leadership::group::writes::Purpose;
use crate::leadership::raft::configuration::Configuration;
use crate::leadership::raft::consensus::Consensus;
use crate::leadership::raft::entry::{HardState, Payload, PersistToken};
use crate::leadership::raft::restored::Restored;
use crate::leadership::raft::snapshot::{Snapshot, Write};

/// Index gap between this node's last entry and the start of the new log. The lost quorum cannot
/// have appended this many entries, so no token is issued twice.
const FORCED_GAP: u64 = 1 << 32;

impl Bootstrap {
    /// Bootstraps a new Raft group whose log starts with a snapshot of this node's state.
    pub(crate) fn force(&mut self, cx: &mut Context, call: CallId) {
        let Some(engine) = &cx.engine else {
            return cx.reply(call, Answer::NoLeader);
        };
        // The lost quorum may have committed the unapplied entries. Callers see their changes when
        // the new Raft group starts.
        let mut machine = cx.copy.machine.clone();
        for entry in engine.undelivered() {
            if let Payload::Command(command) = &entry.payload {
                machine.apply(entry.index, command, &mut Vec::new());
            }
        }
        let status = engine.status();
        let Ok(configuration) = Configuration::new([cx.member], []) else {
            return;
        };
        let before = cx.group.unwrap_or_default();
        let record = Founding {
            group: successor(before, cx.random.bits()),
            configuration: configuration.on_nodes([(cx.member, cx.node.clone())]),
            agreed: true,
        };
        let hard = HardState {
            term: status.term + 1,
            vote: None,
        };
        let snapshot = Snapshot {
            index: status.last + FORCED_GAP,
            term: hard.term,
            configuration: record.configuration.clone(),
            state: machine.encode().into(),
        };
        (cx.engine, cx.group) = (None, None);
        self.stage = Stage::Agreed(record.clone());
        self.forced = Some((
            call,
            Restored {
                hard,
                committed: snapshot.index,
                snapshot: Some(snapshot.clone()),
                entries: Vec::new(),
            },
        ));
        let write = Write {
            token: PersistToken(0),
            hard: Some(hard),
            committed: snapshot.index,
            snapshot: Some(snapshot),
            purge: 0,
            truncate: None,
            entries: Vec::new(),
        };
        cx.persist(
            Purpose::Bootstrap(record.group, true),
            Disk {
                founding: Some(record),
                clear: true,
                write,
            },
        );
    }

    /// Fails the pending call, because this node stops participating.
    pub(crate) fn abandon_forced(&mut self, cx: &mut Context) {
        if let Some((call, _)) = self.forced.take() {
            cx.reply(call, Answer::Unknown);
        }
    }
}
