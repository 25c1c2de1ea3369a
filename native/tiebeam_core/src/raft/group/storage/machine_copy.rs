//! The local replica of the state machine, as of the last applied entry.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::raft::engine::entry::Index;
use crate::raft::fsm::{Change, Machine, Reply, Watches};
use crate::raft::group::api::command::{Answer, Command, Holding, MAX_LIST};
use crate::raft::group::api::position::{LogIndex, Revision};
use crate::raft::group::api::report::{Report, Row};

/// Maximum size of the keys and values in a short listing, in bytes. See [`MAX_LIST`].
const MAX_LIST_BYTES: usize = 4 * 1024 * 1024;

#[derive(Debug)]
pub(crate) struct MachineCopy {
    pub(crate) machine: Machine,
    /// Index of the last applied entry, whether or not it was a command.
    pub(crate) applied: LogIndex,
    pub(crate) watches: Watches,
}

impl MachineCopy {
    pub(crate) fn new() -> Self {
        Self {
            machine: Machine::new(),
            applied: LogIndex(0),
            watches: Watches::default(),
        }
    }

    /// The revision that this replica has reached. It exceeds the log index only if a leader has
    /// advanced the revisions.
    pub(crate) fn revision(&self) -> Revision {
        Revision(self.machine.applied()).max(self.applied.min_revision())
    }

    /// How far the revisions are ahead of the log indexes. Only an advance increases this.
    pub(crate) fn revision_offset(&self) -> u64 {
        self.revision().0 - self.applied.min_revision().0
    }

    /// Applies a command. Returns its reply and the resulting changes.
    pub(crate) fn apply(&mut self, index: Index, command: &[u8]) -> (Reply, Vec<Change>) {
        let mut changes = Vec::new();
        let reply = self.machine.apply(index, command, &mut changes);
        (reply, changes)
    }

    /// Replaces the state machine with one from a snapshot, and returns the difference as changes.
    /// Keys are in strictly increasing revision order, which watches guarantee.
    ///
    /// A snapshot does not record when a key was deleted. Each deletion was one of the skipped
    /// entries, so deletions get the highest skipped revisions that no put uses.
    pub(crate) fn replace(&mut self, machine: Machine, index: LogIndex) -> Vec<Change> {
        let first_skipped = self.revision().0.saturating_add(1);
        let before = core::mem::replace(&mut self.machine, machine);
        self.applied = self.applied.max(index);
        let skipped = first_skipped..=self.revision().0;
        let mut keys: Vec<(Index, &[u8])> = self
            .machine
            .store()
            .list(&[])
            .filter(|(key, stored)| before.store().get(key) != Some(stored))
            .map(|(key, stored)| (stored.revision, key))
            .collect();
        let used: BTreeSet<Index> = keys.iter().map(|&(revision, _)| revision).collect();
        let mut unused = skipped.rev().filter(|index| !used.contains(index));
        let exists = |key: &[u8]| self.machine.store().get(key).is_some();
        for (key, _) in before.store().list(&[]).filter(|(key, _)| !exists(key)) {
            // Only the snapshot of another Raft group can skip too few entries.
            keys.push((unused.next().unwrap_or(self.revision().0), key));
        }
        keys.sort_unstable();
        let change = |(revision, key): (Index, &[u8])| match (exists(key), key.to_vec()) {
            (true, key) => Change::Put { key, revision },
            (false, key) => Change::Deleted { key, revision },
        };
        let mut changes: Vec<Change> = keys.into_iter().map(change).collect();
        for (kind, name, claim) in before.claims().iter() {
            let now = self.machine.claims().get(kind, name);
            if now.is_none_or(|now| now.token != claim.token) {
                changes.push(Change::Freed {
                    kind,
                    name: name.to_vec(),
                    claim: claim.clone(),
                });
            }
        }
        for (kind, name, claim) in self.machine.claims().iter() {
            if before.claims().get(kind, name) != Some(claim) {
                changes.push(Change::Claimed {
                    kind,
                    name: name.to_vec(),
                    claim: claim.clone(),
                });
            }
        }
        changes
    }

    /// Reports a change to the table that callers read, and to watches.
    pub(crate) fn report(&self, change: &Change, reports: &mut Vec<Report>) {
        let (row, key, revision) = match change {
            Change::Put { key, revision } => {
                let Some(stored) = self.machine.store().get(key).cloned() else {
                    return;
                };
                let row = Row::Put {
                    key: key.clone(),
                    stored,
                };
                (row, key, *revision)
            }
            Change::Deleted { key, revision } => {
                (Row::Deleted { key: key.clone() }, key, *revision)
            }
            Change::Claimed { kind, name, claim } => {
                let (kind, name, claim) = (*kind, name.clone(), claim.clone());
                reports.push(Report::Row(Row::Claimed { kind, name, claim }));
                return;
            }
            Change::Freed { kind, name, claim } => {
                let (kind, name, claim) = (*kind, name.clone(), claim.clone());
                reports.push(Report::Row(Row::Freed { kind, name, claim }));
                return;
            }
            Change::Ended { .. } => return,
        };
        reports.push(Report::Row(row));
        let stored = self.machine.store().get(key).cloned();
        let watched = self.watches.of(change).map(|watch| Report::Watched {
            watch,
            key: key.clone(),
            stored: stored.clone(),
            revision,
        });
        reports.extend(watched);
    }

    pub(crate) fn lookup(&self, command: &Command) -> Answer {
        match command {
            Command::Get { key, .. } => Answer::Value(self.machine.store().get(key).cloned()),
            Command::List { prefix, .. } => {
                let rows = self.machine.store().list(prefix);
                let rows = rows.map(|(key, stored)| (key.to_vec(), stored.clone()));
                Answer::Values {
                    rows: Arc::new(rows.collect()),
                }
            }
            Command::Holder { kind, name, .. } => {
                let spellings = self.machine.claims().spellings(*kind, name);
                let claim = spellings.min_by_key(|(other, claim)| (other != name, claim.token));
                Answer::Holder(claim.map(|(name, claim)| Holding {
                    name: name.to_vec(),
                    token: claim.token,
                    value: claim.value.clone(),
                }))
            }
            _ => Answer::Refused("not a read request"),
        }
    }

    /// Whether a read is a listing that exceeds the limits of a short one.
    pub(crate) fn is_long_list(&self, command: &Command) -> bool {
        let Command::List { prefix, .. } = command else {
            return false;
        };
        let mut bytes = 0;
        let mut rows = self.machine.store().list(prefix).enumerate();
        rows.any(|(index, (key, stored))| {
            bytes += key.len() + stored.value.len();
            index >= MAX_LIST || bytes > MAX_LIST_BYTES
        })
    }
}
