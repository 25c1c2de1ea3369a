//! Snapshots, which replace a log prefix (5.1), and a member's disk writes.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::configuration::Configuration;
use super::entry::{Entry, HardState, Index, PersistToken, RaftTerm};

/// The state machine's state at a log index, covering all entries up to and including it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// Last log index included in the snapshot.
    pub index: Index,
    /// The term of that entry.
    pub term: RaftTerm,
    /// The configuration as of that entry.
    pub configuration: Configuration,
    /// The encoded state machine.
    pub state: Arc<[u8]>,
}

/// An atomic disk write. Writes are performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// Its sequence number.
    pub token: PersistToken,
    /// Replaces term and vote.
    pub hard: Option<HardState>,
    /// Replaces the persisted commit index.
    pub committed: Index,
    /// Replaces the snapshot. Entries up to [`Write::purge`] are no longer needed.
    pub snapshot: Option<Snapshot>,
    /// Removes the log prefix up to this index; 0 removes nothing. Never exceeds the index of the
    /// persisted snapshot.
    pub purge: Index,
    /// Removes the log suffix from this index, before [`Write::entries`] are appended. Set after
    /// installing a snapshot that conflicts with the log. `None` removes only the entries that
    /// `entries` replace.
    pub truncate: Option<Index>,
    /// Contiguous new entries, which replace the log from their first index on. May be empty.
    pub entries: Vec<Entry>,
}
