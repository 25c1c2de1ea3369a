//! Membership messages between cores.

mod codec;
mod size;
#[cfg(test)]
mod tests;

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::membership::{Kind, Status};

pub use codec::{MAX_DATAGRAM_BYTES, MAX_MESSAGE_BYTES};
pub(crate) use codec::{MAX_TABLE_BYTES, cluster_digest, decode, encode};
pub(crate) use size::Size;

/// Number of buckets for table comparison; see [`Body::Digest`].
pub(crate) const BUCKETS: usize = 32;

/// A message between two cores. `message/codec.rs` defines the wire format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Message {
    /// Digest of the sender's cluster identifier.
    pub(crate) cluster: u32,
    /// The sender's creation. The connection identifies its name.
    pub(crate) creation: u32,
    /// The sender's own incarnation. It refutes a suspicion of the sender at an older one.
    pub(crate) incarnation: u64,
    pub(crate) body: Body,
    /// Piggybacked membership updates.
    pub(crate) updates: Vec<Update>,
    /// Piggybacked broadcasts.
    pub(crate) broadcasts: Vec<Broadcast>,
}

/// The message type and payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Body {
    /// Introduces the sender and asks for a [`Body::Welcome`].
    Hello(Hello),
    /// Replies to a [`Body::Hello`], and introduces the responder.
    Welcome(Hello),
    /// Rejects a [`Body::Hello`] from another cluster.
    Refused {
        /// The rejecting node's cluster identifier.
        cluster: String,
    },
    /// The sender is leaving gracefully.
    Leave,
    /// Asks the receiver for an ack (SWIM, section 3.1).
    Ping { number: u64 },
    /// Acknowledges a ping. A helper forwards it with the target's creation and incarnation.
    Ack {
        number: u64,
        creation: u32,
        incarnation: u64,
    },
    /// Requests an indirect probe of `node`.
    PingReq { number: u64, node: NodeName },
    /// A helper is alive, but its target has not acked yet (Lifeguard, section 3.1).
    Nack { number: u64 },
    /// Carries only updates and broadcasts.
    Gossip,
    /// A digest of the sender's table. The receiver replies with [`Body::Table`] only if its own
    /// differs.
    Digest {
        /// One digest per table bucket.
        members: [u32; BUCKETS],
        /// Digest of the sender's retained broadcasts.
        broadcasts: u32,
    },
    /// A chunk of the sender's table, carried in the message's updates and broadcasts.
    Table {
        /// Bitmask of the buckets to send in return.
        requested: u32,
        /// Whether the receiver should send its broadcasts in return.
        broadcasts: bool,
    },
}

/// The payload of a hello or welcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The cluster identifier.
    pub(crate) cluster: String,
    /// The sender's name, which must match the connection's.
    pub(crate) node: NodeName,
    pub(crate) kind: Kind,
    pub(crate) metadata: Metadata,
    /// The sender's view of the receiver, which may refute it.
    pub(crate) held: Option<Held>,
}

/// One node's view of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) creation: u32,
    pub(crate) incarnation: u64,
    pub(crate) status: Status,
}

/// The metadata of a member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Metadata {
    /// Incarnation at which the member set the metadata. The highest wins.
    pub(crate) version: u64,
    pub(crate) bytes: Arc<[u8]>,
}

/// An update: one node's statement about a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Update {
    pub(crate) node: NodeName,
    pub(crate) creation: u32,
    pub(crate) incarnation: u64,
    pub(crate) kind: Kind,
    pub(crate) claim: Claim,
    /// The member's metadata, or `None` if unknown to the sender or irrelevant.
    pub(crate) metadata: Option<Metadata>,
}

/// The status that an update claims for its member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Claim {
    Alive,
    /// The member failed a probe from `reporter`.
    Suspect {
        reporter: NodeName,
    },
    Dead,
    Left,
}

impl Claim {
    pub(crate) fn status(&self) -> Status {
        match self {
            Self::Alive => Status::Alive,
            Self::Suspect { .. } => Status::Suspect,
            Self::Dead => Status::Dead,
            Self::Left => Status::Left,
        }
    }
}

/// A user message to all members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Broadcast {
    pub(crate) id: BroadcastId,
    /// Remaining TTL, in milliseconds.
    pub(crate) remaining: u32,
    pub(crate) bytes: Arc<[u8]>,
}

/// The identity of a broadcast.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BroadcastId {
    pub(crate) origin: NodeName,
    pub(crate) creation: u32,
    pub(crate) number: u64,
}
