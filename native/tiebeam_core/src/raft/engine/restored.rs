//! A member's persisted state, as loaded on startup.

use alloc::vec::Vec;

use super::entry::{Entry, HardState, Index};
use super::settings::SettingsError;
use super::snapshot::Snapshot;

/// A member's persisted state, as loaded on startup.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Restored {
    /// The term and vote, or the default if none were written.
    pub hard: HardState,
    /// The persisted commit index, or 0 if none was written.
    pub committed: Index,
    /// The latest snapshot, if there is one.
    pub snapshot: Option<Snapshot>,
    /// The contiguous log. Starts at entry 1, or no later than the entry after the snapshot.
    pub entries: Vec<Entry>,
}

impl Restored {
    /// Validates the state: `purged ≤ snapshot ≤ last`, no gaps, and non-decreasing terms.
    pub(super) fn check(&self) -> Result<(), RestoreError> {
        let (mut expected, mut term) = (1, 0);
        let snapshot = self.snapshot.as_ref();
        if let Some(snapshot) = snapshot {
            if snapshot.term > self.hard.term {
                let index = snapshot.index;
                return Err(RestoreError::Terms { index });
            }
            match self.entries.first() {
                Some(first) if first.index > snapshot.index => {
                    (expected, term) = (snapshot.index + 1, snapshot.term);
                }
                Some(first) => expected = first.index.max(1),
                None => {}
            }
        }
        for (entry, expected) in self.entries.iter().zip(expected..) {
            if entry.index != expected {
                return Err(RestoreError::Gap {
                    expected,
                    found: entry.index,
                });
            }
            let other = snapshot.is_some_and(|snapshot| {
                (snapshot.index == entry.index) && (snapshot.term != entry.term)
            });
            if entry.term < term || entry.term > self.hard.term || other {
                return Err(RestoreError::Terms { index: entry.index });
            }
            term = entry.term;
        }
        match (self.entries.last(), snapshot) {
            (Some(last), Some(snapshot)) if last.index < snapshot.index => {
                Err(RestoreError::Short {
                    last: last.index,
                    snapshot: snapshot.index,
                })
            }
            _ => Ok(()),
        }
    }
}

/// Error returned for invalid persisted state, on which the member must not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The settings are invalid.
    #[error("{0}")]
    Settings(SettingsError),
    /// The log has a gap.
    #[error(
        "gap in the Raft log: expected entry {expected}, found {found}; remove this member from \
         the Raft group and add it as a new one"
    )]
    Gap {
        /// The expected index.
        expected: Index,
        /// The actual index.
        found: Index,
    },
    /// A term is invalid: terms decrease along the log, the log or snapshot is ahead of the
    /// member's term, or the two disagree on an entry's term.
    #[error(
        "invalid term in log entry {index}; remove this member from the Raft group and add it as \
         a new one"
    )]
    Terms {
        /// Log index of the entry.
        index: Index,
    },
    /// The log ends before its snapshot, and the snapshot had not replaced it.
    #[error(
        "truncated Raft log: it ends at entry {last}, before its snapshot at {snapshot}; remove \
         this member from the Raft group and add it as a new one"
    )]
    Short {
        /// The last log index.
        last: Index,
        /// Last log index included in the snapshot.
        snapshot: Index,
    },
}
