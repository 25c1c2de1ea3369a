//! Changes to the table of names and groups.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::entry::{Entry, OnConflict};
use super::key::Key;
use crate::identity::NodeName;

/// A table change, also delivered to users as an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A name was added.
    Registered(Entry),
    /// A name's metadata or owner node changed, but not its process.
    Updated(Entry),
    /// A name moved to another process: the previous holder was replaced, lost a conflict, or
    /// exited while another was waiting.
    Replaced {
        /// The new row.
        entry: Entry,
        /// The previous holder.
        was: Arc<[u8]>,
    },
    /// A name was removed.
    Unregistered {
        /// The name.
        key: Key,
        /// The previous holder.
        pid: Arc<[u8]>,
        /// The reason.
        gone: Gone,
    },
    /// A process has joined a group.
    Joined(Entry),
    /// A group member's metadata changed.
    Rejoined(Entry),
    /// A process has left a group.
    Left {
        /// The group.
        key: Key,
        /// The process.
        pid: Arc<[u8]>,
        /// The reason.
        gone: Gone,
    },
    /// All rows of one owner are removed together. Users get an `Unregistered` or `Left` for each.
    Purged {
        /// The owner.
        node: NodeName,
        /// The owner's creation.
        creation: u32,
        /// The reason.
        departure: Departure,
        /// Keys of all possibly affected rows, which saves the driver a table scan. Some may now
        /// map to another owner's row. Empty if there are many: they then follow in
        /// [`Ready::purge_batches`](crate::Ready::purge_batches).
        keys: Vec<Key>,
    },
}

/// Why an entry was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[doc(alias = "RemovalReason")]
pub enum Gone {
    /// A caller removed it.
    Unregistered,
    /// The process exited.
    Exited,
    /// The process lost the name to another registration, or by a resolver's decision.
    Lost,
    /// This node missed the removal, so the reason is unknown.
    Missed,
}

/// Why a node's entries were removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// The node is dead or unreachable. It may return with its entries.
    Down,
    /// The node left gracefully.
    Left,
    /// The node, or its cluster driver, has restarted.
    Restarted,
}

/// A process that lost its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// The name.
    pub key: Key,
    /// The process that lost it.
    pub pid: Arc<[u8]>,
    /// The new holder, or `None` if the resolver kept neither process.
    pub kept: Option<Arc<[u8]>>,
    /// The process's conflict policy. With [`OnConflict::Standby`], it now waits for the name.
    pub on_conflict: OnConflict,
    /// Whether a replacing registration took the name, which is routine, unlike a conflict.
    pub is_replaced: bool,
}
