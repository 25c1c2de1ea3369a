//! The two ways to count a replica's progress.
//!
//! Both are equal until a leader advances the revisions (see `tokens`), which then stay ahead of
//! the log. The interfaces use one integer type for both, so a value is wrapped where it enters the
//! `group` module.

/// The position of an entry in the Raft log. Replication and replay use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct LogIndex(pub(crate) u64);

/// The position of a change in the state machine. Keys, watches, reads and tokens use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Revision(pub(crate) u64);

impl LogIndex {
    /// The lowest revision that the entry can have.
    pub(crate) const fn min_revision(self) -> Revision {
        Revision(self.0)
    }
}
