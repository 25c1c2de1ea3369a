//! The public description of a member.

use alloc::sync::Arc;

use crate::identity::{Identity, NodeName};
use crate::time::Duration;

/// Maximum size of a member's metadata, in bytes. Updates carry the metadata, and must fit in a
/// small packet.
pub const MAX_METADATA_BYTES: usize = 512;

/// Maximum size of a broadcast, in bytes. It must fit in a small packet alongside membership
/// updates.
pub const MAX_BROADCAST_BYTES: usize = 512;

/// The kind of a node. The discriminants are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A BEAM node with the `tiebeam` package.
    Beam = 0,
    /// A Rust node.
    Rust = 1,
    /// A BEAM node without the package. Up to three members, its guardians, probe its `net_kernel`.
    Plain = 2,
}

/// A member's status in this node's view. The discriminants are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// The member responds to probes.
    Alive = 0,
    /// The member missed a probe, and can still refute the suspicion (SWIM, section 4.2).
    Suspect = 1,
    /// The member stopped responding, or exited without leaving.
    Dead = 2,
    /// The member left gracefully.
    Left = 3,
}

/// A member of the cluster, this node included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's name. There is one member per name.
    pub node: NodeName,
    /// The creation, which distinguishes instances with the same name. 0 for a [`Kind::Plain`]
    /// node, whose creation is unknown.
    pub creation: u32,
    /// The SWIM incarnation number, incremented by the member itself. For a [`Kind::Plain`] node,
    /// peers increment it to refute a suspicion on its behalf.
    pub incarnation: u64,
    /// The kind of the node.
    pub kind: Kind,
    /// The status in this node's view.
    pub status: Status,
    /// The metadata that the member set: at most [`MAX_METADATA_BYTES`] bytes, empty by default.
    pub metadata: Arc<[u8]>,
    /// Smoothed round-trip time (RFC 6298, section 2). `None` before the first ack, and for the
    /// local node.
    pub round_trip: Option<Duration>,
}

impl Member {
    /// The name, creation and incarnation of the member.
    pub fn identity(&self) -> Identity {
        Identity {
            node: self.node.clone(),
            creation: self.creation,
            incarnation: self.incarnation,
        }
    }
}
