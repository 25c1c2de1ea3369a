//! Registry entries, in their replicated and user-visible forms.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::key::Key;
use crate::identity::NodeName;

/// Identifies a registry instance by node creation and core epoch. Sequence numbers restart with
/// each instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct InstanceId {
    pub(crate) creation: u32,
    /// Increases when the core restarts within one creation.
    pub(crate) epoch: u64,
}

/// What happens to a process that loses its name to another registration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnConflict {
    /// The driver terminates the process.
    Exit,
    /// The process is notified, and keeps running without the name.
    #[default]
    Notify,
    /// The process is notified, and gets the name as soon as it is free. It also stands by if
    /// another node holds the name at registration, unless another local process already does.
    Standby,
}

/// One row of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The name or membership.
    pub key: Key,
    /// The process, as its driver encoded it.
    pub pid: Arc<[u8]>,
    /// The metadata, as its driver encoded it.
    pub meta: Arc<[u8]>,
    /// The owner node, where the process was registered.
    pub node: NodeName,
    /// The owner node's creation.
    pub creation: u32,
}

/// An owner's data for one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) pid: Arc<[u8]>,
    pub(crate) meta: Arc<[u8]>,
    /// Registration time on the owner's logical clock; lower is older. Updates preserve it.
    pub(crate) stamp: u64,
    /// Sequence number of the operation that last changed the item.
    pub(crate) seq: u64,
    /// Whether the owner's resolver decides conflicts in which this is the older registration.
    pub(crate) resolve: bool,
    /// Whether this is a replacing registration, or a tombstone for one.
    pub(crate) replaces: bool,
    /// The conflict policy. Not replicated.
    pub(crate) on_conflict: OnConflict,
    /// Number of times the process was promoted from standby. Not replicated.
    pub(crate) attempts: u8,
    /// The decision about other registrations of the same name.
    pub(crate) verdict: Option<Box<Verdict>>,
}

/// A resolver's decision, which only the owner of the older registration issues, or the list of
/// replaced registrations.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Verdict {
    /// Whether neither process keeps the name. The item then has no process, and stays until the
    /// other owners have withdrawn theirs.
    pub(crate) tombstone: bool,
    pub(crate) losers: Vec<Claimant>,
}

/// Maximum number of losing registrations listed per item. If more compete for a name, some are
/// resolved again.
pub(crate) const MAX_LOSERS: usize = 8;

/// The identity of one registration of a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claimant {
    pub(crate) node: NodeName,
    pub(crate) creation: u32,
    pub(crate) stamp: u64,
}

impl Item {
    /// Creates an item with default options. The owner's log assigns its sequence number.
    pub(crate) fn new(pid: Arc<[u8]>, meta: Arc<[u8]>, stamp: u64) -> Self {
        Self {
            pid,
            meta,
            stamp,
            seq: 0,
            resolve: false,
            replaces: false,
            on_conflict: OnConflict::default(),
            attempts: 0,
            verdict: None,
        }
    }

    /// Whether both items produce the same table row.
    pub(crate) fn has_same_row(&self, other: &Self) -> bool {
        self.pid == other.pid
            && self.meta == other.meta
            && self.is_tombstone() == other.is_tombstone()
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.verdict
            .as_ref()
            .is_some_and(|verdict| verdict.tombstone)
    }

    pub(crate) fn supersedes(&self, node: &NodeName, creation: u32, stamp: u64) -> bool {
        self.verdict.as_ref().is_some_and(|verdict| {
            verdict.losers.iter().any(|loser| {
                loser.stamp == stamp && loser.creation == creation && loser.node == *node
            })
        })
    }
}
