//! Commands from local callers, and their replies.

use alloc::vec::Vec;
use core::fmt;

use crate::raft::group;
use crate::registry;

/// A request from a local caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Replaces this node's metadata, at most [`MAX_METADATA_BYTES`](crate::MAX_METADATA_BYTES)
    /// bytes. Members see it in about a second, without any `Down` or `Up`.
    SetMetadata(Vec<u8>),
    /// Sends bytes to all members once, at most
    /// [`MAX_BROADCAST_BYTES`](crate::MAX_BROADCAST_BYTES). They become a
    /// [`Notice::Broadcast`](crate::Notice::Broadcast) on each member but this one. Best effort, in
    /// no order.
    Broadcast(Vec<u8>),
    /// A registry request. The reply is [`Answer::Registry`](crate::Answer::Registry).
    Registry(registry::Command),
    /// A request to the Raft group. The reply is [`Answer::Raft`](crate::Answer::Raft).
    Raft(group::Request),
    /// Leaves the cluster gracefully: notifies all members, and repeats that only to those that
    /// missed it. Idempotent. If the node participates in Raft, the driver must keep stepping until
    /// [`Stopped::Left`](group::Stopped::Left), at most one election timeout, while the node
    /// releases its claims and transfers leadership.
    Leave,
}

/// The reply to a [`Command`](crate::Command).
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(alias = "Reply")]
pub enum Answer {
    /// This node has left the cluster.
    Left,
    /// The command was applied, or queued for dissemination.
    Done,
    /// The payload was too large. Nothing was changed or sent.
    TooLong {
        /// Actual size in bytes.
        bytes: usize,
        /// Maximum size in bytes.
        limit: usize,
    },
    /// Too many broadcasts are in flight, and this one would displace another. Nothing was sent.
    /// Retry in a second.
    Busy {
        /// The limit.
        limit: usize,
    },
    /// The reply to [`Command::Registry`](crate::Command::Registry).
    Registry(registry::Answer),
    /// The reply to [`Command::Raft`](crate::Command::Raft).
    Raft(group::Answer),
    /// Raft is not configured on this node; see [`Config::leadership`](crate::Config::leadership).
    NoGroup,
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Left => f.write_str("this node has left the cluster"),
            Self::Done => f.write_str("done"),
            Self::TooLong { bytes, limit } => {
                write!(f, "payload too large: {bytes} bytes, the limit is {limit}")
            }
            Self::Busy { limit } => write!(
                f,
                "too many broadcasts in flight, the limit is {limit}; try again in a second"
            ),
            Self::Registry(reply) => reply.fmt(f),
            Self::Raft(reply) => reply.fmt(f),
            Self::NoGroup => f.write_str(
                "no Raft group: this node was started without voters; configure the voters",
            ),
        }
    }
}
