//! The persisted state of a member, as it is read back at a start.

use alloc::vec::Vec;

use super::entry::{Entry, HardState, Index};
use super::settings::SettingsError;
use super::snapshot::Snapshot;

/// The persisted state of a member, as it is read back at a start.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Restored {
    /// Term and vote; the default if there never were any.
    pub hard: HardState,
    /// The last entry that was known to be committed; 0 if that was not written.
    pub committed: Index,
    /// The latest snapshot, if there is one.
    pub snapshot: Option<Snapshot>,
    /// The log, contiguous. It begins with entry 1, or at the latest with the entry after the snapshot.
    pub entries: Vec<Entry>,
}

impl Restored {
    /// Checks that one member can have written this state: `purged ≤ snapshot ≤ last`, without gaps, with terms that grow.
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

/// Persisted state that cannot be trusted: the member must not run on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The settings make no sense.
    #[error("{0}")]
    Settings(SettingsError),
    /// The log has a gap.
    #[error(
        "the log continues with entry {found} where {expected} belongs; remove this member from \
         the group and add it as a new one"
    )]
    Gap {
        /// The index that should have come.
        expected: Index,
        /// The index that came.
        found: Index,
    },
    /// A term is impossible: the terms of the log go back, the log or the snapshot has a term that the member never
    /// saw, or the two have different terms for one entry.
    #[error(
        "the term of entry {index} is impossible; remove this member from the group and add it as \
         a new one"
    )]
    Terms {
        /// The entry.
        index: Index,
    },
    /// The log ends before its snapshot, and the snapshot had not replaced it.
    #[error(
        "the log ends with entry {last}, its snapshot with {snapshot}; remove this member from \
         the group and add it as a new one"
    )]
    Short {
        /// The last entry of the log.
        last: Index,
        /// The last entry that the snapshot stands for.
        snapshot: Index,
    },
}
