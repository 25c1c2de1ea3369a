//! Registry commands, replies and limits.

use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use super::entry::OnConflict;
use super::items::MAX_ENTRIES;
use super::key::{MAX_META_BYTES, MAX_NAME_BYTES, MAX_PID_BYTES, MAX_SCOPE_BYTES};
use super::log::MAX_LOG;
use crate::identity::NodeName;
use crate::time::Duration;

/// A command from a local caller. Its pid must be a local process, or one that this node's driver
/// monitors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Register a process under a name. If it already holds the name, update its metadata and
    /// options.
    Register {
        /// The scope.
        scope: String,
        /// The name.
        name: Arc<[u8]>,
        /// The process.
        pid: Arc<[u8]>,
        /// The metadata of the process.
        meta: Arc<[u8]>,
        /// What happens to the process if it loses the name to an older registration.
        on_conflict: OnConflict,
        /// Whether to emit [`Task::Resolve`](crate::Task::Resolve) when this is the older of two
        /// registrations, instead of keeping it. All nodes should use the same value within a
        /// scope.
        resolve: bool,
        /// Whether the driver already found the name free in its table, inserted the row and
        /// replied to the caller. If so, no peer is queried, and a remote registration that arrived
        /// meanwhile is a conflict, as if both were concurrent. If a local process holds the name
        /// or a limit is reached, nothing changes, and the driver notifies the process that it lost
        /// the name.
        claimed: bool,
        /// Whether the registration takes the name from its holder.
        replace: Replace,
    },
    /// Unregister a name, or cancel a standby process's wait for it.
    Unregister {
        /// The scope.
        scope: String,
        /// The name.
        name: Arc<[u8]>,
        /// Only unregister this process. `None` matches any.
        pid: Option<Arc<[u8]>>,
    },
    /// Replace the metadata of a locally registered name.
    Update {
        /// The scope.
        scope: String,
        /// The name.
        name: Arc<[u8]>,
        /// The new metadata.
        meta: Arc<[u8]>,
    },
    /// Add a process to a group, or update its metadata if it is already a member.
    Join {
        /// The scope.
        scope: String,
        /// The group name.
        group: Arc<[u8]>,
        /// The process.
        pid: Arc<[u8]>,
        /// The metadata of the membership.
        meta: Arc<[u8]>,
    },
    /// Remove a process from a group.
    Leave {
        /// The scope.
        scope: String,
        /// The group name.
        group: Arc<[u8]>,
        /// The process.
        pid: Arc<[u8]>,
    },
}

/// Whether a [`Command::Register`] takes the name from its holder. A replacing registration waits
/// for no other node, and never runs a resolver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Replace {
    /// A plain registration, which fails for a taken name.
    #[default]
    No,
    /// It outranks all registrations that this node has seen, and all plain ones.
    Yes,
    /// It repeats a replacing registration of this node's previous registry, with the same rank.
    Restore {
        /// The timestamp of that registration.
        stamp: u64,
    },
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "Reply")]
pub enum Answer {
    /// The command was applied to the local table, and will be replicated.
    Done,
    /// Another process holds the name. A registration normally gets this reply only after the
    /// holder's node has confirmed it or timed out.
    Taken {
        /// The holder.
        pid: Arc<[u8]>,
        /// The node that owns the entry.
        node: NodeName,
    },
    /// The name is not registered, or the process is not in the group.
    Unknown,
    /// The process exited before the command completed.
    Exited,
    /// The command exceeds a limit. Nothing was changed.
    Refused(Refusal),
}

/// The limit that a command exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(alias = "LimitExceeded")]
pub enum Refusal {
    /// A field is empty or too long.
    Length {
        /// The field name.
        part: &'static str,
        /// Actual size in bytes.
        bytes: usize,
        /// Maximum size in bytes. Only metadata may be empty.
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
            Self::Taken { node, .. } => write!(f, "the name is taken by a process on {node}"),
            Self::Unknown => f.write_str("no such entry"),
            Self::Exited => f.write_str("the process exited"),
            Self::Refused(refusal) => refusal.fmt(f),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Length { part, bytes: 0, .. } => write!(f, "the {part} is empty"),
            Self::Length { part, bytes, limit } => {
                write!(
                    f,
                    "size limit exceeded: the {part} has {bytes} bytes, the limit is {limit}"
                )
            }
            Self::ScopeFull { limit } => {
                write!(f, "scope full: this node has {limit} entries in the scope")
            }
            Self::ScopesFull { limit } => {
                write!(f, "scope limit reached: this node uses {limit} scopes")
            }
            Self::Full { limit } => write!(f, "registry full: this node has {limit} entries"),
        }
    }
}

/// Tunable registry limits and timeouts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of local entries per scope. Capped at [`MAX_ENTRIES`].
    pub entries_per_scope: usize,
    /// How long to wait for the holder's node to confirm a registration before replying `Taken`
    /// anyway, and for the winner of a conflict whose loser has withdrawn. Should be longer than a
    /// round trip, and shorter than the caller's timeout.
    pub ask_timeout: Duration,
    /// Timeout for the conflict resolver, after which the older registration wins.
    pub resolve_timeout: Duration,
    /// How long to retain the hidden entries of a down node, so that it only needs to send a delta
    /// when it returns.
    pub keep_down: Duration,
    /// Maximum number of operations retained for lagging peers. Capped at [`MAX_LOG`].
    pub log: usize,
    /// Maximum number of entries shown, hidden or dropped per step. In a table of 100,000 entries,
    /// 128 take a third of a millisecond.
    pub work_per_step: usize,
}

/// Maximum number of scopes per node. Each costs a counter, and scope names are normally
/// hard-coded.
pub const MAX_SCOPES: usize = 1024;

/// Maximum number of registrations awaiting confirmation from another node. Further ones get
/// `Taken` immediately.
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
    /// Validates the field lengths.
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
        let check_size = |part, bytes, min, limit| match (min..=limit).contains(&bytes) {
            true => Ok(()),
            false => Err(Refusal::Length { part, bytes, limit }),
        };
        check_size("scope", scope.len(), 1, MAX_SCOPE_BYTES)?;
        check_size("name", name.len(), 1, MAX_NAME_BYTES)?;
        if let Some(pid) = pid {
            check_size("pid", pid.len(), 1, MAX_PID_BYTES)?;
        }
        if let Some(meta) = meta {
            check_size("metadata", meta.len(), 0, MAX_META_BYTES)?;
        }
        Ok(())
    }
}
