//! The inputs and outputs of a replica.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Entry;
use crate::dynamic_supervisor::partition::{ChildId, RequestId, StoreReply, StoreRequest};
use crate::identity::NodeName;
use crate::time::Duration;

/// An event for a [`Replica`](super::Replica).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The [deadline](super::Replica::deadline) was reached.
    Timer,
    /// A request of a local partition. Each gets exactly one [`Effect::Reply`].
    Request {
        /// Echoed in the reply.
        id: RequestId,
        /// The partition.
        partition: u32,
        /// The request.
        request: StoreRequest,
        /// Milliseconds since the Unix epoch. Orders concurrent starts of a child.
        wall_clock: u64,
    },
    /// A node's replica was discovered, has restarted, or is connected again.
    PeerUp(NodeName),
    /// A node's replica has exited, or the node is no longer a member.
    PeerDown(NodeName),
    /// A message from another replica.
    Message(NodeName, Message),
    /// Entries of a partition that a predecessor reported as [`Effect::Stored`].
    Recover(u32, Vec<Entry>),
    /// Sync with all peers, then report [`Effect::Stopped`]. Events are still handled.
    Stop,
    /// The cluster's alive and suspect members, and whether each is connected. Must precede each
    /// [`StoreRequest::Load`].
    Members(Vec<(NodeName, bool)>),
    /// A peer is no longer listed, although its replica is not known to have exited. While its
    /// node stays a connected member, its children are reserved for at most this long.
    PeerSilent(NodeName, Duration),
    /// A node has connected that is likely to have children which this replica lacks: a former
    /// peer, or any node during the first sync. Its `PeerUp` may follow later, or never.
    PeerExpected(NodeName),
    /// Asks for [`Effect::FirstSyncDone`]. The host of a new node repeats it until then.
    FirstSync {
        /// The members that have confirmed that they run a replica.
        replicas: Vec<NodeName>,
        /// Whether all live members have answered.
        all_answered: bool,
    },
    /// The supervisor does not rebalance. From now on, a partition that this node takes while it
    /// waits for a member is not [complete](Effect::Complete), because it may have to go back.
    KeepInPlace,
}

/// An effect that the host of a [`Replica`](super::Replica) performs, without blocking.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send a message to a node's replica, or drop it if there is no connection.
    Send(NodeName, Message),
    /// Reply to a request.
    Reply(RequestId, StoreReply),
    /// Notify the local owner of a partition that these children have changed.
    Changed(u32, Vec<ChildId>),
    /// Report that a state was dropped, because another copy of the child has run longer.
    Conflict(u32, ChildId),
    /// An entry of a partition has changed. The host may keep it for [`Event::Recover`].
    Stored(u32, Entry),
    /// A tombstone of a partition was evicted.
    Evicted(u32, ChildId),
    /// The replica may exit. These peers have not confirmed that they have all of its changes.
    Stopped(Vec<NodeName>),
    /// Pass [`Complete`](crate::dynamic_supervisor::partition::Event::Complete) to the local
    /// owner of a partition. Reported before the reply to a full load, and on each later change.
    Complete(u32, bool),
    /// The node may accept traffic.
    FirstSyncDone {
        /// Whether it still lacks children of its peers.
        timed_out: bool,
    },
}

/// A message between replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A sequence number, a partition, and some of its entries. A probe has no entries, and neither
    /// has a signal, which is identified by a partition near `0xFFFF`.
    Merge(u64, u32, Vec<Entry>),
    /// Acknowledges the `Merge` with this sequence number.
    Ack(u64),
    /// Requests the partitions that differ.
    Check(Digests),
    /// Like `Check`, but also requests a `SyncReply`.
    SyncRequest(Digests),
    /// Like `Check`, in reply to a `SyncRequest`.
    SyncReply(Digests),
}

/// A summary of a replica's entries.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Digests {
    /// Whether tombstones count. They do only on a new connection, because replicas evict them at
    /// different times.
    pub with_tombstones: bool,
    /// A hash of the ids and versions in each non-empty partition.
    pub partitions: BTreeMap<u32, u64>,
}

impl Digests {
    /// Creates a summary.
    pub fn new(with_tombstones: bool, partitions: BTreeMap<u32, u64>) -> Self {
        Self {
            with_tombstones,
            partitions,
        }
    }
}
