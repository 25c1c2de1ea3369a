//! The first state of a Raft group's log.
//!
//! The group ID contains the group's first token, so all initial voters start from the same term.
//! Their logs may also start with an empty snapshot at that index: see [`tokens`].

use alloc::vec::Vec;

use crate::raft::engine::entry::{HardState, Index, PersistToken, RaftTerm};
use crate::raft::engine::mutation::Mutation;
use crate::raft::engine::restored::Restored;
use crate::raft::engine::snapshot::{Snapshot, Write};
use crate::raft::fsm::{MAX_TOKEN, Machine};
use crate::raft::group::api::config::BootstrapRecord;
use crate::raft::group::api::report::Disk;
use crate::raft::group::bootstrap::tokens;
use crate::raft::group::state::context::Context;
use crate::raft::group::storage::writes::Purpose;

/// Number of random bits that follow the time in a group ID.
const RANDOM_BITS: u32 = MAX_TOKEN.leading_zeros();

/// How far the time in a proposal may be from this node's clock, in microseconds. A stored bootstrap
/// record of a build before 0.2.0 can have a random ID.
const MAX_PROPOSAL_SKEW: u64 = 60_000_000;

pub(super) fn new_group_id(cx: &mut Context) -> u64 {
    let random = cx.random.bits();
    tokens::lowest_next(cx, None) << RANDOM_BITS | random >> (64 - RANDOM_BITS)
}

/// The time in a group ID.
pub(super) const fn first_token(group: u64) -> Index {
    group >> RANDOM_BITS
}

/// This node's first state in a Raft group. Nodes that join later start empty.
pub(super) fn initial_state(cx: &Context, record: &BootstrapRecord) -> Restored {
    if !record.configuration.votes(cx.member) || cx.mutations.contains(Mutation::TokensRestart) {
        return Restored::default();
    }
    let time = first_token(record.group);
    if tokens::starts_with_snapshot(cx) {
        return from_snapshot(record, time, time, &Machine::new());
    }
    // Any first term is safe, but equal ones shorten the first election.
    let now = tokens::lowest_next(cx, None);
    let term = match time.abs_diff(now) <= MAX_PROPOSAL_SKEW {
        true => time,
        false => now,
    };
    Restored {
        hard: HardState { term, vote: None },
        ..Restored::default()
    }
}

/// A log that consists of a snapshot of `machine`.
pub(super) fn from_snapshot(
    record: &BootstrapRecord,
    index: Index,
    term: RaftTerm,
    machine: &Machine,
) -> Restored {
    Restored {
        hard: HardState { term, vote: None },
        committed: index,
        snapshot: Some(Snapshot {
            index,
            term,
            configuration: record.configuration.clone(),
            state: machine.encode().into(),
        }),
        entries: Vec::new(),
    }
}

/// Persists a bootstrap record and the first state. The same write clears the data of any earlier
/// Raft group.
pub(super) fn save(cx: &mut Context, record: BootstrapRecord, state: &Restored) {
    let write = Write {
        token: PersistToken(0),
        hard: (state.hard.term > 0).then_some(state.hard),
        committed: state.committed,
        snapshot: state.snapshot.clone(),
        purge: 0,
        truncate: None,
        entries: Vec::new(),
    };
    cx.persist(
        Purpose::Bootstrap(record.group, record.agreed),
        Disk {
            bootstrap: Some(record),
            clear: true,
            write,
        },
    );
}
