//! The interface between a partition and its store: Raft keys, or a replica without voters.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::dynamic_supervisor::Restart;
use crate::identity::NodeName;
use crate::time::Duration;

/// A child's id, encoded as a registry name.
pub type ChildId = Arc<[u8]>;

/// A child specification.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Spec {
    /// The host's encoding. The other fields take precedence over any copy of them in here.
    pub bytes: Arc<[u8]>,
    /// The restart type.
    pub restart: Restart,
    /// The nodes on which the child exceeded its restart intensity since it was last healthy.
    pub failed_on: Vec<NodeName>,
    /// Without voters, orders the children that have had this id. In a request to start a child,
    /// the wall clock at its arrival in milliseconds, or 0 if unknown. Always 0 with voters.
    pub generation: u64,
    /// The highest generation that had been deleted or replaced when this one was created.
    /// Generations between the two were started concurrently, and are copies of the same child.
    pub supersedes: u64,
}

impl Spec {
    /// Creates the specification of a new child.
    pub fn new(bytes: Arc<[u8]>, restart: Restart) -> Self {
        Self {
            bytes,
            restart,
            failed_on: Vec::new(),
            generation: 0,
            supersedes: 0,
        }
    }
}

/// A child's handoff state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct State {
    /// The host's encoding.
    pub bytes: Arc<[u8]>,
    /// How long the child has run since it started from its specification, across handoffs. Only
    /// a store without voters keeps it.
    pub age: Option<Duration>,
}

impl State {
    /// Creates a state.
    pub fn new(bytes: Arc<[u8]>, age: Option<Duration>) -> Self {
        Self { bytes, age }
    }
}

/// States that are stored together.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// Identifies the batch within the partition. A key is never reused for other states.
    pub key: Vec<u8>,
    /// The states.
    pub states: Vec<(ChildId, State)>,
}

impl Batch {
    /// Creates a batch.
    pub fn new(key: Vec<u8>, states: Vec<(ChildId, State)>) -> Self {
        Self { key, states }
    }
}

/// A request to the store. A partition has at most one in flight.
///
/// With voters, reads must reflect the grant of the partition's claim and all completed writes.
/// Writes are fenced by that claim, or by the reservation once it has been acquired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreRequest {
    /// Read the reservations, then these children (`None`: all), then all batches. Replies with
    /// [`StoreReply::Loaded`].
    Load(Option<Vec<ChildId>>),
    /// Read the reservations, at least for these children. Replies with [`StoreReply::Reserved`].
    ReadReservation(Vec<ChildId>),
    /// Store a new child, replacing any with its id. Without voters, one whose generation is above
    /// [`Spec::supersedes`] is a concurrent copy. Replies with [`StoreReply::Created`].
    Create(ChildId, Spec),
    /// Store a child's changed [`Spec::failed_on`].
    Update(ChildId, Spec),
    /// Delete a child. Succeeds if there is none.
    Delete(ChildId),
    /// Like `Delete`, but without voters a node that still runs a copy may restore it.
    Abandon(ChildId),
    /// Without voters, undo another node's `Abandon`. Replies with [`StoreReply::Rejected`] if the
    /// child was deleted.
    Restore(ChildId, Spec),
    /// Store states for the next owner. With voters, this is a bulk write. Without, it also flushes
    /// all earlier writes to the peers, and the batch may be empty.
    Save(Batch),
    /// With voters, like `Save` for a batch that holds a [part](super::super::parts) of a state.
    /// This many bytes follow it.
    SavePart(Batch, usize),
    /// Replace these batches, and delete the empty ones.
    Prune(Vec<Batch>),
    /// Acquire a free reservation or update it, so that it lists exactly these children. Without voters,
    /// a child's registered name reserves it too. The list then matters only for a child that may
    /// have finished, because its name disappears before its tombstone is written.
    Reserve(Vec<ChildId>),
    /// Without voters, delete a child whose copy of this [age](State::age) has exited by itself.
    /// An older copy may restore it.
    Finish(ChildId, Duration),
    /// Like `Restore`, for a copy of this age. Also undoes the `Finish` of a younger one. After a
    /// rejection, no further write for this copy affects a later life of its id.
    RestoreCopy(ChildId, Spec, Duration),
}

/// The reply to a [`StoreRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreReply {
    /// The write succeeded.
    Done,
    /// The child was stored with this [`Spec::generation`].
    Created(u64),
    /// The stored data.
    Loaded {
        /// The children that a previous owner still runs.
        reserved: Vec<ChildId>,
        /// The requested children that exist.
        children: Vec<(ChildId, Spec)>,
        /// The batches, oldest first.
        batches: Vec<Batch>,
    },
    /// The children that a previous owner still runs.
    Reserved(Vec<ChildId>),
    /// The request exceeds a size or capacity limit, or no reservation is free.
    /// Nothing changed.
    Rejected,
    /// Any other failure. A write may have been applied, but will not be from now on.
    Unavailable,
}
