//! The inputs of a partition.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{ChildId, Spec, StoreReply, Ticket};
use crate::dynamic_supervisor::Exit;
use crate::identity::NodeName;
use crate::placement::release::Mode;
use crate::time::Duration;

/// Identifies a request to the host.
pub type RequestId = u64;

/// An event for a [`Partition`](super::Partition).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The partition was created, or its [deadline](super::Partition::deadline) was reached.
    Timer,
    /// A request for a child. Each gets exactly one [`Effect::Reply`](super::Effect::Reply).
    Request(RequestId, ChildId, Request),
    /// The reply to [`Effect::Store`](super::Effect::Store).
    Store(StoreReply),
    /// An import or another replica has changed these children (`None`: any).
    Changed(Option<Vec<ChildId>>),
    /// The other nodes that may own the partition. Must precede [`Event::Release`] and the exit of
    /// a failed child.
    Peers(Vec<NodeName>),
    /// Whether a previous owner has answered a request after [`Effect::Forward`](super::Effect::Forward).
    Forwarded(RequestId, ChildId, bool),
    /// A draining child has handled something.
    Progress(ChildId),
    /// In a stop, another partition on this node has stored states since the previous
    /// [`Event::Timer`]. They take turns, so that is progress for one that waits for the store.
    StoreProgress,
    /// A child has started.
    Started {
        /// The child.
        id: ChildId,
        /// Whether it can hand off its state.
        hands_off: bool,
    },
    /// Without voters: a child was not started, because a process outside this partition has its
    /// registered name.
    RunsElsewhere(ChildId),
    /// A child has handled its last message. Follows [`Effect::Drain`](super::Effect::Drain), or
    /// precedes an exit that the host causes: [`Exit::Displaced`] or [`Exit::Interrupted`].
    Drained(ChildId, Handoff),
    /// A child that was told to [stop](super::Effect::Stop) has this long to exit, by its
    /// specification. A stop waits for it even without progress.
    Stopping(ChildId, Duration),
    /// Precedes the `Exited` of a process that left acknowledged casts in its mailbox, of which one
    /// may start the child on demand. The host passes them to the child's next process, unless it
    /// gets [`Notice::CastsDropped`](super::Notice::CastsDropped).
    CastsLeft {
        /// The child.
        id: ChildId,
        /// Whether the process took any request.
        made_progress: bool,
    },
    /// A child's process has exited, or its start has failed or was aborted. See
    /// [`ExitFacts`](crate::dynamic_supervisor::ExitFacts).
    Exited(ChildId, Exit),
    /// The lease has run out, but the claim may still be held. Idempotent.
    Suspend,
    /// The lease is valid again, and no other node has owned the children. Idempotent.
    Resume,
    /// The partition's claim or its reservation was lost.
    Lost,
    /// Hand off the children and exit. May be repeated with a more urgent mode. In an optional
    /// release, children that would lose their states stay, or the partition
    /// [declines](super::Effect::Decline).
    Release(Mode),
    /// The reply to [`Effect::RequestTurn`](super::Effect::RequestTurn).
    Turn,
    /// Without voters, whether an id that the store lacks is free to start here. If not, requests
    /// for such ids are refused, and their callers retry. Initially `true`.
    Complete(bool),
}

/// A request for one child.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Start and store a new child.
    Start(Spec),
    /// Delete and stop the child.
    Terminate,
    /// Like `Terminate`, unless the child's current process exits first.
    TerminateProcess,
    /// Drop the state of a child that does not run, and start it from its specification.
    DiscardState,
    /// Find the child's process.
    Locate,
    /// Issue a [`Ticket`].
    Ticket,
    /// A request that is refused once its ticket is this old.
    Expiring(Ticket, Duration, Box<Request>),
}

/// The outcome of reading a child's final state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Handoff {
    /// The state. Above [`MAX_STATE_BYTES`](super::super::parts::MAX_STATE_BYTES), it serves only a
    /// restart on this node.
    State(Arc<[u8]>),
    /// The child does not hand off its state.
    Stateless,
    /// The callback failed, or the state is too large.
    Failed,
    /// The child runs on: an optional drain was declined, or it was
    /// [admitted](super::Effect::Admit).
    Kept,
    /// A stop gave up on the busy child.
    GaveUp,
}
