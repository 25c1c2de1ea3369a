//! Log matching and leader append-only (dissertation, figure 3.2).
//!
//! An index and a term identify one entry and the term of its predecessor. By induction, two logs
//! that share an entry also share all earlier entries.

use std::collections::BTreeMap;

use tiebeam_core::raft::{Entry, Payload};

use crate::raft::Violation;

#[derive(Debug, Default)]
pub(in crate::raft) struct Logs {
    entries: BTreeMap<(u64, u64), (u64, Payload)>,
}

impl Logs {
    /// Records that `member` wrote `entry` after an entry with term `before`.
    pub(in crate::raft) fn record_write(
        &mut self,
        member: usize,
        before: u64,
        entry: &Entry,
    ) -> Result<(), Violation> {
        let known = self
            .entries
            .entry((entry.index, entry.term))
            .or_insert_with(|| (before, entry.payload.clone()));
        if *known == (before, entry.payload.clone()) {
            return Ok(());
        }
        Err(Violation {
            property: "log matching",
            seen: format!(
                "member {member} has a conflicting entry {} in term {}",
                entry.index, entry.term
            ),
        })
    }

    /// Checks that a write by the leader `member` at index `first` does not overwrite its log,
    /// which ends at `last`.
    pub(in crate::raft) fn replaced(member: usize, first: u64, last: u64) -> Result<(), Violation> {
        if first > last {
            return Ok(());
        }
        Err(Violation {
            property: "leader append-only",
            seen: format!("member {member} leads and replaces its entry {first} of {last}"),
        })
    }
}

#[test]
fn log_mismatch_is_detected() {
    let entry = |payload| Entry {
        index: 2,
        term: 2,
        payload,
    };
    let command = Payload::Command(std::sync::Arc::from(*b"x"));
    let mut logs = Logs::default();
    assert!(logs.record_write(1, 1, &entry(Payload::Noop)).is_ok());
    assert!(logs.record_write(2, 1, &entry(Payload::Noop)).is_ok());
    assert!(logs.record_write(2, 2, &entry(Payload::Noop)).is_err());
    assert!(logs.record_write(2, 1, &entry(command)).is_err());
    assert!(Logs::replaced(1, 4, 3).is_ok() && Logs::replaced(1, 3, 3).is_err());
}
