//! The commands of local callers, their answers, and the limits of a registry.

use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use super::entry::OnConflict;
use super::items::MAX_ENTRIES;
use super::key::{MAX_META_BYTES, MAX_NAME_BYTES, MAX_PID_BYTES, MAX_SCOPE_BYTES};
use super::log::MAX_LOG;
use crate::identity::NodeName;
use crate::time::Duration;

/// A command of a local caller. Its processes are those that this node answers for: its own, or those that its driver
/// watches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Register a process under a name. A process that already has the name gets the new metadata and options.
    Register {
        /// The scope.
        scope: String,
        /// The name.
        name: Arc<[u8]>,
        /// The process.
        pid: Arc<[u8]>,
        /// The metadata of the process.
        meta: Arc<[u8]>,
        /// The driver's treatment of the process if an older registration is found.
        on_conflict: OnConflict,
        /// Whether to ask with [`Task::Resolve`](crate::Task::Resolve) when this is the older of two registrations,
        /// instead of keeping it. All nodes should use the same value in one scope.
        resolve: bool,
        /// Whether the driver has already found the name free in its table, written the row and told the caller that it
        /// is done. Then no other node is asked: a registration of another node that came in meanwhile is a conflict,
        /// as if both had registered at the same time. If a process of this node has the name, or a limit is reached,
        /// nothing is changed, and the driver tells the process that it lost.
        claimed: bool,
    },
    /// Take a name away from its process, or stop a process from waiting for it.
    Unregister {
        /// The scope.
        scope: String,
        /// The name.
        name: Arc<[u8]>,
        /// The only process that may lose the name; `None` for any.
        pid: Option<Arc<[u8]>>,
    },
    /// Replace the metadata of a name of this node.
    Update {
        /// The scope.
        scope: String,
        /// The name.
        name: Arc<[u8]>,
        /// The new metadata.
        meta: Arc<[u8]>,
    },
    /// Make a process a member of a group. A process that is a member already gets the new metadata.
    Join {
        /// The scope.
        scope: String,
        /// The name of the group.
        group: Arc<[u8]>,
        /// The process.
        pid: Arc<[u8]>,
        /// The metadata of the membership.
        meta: Arc<[u8]>,
    },
    /// Take a process out of a group.
    Leave {
        /// The scope.
        scope: String,
        /// The name of the group.
        group: Arc<[u8]>,
        /// The process.
        pid: Arc<[u8]>,
    },
}

/// The answer to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The command is done: the table of this node shows it, and the other nodes will hear of it.
    Done,
    /// Another process has the name. A registration normally gets this answer only after the node of that process has
    /// confirmed it, or did not answer in time.
    Taken {
        /// The process.
        pid: Arc<[u8]>,
        /// The node that answers for it.
        node: NodeName,
    },
    /// No process has the name, or the process is not in the group.
    Unknown,
    /// The process ended before the answer was known.
    Exited,
    /// The command goes over a limit, and nothing was changed.
    Refused(Refusal),
}

/// The limit that a command goes over, with the value that was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// A part is empty, or has more bytes than its limit.
    Length {
        /// The name of the part.
        part: &'static str,
        /// The number of bytes it has.
        bytes: usize,
        /// The most bytes it may have. It needs at least one, unless it is metadata.
        limit: usize,
    },
    /// This node has reached its limit of entries in the scope.
    ScopeFull {
        /// The limit.
        limit: usize,
    },
    /// This node has reached its limit of scopes.
    ScopesFull {
        /// The limit.
        limit: usize,
    },
    /// This node has reached its limit of entries.
    Full {
        /// The limit.
        limit: usize,
    },
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Taken { node, .. } => write!(f, "the name is taken by a process of {node}"),
            Self::Unknown => f.write_str("there is no such entry"),
            Self::Exited => f.write_str("the process ended"),
            Self::Refused(refusal) => refusal.fmt(f),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Length { part, bytes: 0, .. } => write!(f, "the {part} is empty"),
            Self::Length { part, bytes, limit } => {
                write!(f, "the {part} has {bytes} bytes, the limit is {limit}")
            }
            Self::ScopeFull { limit } => {
                write!(
                    f,
                    "this node has {limit} entries in the scope, which is its limit"
                )
            }
            Self::ScopesFull { limit } => {
                write!(f, "this node uses {limit} scopes, which is its limit")
            }
            Self::Full { limit } => write!(f, "this node has {limit} entries, which is its limit"),
        }
    }
}

/// The settings of a registry that users may have a reason to change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// The most entries of this node in one scope; at most [`MAX_ENTRIES`].
    pub entries_per_scope: usize,
    /// How long to wait for the node of a registered process to confirm it, before the answer is `Taken` without that.
    /// This time should be longer than a round trip, and shorter than a caller waits.
    pub ask_timeout: Duration,
    /// How long the user's decision on a conflict may take before the older registration is kept.
    pub resolve_timeout: Duration,
    /// How long the hidden entries of a node that is down are kept, so that it need send only the differences when it
    /// comes back.
    pub keep_down: Duration,
    /// The most operations that are kept for peers that missed some; at most [`MAX_LOG`].
    pub log: usize,
    /// The most entries that are shown, hidden or dropped in one step: in a table of 100,000, 128 take a third of a millisecond.
    pub work_per_step: usize,
}

/// The most scopes of one node. Each costs a counter, and people write their names by hand.
pub const MAX_SCOPES: usize = 1024;

/// The most registrations that wait for another node's confirmation at a time. Further ones are answered `Taken` at
/// once.
pub const MAX_QUESTIONS: usize = 65_536;

impl Default for Limits {
    fn default() -> Self {
        Self {
            entries_per_scope: MAX_ENTRIES,
            ask_timeout: Duration::from_secs(1),
            resolve_timeout: Duration::from_secs(5),
            keep_down: Duration::from_secs(15 * 60),
            log: MAX_LOG,
            work_per_step: 128,
        }
    }
}

impl Command {
    /// Checks the lengths of the parts.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        let (scope, name, pid, meta) = match self {
            Self::Register {
                scope,
                name,
                pid,
                meta,
                ..
            }
            | Self::Join {
                scope,
                group: name,
                pid,
                meta,
            } => (scope, name, Some(pid), Some(meta)),
            Self::Leave { scope, group, pid } => (scope, group, Some(pid), None),
            Self::Update { scope, name, meta } => (scope, name, None, Some(meta)),
            Self::Unregister { scope, name, .. } => (scope, name, None, None),
        };
        let within = |part, bytes, least, limit| match (least..=limit).contains(&bytes) {
            true => Ok(()),
            false => Err(Refusal::Length { part, bytes, limit }),
        };
        within("scope", scope.len(), 1, MAX_SCOPE_BYTES)?;
        within("name", name.len(), 1, MAX_NAME_BYTES)?;
        if let Some(pid) = pid {
            within("pid", pid.len(), 1, MAX_PID_BYTES)?;
        }
        if let Some(meta) = meta {
            within("metadata", meta.len(), 0, MAX_META_BYTES)?;
        }
        Ok(())
    }
}
