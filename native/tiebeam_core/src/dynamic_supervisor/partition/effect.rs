//! The outputs of a partition.

use alloc::sync::Arc;

use super::{ChildId, RequestId, StoreRequest, Ticket};
use crate::placement::release::Mode;
use crate::time::Duration;

/// An effect that the host of a [`Partition`](super::Partition) performs, without blocking.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send a request to the store.
    Store(StoreRequest),
    /// Start a child's process. Results in `RunsElsewhere`, or else in exactly one `Exited`, which
    /// `Started` precedes if the start succeeds.
    Start {
        /// The child.
        id: ChildId,
        /// Its [`Spec::bytes`](super::Spec::bytes).
        spec: Arc<[u8]>,
        /// The handoff state to start it with.
        state: Option<Arc<[u8]>>,
        /// Whether the start includes deferred initialization, such as `handle_continue/2`.
        await_ready: bool,
    },
    /// Register the name of a child's process, so that callers find it.
    Register(ChildId),
    /// Step a child's [`Release`](crate::placement::release::Release) until its state is taken, and
    /// report `Drained`. Repeated if the mode becomes more urgent. An optional drain is declined if
    /// the child's exit could reach another child.
    Drain(ChildId, Mode),
    /// Let a drained child serve again, and report [`Handoff::Kept`](super::Handoff::Kept). A child
    /// that cannot, exits.
    Admit(ChildId),
    /// Before the [`Effect::Stop`] that follows, warn every child that this one's exit can reach
    /// through links, on any node. The warning lasts as long as the stop may take, and becomes
    /// [a fact](crate::dynamic_supervisor::ExitFacts::is_link_warned) of their exits. The stop
    /// of a deleted child has no warning, because the application caused it.
    WarnLinks(ChildId),
    /// Stop a started child according to its specification, even while it drains.
    Stop(ChildId),
    /// Kill a child, or abort its start.
    Kill(ChildId),
    /// Suspend all children, including those that are starting or stopping. Drain and stop any that
    /// cannot be suspended.
    Suspend,
    /// Resume all children.
    Resume,
    /// Reply to a request for a child.
    Reply(RequestId, ChildId, Reply),
    /// Pass a request, without its ticket, to each holder of a reservation until one answers it.
    /// Results in [`Event::Forwarded`](super::Event::Forwarded), unless it gets its reply first.
    Forward(RequestId, ChildId),
    /// Send [`Event::Peers`](super::Event::Peers). A detached partition must also be sent
    /// [`Mode::Drain`] if this node may no longer run children.
    ReadPeers,
    /// Report something about a child to the user.
    Notify(ChildId, Notice),
    /// Relocate the partition: a child keeps failing on this node, and may run on another. The host
    /// calls [`Reconciler::relocate`](crate::placement::reconciler::Reconciler::relocate), which
    /// releases the partition. Unrelated to a [`Handoff`](super::Handoff), which carries one
    /// child's state.
    Relocate,
    /// Tell the slot reconciler that the partition stays, because a move would end a child or drop
    /// a state.
    Decline,
    /// Tell the slot reconciler that the reason for `Decline` is gone.
    Movable,
    /// Tell the slot reconciler that the runner has exited, so that it releases the partition's
    /// claim, but keep running: the remaining children are reserved.
    Detach,
    /// Kill any remaining children, then release the reservation and exit. Always the last effect.
    Exit,
    /// Send [`Event::Turn`](super::Event::Turn) once the node has room to move this many children.
    /// Only with [`Settings::takes_turns`](super::Settings::takes_turns).
    RequestTurn(usize),
    /// The children have left, except for slow ones, so another partition may have its turn. The
    /// partition's exit implies this.
    EndTurn,
    /// Record this time as [`StopPlan::stalled`](crate::shutdown::StopPlan::stalled).
    Stalled(Duration),
}

/// The reply to a [`Request`](super::Request).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The child has started and is stored. Its process may have exited since.
    Started,
    /// The start failed, for the reason of the current `Exited` event.
    NotStarted,
    /// A child with this id and these [`Spec::bytes`](super::Spec::bytes) is running.
    AlreadyStarted(Arc<[u8]>),
    /// Like `AlreadyStarted`, but the child is waiting to restart.
    AlreadyPresent(Arc<[u8]>),
    /// The child is deleted, and has exited.
    Terminated,
    /// The child has no state, and starts from its specification.
    Discarded,
    /// The state is not discarded, because the child runs.
    InUse,
    /// The child's process accepts calls.
    Running,
    /// The child exists, but accepts no calls here at the moment.
    Restarting,
    /// There is no such child.
    NotFound,
    /// The store rejected the write, for the reason of its last rejection.
    Rejected,
    /// [`MAX_PENDING`](crate::dynamic_supervisor::MAX_PENDING) requests are already waiting.
    Busy,
    /// The request had no effect, and the caller should look up the owner again.
    NotOwner,
    /// The partition was lost during the write, which may have been applied.
    Unknown,
    /// The answer of a previous owner, which the current event reports.
    Forwarded,
    /// The requested ticket.
    Ticket(Ticket),
}

/// Something to report about a child. A failure refers to the current `Exited` event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notice {
    /// The child keeps failing, and is retried. Show it as failing, with the reason
    /// and this number of failures. Repeated after each attempt; log only the first.
    Failing(u32),
    /// Like `Failing`, but the child fails to start with its state, which is kept until someone
    /// [discards](super::Request::DiscardState) it. The health check must fail, and say so.
    Unreadable(u32),
    /// Stop showing the child as failing: it is healthy, or was deleted or replaced.
    Recovered,
    /// Its partition moves, so that another node can try it.
    Relocating,
    /// No other node will try it. It is deleted only with
    /// [`Settings::delete_failing`](super::Settings::delete_failing).
    GaveUp,
    /// A temporary child was deleted, because it could not move with its partition.
    TemporaryEnded,
    /// A finished child was not deleted in time, and may start again.
    NotDeleted,
    /// Its state was dropped.
    StateDropped(DropCause),
    /// It has a handoff, but has restarted without its state. Count that loss: the node that has
    /// dropped the state may be gone.
    StateMissing,
    /// It exited normally in its start, which has consumed its state.
    StateConsumed,
    /// It crashed, and its state with it. Log that loss.
    CrashedWithState,
    /// It is killed while it stops, because its release timeout or the stop's time has run out.
    ShutdownCutShort,
    /// The store had no room for its state, so it runs on here, and moves later.
    MovePostponed,
    /// It was stopped for a move, and cannot hand off its state.
    MovedWithoutState,
    /// Without voters, it was taken over and started from its specification. If its previous node
    /// is only unreachable, this is a second copy.
    StartedWithoutState,
    /// It was stopped without a handoff, because another copy prevails or has ended.
    CopyStopped,
    /// No process will get the casts of [`Event::CastsLeft`](super::Event::CastsLeft).
    CastsDropped,
}

/// Why a child's state was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DropCause {
    /// The current event is [`Handoff::Failed`](super::Handoff::Failed).
    HandoffFailed,
    /// It exceeds [`MAX_STATE_BYTES`](crate::dynamic_supervisor::parts::MAX_STATE_BYTES).
    TooLarge,
    /// A stop gave up on the busy child.
    Busy,
    /// The store had no room for it.
    StoreFull,
    /// A stop gave up on storing it.
    NotStored,
    /// The child fails to start with it, and the application has discarded it.
    StartFailed,
    /// Another copy of the child has run longer.
    Conflict,
    /// The child was [interrupted](crate::dynamic_supervisor::Exit::Interrupted).
    Interrupted,
    /// The node lost the partition.
    Lost,
}
